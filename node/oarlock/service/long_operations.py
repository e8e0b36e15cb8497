"""Lets a long request share the event loop and the memory, and stops it when its client disconnects."""

import asyncio
from collections.abc import Callable, Coroutine, Generator, Iterable
from time import perf_counter
from typing import Any, Final, Self

from oarlock.runtime.sharing.memory import Grant, out_of_memory
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import RequestUsage

type WaitForDisconnect = Callable[[], Coroutine[Any, Any, None]]
"""A coroutine function, supplied by the protocol, that returns when the client has disconnected."""

type Steps[T] = Generator[None, None, T]
"""A computation that yields wherever it can be interrupted."""

STEP_ITEMS: Final = 256  # A loop over the operations of a transaction yields after this many.


class Disconnected(Exception):
    """The client disconnected, so nobody is waiting for a response."""


def complete[T](steps: Steps[T]) -> T:
    """Runs a computation that is known to be short."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


def complete_if_short[T](steps: Steps[T]) -> T | None:
    """Returns the result of a computation that needs only one step. Any other computation is abandoned."""
    try:
        next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
    return None


def collect[T](items: Iterable[T]) -> Steps[list[T]]:
    """Consumes a lazy iterable in steps."""
    collected: list[T] = []
    for item in items:
        collected.append(item)
        if not len(collected) % STEP_ITEMS:
            yield
    return collected


async def share_loop(scheduler: Scheduler, usage: RequestUsage) -> None:
    """Waits for the request's turn, unless its current step still has time. Call this before each piece of work."""
    if not scheduler.has_time():
        started_at = perf_counter()
        await scheduler.turn(usage.flow)
        usage.queue_seconds += perf_counter() - started_at


async def run_steps[T](scheduler: Scheduler, usage: RequestUsage, steps: Steps[T]) -> T:
    """Runs a computation of any length. Its first step runs immediately."""
    try:
        while True:
            next(steps)
            await share_loop(scheduler, usage)
    except StopIteration as end:
        result: T = end.value
        return result


class WaitingClient:
    """A context manager that lets a request notice that its client has disconnected.

    Its methods raise Disconnected once the client has disconnected.
    """

    def __init__(self, disconnect: WaitForDisconnect) -> None:
        self._disconnect = disconnect
        self._disconnected: asyncio.Task[None] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._disconnected is not None:
            self._disconnected.cancel()

    async def check_connection(self) -> None:
        """Takes one event loop iteration."""
        disconnected = self._watch_connection()
        await asyncio.sleep(0)
        if disconnected.done():
            raise Disconnected

    async def wait(self, future: asyncio.Future[None], deadline: float | None) -> bool:
        """Returns True if the future completes before `deadline`, which is a time on the event loop's clock."""
        disconnected = self._watch_connection()
        seconds = None if deadline is None else max(0.0, deadline - asyncio.get_running_loop().time())
        await asyncio.wait((future, disconnected), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        if disconnected.done():
            raise Disconnected
        return future.done()

    def _watch_connection(self) -> asyncio.Task[None]:
        if self._disconnected is None:
            self._disconnected = asyncio.create_task(self._disconnect())
        return self._disconnected


class LongOperation(WaitingClient):
    """A request that works in steps (safety rule 53, fair sharing). Leaving the `with` block releases its memory."""

    def __init__(self, scheduler: Scheduler, usage: RequestUsage, disconnect: WaitForDisconnect) -> None:
        super().__init__(disconnect)
        self._scheduler, self.usage = scheduler, usage
        self._has_had_turn = False

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.usage.release_grant()

    async def share_loop(self) -> None:
        """Call this method before each piece of work, which should take about a millisecond or less."""
        # On a quiet member, most requests need one step, which is cheaper than watching the connection.
        if self._has_had_turn or self._scheduler.is_busy:
            self._watch_connection()
        self._has_had_turn = True
        await share_loop(self._scheduler, self.usage)
        if self._disconnected is not None and self._disconnected.done():
            raise Disconnected

    def request_memory(self, size_bytes: int, page_bytes: int = 0, *, continues: bool = False) -> bool:
        """Asks for working memory. If the result is False, drop all data, and call `wait_for_memory`. See `Grant`.

        A request has at most one grant, because two requests that hold memory must not wait for each other.
        """
        if self.usage.grant is None:
            self.usage.grant = Grant(self.usage.account, size_bytes, page_bytes, continues=continues)
        return self.usage.grant.is_granted

    async def wait_for_memory(self) -> None:
        """Raises RequestError if the memory does not become available in time."""
        grant, started_at = self.usage.grant, perf_counter()
        assert grant is not None, "call request_memory first"
        try:
            await self.wait(grant.ready, None)
        finally:
            self.usage.memory_seconds += perf_counter() - started_at
        if not grant.is_granted:
            raise out_of_memory()
