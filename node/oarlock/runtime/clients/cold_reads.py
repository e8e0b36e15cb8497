"""Keeps reads that wait for the disk off the event loop (safety rule 25, short read transactions).

A read starts on the event loop. If page faults use up the iteration's time, the read is interrupted, and a thread runs
it only to load its pages. LMDB waits for the disk without the GIL. The event loop then repeats the read.

Invariants:
* Every result and every error comes from a read on the event loop, so the threads cannot affect consistency.
* Reads are never interrupted while their pages are in memory, however long they take.

Details of safety rule 25 (short read transactions):

* A `read()` block and a single value from before cluster version 5 cannot be interrupted.
* Applying is never interrupted, but yields after 64 keys or 8 pages of a value. The sweep and the scrub end their step,
  and repeat the interrupted part later.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from typing import Any, Final, Protocol

from oarlock.machine import Environment, Trees
from oarlock.machine.interruption import ReadInterrupted, current, never
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters

BUDGET_SECONDS: Final = 0.003
THREADS: Final = 8


class FaultBudget:
    """Limits the time for which page faults block one event loop iteration, to about twice `seconds`.

    Counting faults takes a system call, so they are counted only once in `seconds`. The first new faults may be those
    of an earlier iteration. The budget is spent if the same iteration then causes more.
    """

    def __init__(self, host: Host, seconds: float = BUDGET_SECONDS) -> None:
        self.clock, self._count_faults, self._seconds = host.monotonic, host.major_faults, seconds
        self.next_count_at = float("-inf")
        self._faults = host.major_faults()
        self._has_faulted = self._is_spent = False

    def check(self) -> None:
        """Raises ReadInterrupted if the budget of this iteration is spent."""
        if (now := self.clock()) < self.next_count_at:
            return
        if not self._is_spent and (faults := self._count_faults()) != self._faults:
            if not self._has_faulted:
                asyncio.get_running_loop().call_soon(self._renew)
            self._faults, self._is_spent, self._has_faulted = faults, self._has_faulted, True
        if self._is_spent:
            raise ReadInterrupted
        self.next_count_at = now + self._seconds

    def _renew(self) -> None:
        self._has_faulted = self._is_spent = False


class Waiter(Protocol):
    def done(self) -> bool: ...
    def set_result(self, result: Any) -> None: ...


class ColdRead(Exception):
    """An interrupted read, which can be repeated once its pages have been loaded."""

    def __init__(self, reads: ColdReads, read: Callable[[Trees], object]) -> None:
        self._reads, self._read = reads, read

    async def retry[T](self, repeat: Callable[[], T]) -> T:
        """Loads the pages, and returns `repeat()`, whose reads are not interrupted."""
        self._drop_frames()
        await self._reads.loader.load(self._read)
        return self._reads.uninterrupted(repeat)

    def retry_for(self, waiter: Waiter, index: int) -> None:
        """Works like `retry` for a request without a task, which reads the state in `waiter.set_result(index)`."""
        reads = self._reads

        def repeat() -> None:
            if not waiter.done():
                reads.uninterrupted(lambda: waiter.set_result(index))

        self.load_then(repeat, waiter.done)

    def load_then(self, callback: Callable[[], None], is_obsolete: Callable[[], bool] = lambda: False) -> None:
        self._drop_frames()
        self._reads.loader.start(self._read, callback, is_obsolete)

    def _drop_frames(self) -> None:
        """Frees the partial result."""
        self.__traceback__ = self.__context__ = None


class ColdReads:
    """Runs reads that share one `FaultBudget`. A read must have no side effects, and must be safe in any thread."""

    def __init__(self, host: Host, loader: PageLoader) -> None:
        self.loader, self._budget = loader, FaultBudget(host)
        self._check: Callable[[], None] = self._budget.check

    def attempt[T, *Arguments](self, read: Callable[[Trees, *Arguments], T], trees: Trees, *arguments: *Arguments) -> T:
        """Returns `read(trees, *arguments)`, or raises ColdRead. Every get calls this, so it avoids further calls."""
        budget, current.check = self._budget, self._check
        try:
            if budget.clock() >= budget.next_count_at:
                self._check()
            return read(trees, *arguments)
        except ReadInterrupted:
            raise ColdRead(self, _bound(read, *arguments)) from None
        finally:
            current.check = never

    async def run[T, *Arguments](
        self,
        read: Callable[[Trees, *Arguments], T],
        reader: Callable[[], AbstractContextManager[Trees]],
        *arguments: *Arguments,
    ) -> T:
        """Returns `read(trees, *arguments)` for a view from `reader`. It waits only if the pages must be loaded."""
        try:
            with reader() as trees:
                return self.attempt(read, trees, *arguments)
        except ColdRead:
            pass
        await self.loader.load(_bound(read, *arguments))
        with reader() as trees:
            return read(trees, *arguments)

    def uninterrupted[T](self, function: Callable[[], T]) -> T:
        self._check = never
        try:
            return function()
        finally:
            self._check = self._budget.check


def _bound[*Arguments](
    read: Callable[[Trees, *Arguments], object], *arguments: *Arguments
) -> Callable[[Trees], object]:
    return lambda trees: read(trees, *arguments)


class PageLoader:
    """Runs reads in threads, and discards their results. The threads start when they are first needed."""

    def __init__(self, environment: Callable[[], Environment], metrics: Counters) -> None:
        self._environment, self._metrics = environment, metrics
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="page-loader")
        self._free_threads = asyncio.Semaphore(THREADS)
        self._tasks: set[asyncio.Task[None]] = set()

    async def load(self, read: Callable[[Trees], object], is_obsolete: Callable[[], bool] = lambda: False) -> None:
        """Never fails, because the repeated read reports the error if the member has stopped or is damaged."""
        self._metrics.cold_reads += 1
        async with self._free_threads:
            with suppress(Exception):
                if not is_obsolete() and not await self._read_in_thread(read):
                    self._environment().flush()  # The read may need a revision that only the event loop could see.
                    await self._read_in_thread(read)

    def start(
        self, read: Callable[[Trees], object], callback: Callable[[], None], is_obsolete: Callable[[], bool]
    ) -> None:
        async def load() -> None:
            await self.load(read, is_obsolete)
            callback()

        task = asyncio.create_task(load())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        self._threads.shutdown(wait=False)

    def _read_in_thread(self, read: Callable[[Trees], object]) -> asyncio.Future[bool]:
        return asyncio.get_running_loop().run_in_executor(self._threads, self._environment().load_pages, read)
