"""Measures lasting slowness for a member's status: of its syncs, of its CPU and of its commits.

* The results are only reported. Unlike an impairment, they change neither routing nor leadership.
* The transport's timer samples existing counters, so requests do no extra work. Housekeeping cannot take the samples,
  because it waits for the disk.
* As in `impairment`, the *unit* is the election timeout, but at least a second.
"""

import asyncio
from collections import deque
from contextlib import suppress
from statistics import median
from typing import Final

from oarlock.raft.core import Core
from oarlock.raft.options import HUNG_TIMEOUTS
from oarlock.raft.state import Role
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters

INTERVAL_SECONDS: Final = 5.0
INTERVALS: Final = 5
STALL_UNITS: Final = 3 * HUNG_TIMEOUTS  # On slow but working disks, a write can wait for two syncs.
PAUSE_UNITS: Final = 5  # After such a gap between two ticks, the peers need time to reconnect.


class RecentRatio:
    """The median, over the last intervals, of one counter's increase divided by a second counter's increase.

    An interval without data counts as 0, so neither a single stall nor the work of a start raises the result.
    """

    def __init__(self) -> None:
        self._ratios = deque([0.0] * INTERVALS, maxlen=INTERVALS)
        self._previous: tuple[float, float] | None = None

    def add(self, dividend: float, divisor: float) -> None:
        previous, self._previous = self._previous, (dividend, divisor)
        if previous is not None:
            self._ratios.append((dividend - previous[0]) / (divisor - previous[1]) if divisor > previous[1] else 0.0)

    @property
    def value(self) -> float:
        return round(median(self._ratios), 4)


class SlownessMeter:
    def __init__(self, host: Host, metrics: Counters, election_timeout_seconds: float) -> None:
        self.running_seconds = 0.0  # since the start or the last long pause
        self._host, self._metrics = host, metrics
        self._unit_seconds = max(1.0, election_timeout_seconds)
        self._syncs, self._throttling = RecentRatio(), RecentRatio()
        self._ticked_at = self._sample_at = host.monotonic()
        self._may_read_cgroup = True
        self._commit_index = 0
        self._waited_seconds = 0.0

    @property
    def sync_seconds(self) -> float:
        return self._syncs.value

    @property
    def cpu_throttled_ratio(self) -> float:
        return min(1.0, self._throttling.value)  # The kernel adds up the waits on all cores.

    def commit_stall_seconds(self, core: Core) -> float:
        """Returns for how long this leader has committed none of its entries, or 0 while slow disks explain that."""
        is_waiting = core.role is Role.LEADER and core.commit_index == self._commit_index
        return self._waited_seconds if is_waiting and self._waited_seconds >= STALL_UNITS * self._unit_seconds else 0.0

    def tick(self, core: Core, now: float) -> None:
        elapsed, self._ticked_at = now - self._ticked_at, now
        if elapsed >= PAUSE_UNITS * self._unit_seconds:
            elapsed = self.running_seconds = 0.0
        self.running_seconds += elapsed
        if core.commit_index != self._commit_index:
            self._commit_index, self._waited_seconds = core.commit_index, 0.0
        elif core.last_index > self._commit_index and core.role is Role.LEADER:
            self._waited_seconds += elapsed
        if now >= self._sample_at:
            self._sample_at = now + INTERVAL_SECONDS
            self._sample()

    def _sample(self) -> None:
        syncs, read = self._metrics.wal_fsync, self._host.throttled_seconds
        self._syncs.add(syncs.total, syncs.count)
        if read is not None and self._may_read_cgroup:
            with suppress(RuntimeError):  # The host has no thread to spare, or the process is exiting.
                asyncio.get_running_loop().run_in_executor(None, read).add_done_callback(self._record_throttling)
                self._may_read_cgroup = False

    def _record_throttling(self, result: asyncio.Future[float | None]) -> None:
        self._may_read_cgroup = True
        if not result.cancelled() and (seconds := result.result()) is not None:
            self._throttling.add(seconds, self._host.monotonic())
