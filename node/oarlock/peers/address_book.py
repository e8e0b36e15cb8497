"""Tracks the addresses at which a peer may be reached.

The URL in the configuration is always tried first. If no member with the peer's node ID responds there, the peer's
advertised URL is tried next. The additional peer URLs from this member's startup options are tried last. These fallback
addresses are not persisted. To change a member's address permanently, the Raft configuration must be changed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from oarlock.peers.client import DialAddress, addresses
from oarlock.peers.handshake import BadHandshake


@dataclass(slots=True)
class PeerAddresses:
    """The addresses of one peer.

    `peer_url` comes from the configuration. If the peer is not in the configuration, the URL comes from its handshake.
    """

    peer_url: str
    ip: str = ""  # the IP address in the peer's last handshake
    # the peer's advertised URL, as last reported in a handshake by the peer or by a third member
    advertised_url: str = ""

    def all(self, extra_urls: Sequence[str] = ()) -> list[DialAddress]:
        """Returns the distinct addresses in the order in which to try them. Invalid URLs are skipped."""
        distinct: list[DialAddress] = []
        for url, ip in ((self.peer_url, self.ip), (self.moved_to, self.ip), *((url, "") for url in extra_urls)):
            try:
                distinct += [address for address in addresses(url, ip) if address not in distinct] if url else []
            except BadHandshake:  # The configuration contains an invalid URL.
                continue
        return distinct

    @property
    def moved_to(self) -> str:
        """The URL that the peer advertises, or "" if that URL is unknown or equals the configured URL."""
        return self.advertised_url if self.advertised_url != self.peer_url else ""

    def record_advertised(self, peer_url: str) -> bool:
        """Records the URL that the peer advertises. Returns True if this changes `moved_to`."""
        before, self.advertised_url = self.moved_to, peer_url
        return self.moved_to != before
