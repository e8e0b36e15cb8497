"""Where a member may be found: the address that the configuration gives it; and, while nobody answers there under its
id, where it said itself that it is, and where the person who started this member said that others may be.

Two rules: the configuration's address comes first, always; nothing here is kept, since only a change of the
configuration moves a member for good.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from oarlock.peers.client import DialAddress, addresses
from oarlock.peers.handshake import BadHandshake


@dataclass(slots=True)
class PeerAddresses:
    """Of one member. `peer_url` is the configuration's; a guest's is what its hello says."""

    peer_url: str
    ip: str = ""  # of its last hello
    said: str = ""  # its URL, by its own last hello or a third member's word

    def all(self, further: Sequence[str] = ()) -> list[DialAddress]:
        """In the order in which to try them, each once. A URL that is none has no address."""
        found: list[DialAddress] = []
        for url, ip in ((self.peer_url, self.ip), (self.moved_to, self.ip), *((url, "") for url in further)):
            try:
                found += [address for address in addresses(url, ip) if address not in found] if url else []
            except BadHandshake:  # a configuration with a URL that is none
                continue
        return found

    @property
    def moved_to(self) -> str:
        """Another URL than the configuration's, which may also have been told wrongly, and after it spoke."""
        return self.said if self.said != self.peer_url else ""

    def heard(self, peer_url: str) -> bool:
        """It says that it is there. Is that news?"""
        before, self.said = self.moved_to, peer_url
        return self.moved_to != before
