"""Provides the timer that wakes a member at its next deadline.

Invariants:
* If the timer fires late, the member reads its sockets before it decides that a peer has timed out. See safety rule 11
  (heartbeats before data).
* The timer may fire a millisecond late, but never early.
* Postponing the deadline costs nothing, which matters because every driver iteration does it.
"""

import asyncio
from collections.abc import Callable

LATE_SECONDS = 0.05  # If the timer is late by more than this, the member reads its sockets first.
ROUNDING_SECONDS = 0.001  # the resolution of the event loop's timers
BEFORE_ALL = float("-inf")


class Timer:
    """Calls `tick(now)` once the clock `monotonic` reaches `deadline()`.

    The timer does not repeat, so the owner must call `arm` again after each tick.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        monotonic: Callable[[], float],
        deadline: Callable[[], float],
        tick: Callable[[float], None],
    ) -> None:
        self._loop, self._monotonic, self._deadline, self._tick = loop, monotonic, deadline, tick
        self._handle: asyncio.TimerHandle | None = None
        self._at = 0.0

    def arm(self, deadline: float) -> None:
        """Sets the timer to fire at `deadline`.

        A timer that is already set to an earlier time is left unchanged. If the timer then fires before the deadline,
        it rearms itself.
        """
        if self._handle is not None:
            if self._at <= deadline:
                return
            self._handle.cancel()
        self._at = deadline
        self._handle = self._loop.call_later(
            max(deadline - self._monotonic(), 0.0) + ROUNDING_SECONDS, self._fire, False
        )

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()

    def _fire(self, drained: bool) -> None:
        self._handle = None
        now, deadline = self._monotonic(), self._deadline()
        if now < deadline:
            self.arm(deadline)
        elif now - deadline > LATE_SECONDS and not drained:
            # The process was suspended or starved of CPU, so read pending peer messages before checking timeouts.
            # `arm` must not replace this wake-up. Otherwise, under load, frequent calls to `arm` would starve the tick.
            self._at = BEFORE_ALL
            self._handle = self._loop.call_later(LATE_SECONDS / 5, self._fire, True)
        else:
            self._tick(now)
