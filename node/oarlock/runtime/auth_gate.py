"""What this member knows about authentication, before it serves a client (rule 36, permissions).

A member serves nobody until it has applied the latest entry that it knows to have enabled or disabled authentication.
So neither a restarted member nor a new one is open while it reads the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from oarlock.machine.auth import AuthState
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError

OPEN: Final = AuthState()
UNKNOWN: Final = AuthState(on=True)
ALONE_SECONDS: Final = 30.0  # A member without a leader for this long may have missed the revocation of a token.


class AuthGate:
    """`state` is a new object after every change. `switched_at` is the index of the latest known switch."""

    def __init__(self, switched_at: int, current_driver: Callable[[], Driver | None]) -> None:
        self.state = AuthState()
        self.switched_at = switched_at
        self._current_driver = current_driver
        self._joins = 0  # attempts to join a cluster that are in progress

    def refresh(self) -> None:
        """Must be called whenever the state may have changed."""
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

    def learn_of_switch(self, index: int) -> None:
        """Takes the index from a peer's handshake."""
        if index > self.switched_at:
            self.switched_at = index
            self.refresh()

    @contextmanager
    def joining(self) -> Iterator[None]:
        """Serves nobody during a join, because the member may belong to the cluster before it knows its permissions."""
        self._joins += 1
        self.refresh()
        try:
            yield
        finally:
            self._joins -= 1
            self.refresh()

    def known_state(self) -> AuthState:
        """Raises RequestError while this member cannot decide who may do what."""
        if self.state is UNKNOWN:
            self.refresh()
        if self.state is UNKNOWN:
            why = "this member does not know yet who may do what: use another one, or try again shortly"
            raise RequestError("not_ready", why, retry_after_seconds=1.0)
        return self.state
