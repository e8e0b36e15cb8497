"""Holds a member's metrics as plain integers and fixed-bucket histograms, which are read on each scrape.

* Recording a value needs no allocation, lock or metrics library. One statement, such as `x.count += 1`, is enough.
* Only the event loop updates the metrics. `wal_fsync` and the snapshot figures describe work in other threads, but the
  event loop records them when it receives the results.
* The number of buckets and counters is fixed, so no client can increase it. See safety rule 33 (bounded resources).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

FAST_SECONDS = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)
"""Bucket bounds for operations that take one disk write or one round trip."""

SLOW_SECONDS = (0.01, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0)
"""Bucket bounds for elections and snapshots."""


class Histogram:
    """Counts observations by upper bound.

    `counts[i]` counts the observations in (bounds[i-1], bounds[i]]. The last element counts all larger observations.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float] = FAST_SECONDS) -> None:
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(self.bounds, seconds)] += 1
        self.total += seconds

    def observe_many(self, seconds: float, times: int) -> None:
        """Records `times` observations of the same duration, such as one for each command of a batch."""
        self.counts[bisect_left(self.bounds, seconds)] += times
        self.total += seconds * times

    @property
    def count(self) -> int:
        return sum(self.counts)

    def cumulative(self) -> list[tuple[str, int]]:
        """Returns (upper bound, cumulative count) pairs that end with "+Inf", as the Prometheus format requires."""
        pairs, seen = [], 0
        for bound, count in zip(self.bounds, self.counts, strict=False):
            seen += count
            pairs.append((repr(bound), seen))
        pairs.append(("+Inf", seen + self.counts[-1]))
        return pairs


class Counters:
    """The metrics of one member since its process started."""

    __slots__ = (
        "apply_seconds",
        "commands_forwarded",
        "commands_proposed",
        "commands_refused",
        "commit_latency",
        "election_duration",
        "live_queries",
        "live_queries_cut_off",
        "live_queries_distinct",
        "live_query_evaluations",
        "live_query_results",
        "live_query_seconds",
        "reads",
        "snapshot_bytes",
        "snapshot_failures",
        "snapshot_seconds",
        "snapshots_installed",
        "snapshots_taken",
        "wal_bytes_written",
        "wal_fsync",
        "watchers",
        "watchers_cut_off",
        "watchers_rejected",
        "watchers_stalled",
    )

    def __init__(self) -> None:
        self.election_duration = Histogram(SLOW_SECONDS)  # from startup or the loss of a leader until a leader is known
        self.commit_latency = Histogram()  # from proposal to commit on the leader, one observation per command
        self.wal_fsync = Histogram()  # one write including its fdatasync
        self.apply_seconds = Histogram()  # applying one batch
        self.snapshot_seconds = Histogram(SLOW_SECONDS)  # copy, digest and publish
        self.snapshots_taken = 0
        self.snapshots_installed = 0
        self.snapshot_failures = 0
        self.snapshot_bytes = 0  # the total size of the snapshots taken
        self.wal_bytes_written = 0
        self.commands_proposed = 0  # proposed by this member as the leader
        self.commands_forwarded = 0  # forwarded to the leader by this member
        self.commands_refused = 0  # rejected with the outcome not_applied
        self.reads = 0  # linearizable reads requested from this member
        self.watchers = 0  # open watches, and requests that wait for a change or a lock
        self.watchers_cut_off = 0  # watches that were closed because the client read too slowly
        self.watchers_rejected = 0  # watches that were rejected because the member had reached its limit
        self.watchers_stalled = 0  # open watches that wait for their client to read
        self.live_queries = 0  # open subscriptions
        self.live_queries_distinct = 0  # Equal subscriptions count once.
        self.live_queries_cut_off = 0
        self.live_query_evaluations = 0
        self.live_query_seconds = 0.0
        self.live_query_results = 0
