"""Keeps a member from serving clients until it knows whether authentication is enabled.

A member remembers the index of the latest known log entry that enabled or disabled authentication. It serves no client
until it has applied that entry. A restarted or new member therefore never allows unauthenticated access while it
replays the log. See safety rule 36 (replicated permissions).

Details of safety rule 36 (replicated permissions):

* The identity file and the handshake carry that index.
* A bootstrap with authentication writes the configuration, the cluster version and the switch in one frame, and a
  restore switches in the staged state. The identity file gets that index together with the cluster ID. Until the frame
  is durable, the file has format 3, because release 0.7.0 would finish the bootstrap without the switch.
* A cluster has opted out if authentication is disabled and that index is set. Only from cluster version 6 on does
  disabling set the index if authentication was never enabled. A bootstrap therefore records an opt-out by enabling and
  disabling in one entry, which also works with a held version.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from oarlock.machine.auth.tokens import AuthState
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError

OPEN: Final = AuthState()
UNKNOWN: Final = AuthState(on=True)
ALONE_SECONDS: Final = 30.0  # A member without a leader for this long may have missed the revocation of a token.


class AuthGate:
    """Holds the authentication state that requests are checked against.

    Every change replaces `state` with a new object. `switched_at` is the index of the latest known entry that enabled
    or disabled authentication. `has_client_ca` is True if this member runs with --tls-client-ca. On such a member,
    every client must present a certificate while authentication is disabled.
    """

    def __init__(self, switched_at: int, current_driver: Callable[[], Driver | None]) -> None:
        self.state = UNKNOWN if switched_at else OPEN
        self.switched_at = switched_at
        self.has_client_ca = False
        self._current_driver = current_driver
        self._joins = 0  # the number of ongoing attempts to join a cluster

    def refresh(self) -> None:
        """Recomputes `state`. Call this method whenever the authentication state may have changed."""
        if self._joins:
            self.state = UNKNOWN
            return
        driver = self._current_driver()
        if driver is None or driver.halted:
            self.state = UNKNOWN if self.switched_at else OPEN
            return
        environment = driver.environment
        self.switched_at = max(self.switched_at, environment.access.switched_at)
        self.state = environment.access if environment.applied.index >= self.switched_at else UNKNOWN

    def record_switch(self, index: int) -> None:
        """Records that the log entry at `index` enabled or disabled authentication, as a peer's handshake reported."""
        if index > self.switched_at:
            self.switched_at = index
            self.refresh()

    @contextmanager
    def joining(self) -> Iterator[None]:
        """Rejects clients while the member joins a cluster, because it may not know that cluster's permissions yet."""
        self._joins += 1
        self.refresh()
        try:
            yield
        finally:
            self._joins -= 1
            self.refresh()

    def known_state(self) -> AuthState:
        """Returns the authentication state. Raises RequestError while this member does not know it."""
        if self.state is UNKNOWN:
            self.refresh()
        if self.state is UNKNOWN:
            why = "this member has not loaded the cluster's permissions yet; use another member, or try again shortly"
            raise RequestError("not_ready", why, retry_after_seconds=1.0)
        return self.state
