"""Limits the number of short calls that an `AsyncClient` runs concurrently. Further calls wait in arrival order.

Each running call needs a connection. Opening thousands of connections takes longer than the connect timeout, so without
a limit, every attempt of a large burst would fail, and so would every retry.

* Leases, locks, elections, watches and waiting commands bypass the queue, because they are urgent or last long.
* A call's generator starts only when the call leaves the queue. Its timeout and the lifetime of its idempotency key
  start then too, so a burst of any size succeeds. A call that is canceled in the queue has sent nothing.
* An overdue attempt stays open beside its retry, so it takes a further slot until its call ends. Otherwise, the retries
  of a client that lacks CPU time would slow it down, and cause yet more retries.
* A call fails unsent if the running calls got no definitive response during the last timeout of its wait. The running
  calls end within their own timeout, so an outage ends every call within two timeouts, and the queue needs no timer.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import AsyncIterator
from typing import TypeVar

from oarlock.client.responses import is_temporary
from oarlock.client.retries import AttemptStep, Steps
from oarlock.errors import Error

T = TypeVar("T")

MAX_RUNNING = 16


class CallQueue:
    """The short calls of one client on one event loop."""

    def __init__(self, timeout_seconds: float) -> None:
        self.running = 0  # the running calls and their overdue attempts
        self._timeout_seconds = timeout_seconds
        # An asyncio.Semaphore would block the event loop for quadratic time if many waiters were canceled.
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._responded_at = 0.0
        self._failure = ""  # the latest temporary error since that response

    @contextlib.asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Waits until the call may run. Raises Error if the cluster has stopped serving the calls ahead of it."""
        queued_at, is_full = time.monotonic(), self.running >= MAX_RUNNING
        if is_full:
            await self._wait()
        else:
            self.running += 1
        try:
            if is_full and time.monotonic() - max(queued_at, self._responded_at) >= self._timeout_seconds:
                raise self._not_sent()
            yield
        finally:
            self._release()

    def observe(self, steps: Steps[T]) -> Steps[T]:
        """Performs `steps`, and records each definitive response, such as one page of a long list."""
        overdue = 0
        try:
            step = next(steps)
            while True:
                reply = yield step
                if reply is None and isinstance(step, AttemptStep):
                    overdue += 1
                    self.running += 1
                try:
                    step = steps.send(reply)
                finally:
                    if reply is not None and reply.was_definitive:
                        self._responded_at, self._failure = time.monotonic(), ""
        except StopIteration as end:
            result: T = end.value
            return result
        except Error as error:
            if is_temporary(error):
                self._failure = error.message
            raise
        finally:
            for _ in range(overdue):
                self._release()

    async def _wait(self) -> None:
        admitted = asyncio.get_running_loop().create_future()
        self._waiting.append(admitted)
        try:
            await admitted
        except asyncio.CancelledError:
            if not admitted.cancelled():  # The task was canceled after it had been given a slot.
                self._release()
            raise

    def _release(self) -> None:
        while self._waiting and self.running <= MAX_RUNNING:
            admitted = self._waiting.popleft()
            if not admitted.cancelled() and not admitted.get_loop().is_closed():
                admitted.set_result(None)
                return
        self.running -= 1

    def _not_sent(self) -> Error:
        message = (
            "the call was not sent, because the calls ahead of it in this client's queue made no progress for"
            f" {self._timeout_seconds:g} s; it is safe to retry"
        )
        cause = self._failure and f". An earlier call failed with: {self._failure}"
        return Error(message + cause, code="unreachable", outcome="not_applied", retryable=True, status=503)
