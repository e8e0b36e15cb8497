"""Runs the work of the watch hub in steps of the member's scheduler (safety rule 53, fair sharing).

A worker's job is a generator that yields wherever it may be interrupted. Each step has its own read transaction (safety
rule 25, short read transactions), so watchers can close and history can be compacted at every `yield`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from oarlock.machine import Environment
from oarlock.machine.errors import ReaderUnavailable
from oarlock.runtime.clients.cold_reads import ColdReads
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.fair_queue import FairQueue, Flow
from oarlock.runtime.sharing.scheduler import STEP_SECONDS
from oarlock.service.watch.events import HistoryReader

type Job = Iterator[bool | None]
SUSPEND: Final = True  # A job that yields this value continues only after `Runner.submit`.

MATCHING: Final[Flow] = ("matching",)  # As a kind of its own, the live feed gets as much time as applying.
HOUSEKEEPING: Final[Flow] = ("watch housekeeping",)
WAKEUPS_PER_ITERATION: Final = 32


class Worker(ABC):
    __slots__ = ("flow", "job", "runner")

    def __init__(self, runner: Runner, flow: Flow) -> None:
        self.runner, self.flow = runner, flow
        self.job: Job | None = None

    @abstractmethod
    def work(self) -> Job:
        """Works until nothing is left to do. After a ColdRead, it must yield, and then repeat the read."""

    def before_step(self) -> None:  # noqa: B027
        """Lets a subclass check a condition that may have changed since the previous step."""

    def start(self) -> None:
        if self.job is None:
            self.job = self.work()
            self.runner.jobs += 1
            self.runner.submit(self)


class Runner:
    """`check` returns the applied state, or None if the workers must wait until `resume` is called."""

    def __init__(self, node: Node, check: Callable[[], Environment | None]) -> None:
        self._scheduler, self._budget, self._check = node.scheduler, node.memory, check
        # Watches have their own budget for page faults, so that the cold reads of other clients cannot starve them.
        self.reader = HistoryReader(
            ColdReads(node.host, node.cold_reads.loader),
            node.settings.tuning.watch_cache_bytes,
            lambda revision: node.active_driver().data.scrubber.check_gap(revision),
        )
        self.jobs = 0
        self.has_plenty_of_memory = True  # One step is too short to use up the rest, so events need no check.
        self._waiting: list[Worker] = []

    def submit(self, worker: Worker) -> None:
        self._scheduler.submit(worker.flow, partial(self._step, worker, self._scheduler.has_time))

    def start_now(self, worker: Worker) -> None:
        """Starts a worker. If the member has no other long work, the first step runs immediately."""
        if self._scheduler.is_busy or worker.job is not None:
            worker.start()
            return
        clock = self._scheduler.clock
        started_at, worker.job = clock(), worker.work()
        self.jobs += 1
        self._step(worker, lambda: clock() - started_at < STEP_SECONDS)
        self._scheduler.spend(clock() - started_at)

    def resume(self) -> None:
        if self._waiting and self._check() is not None:
            waiting, self._waiting = self._waiting, []
            self._scheduler.for_each(HOUSEKEEPING, waiting, self.submit)

    def _step(self, worker: Worker, has_time: Callable[[], bool]) -> None:
        environment, reader = self._check(), self.reader
        if environment is None or not environment.is_readable():  # The report of the damage ends the watches.
            self._waiting.append(worker)
            return
        assert worker.job is not None
        has_ended, self.has_plenty_of_memory = True, self._budget.has_plenty(0)
        try:
            with environment.reader() as trees:
                reader.begin_step(trees, environment.lineage)
                worker.before_step()
                for suspends in worker.job:
                    if reader.interrupted is not None:
                        reader.interrupted.load_then(partial(self.submit, worker))
                    elif not suspends:
                        if has_time():
                            continue
                        self.submit(worker)
                    has_ended = False
                    break
        except ReaderUnavailable:
            has_ended = False
            self._waiting.append(worker)
        finally:
            reader.interrupted = None
            if has_ended:
                worker.job = None
                self.jobs -= 1


class Wakeups:
    """Limits how many waiting requests wake in one iteration, because the scheduler cannot measure their tasks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queue: FairQueue[asyncio.Future[None]] = FairQueue()
        self._woken = 0

    def wake(self, flow: Flow, future: asyncio.Future[None]) -> None:
        if self._woken >= WAKEUPS_PER_ITERATION:
            self._queue.push(flow, future)
            return
        if not self._woken:
            self._loop.call_soon(self._wake_queued)
        self._woken += 1
        if not future.done():
            future.set_result(None)

    def _wake_queued(self) -> None:
        self._woken = 0
        for _ in range(min(len(self._queue), WAKEUPS_PER_ITERATION)):
            flow, future = self._queue.pop()
            self._queue.charge(flow, 1.0)
            self.wake(flow, future)
