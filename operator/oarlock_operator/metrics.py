"""Defines the Prometheus metrics that the operator serves at /metrics on port 8080.

The number of series is bounded by the number of clusters and backup schedules.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from oarlock import stdio

from .planner import actions

# The values of the label `action`. They are released, so they stay the same if a class is renamed.
ACTION_LABELS: dict[type, str] = {
    actions.WriteLatch: "WriteLatch",
    actions.Bootstrap: "Bootstrap",
    actions.Note: "Note",
    actions.Reset: "Reset",
    actions.Configure: "Configure",
    actions.StartDrain: "StartDrain",
    actions.EndDrain: "EndDrain",
    actions.Transfer: "Transfer",
    actions.DeleteVolume: "DeleteVolume",
    actions.TakeVolume: "TakeVolume",
    actions.RemovePod: "RemovePod",
    actions.WriteOperation: "WriteOperation",
    actions.WriteRollout: "WriteRollout",
    actions.WriteTokens: "WriteTokens",
    actions.WriteRecovery: "WriteRecovery",
    actions.Recover: "Recover",
    actions.Wake: "Wake",
    actions.TakeSnapshot: "TakeSnapshot",
    actions.KeepRights: "KeepRights",
}


class MetricsOutput(Collector):
    def collect(self) -> Iterator[Metric]:
        text = "Operator log lines that were dropped because the output was not being read or the disk was full."
        yield CounterMetricFamily("oarlock_operator_log_lines_dropped", text, value=stdio.dropped_lines())


class Metrics:
    def __init__(self, registry: CollectorRegistry | None = None):
        self.registry = registry if registry is not None else CollectorRegistry()
        where = ("namespace", "cluster")
        self.reconciles = Counter(
            "oarlock_operator_reconciles_total",
            "Number of reconciles of the cluster, by result.",
            (*where, "result"),
            registry=self.registry,
        )
        self.failures = Counter(
            "oarlock_operator_reconcile_failures_total",
            "Number of failed reconciles of the cluster.",
            where,
            registry=self.registry,
        )
        self.duration = Histogram(
            "oarlock_operator_reconcile_duration_seconds",
            "Duration of a reconcile of the cluster.",
            where,
            buckets=(0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30),
            registry=self.registry,
        )
        self.membership = Counter(
            "oarlock_operator_membership_changes_total",
            "Number of members that were added, promoted, demoted or removed, as seen in committed configurations.",
            (*where, "kind"),
            registry=self.registry,
        )
        self.actions = Counter(
            "oarlock_operator_actions_total",
            "Actions that the operator performed on the cluster, by type.",
            (*where, "action"),
            registry=self.registry,
        )
        self.clusters = Gauge(
            "oarlock_operator_clusters", "RaftClusters that this operator manages.", registry=self.registry
        )
        self.seen = Gauge(
            "oarlock_operator_cluster_seen_timestamp_seconds",
            "Unix time at which the operator last read the cluster's objects.",
            where,
            registry=self.registry,
        )
        self.available = Gauge(
            "oarlock_operator_cluster_available",
            "1 if the cluster's Available condition is True, 0 if it is False. Absent while the condition is Unknown, "
            "and while the cluster is bootstrapping, hibernated, paused or being deleted.",
            where,
            registry=self.registry,
        )
        of_schedule = (*where, "schedule")
        self.backup_success = Gauge(
            "oarlock_operator_backup_last_success_timestamp_seconds",
            "Unix time at which the last successful backup of a RaftBackupSchedule started.",
            of_schedule,
            registry=self.registry,
        )
        self.backup_due = Gauge(
            "oarlock_operator_backup_due_timestamp_seconds",
            "Unix time of the first scheduled backup after the last successful backup. It may be in the past. Absent "
            "while the RaftBackupSchedule is suspended or otherwise inactive.",
            of_schedule,
            registry=self.registry,
        )
        self._schedules: dict[tuple[int, str], frozenset[tuple[str, str, str]]] = {}  # labels of the existing series
        self.registry.register(MetricsOutput())

    def backups(self, namespace: str, found: Mapping[tuple[str, str], tuple[float | None, float | None]]) -> None:
        """Replaces all backup series of a namespace.

        `found` maps (cluster, schedule) to two times: when the last successful backup started, and when the first
        backup after that one is due.
        """
        for place, gauge in enumerate((self.backup_success, self.backup_due)):
            told = {(namespace, *labels): value for labels, both in found.items() if (value := both[place]) is not None}
            for labels, value in told.items():
                gauge.labels(*labels).set(value)
            before = self._schedules.get((place, namespace), frozenset())
            for labels in before - told.keys():
                gauge.remove(*labels)
            self._schedules[place, namespace] = frozenset(told)

    def introduce(self, namespace: str, cluster: str) -> None:
        """Initializes a cluster's counters to zero, so that Prometheus sees their first increase."""
        self.failures.labels(namespace, cluster)
        self.duration.labels(namespace, cluster)
        for result in ("ok", "error", "standby"):
            self.reconciles.labels(namespace, cluster, result)
        for kind in ("added", "promoted", "demoted", "removed"):
            self.membership.labels(namespace, cluster, kind)
        for action in ACTION_LABELS.values():
            self.actions.labels(namespace, cluster, action)

    def note_served(self, namespace: str, cluster: str, served: bool | None) -> None:
        """Records whether a cluster is available.

        None means that the availability is unknown, or that the cluster is not expected to be available. The series is
        then removed, so that no alert fires.
        """
        if served is None:
            self.available.remove_by_labels({"namespace": namespace, "cluster": cluster})
        else:
            self.available.labels(namespace, cluster).set(served)

    def forget(self, namespace: str, cluster: str) -> None:
        """Removes the time series of a deleted cluster. If the cluster is re-created, its counters start at zero."""
        counted = (self.reconciles, self.failures, self.duration, self.membership, self.actions)
        for metric in (*counted, self.seen, self.available):
            metric.remove_by_labels({"namespace": namespace, "cluster": cluster})
