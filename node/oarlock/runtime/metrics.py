"""Holds a member's metrics as plain integers and fixed-bucket histograms, which are read on each scrape.

* Recording a value needs no allocation, lock or metrics library. One statement, such as `x.count += 1`, is enough.
* Only the event loop updates the metrics. `wal_fsync` and the snapshot figures describe work in other threads, but the
  event loop records them when it receives the results.
* The number of buckets and counters is fixed, so no client can increase it. See safety rule 33 (bounded resources).
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from oarlock.base.metric_declarations import Section, metric_field
from oarlock.raft.leadership_events import LossCause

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


@dataclass(slots=True)
class Counters:
    """The metrics of one member since its process started."""

    election_duration: Histogram = metric_field(
        lambda: Histogram(SLOW_SECONDS),
        Section.QUORUM,
        "oarlock_raft_election_duration_seconds",
        "histogram",
        "Time from the loss of a leader until the member learned of the next leader. The wait for the first leader "
        "after the member's start is not included.",
    )
    leader_losses: dict[str, int] = metric_field(
        lambda: {cause.value: 0 for cause in LossCause},
        Section.QUORUM,
        "oarlock_raft_leader_losses_total",
        "counter",
        "Times that the member lost its leader or its own leadership, by the cause that the member observed. The "
        "runbook explains the causes under `OarlockLeaderChanges`.",
        unit="losses",
        labels=("cause",),
    )
    loop_iteration: Histogram = metric_field(
        Histogram,
        Section.HTTP,
        "oarlock_event_loop_iteration_seconds",
        "histogram",
        "Duration of the event loop's iterations while long work, such as a large list, is waiting.",
    )
    loop_lag: Histogram = metric_field(
        Histogram,
        Section.HTTP,
        "oarlock_event_loop_lag_seconds",
        "histogram",
        "Delay of a timer that is due at each heartbeat interval. It shows a blocked event loop, whatever the cause.",
    )
    slow_requests: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_slow_requests_total",
        "counter",
        "Requests that took longer than 500 ms, excluding streams, long polls and waiting locks.",
        unit="requests",
    )
    commit_latency: Histogram = metric_field(
        Histogram,
        Section.REPLICATION,
        "oarlock_raft_commit_latency_seconds",
        "histogram",
        "Time from the proposal of a command until the command is committed. It covers the commands that the member "
        "proposed as leader.",
    )
    apply_seconds: Histogram = metric_field(
        Histogram,
        Section.REPLICATION,
        "oarlock_apply_seconds",
        "histogram",
        "Time spent applying one batch of log entries to the state machine.",
    )
    commands_proposed: int = metric_field(
        int,
        Section.COMMANDS,
        "oarlock_commands_proposed_total",
        "counter",
        "Number of committed commands that the member proposed as leader.",
        unit="commands",
    )
    commands_forwarded: int = metric_field(
        int,
        Section.COMMANDS,
        "oarlock_commands_forwarded_total",
        "counter",
        "Number of commands that the member forwarded to the leader.",
        unit="commands",
    )
    commands_refused: int = metric_field(
        int,
        Section.COMMANDS,
        "oarlock_commands_refused_total",
        "counter",
        "Number of commands that were rejected without being applied, for example because there was no leader or no"
        " disk space. Invalid requests, missing permissions and failed conditions are not counted.",
        unit="commands",
    )
    cold_reads: int = metric_field(
        int,
        Section.COMMANDS,
        "oarlock_cold_reads_total",
        "counter",
        "Reads that waited for a thread to load their data from disk. A steady rate means that more memory would help.",
        unit="reads",
    )
    reads: int = metric_field(
        int,
        Section.COMMANDS,
        "oarlock_reads_total",
        "counter",
        "Linearizable reads that the member has received.",
        unit="reads",
    )
    wal_fsync: Histogram = metric_field(
        Histogram,
        Section.DISK,
        "oarlock_wal_fsync_seconds",
        "histogram",
        "Time for one write to the Raft log, including the sync to disk.",
    )
    wal_bytes_written: int = metric_field(
        int, Section.DISK, "oarlock_wal_written_bytes_total", "counter", "Bytes written to the Raft log."
    )
    wal_entries_read: int = metric_field(
        int,
        Section.DISK,
        "oarlock_wal_read_entries_total",
        "counter",
        "Log entries read from disk for a lagging peer, or to be applied.",
    )
    wal_read_failures: int = metric_field(
        int,
        Section.DISK,
        "oarlock_wal_read_failures_total",
        "counter",
        "Damaged or unreadable parts of the Raft log that were found after startup.",
        unit="failures",
    )
    checkpoint_seconds: Histogram = metric_field(
        Histogram,
        Section.DISK,
        "oarlock_checkpoint_seconds",
        "histogram",
        "Time for one checkpoint, which syncs the state file to disk. Writes slow down if checkpoints fall behind.",
    )
    defragmentations: int = metric_field(
        int,
        Section.DISK,
        "oarlock_defragmentations_total",
        "counter",
        "Defragmentations of the state file that the member has completed.",
        unit="runs",
    )
    defragmentation_failures: int = metric_field(
        int,
        Section.DISK,
        "oarlock_defragmentation_failures_total",
        "counter",
        "Defragmentations that failed or were abandoned. The previous state file then stays in use.",
        unit="runs",
    )
    state_repairs: int = metric_field(
        int,
        Section.DISK,
        "oarlock_state_repairs_total",
        "counter",
        "Times that the member has replaced a damaged state.",
        unit="repairs",
    )
    scrub_passes: int = metric_field(
        int,
        Section.DISK,
        "oarlock_scrub_passes_total",
        "counter",
        "Passes of the background scrub that found no damage. A member completes about one pass a day.",
        unit="passes",
    )
    page_check_overdue_seconds: int = metric_field(
        int,
        Section.DISK,
        "oarlock_page_check_overdue_seconds",
        "gauge",
        "Time for which a check of the state's pages has been due without finishing, or 0.",
        unit="seconds",
    )
    snapshot_seconds: Histogram = metric_field(
        lambda: Histogram(SLOW_SECONDS),
        Section.SNAPSHOTS,
        "oarlock_snapshot_seconds",
        "histogram",
        "Time spent taking one snapshot.",
    )
    snapshots_taken: int = metric_field(
        int,
        Section.SNAPSHOTS,
        "oarlock_snapshot_count_total",
        "counter",
        "Snapshots that the member has taken.",
        unit="snapshots",
    )
    snapshots_installed: int = metric_field(
        int,
        Section.SNAPSHOTS,
        "oarlock_snapshot_installed_total",
        "counter",
        "Snapshots that the member has received from a leader and installed.",
        unit="snapshots",
    )
    snapshot_failures: int = metric_field(
        int,
        Section.SNAPSHOTS,
        "oarlock_snapshot_failures_total",
        "counter",
        "Failed attempts to take or fetch a snapshot.",
        unit="attempts",
    )
    snapshot_bytes: int = metric_field(
        int,
        Section.SNAPSHOTS,
        "oarlock_snapshot_written_bytes_total",
        "counter",
        "Total size of the snapshots that the member has taken.",
    )
    watchers: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_watchers",
        "gauge",
        "Number of open watches, plus the number of requests that are waiting for a change or a lock.",
        unit="requests",
    )
    watchers_cut_off: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_watchers_cut_off_total",
        "counter",
        "Number of watches that the member closed because the client stopped reading.",
        unit="watches",
    )
    lock_waiters: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_lock_waiters",
        "gauge",
        "Number of requests that are waiting for a lock or an election.",
        unit="requests",
    )
    watchers_rejected: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_watchers_rejected_total",
        "counter",
        "Number of watches that the member rejected because it had reached its limit of 100,000.",
        unit="watches",
    )
    watchers_stalled: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_watchers_stalled",
        "gauge",
        "Number of open watches that are waiting for their client to read.",
        unit="watches",
    )
    query_timeouts: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_query_timeouts_total",
        "counter",
        "Number of queries of a custom state machine that the member aborted with the log event `query_timeout`.",
        unit="queries",
    )
    live_queries: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_live_queries",
        "gauge",
        "Number of open live queries of a custom state machine.",
        unit="queries",
    )
    live_queries_distinct: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_live_queries_distinct",
        "gauge",
        "Number of open live queries that differ in their name or arguments, and are evaluated separately.",
        unit="queries",
    )
    live_queries_cut_off: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_live_queries_cut_off_total",
        "counter",
        "Number of live queries that the member closed because the client stopped reading.",
        unit="queries",
    )
    live_query_evaluations: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_live_query_evaluations_total",
        "counter",
        "Number of evaluations of live queries.",
        unit="evaluations",
    )
    live_query_seconds: float = metric_field(
        float,
        Section.HTTP,
        "oarlock_live_query_seconds_total",
        "counter",
        "Total time that the member spent evaluating live queries.",
    )
    live_query_results: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_live_query_results_total",
        "counter",
        "Number of results that live queries have sent.",
        unit="results",
    )
