"""Enforces the deadlines of all waiting requests with a single timer.

A separate timer for each request would cost more than parsing the request. All requests have the same timeout, so the
oldest request is always the next to expire. When the timer fires, it checks the requests from oldest to newest, and can
stop at the first that has not expired.

After a pause of the process, the responses may be waiting in its sockets. No request then expires for as long as the
pause lasted, or at most for one timeout.
"""

import asyncio
from math import inf
from typing import Protocol

TICK_SECONDS = 0.1  # the longest delay before an expired deadline is detected
PAUSE_SECONDS = 0.5  # A timer that is later than this shows that the process was paused.
MAX_EXPIRED = 256  # in one event loop iteration

_EXPIRED = object()


class Cancellable(Protocol):
    """A future, or another object that can be canceled like one."""

    def cancel(self, msg: object = None) -> object: ...


class DeadlineExceeded(Exception):
    """The cluster did not respond in time. A write may still be applied, so its outcome is unknown."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"no response within {seconds:g} s")
        self.seconds = seconds


class Deadlines:
    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._waiting: dict[Cancellable, float] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    async def wait[T](self, future: asyncio.Future[T]) -> T:
        """Returns the future's result, or raises its exception. Raises DeadlineExceeded after `seconds`."""
        if future.done():
            return future.result()
        self.watch(future)
        try:
            return await future
        except asyncio.CancelledError as e:
            if e.args and e.args[0] is _EXPIRED:
                raise DeadlineExceeded(self.seconds) from None
            raise
        finally:
            self.forget(future)

    def watch(self, waiter: Cancellable) -> None:
        """Cancels `waiter` at its deadline, unless `forget` is called first."""
        loop = asyncio.get_running_loop()
        self._waiting[waiter] = loop.time() + self.seconds
        if self._timer is None:
            self._timer = loop.call_later(TICK_SECONDS, self._tick, loop, loop.time() + TICK_SECONDS)

    def restart(self, waiter: Cancellable) -> None:
        """Gives a watched `waiter` the full timeout again."""
        if self._waiting.pop(waiter, None) is not None:
            self.watch(waiter)

    def forget(self, waiter: Cancellable) -> None:
        self._waiting.pop(waiter, None)

    def _tick(self, loop: asyncio.AbstractEventLoop, due_at: float = inf) -> None:
        now = loop.time()
        if now - due_at > PAUSE_SECONDS:  # The next tick has no `due_at`, so repeated pauses cannot prevent a timeout.
            self._timer = loop.call_later(min(now - due_at, self.seconds), self._tick, loop)
            return
        overdue: list[Cancellable] = []
        for waiter, deadline in self._waiting.items():
            if deadline > now or len(overdue) == MAX_EXPIRED:
                break
            overdue.append(waiter)
        try:
            for waiter in overdue:
                del self._waiting[waiter]
                waiter.cancel(msg=_EXPIRED)
        finally:  # A waiter that fails must not end the deadlines of the others.
            delay = 0.001 if len(overdue) == MAX_EXPIRED else TICK_SECONDS
            self._timer = loop.call_later(delay, self._tick, loop, now + delay) if self._waiting else None
