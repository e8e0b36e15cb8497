"""Renders a member's metrics for `/metrics` in the Prometheus text format.

The member maintains simple counters, which are converted only during a scrape. Metrics may be added, but their names
and meanings never change, because users' dashboards and alerts depend on them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from oarlock import stdio
from oarlock.api.etcd_metrics import etcd_metrics
from oarlock.api.http.counters import HttpCounts
from oarlock.api.machine_metrics import machine_metrics
from oarlock.api.rpc import Code
from oarlock.kv import KvMachine
from oarlock.kv.leases import read_lease_metadata
from oarlock.raft.errors import REMOTE_ERRORS
from oarlock.runtime.metrics import Histogram
from oarlock.runtime.node import Node
from oarlock.runtime.status import NodeStatus
from oarlock.typed import TypedMachine
from oarlock.version import __version__
from oarlock.wire.admin_models import Role, State

CONTENT_TYPE = CONTENT_TYPE_LATEST.encode()

NEVER = float("nan")
"""The value of a "time since the last contact" metric before the first contact.

It is NaN, because zero would look healthy.
"""


class Exposition:
    def __init__(self, node: Node, counts: HttpCounts) -> None:
        self._registry = CollectorRegistry()
        self._registry.register(MemberCollector(node, counts))
        ProcessCollector(registry=self._registry)

    def render(self) -> bytes:
        return generate_latest(self._registry)


class MemberCollector(Collector):
    def __init__(self, node: Node, counts: HttpCounts) -> None:
        self._node = node
        self._counts = counts

    def describe(self) -> list[Metric]:
        """Returns an empty list, so that prometheus_client's registry skips its check for duplicate metric names.

        That check is unnecessary, because Oarlock registers no other collector.
        """
        return []

    def collect(self) -> Iterator[Metric]:
        status = self._node.status()
        yield from _raft(self._node, status)
        yield from _storage(self._node, status)
        yield from _http(self._counts)
        yield from _etcd_calls(self._counts)
        yield from _watchers(self._node)
        yield from _live_queries(self._node)
        yield from _leases(self._node)
        yield from _peers(self._node)
        if isinstance(self._node.machine, TypedMachine):
            yield from machine_metrics(self._node.machine, self._node.driver)
        if self._node.settings.etcd_metrics:
            yield from etcd_metrics(self._node, status, self._counts)
        text = "Log lines that were dropped because nothing was reading the log output, or because a disk was full"
        yield _counter("oarlock_log_lines_dropped", text, stdio.dropped_lines())


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)


def _histogram(name: str, text: str, histogram: Histogram) -> Metric:
    return HistogramMetricFamily(name, text, buckets=histogram.cumulative(), sum_value=histogram.total)


def _one_hot(name: str, text: str, label: str, values: list[str], current: str) -> Metric:
    family = GaugeMetricFamily(name, text, labels=[label])
    for value in values:
        family.add_metric([value], 1.0 if value == current else 0.0)
    return family


def _raft(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.metrics
    text = "Always 1. The labels contain the member's version and node ID"
    info = GaugeMetricFamily("oarlock_build_info", text, labels=["version", "node_id"])
    info.add_metric([__version__, status.node_id], 1.0)
    yield info
    text = "1 for the member's current state, 0 for the other states"
    yield _one_hot("oarlock_member_state", text, "state", [s.value for s in State], status.state)
    yield _gauge("oarlock_member_ready", "1 if the readiness probe succeeds", float(status.ready))
    text = "Peers rejected in the last five minutes because of a duplicate node ID or a different scope"
    yield _gauge("oarlock_peer_duplicates", text, len(status.duplicates))
    yield _gauge("oarlock_raft_term", "The member's current Raft term", status.term)
    text = "1 for the member's current Raft role, 0 for the other roles"
    yield _one_hot("oarlock_raft_role", text, "role", [r.value for r in Role], status.role)
    core = node.driver.core if node.driver is not None else None
    changes, started, won = (core.leader_changes, core.elections_started, core.elections_won) if core else (0, 0, 0)
    yield _counter("oarlock_raft_leader_changes", "Leader changes that this member has observed", changes)
    yield _counter("oarlock_raft_elections_started", "Elections in which this member was a candidate", started)
    yield _counter("oarlock_raft_elections_won", "Elections this member won", won)
    text = "Duration of each period without a known leader, after startup or after losing the leader"
    yield _histogram("oarlock_raft_election_duration_seconds", text, counters.election_duration)
    yield _gauge("oarlock_raft_commit_index", "The highest log index known to be committed", status.commit_index)
    yield _gauge("oarlock_raft_applied_index", "The highest log index that has been applied", status.applied_index)
    yield _gauge("oarlock_raft_last_index", "The index of the last log entry", status.last_index)
    lag = status.last_index - status.commit_index
    yield _gauge("oarlock_raft_commit_lag_entries", "Entries in the log that are not committed", max(0, lag))
    lag = status.commit_index - status.applied_index
    yield _gauge("oarlock_raft_apply_lag_entries", "Committed entries that are not applied", max(0, lag))
    match = GaugeMetricFamily(
        "oarlock_raft_peer_match_lag_entries", "On the leader: log entries that a peer is missing", labels=["peer"]
    )
    age = GaugeMetricFamily(
        "oarlock_raft_peer_contact_age_seconds", "On the leader: time since a peer's last message", labels=["peer"]
    )
    for peer, progress in status.peers.items():
        match.add_metric([peer], max(0, status.last_index - progress.match_index))
        contact = progress.contact_age_seconds
        age.add_metric([peer], NEVER if contact is None else contact)
    yield match
    yield age
    yield from _quorum(node, status)
    diverged = sum(progress.diverged for progress in status.peers.values())
    text = "On the leader: number of peers whose data has diverged from the leader's data"
    yield _gauge("oarlock_raft_diverged_peers", text, diverged)
    text = "Time since the last message from a leader, or since startup if there was none; 0 on the leader"
    yield _gauge("oarlock_raft_leader_contact_age_seconds", text, _leader_contact_age(node, status))
    yield _histogram(
        "oarlock_raft_commit_latency_seconds", "Time from proposal to commit, on the leader", counters.commit_latency
    )
    text = "Peer messages that violated the Raft protocol"
    seen = core.remote_errors if core else {}
    yield _reasons("oarlock_raft_remote_errors", text, "kind", dict.fromkeys(REMOTE_ERRORS, 0) | seen)
    yield _gauge("oarlock_store_revision", "The current revision of the store", status.revision)
    text = "Commands that this member proposed and committed as the leader"
    yield _counter("oarlock_commands_proposed", text, counters.commands_proposed)
    yield _counter("oarlock_commands_forwarded", "Commands forwarded to the leader", counters.commands_forwarded)
    waiting = node.driver.replica.writes.in_flight_bytes if node.driver is not None else 0
    if node.credentials is not None:
        text = "Unix time at which the member's certificate expires"
        yield _gauge(
            "oarlock_certificate_expires_timestamp_seconds", text, node.credentials.certificate.until.timestamp()
        )
    yield _gauge("oarlock_access_rights", "1 if authentication is enabled", float(node.auth.state.on))
    yield _gauge("oarlock_tokens", "Number of client tokens", len(node.auth.state.tokens))
    yield _gauge("oarlock_commands_in_flight_bytes", "Size of pending write requests, including overhead", waiting)
    yield _counter("oarlock_commands_refused", "Writes rejected without taking effect", counters.commands_refused)
    yield _counter("oarlock_reads", "Linearizable reads that this member has received", counters.reads)
    waiting = node.driver.replica.waiting_reads if node.driver is not None else 0
    yield _gauge("oarlock_reads_waiting", "Linearizable reads that are waiting for a response", waiting)
    records = node.driver.environment.idempotency_records if node.driver is not None else 0
    yield _gauge("oarlock_idempotency_records", "Number of stored idempotency keys", records)
    yield _histogram("oarlock_apply_seconds", "Time to apply one batch of log entries", counters.apply_seconds)


def _quorum(node: Node, status: NodeStatus) -> Iterator[Metric]:
    """Yields the quorum metrics.

    The leader reports on all of its peers, so the metrics still show a member that is down and cannot be scraped.
    """
    answers = GaugeMetricFamily(
        "oarlock_raft_peer_in_contact", "On the leader: 1 if the peer responds, otherwise 0", labels=["peer"]
    )
    voters = GaugeMetricFamily("oarlock_raft_voters", "On the leader: number of voters in the cluster")
    tolerance = GaugeMetricFamily(
        "oarlock_raft_failure_tolerance", "On the leader: how many more voters can fail without losing the quorum"
    )
    waited = 0.0
    if node.driver is not None and status.role == Role.LEADER and status.placed is not None:
        core = node.driver.core
        for peer, in_contact in core.contacts().items():
            answers.add_metric([peer], float(in_contact))
        voters.add_metric([], len(status.placed.configuration.voters))
        tolerance.add_metric([], core.failure_tolerance)
        waited = node.driver.replica.writes.commit_wait_seconds(node.driver.now())
    yield from (answers, voters, tolerance)
    text = "On the leader: how long the oldest uncommitted write has been waiting"
    yield _gauge("oarlock_raft_commit_wait_seconds", text, waited)


def _leader_contact_age(node: Node, status: NodeStatus) -> float:
    """Returns the time since the last contact with a leader, or NaN before Raft has started.

    If the member has had no contact with a leader yet, the time is measured from when Raft started. An alert on this
    metric therefore also fires for a member that has never found a leader.
    """
    if status.leader_contact_age_seconds is not None:
        return status.leader_contact_age_seconds
    return node.host.monotonic() - node.driver.started_at if node.driver is not None else NEVER


def _storage(node: Node, status: NodeStatus) -> Iterator[Metric]:
    counters = node.metrics
    storage = status.storage
    yield _histogram("oarlock_wal_fsync_seconds", "Time to write to the log and sync it to disk", counters.wal_fsync)
    yield _gauge("oarlock_wal_bytes", "Size of the log on disk", storage.wal_bytes)
    yield _counter("oarlock_wal_written_bytes", "Bytes written to the log", counters.wal_bytes_written)
    waiting = node.driver.core.unwritten_bytes if node.driver is not None else 0
    yield _gauge(
        "oarlock_wal_waiting_bytes", "Bytes of entries waiting to be written to the log, including overhead", waiting
    )
    yield _gauge(
        "oarlock_wal_cut_bytes",
        "Bytes of an incomplete write that were truncated from the log at the last startup",
        storage.cut_bytes,
    )
    yield _gauge("oarlock_storage_free_bytes", "Free space on the volume, excluding reserved space", storage.free_bytes)
    yield _gauge(
        "oarlock_storage_low_on_space", "1 while this member's disk is low on space", float(storage.low_on_space)
    )
    text = "Total size of the quarantined data"
    set_aside = sum(quarantine.size_bytes for quarantine in storage.quarantines)
    yield _gauge("oarlock_storage_quarantine_bytes", text, set_aside)
    yield _gauge("oarlock_storage_healthy", "0 after a disk failure, otherwise 1", float(storage.healthy))
    yield _counter("oarlock_snapshot_count", "Snapshots taken", counters.snapshots_taken)
    yield _counter("oarlock_snapshot_installed", "Snapshots received and installed", counters.snapshots_installed)
    yield _counter("oarlock_snapshot_failures", "Snapshots that failed", counters.snapshot_failures)
    yield _histogram("oarlock_snapshot_seconds", "Time to take a snapshot", counters.snapshot_seconds)
    yield _counter("oarlock_snapshot_written_bytes", "Bytes of all snapshots taken", counters.snapshot_bytes)
    damaged = node.driver.snapshots.damaged if node.driver is not None else 0
    yield _gauge("oarlock_snapshots_damaged", "Damaged snapshots that are kept for inspection", damaged)
    readers = node.driver.snapshots.readers if node.driver is not None else 0
    yield _gauge("oarlock_snapshot_readers", "Clients that are downloading a snapshot", readers)
    meta = status.snapshot
    yield _gauge("oarlock_snapshot_bytes", "Size of the last snapshot", meta.size_bytes if meta else 0)
    yield _gauge(
        "oarlock_snapshot_last_index", "Index of the last log entry in the last snapshot", meta.index if meta else 0
    )


def _http(counts: HttpCounts) -> Iterator[Metric]:
    requests = CounterMetricFamily("oarlock_http_requests", "HTTP requests handled", labels=["route", "code"])
    for (route, code), times in sorted(counts.requests.items()):
        requests.add_metric([route, str(code)], times)
    yield requests
    seconds = HistogramMetricFamily("oarlock_http_request_seconds", "Time to respond to a request", labels=["route"])
    for route, histogram in sorted(counts.seconds.items()):
        seconds.add_metric([route], buckets=histogram.cumulative(), sum_value=histogram.total)
    yield seconds
    yield _gauge(
        "oarlock_http_reading_bytes", "Bytes of large request bodies that are being received", counts.reading_bytes
    )
    rejected = CounterMetricFamily(
        "oarlock_http_connections_rejected",
        "Connections that were closed because of a limit or a malformed request",
        labels=["port", "reason"],
    )
    for port, reasons in sorted(counts.rejected.items()):
        for reason, times in sorted(reasons.items()):
            rejected.add_metric([port, reason], times)
    yield rejected
    grpc = counts.grpc_transport
    yield _gauge("oarlock_grpc_connections", "Open HTTP/2 connections on the client port", grpc.connections)
    yield _gauge("oarlock_grpc_streams", "Open gRPC calls, including watch streams", grpc.streams)
    yield _gauge("oarlock_grpc_queued_bytes", "Bytes of gRPC responses queued for sending", grpc.queued_bytes)
    text = "gRPC calls that were ended because of a limit or a malformed request"
    yield _reasons("oarlock_grpc_calls_rejected", text, "reason", grpc.rejected)


def _etcd_calls(counts: HttpCounts) -> Iterator[Metric]:
    text = "Calls of etcd's API that have ended, over gRPC or the JSON gateway, by gRPC status code"
    calls = CounterMetricFamily("oarlock_etcd_calls", text, labels=["method", "code"])
    for (path, code), times in sorted(counts.rpcs.items()):
        calls.add_metric([path, Code(code).name], times)
    yield calls
    text = "Duration of a call of etcd's API; for a stream, the time for which it was open"
    seconds = HistogramMetricFamily("oarlock_etcd_call_seconds", text, labels=["method"])
    for path, histogram in sorted(counts.rpc_seconds.items()):
        seconds.add_metric([path], buckets=histogram.cumulative(), sum_value=histogram.total)
    yield seconds


def _watchers(node: Node) -> Iterator[Metric]:
    counts = node.metrics
    yield _gauge(
        "oarlock_watchers",
        "Open watches, plus requests that are waiting for a key to change or for a lock",
        counts.watchers,
    )
    text = "Watches that were closed because the client did not read its events"
    yield _counter("oarlock_watchers_cut_off", text, counts.watchers_cut_off)
    text = "Watches that were rejected because the member had reached its limit of watches"
    yield _counter("oarlock_watchers_rejected", text, counts.watchers_rejected)
    yield _gauge(
        "oarlock_watchers_stalled", "Watches paused because the client is not reading", counts.watchers_stalled
    )


def _live_queries(node: Node) -> Iterator[Metric]:
    counts = node.metrics
    yield _gauge("oarlock_live_queries", "Open live queries", counts.live_queries)
    text = "Open live queries, counting queries with the same name and arguments only once"
    yield _gauge("oarlock_live_queries_distinct", text, counts.live_queries_distinct)
    text = "Live queries that were closed because the client did not read its results"
    yield _counter("oarlock_live_queries_cut_off", text, counts.live_queries_cut_off)
    yield _counter("oarlock_live_query_evaluations", "Evaluations of live queries", counts.live_query_evaluations)
    yield _counter("oarlock_live_query_seconds", "Total time spent evaluating live queries", counts.live_query_seconds)
    yield _counter("oarlock_live_query_results", "Results that live queries have sent", counts.live_query_results)


def _leases(node: Node) -> Iterator[Metric]:
    found = None
    if isinstance(node.machine, KvMachine) and node.driver is not None and not node.driver.halted:
        with node.driver.environment.reader() as trees:
            found = read_lease_metadata(trees)
    yield _gauge("oarlock_leases", "Number of active leases; the limit is 100,000", found.leases if found else 0)


def _peers(node: Node) -> Iterator[Metric]:
    counters = node.transport.counters
    frames = CounterMetricFamily(
        "oarlock_peer_frames", "Frames sent and received on peer streams", labels=["direction"]
    )
    frames.add_metric(["sent"], counters.frames_sent)
    frames.add_metric(["received"], counters.frames_received)
    yield frames
    sizes = CounterMetricFamily("oarlock_peer_bytes", "Bytes sent and received on peer streams", labels=["direction"])
    sizes.add_metric(["sent"], counters.bytes_sent)
    sizes.add_metric(["received"], counters.bytes_received)
    yield sizes
    transfers = CounterMetricFamily("oarlock_peer_snapshot_bytes", "Bytes of snapshot transfers", labels=["direction"])
    transfers.add_metric(["sent"], counters.snapshot_bytes_sent)
    transfers.add_metric(["received"], counters.snapshot_bytes_received)
    yield transfers
    yield _counter("oarlock_peer_reconnects", "Peer streams that broke and were reopened", counters.reconnects)
    yield _counter("oarlock_peer_dial_failures", "Failed attempts to connect to a peer", counters.dial_failures)
    yield _counter(
        "oarlock_peer_streams_silent", "Peer streams closed because the peer sent no data", counters.streams_silent
    )
    yield _counter(
        "oarlock_peer_streams_stalled", "Peer streams closed because the peer stopped reading", counters.streams_stalled
    )
    yield _reasons("oarlock_peer_messages_dropped", "Peer messages dropped before sending", "reason", counters.dropped)
    text = "Peer connections and frames that this member rejected"
    yield _reasons("oarlock_peer_rejected", text, "reason", counters.rejected)
    yield _reasons("oarlock_peer_refused", "Connections that a peer rejected", "code", counters.refused)


def _reasons(name: str, text: str, label: str, counts: Mapping[str, int]) -> Metric:
    """Returns a counter with one series for each reason. Reasons are constants in this code, never text from a peer.

    `counts` can include reasons that have never occurred, so that their series start at zero. If a series first
    appeared with the value 1, Prometheus's `rate()` would miss that first event.
    """
    family = CounterMetricFamily(name, text, labels=[label])
    for reason, times in sorted(counts.items()):
        family.add_metric([reason], times)
    return family
