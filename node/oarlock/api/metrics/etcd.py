"""Declares metrics under etcd's names, for `oarlock serve --etcd-metrics`.

* A metric is exported only if Oarlock measures the same quantity as etcd, because a wrong value would be misleading.
  An etcd alert never fires if it depends on a metric that is not exported. docs/reference/etcd.md lists those
  alerts.
* The types, label names and label values are etcd's. The histograms keep Oarlock's buckets, and the peer traffic has
  no labels, because it is not counted for each peer.
"""

from collections.abc import Sequence

from oarlock.api.etcd.headers import member_id
from oarlock.api.metrics.scrape import NO_SERIES, Scrape
from oarlock.api.rpc import Code
from oarlock.base.metric_declarations import Metric
from oarlock.etcd_messages import FILES
from oarlock.runtime.driver import Driver

_CALL_TYPES = {  # The key tells whether the client and the server send a stream.
    (False, False): "unary",
    (True, False): "client_stream",
    (False, True): "server_stream",
    (True, True): "bidi_stream",
}
_METHOD_LABELS = {  # Maps the path of each gRPC method to its `grpc_type`, `grpc_service` and `grpc_method`.
    f"/{service.full_name}/{method.name}": (
        _CALL_TYPES[method.client_streaming, method.server_streaming],
        service.full_name,
        method.name,
    )
    for file in FILES
    for service in file.services_by_name.values()
    for method in service.methods
}


def _code_name(code: Code) -> str:
    """Returns the name that Go's gRPC library uses for a status code, such as `DeadlineExceeded`."""
    return "OK" if code is Code.OK else code.name.title().replace("_", "")


def _state_bytes(driver: Driver) -> int:
    """Returns the same size as etcd's Status call."""
    pages = driver.environment.page_usage()
    return pages.copy + pages.spare


def _started_calls(scrape: Scrape) -> dict[tuple[str, ...], int]:
    started = scrape.open_streams.copy()
    for (path, _), count in scrape.counts.rpcs.items():
        started[path] += count
    return {_METHOD_LABELS[path]: count for path, count in started.items()}


def _handled_calls(scrape: Scrape) -> dict[tuple[str, ...], int]:
    """etcd's dashboard subtracts these calls from the started calls, so each started method needs a series."""
    paths = {*scrape.open_streams, *(path for path, _ in scrape.counts.rpcs if _METHOD_LABELS[path][0] != "unary")}
    handled = {(path, int(Code.OK)): 0 for path in paths} | scrape.counts.rpcs
    return {(*_METHOD_LABELS[path], _code_name(Code(code))): count for (path, code), count in handled.items()}


ETCD_METRICS: Sequence[Metric[Scrape]] = (
    Metric(
        "etcd_server_has_leader",
        "gauge",
        "1 if the member knows a leader, otherwise 0.",
        read=lambda scrape: bool(scrape.status.leader),
    ),
    Metric(
        "etcd_server_is_leader", "gauge", "1 on the leader, otherwise 0.", read=lambda scrape: scrape.leader is not None
    ),
    Metric(
        "etcd_server_leader_changes_seen_total",
        "counter",
        "The same as `oarlock_raft_leader_changes_total`.",
        read=lambda scrape: scrape.driver.core.leader_changes if scrape.driver else 0,
    ),
    # Despite their suffix, the next two metrics are gauges in etcd.
    Metric(
        "etcd_server_proposals_committed_total",
        "gauge",
        "The commit index, as in etcd. One log entry can contain many writes, so the rate of this metric is not the "
        "write rate.",
        read=lambda scrape: scrape.status.commit_index,
    ),
    Metric(
        "etcd_server_proposals_applied_total",
        "gauge",
        "The applied index, as in etcd.",
        read=lambda scrape: scrape.status.applied_index,
    ),
    Metric(
        "etcd_network_peer_sent_failures_total",
        "counter",
        "Messages that were dropped because the peer was unreachable or too slow. The label `To` is the ID that "
        "`etcdctl member list` shows.",
        labels=("To",),
        read=lambda scrape: {
            f"{member_id(peer):x}": count for peer, count in scrape.node.transport.send_failures().items()
        },
    ),
    Metric(
        "etcd_network_peer_sent_bytes_total",
        "counter",
        "Bytes sent to all peers, including snapshots. Unlike in etcd, there is no label `To`.",
        read=lambda scrape: (
            scrape.node.transport.counters.bytes_sent + scrape.node.transport.counters.snapshot_bytes_sent
        ),
    ),
    Metric(
        "etcd_network_peer_received_bytes_total",
        "counter",
        "Bytes received from all peers, including snapshots. Unlike in etcd, there is no label `From`.",
        read=lambda scrape: (
            scrape.node.transport.counters.bytes_received + scrape.node.transport.counters.snapshot_bytes_received
        ),
    ),
    Metric(
        "etcd_disk_wal_fsync_duration_seconds",
        "histogram",
        "The same as `oarlock_wal_fsync_seconds`, which measures the write to the log as well as the sync.",
        read=lambda scrape: scrape.node.metrics.wal_fsync,
    ),
    Metric(
        "etcd_mvcc_db_total_size_in_bytes",
        "gauge",
        "The size of the state file, which `etcdctl endpoint status` also shows.",
        read=lambda scrape: _state_bytes(scrape.running) if scrape.running else NO_SERIES,
    ),
    Metric(
        "etcd_server_quota_backend_bytes",
        "gauge",
        "The size of the state file plus the free space on its volume.",
        read=lambda scrape: (
            _state_bytes(scrape.running) + scrape.status.storage.free_bytes if scrape.running else NO_SERIES
        ),
    ),
    Metric(
        "grpc_server_started_total",
        "counter",
        "Calls of etcd's API. A stream is counted when it opens, and a unary call only when it ends.",
        labels=("grpc_type", "grpc_service", "grpc_method"),
        read=_started_calls,
    ),
    Metric(
        "grpc_server_handled_total",
        "counter",
        "Calls of etcd's API, with the labels `grpc_type`, `grpc_service`, `grpc_method` and `grpc_code`. A series "
        "appears only after the first call with those label values.",
        labels=("grpc_type", "grpc_service", "grpc_method", "grpc_code"),
        read=_handled_calls,
    ),
    Metric(
        "grpc_server_handling_seconds",
        "histogram",
        "The duration of the calls of etcd's API.",
        labels=("grpc_type", "grpc_service", "grpc_method"),
        read=lambda scrape: {_METHOD_LABELS[path]: seconds for path, seconds in scrape.counts.rpc_seconds.items()},
    ),
)
