"""Holds the cluster tokens: the bearer token that this member sends, and the tokens that it accepts.

A member accepts one token, or two during a token rotation. The token of a request is compared with every accepted token
in constant time.
"""

import hmac


class ClusterTokens:
    """The cluster tokens. All components of a member share this object, so a change applies to the next request."""

    def __init__(self, sent: str, *others: str) -> None:
        """Raises ValueError if a token is empty, because an empty token would let anybody in."""
        self.change(sent, *others)

    def change(self, sent: str, *others: str) -> None:
        """Replaces the tokens. `sent` is the token to send. The member accepts `sent` and every token in `others`.

        If a token is empty, raises ValueError and changes nothing.
        """
        known = tuple(dict.fromkeys((sent, *others)))
        if not all(known):
            raise ValueError("the cluster's bearer token must not be empty")
        self.known = known  # The token that is sent comes first.
        self.authorization = f"Bearer {sent}".encode()
        self._accepted = [f"Bearer {token}".encode() for token in known]

    def admits(self, authorization: bytes) -> bool:
        # no early exit, for constant time
        matches = [hmac.compare_digest(authorization, accepted) for accepted in self._accepted]
        return any(matches)
