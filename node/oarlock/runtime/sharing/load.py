"""Counts a member's recent requests by caller and key prefix, and reports the slow ones.

Invariants:
* The number of rows is limited (safety rule 33, bounded resources). Further requests are still counted, in the rows for
  first segments, other prefixes and other callers.
* The names of callers and keys are for administrators and the member's log. They never appear in a metric.
"""

import re
from collections import Counter, deque
from collections.abc import Callable, Sequence
from math import inf
from time import perf_counter
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict

from oarlock.base.event_logging import log
from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.usage import RequestUsage

PERIOD_SECONDS: Final = 2.0  # A short period lets a report show a new flood at its true rate.
PERIODS: Final = 30
MAX_ROWS: Final = 1000  # per period; as many rows again are for first segments and for callers' other prefixes
MAX_FIRST_SEGMENTS: Final = 100
SLOW_SECONDS: Final = 0.5
SLOW_LOG_SECONDS: Final = 1.0  # the shortest interval between two reports of slow requests
KEPT_SLOW_REQUESTS: Final = 60

_match_prefix: Final[Callable[[bytes], Any]] = re.compile(rb"/?(?:[^/]{0,64}+/){0,2}").match
_match_first_segment: Final[Callable[[bytes], Any]] = re.compile(rb"/?(?:[^/]*+/)?").match

type RowKey = tuple[Any, bytes | None]
"""The caller's name and the first two segments of the key. None stands for those that have no row of their own."""


class Load(Struct, gc=False):
    requests: int = 0
    errors: int = 0
    slow: int = 0
    request_bytes: int = 0
    response_bytes: int = 0  # This includes watch events.
    keys: int = 0


class SlowRequest(Struct):
    """A slow request. The last five fields add up to `total_ms`."""

    wall_ms: int
    method: str
    caller: str
    prefix: str
    failed: bool
    request_bytes: int
    response_bytes: int
    keys: int
    total_ms: int
    queue_ms: int  # behind other work on this member
    memory_ms: int  # waiting for the memory budget
    raft_ms: int  # replicating and applying a write, or confirming that a read is up to date
    client_ms: int  # waiting for the client to send the request or to read the response
    work_ms: int  # reading and encoding, including waits for the disk


class LoadTable:
    """All times are values of `time.perf_counter`."""

    def __init__(self, metrics: Counters, wall_ms: Callable[[], int]) -> None:
        self._metrics, self._wall_ms = metrics, wall_ms
        self.started_at = perf_counter()
        self.periods: deque[tuple[float, dict[RowKey, Load]]] = deque(maxlen=PERIODS + 1)  # each with its start
        self.slow_requests: deque[SlowRequest] = deque(maxlen=KEPT_SLOW_REQUESTS)
        self._rows: dict[RowKey, Load] = {}
        self._period_ends_at = self._next_report_at = -inf
        self._unreported = 0

    def record(self, usage: RequestUsage, method: str, failed: bool, started_at: float, now: float) -> None:
        """Counts a request that has ended. Every put calls this method, so it avoids further calls."""
        key = (usage.flow[1], _match_prefix(usage.key)[0])
        row = self._rows.get(key)
        if row is None or now >= self._period_ends_at:
            row = self._row(key, now)
        row.requests += 1
        if failed:
            row.errors += 1
        row.request_bytes += usage.request_bytes
        row.response_bytes += usage.response_bytes
        row.keys += usage.keys - usage.counted_keys
        if now - started_at > SLOW_SECONDS and not usage.waits_on_purpose:
            row.slow += 1
            self._report_slow(usage, method, failed, now - started_at, now)

    def record_progress(self, usage: RequestUsage) -> None:
        """Counts the keys that a scan has read so far. In a flood of scans, none may end for many seconds."""
        self.row_of(usage.flow[1], usage.key).keys += usage.keys - usage.counted_keys
        usage.counted_keys = usage.keys

    def record_keys(self, usage: RequestUsage, keys: Sequence[bytes]) -> None:
        """Counts each key of a batch under its own prefix, because a client merges unrelated calls into one batch."""
        for prefix, count in Counter([_match_prefix(key)[0] for key in keys]).items():
            self.row_of(usage.flow[1], prefix).keys += count
        usage.key = usage.key or next(iter(keys), b"")
        usage.keys += len(keys)
        usage.counted_keys += len(keys)

    def row_of(self, caller: object, key: bytes) -> Load:
        """Returns the current row, to which a stream adds its traffic. Do not keep the row."""
        return self._row((caller, _match_prefix(key)[0]), perf_counter())

    def _row(self, key: RowKey, now: float) -> Load:
        if now >= self._period_ends_at:
            self._rows, self._period_ends_at = {}, now + PERIOD_SECONDS
            self.periods.append((now, self._rows))
        rows = self._rows
        if key not in rows and len(rows) >= MAX_ROWS:
            key = (key[0], _match_first_segment(key[1] or b"")[0])
            if key not in rows and len(rows) >= MAX_ROWS + MAX_FIRST_SEGMENTS:
                key = (key[0], None)
            if key not in rows and len(rows) >= 2 * MAX_ROWS:
                key = (None, None)
        if key not in rows:
            rows[key] = Load()
        return rows[key]

    def _report_slow(self, usage: RequestUsage, method: str, failed: bool, seconds: float, now: float) -> None:
        self._metrics.slow_requests += 1
        if now < self._next_report_at:
            self._unreported += 1
            return
        request = SlowRequest(
            self._wall_ms(),
            method,
            str(usage.flow[1]),
            _match_prefix(usage.key)[0].decode(errors="backslashreplace"),
            failed,
            usage.request_bytes,
            usage.response_bytes,
            usage.keys,
            *divide_time(usage, seconds),
        )
        self.slow_requests.append(request)
        fields = {name: value for name, value in asdict(request).items() if name != "wall_ms"}
        log.warning("request_slow", **fields, not_logged=self._unreported)
        self._next_report_at, self._unreported = now + SLOW_LOG_SECONDS, 0


def divide_time(usage: RequestUsage, seconds: float) -> list[int]:
    """Returns the durations of `SlowRequest`. The waits of a batch overlap, so each gets only the remaining time."""
    raft_seconds = seconds if usage.is_prepared else usage.raft_seconds
    durations = [remaining := round(1000 * seconds)]
    for waited in (usage.queue_seconds, usage.memory_seconds, raft_seconds, usage.client_seconds, seconds):
        durations.append(min(remaining, max(0, round(1000 * waited))))
        remaining -= durations[-1]
    return durations
