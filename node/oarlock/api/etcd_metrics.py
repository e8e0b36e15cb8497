"""Collects metrics under etcd's names, for `oarlock serve --etcd-metrics`.

* A metric is exported only if Oarlock measures the same quantity as etcd, because a wrong value would be misleading.
  An etcd alert never fires if it depends on a metric that is not exported. docs/guides/etcd-alerts.md lists those
  alerts.
* The types, label names and label values are etcd's. The histograms keep Oarlock's buckets.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from oarlock.api.etcd.headers import member_id
from oarlock.api.http.counters import HttpCounts
from oarlock.api.rpc import Code
from oarlock.etcd_messages import FILES
from oarlock.runtime.node import Node
from oarlock.runtime.status import NodeStatus
from oarlock.wire.admin_models import Role

_CALL_TYPES = {  # The key tells whether the client and the server send a stream.
    (False, False): "unary",
    (True, False): "client_stream",
    (False, True): "server_stream",
    (True, True): "bidi_stream",
}
_METHOD_LABELS = ["grpc_type", "grpc_service", "grpc_method"]


def etcd_metrics(node: Node, status: NodeStatus, counts: HttpCounts) -> Iterator[Metric]:
    yield from _server(node, status)
    yield from _disk(node, status)
    yield from _calls(counts)
    text = "Messages to a peer that were dropped before sending"
    failures = CounterMetricFamily("etcd_network_peer_sent_failures", text, labels=["To"])
    for peer, times in sorted(node.transport.send_failures().items()):
        failures.add_metric([f"{member_id(peer):x}"], times)
    yield failures


def _server(node: Node, status: NodeStatus) -> Iterator[Metric]:
    yield GaugeMetricFamily("etcd_server_has_leader", "1 if this member knows a leader", float(bool(status.leader)))
    yield GaugeMetricFamily(
        "etcd_server_is_leader", "1 if this member is the leader", float(status.role == Role.LEADER)
    )
    changes = node.driver.core.leader_changes if node.driver is not None else 0
    yield CounterMetricFamily("etcd_server_leader_changes_seen", "Leader changes that this member has seen", changes)
    # Despite their suffix, these two metrics are gauges in etcd.
    yield GaugeMetricFamily("etcd_server_proposals_committed_total", "The commit index", status.commit_index)
    yield GaugeMetricFamily("etcd_server_proposals_applied_total", "The applied index", status.applied_index)


def _disk(node: Node, status: NodeStatus) -> Iterator[Metric]:
    """Yields the disk metrics.

    The sizes are the same as in the response to etcd's Status call. They are omitted while the state file is closed.
    """
    syncs, text = node.metrics.wal_fsync, "Time to write to the log and sync it to disk"
    yield HistogramMetricFamily("etcd_disk_wal_fsync_duration_seconds", text, syncs.cumulative(), syncs.total)
    size = GaugeMetricFamily("etcd_mvcc_db_total_size_in_bytes", "Size of the state file, including its free pages")
    quota = GaugeMetricFamily("etcd_server_quota_backend_bytes", "Size of the state file plus the volume's free space")
    if node.driver is not None and not node.driver.halted:
        pages = node.driver.environment.page_usage()
        size.add_metric([], pages.copy + pages.spare)
        quota.add_metric([], pages.copy + pages.spare + status.storage.free_bytes)
    yield from (size, quota)


def _calls(counts: HttpCounts) -> Iterator[Metric]:
    labels = _method_labels()
    text = "Calls of etcd's API that have ended"
    handled = CounterMetricFamily("grpc_server_handled", text, labels=[*_METHOD_LABELS, "grpc_code"])
    for (path, code), times in sorted(counts.rpcs.items()):
        handled.add_metric([*labels[path], _code_name(Code(code))], times)
    yield handled
    text = "Duration of a call of etcd's API"
    seconds = HistogramMetricFamily("grpc_server_handling_seconds", text, labels=_METHOD_LABELS)
    for path, histogram in sorted(counts.rpc_seconds.items()):
        seconds.add_metric(labels[path], histogram.cumulative(), histogram.total)
    yield seconds


def _method_labels() -> dict[str, list[str]]:
    """Maps the path of each gRPC method to its label values, in the order of `_METHOD_LABELS`."""
    return {
        f"/{service.full_name}/{method.name}": [
            _CALL_TYPES[method.client_streaming, method.server_streaming],
            service.full_name,
            method.name,
        ]
        for file in FILES
        for service in file.services_by_name.values()
        for method in service.methods
    }


def _code_name(code: Code) -> str:
    """Returns the name that Go's gRPC library uses for a status code, such as `DeadlineExceeded`."""
    return "OK" if code is Code.OK else code.name.title().replace("_", "")
