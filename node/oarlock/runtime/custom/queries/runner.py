"""Hands a member's queries to threads in batches, and enforces their time limit. It runs on the event loop.

Invariants:
* A query reads one transaction, which starts after the query was submitted. If the state is replaced meanwhile, the
  query starts again.
* At the time limit, the transaction is closed and the caller gets an error, whatever the query's thread is doing
  (safety rule 25, short read transactions). The thread counts as occupied until the query has really ended.
* A client repeats a request to which it gets no prompt response. Such repeats wait for the running query, and then
  share either its timeout or one new evaluation.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import is_damage
from oarlock.runtime.custom.queries.jobs import Batch, Outcome, QueryJob
from oarlock.runtime.custom.queries.threads import QueryThreads
from oarlock.runtime.custom.queries.waiting import MAX_GROUP_THREADS, MAX_THREADS, WaitingJobs
from oarlock.runtime.errors import RequestError, stopping
from oarlock.runtime.metrics import Counters
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.runtime.sharing.scheduler import QUERYING, Scheduler

TICK_SECONDS: Final = 0.1
PAUSE_SECONDS: Final = 1.0  # A longer interval between ticks is not counted fully, because the process was paused.
LIVE_WAIT_SECONDS: Final = 60.0  # Live queries may wait this much longer, because thousands can become due together.


@dataclass(slots=True)
class _SlowQuery:
    job: QueryJob
    checked_at: float
    seconds: float = 0.0
    is_aborted: bool = False
    repeats: list[QueryJob] = field(default_factory=list)


class QueryRunner:
    """`environment` returns the applied state, or raises RequestError if the member cannot serve requests."""

    def __init__(
        self,
        threads: type[QueryThreads],
        scheduler: Scheduler,
        metrics: Counters,
        environment: Callable[[], Environment],
        timeout_seconds: float,
    ) -> None:
        self.timeout_seconds = timeout_seconds
        self.waiting = WaitingJobs()
        self._loop = asyncio.get_running_loop()
        self._scheduler, self._metrics, self._environment = scheduler, metrics, environment
        self._threads = threads(self._loop, self._on_late)
        self._slow: dict[Batch, _SlowQuery] = {}
        self._tick: asyncio.TimerHandle | None = None
        self._is_scheduled = self._is_closed = False

    def submit(self, job: QueryJob) -> None:
        """Queues a job. Unless the scheduler is busy, the outcome may arrive before this method returns."""
        job.expires_at = self._loop.time() + self.timeout_seconds + (LIVE_WAIT_SECONDS if job.group.is_live else 0.0)
        self.waiting.queue_of(job.group).append(job)
        if (scheduler := self._scheduler).is_busy:
            self._schedule()
            return
        scheduler.occupy()  # The other jobs of this iteration form one batch.
        started_at = scheduler.clock()
        self._step()
        scheduler.spend(scheduler.clock() - started_at)

    def close(self) -> None:
        """Fails all queries, including later ones. It does not wait for their threads."""
        self._is_closed = True
        for batch, slow in self._slow.items():
            if not slow.is_aborted:
                self._abort(batch, stopping())
        self._slow.clear()
        _fail(self.waiting.take_expired(inf), stopping())
        self._threads.close()

    def _schedule(self) -> None:
        if not self._is_scheduled and self.waiting.ready:
            self._is_scheduled = True
            self._scheduler.submit(QUERYING, self._step)

    def _step(self) -> None:
        try:
            jobs = self.waiting.take_batch([slow.job.group for slow in self._slow.values()])
            jobs = [job for job in jobs if job.repeats or not job.is_canceled]
            if self._slow:
                jobs = [job for job in jobs if not self._hold_if_repeat(job)]
            if jobs:
                self._run(jobs)
        finally:
            self._is_scheduled = False
            self._schedule()

    def _hold_if_repeat(self, job: QueryJob) -> bool:
        for slow in self._slow.values() if job.request is not None else ():
            if slow.job.request == job.request and slow.job.group == job.group and not slow.is_aborted:
                slow.repeats += [job, *job.repeats]
                job.repeats = []
                return True
        return False

    def _run(self, jobs: list[QueryJob]) -> None:
        batch = None
        try:
            if self._is_closed:
                raise stopping()
            environment = self._environment()
            batch = Batch(jobs, environment, self._scheduler.clock)
            has_finished = self._threads.run(batch)
        except Exception as error:
            if batch is not None:
                batch.close()
            _fail(jobs, environment.on_damage(error) if is_damage(error) else _start_error(error))
            return
        if has_finished:
            batch.close()
        else:
            self._put_back(batch.withdraw())
            *jobs, running = batch.jobs
            self._slow[batch] = _SlowQuery(running, self._loop.time())
            self.waiting.record_duration(running.group.query, inf)
            self._tick = self._tick or self._loop.call_later(TICK_SECONDS, self._on_tick)
        for job, outcome in zip(jobs, batch.outcomes, strict=False):
            self._deliver(batch, job, outcome)

    def _put_back(self, jobs: list[QueryJob]) -> None:
        for job in reversed(jobs):
            self.waiting.queue_of(job.group).appendleft(job)

    def _deliver(self, batch: Batch, job: QueryJob, outcome: Outcome) -> None:
        self.waiting.record_duration(job.group.query, outcome.seconds)
        if outcome.error is not None and is_damage(outcome.error):
            outcome = Outcome(error=batch.on_damage(outcome.error))
        elif outcome.error is not None and (lack := lack_of_resources(outcome.error)) is not None:
            outcome = Outcome(error=lack)
        job.finish(outcome)

    def _on_late(self, batch: Batch) -> None:
        if (slow := self._slow.pop(batch, None)) is None:
            return
        self.waiting.unblock()
        if not slow.is_aborted:
            if slow.repeats:
                newest = slow.repeats.pop()
                newest.repeats = slow.repeats
                self._put_back([newest])
            if batch.reader.closed:  # The state was replaced or discarded.
                self._put_back([slow.job])
            else:
                batch.close()
                self._deliver(batch, slow.job, batch.outcomes[-1])
        self._schedule()

    def _on_tick(self) -> None:
        now = self._loop.time()
        self._tick = self._loop.call_later(TICK_SECONDS, self._on_tick) if self._slow else None
        for batch, slow in self._slow.items():
            slow.seconds += min(now - slow.checked_at, PAUSE_SECONDS)
            slow.checked_at = now
            if slow.seconds >= self.timeout_seconds and not slow.is_aborted:
                name = slow.job.group.query
                self._metrics.query_timeouts += 1
                stack = self._abort(batch, _timeout_error(name, self.timeout_seconds))
                log.error("query_timeout", query=name, seconds=self.timeout_seconds, stack=stack)
        if expired := self.waiting.take_expired(now):
            message = (
                "the query did not start, because too many slow queries are running on this member, which allows"
                f" {MAX_THREADS} in total, {MAX_THREADS // 2} of one caller or method, and {MAX_GROUP_THREADS} of one"
                " caller and method; try again"
            )
            _fail(expired, RequestError("overloaded", message, retry_after_seconds=1.0))

    def _abort(self, batch: Batch, error: RequestError) -> str:
        """Ends a slow query, and returns its stack."""
        slow, stack = self._slow[batch], self._threads.abort(batch)
        slow.is_aborted = True
        batch.close()
        _fail([slow.job, *slow.repeats], error)
        slow.repeats.clear()
        return stack


def _fail(jobs: Iterable[QueryJob], error: BaseException) -> None:
    for job in jobs:
        job.finish(Outcome(error=error))


def _start_error(error: Exception) -> Exception:
    if isinstance(error, OSError):
        message = f"this member cannot start a thread for the query ({error}); use another member"
        return RequestError("not_ready", message, retry_after_seconds=1.0)
    return lack_of_resources(error) or error


def _timeout_error(name: str, seconds: float) -> RequestError:
    message = (
        f"the query {name} exceeded its time limit of {seconds:g} s; make it faster, for example with an index, or"
        " raise --query-timeout (query_timeout for an embedded member)"
    )
    return RequestError("query_timeout", message, retryable=False)
