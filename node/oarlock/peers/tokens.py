"""The cluster's bearer tokens: the one that goes out with every request, and those that let others in.

Two are accepted while one is replaced by the other; else one. Compared in constant time, all of them.
"""

from __future__ import annotations

import hmac


class ClusterTokens:
    """Shared by everything that sends or checks a token, so that a change holds from the next request on."""

    def __init__(self, sent: str, *others: str) -> None:
        """Raises ValueError for an empty one: it would let everybody in."""
        self.change(sent, *others)

    def change(self, sent: str, *others: str) -> None:
        """Send this one, and accept this one and these others. Raises ValueError, and then changes nothing."""
        known = tuple(dict.fromkeys((sent, *others)))
        if not all(known):
            raise ValueError("the cluster's bearer token must not be empty")
        self.known = known  # the one that is sent, then the others
        self.authorization = f"Bearer {sent}".encode()
        self._accepted = [f"Bearer {token}".encode() for token in known]

    def admits(self, authorization: bytes) -> bool:
        found = [hmac.compare_digest(authorization, one) for one in self._accepted]  # all: the time tells nothing
        return any(found)
