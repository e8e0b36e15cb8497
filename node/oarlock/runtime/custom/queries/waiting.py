"""Decides which of the waiting queries form the next batch (safety rule 53, fair sharing). It performs no I/O.

Invariants:
* Callers get equal shares of the batches' time, and so do the different queries of one caller.
* Neither one caller nor one query can occupy more than half of the threads.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from oarlock.runtime.custom.queries.jobs import Group, QueryJob
from oarlock.runtime.sharing.fair_queue import FairQueue

MAX_THREADS: Final = 32  # Each thread needs one of LMDB's 126 reader slots.
MAX_GROUP_THREADS: Final = 4
BATCH_SECONDS: Final = 0.002  # the intended duration of a batch
MIN_JOB_SECONDS: Final = BATCH_SECONDS / 128
MAX_JOB_SECONDS: Final = 0.005  # The event loop does not wait longer for a job.


def may_start(group: Group, slow: Sequence[Group]) -> bool:
    """Returns True if a job of `group` may take a thread. `slow` has the group of each job that occupies a thread."""
    return len(slow) < MAX_GROUP_THREADS or (
        len(slow) < MAX_THREADS
        and slow.count(group) < MAX_GROUP_THREADS
        and sum(other.caller == group.caller for other in slow) < MAX_THREADS // 2
        and sum(other.query == group.query for other in slow) < MAX_THREADS // 2
    )


class WaitingJobs:
    """Each group with waiting jobs is either in `ready`, or blocked until a thread becomes free."""

    def __init__(self) -> None:
        self.ready: FairQueue[Group] = FairQueue()
        self._blocked: list[Group] = []
        self._jobs: dict[Group, deque[QueryJob]] = {}
        self._seconds: dict[str, float] = {}  # the latest duration of each query

    def queue_of(self, group: Group) -> deque[QueryJob]:
        if (jobs := self._jobs.get(group)) is None:
            jobs = self._jobs[group] = deque()
            self.ready.push(group[:2], group)
        return jobs

    def record_duration(self, query: str, seconds: float) -> None:
        self._seconds[query] = seconds

    def expected_seconds(self, query: str) -> float:
        """Estimates how long the event loop will wait for one job."""
        return min(max(self._seconds.get(query, BATCH_SECONDS / 4), MIN_JOB_SECONDS), MAX_JOB_SECONDS)

    def take_batch(self, slow: Sequence[Group]) -> list[QueryJob]:
        batch: list[QueryJob] = []
        remaining_seconds = BATCH_SECONDS
        while self.ready and remaining_seconds > 0:
            flow, group = self.ready.pop()
            jobs, seconds, count = self._jobs[group], self.expected_seconds(group.query), 0
            if may_start(group, slow):
                count = min(len(jobs), int(remaining_seconds / seconds) + 1)
                batch += [jobs.popleft() for _ in range(count)]
                if jobs:
                    self.ready.push(flow, group)
                else:
                    del self._jobs[group]
            else:
                self._blocked.append(group)
            self.ready.charge(flow, count * seconds)
            remaining_seconds -= count * seconds
        return batch

    def unblock(self) -> None:
        for group in self._blocked:
            self.ready.push(group[:2], group)
        self._blocked.clear()

    def take_expired(self, now: float) -> list[QueryJob]:
        expired = []
        for jobs in self._jobs.values():
            while jobs and jobs[0].expires_at <= now:
                expired.append(jobs.popleft())
        for group in self._blocked:
            if not self._jobs[group]:
                del self._jobs[group]
        self._blocked = [group for group in self._blocked if group in self._jobs]
        return expired
