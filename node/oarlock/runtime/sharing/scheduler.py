"""Runs all long work of the event loop within one time budget for each iteration (safety rule 53, fair sharing).

Raft messages, keepalives and small requests do not use the scheduler, so they wait for at most one budget. Long work is
divided into steps. The kinds of work share the budget equally, as do the callers within a kind, and the connections of
a caller.

Invariants:
* Only one step can exceed the budget of an iteration. The next iterations then run only short work.
* The budget grows with the time that short work takes, so a flood of small requests cannot starve long work.

Details of safety rule 53 (fair sharing):

* Work whose size a client controls runs in steps of one scheduler, because separate slices would add up. A thread is no
  substitute, because it takes the GIL whenever the event loop calls LMDB.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from functools import partial
from math import inf
from typing import Any, Final

from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.fair_queue import FairQueue, Flow

FEW_ITEMS: Final = 32
STEP_SECONDS: Final = 0.001  # the intended duration of a step, and the smallest budget
MAX_BUDGET_SECONDS: Final = 0.005
THREADS_SECONDS: Final = 0.004  # the interval at which continuous work lets other threads run
MAX_DEBT_SECONDS: Final = 0.003

APPLYING: Final[Flow] = ("applying",)
QUERYING: Final[Flow] = ("queries",)  # `runtime.custom.queries.waiting` divides this share among the callers.
SWEEPING: Final[Flow] = ("maintenance", "sweep")
SCRUBBING: Final[Flow] = ("maintenance", "scrub")
CHECKING: Final[Flow] = ("maintenance", "time limits")
REBUILDING: Final[Flow] = ("rebuilding",)  # A copy of the state must catch up, so it needs the share of applying.
REQUESTS: Final = "requests"  # The flows of these two kinds continue with a caller and a connection.
WATCHES: Final = "watches"


class Scheduler:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: Callable[[], float],
        metrics: Counters,
        run_threads: Callable[[], None] = lambda: None,
    ) -> None:
        self._run_threads, self._threads_due_at = run_threads, -inf
        self._loop, self.clock, self._metrics = loop, clock, metrics
        self._steps: FairQueue[Callable[[], object]] = FairQueue()
        self.is_busy = False  # True while work is queued or running, or if this iteration has already run long work
        self._credit_seconds = 0.0
        self._step_ends_at = -inf
        self._previous: tuple[float, float] | None = None  # when the steps of the previous iteration began and ended

    def submit(self, flow: Flow, step: Callable[[], object]) -> None:
        """Calls `step` once, in a later callback. It should work while `has_time` is true, and then submit the rest."""
        self._steps.push(flow, step)
        self.occupy()

    def turn(self, flow: Flow) -> asyncio.Future[None]:
        """Returns a future that a task must await directly. Its code up to the next suspension then runs as a step."""
        turn = _Turn(loop=self._loop)
        self.submit(flow, turn.resume_task)
        return turn

    def for_each[T](self, flow: Flow, items: Sequence[T], work: Callable[[T], object]) -> None:
        """Does a short piece of work for each item, in order. Few items are handled now, and many in steps."""
        if len(items) <= FEW_ITEMS:
            for item in items:
                work(item)
        else:
            self.submit(flow, partial(self._continue_items, flow, deque(items), work))

    def _continue_items[T](self, flow: Flow, items: deque[T], work: Callable[[T], object]) -> None:
        try:
            work(items.popleft())
            while items and self.has_time():
                work(items.popleft())
        finally:
            if items:
                self.submit(flow, partial(self._continue_items, flow, items, work))

    def has_time(self) -> bool:
        """Returns True if a step is running and may continue."""
        return self.clock() < self._step_ends_at

    def must_wait(self) -> bool:
        """Returns True if work of unknown size has to be submitted instead of running now."""
        return self.is_busy and not self.has_time()

    def spend(self, seconds: float) -> None:
        """Counts work that ran outside a step. Such work may start only if it is small, or if `is_busy` is false."""
        if seconds > STEP_SECONDS and self._step_ends_at == -inf:
            self._credit_seconds -= seconds
            self.occupy()

    def occupy(self) -> None:
        """Sets `is_busy` until the next iteration, for example after work of unknown size has turned out to be long."""
        if not self.is_busy:
            self.is_busy = True
            self._loop.call_soon(self._run_steps)

    def _run_steps(self) -> None:
        started_at = now = self.clock()
        budget = STEP_SECONDS
        if self._previous is not None:
            self._metrics.loop_iteration.observe(now - self._previous[0])
            budget = min(max(budget, now - self._previous[1]), MAX_BUDGET_SECONDS)
        credit = max(self._credit_seconds, -MAX_DEBT_SECONDS) + budget
        while credit > 0 and self._steps:
            flow, step = self._steps.pop()
            self._step_ends_at = now + STEP_SECONDS
            try:
                step()
            except Exception as error:  # The steps of other flows must still run.
                self._loop.call_exception_handler({"message": "a scheduled step failed", "exception": error})
            seconds = self.clock() - now
            self._steps.charge(flow, seconds)
            credit, now = credit - max(seconds, STEP_SECONDS / 100), now + seconds
        self._step_ends_at = -inf
        if self._steps:
            if now >= self._threads_due_at:
                self._threads_due_at = now + THREADS_SECONDS
                self._run_threads()
            self._credit_seconds, self._previous = credit, (started_at, now)
            self._loop.call_soon(self._run_steps)
        else:
            self.is_busy, self._credit_seconds, self._previous = False, 0.0, None


class _Turn(asyncio.Future[None]):
    """A future that resumes its task within the scheduler's callback, where the task's time can be measured."""

    _wakeup: tuple[Callable[[Any], object], Context] | None = None

    def add_done_callback(self, callback: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        context = copy_context() if context is None else context
        self._wakeup = (callback, context)
        super().add_done_callback(callback, context=context)

    def resume_task(self) -> None:
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None and not self.done():  # The future is done if its task was canceled.
            callback, context = wakeup
            self.remove_done_callback(callback)
            self.set_result(None)
            context.run(callback, self)
