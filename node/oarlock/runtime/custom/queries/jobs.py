"""Defines one evaluation of a query, and the batch in which evaluations are handed to a thread."""

from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from contextvars import copy_context
from typing import Any, NamedTuple

from oarlock.machine.environment import Environment
from oarlock.machine.thread_reader import ThreadReader


class Group(NamedTuple):
    """The jobs of one group start in the order of their arrival."""

    caller: Hashable
    query: str
    is_live: bool = False


class Outcome(NamedTuple):
    """The result of a job, and the position of the state that it has read. The position is 0 if it has not run."""

    value: Any = None
    error: BaseException | None = None
    seconds: float = 0.0
    revision: int = 0
    applied_index: int = 0


class QueryJob:
    """One evaluation of a query.

    `work` runs in a thread. Its argument comes from `prepare`, which is called on the event loop, for only one job of
    each batch. `on_done` is called on the event loop, unless the job is canceled. If jobs of one group have the same
    `request` other than None, they may share an outcome.
    """

    __slots__ = ("context", "expires_at", "group", "is_canceled", "on_done", "prepare", "repeats", "request", "work")

    def __init__(
        self,
        group: Group,
        prepare: Callable[[ThreadReader], Any],
        work: Callable[[Any], Any],
        on_done: Callable[[Outcome], None],
        request: Hashable = None,
    ) -> None:
        self.group, self.prepare, self.work, self.on_done, self.request = group, prepare, work, on_done, request
        self.context = copy_context()
        self.expires_at = 0.0  # The job waits for a thread until this time of the event loop.
        self.is_canceled = False
        self.repeats: list[QueryJob] = []  # the jobs that receive the same outcome

    def finish(self, outcome: Outcome) -> None:
        for job in (self, *self.repeats):
            if not job.is_canceled:
                job.on_done(outcome)


class Batch:
    """Jobs that one thread runs in order, in one read transaction. Create and close it on the event loop."""

    def __init__(self, jobs: list[QueryJob], environment: Environment, clock: Callable[[], float]) -> None:
        self.jobs, self.on_damage, self._clock = jobs, environment.on_damage, clock
        self.outcomes: list[Outcome] = []
        self._unstarted = deque(jobs[1:])
        self._revision = environment.revision
        self.reader = environment.thread_reader()
        try:
            # Freeing a cursor accesses LMDB, so this reference keeps the cursors alive until the transaction has ended.
            self._prepared = jobs[0].prepare(self.reader)
        except BaseException:
            self.close()
            raise

    def run(self, call: Callable[[QueryJob, Any], Any]) -> None:
        """Runs each job that has not been withdrawn, through `call`."""
        started_at = self._clock()
        for job in self._claim_jobs():
            value = failure = None
            try:
                value = call(job, self._prepared)
            except BaseException as error:
                failure = error
            now = self._clock()
            self.outcomes.append(Outcome(value, failure, now - started_at, self._revision, self.reader.applied_index))
            started_at = now

    def _claim_jobs(self) -> Iterator[QueryJob]:
        yield self.jobs[0]
        with suppress(IndexError):
            while True:
                yield self._unstarted.popleft()

    def withdraw(self) -> list[QueryJob]:
        """Removes and returns the jobs that have not started. Only the last remaining job can then lack an outcome."""
        withdrawn = []
        with suppress(IndexError):
            while True:  # Both ends of a deque are atomic, so exactly one thread gets each job.
                withdrawn.append(self._unstarted.pop())
                self.jobs.pop()
        return withdrawn[::-1]

    def close(self) -> None:
        if not self.reader.closed:
            self.reader.close()
