"""Defines the Prometheus metrics that the operator serves at /metrics on port 8080.

The number of series is bounded by the number of custom resources.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.core import CounterMetricFamily
from prometheus_client.core import Metric as MetricFamily
from prometheus_client.registry import Collector

from oarlock.base import stdio
from oarlock.base.metric_declarations import FLAG, Metric, MetricType

from . import names
from .api.status import Condition
from .planner import actions
from .status.condition_metrics import CONDITION, ConditionCollector, ObjectConditions

# The values of the label `action`. They are released, so they stay the same if a class is renamed.
ACTION_LABELS: dict[type, str] = {
    actions.WriteBootstrap: "WriteLatch",
    actions.Bootstrap: "Bootstrap",
    actions.RecordVolumeUid: "Note",
    actions.Reset: "Reset",
    actions.Configure: "Configure",
    actions.StartDrain: "StartDrain",
    actions.EndDrain: "EndDrain",
    actions.Transfer: "Transfer",
    actions.DeleteVolume: "DeleteVolume",
    actions.AdoptVolume: "TakeVolume",
    actions.RemovePod: "RemovePod",
    actions.WriteOperation: "WriteOperation",
    actions.WriteRollout: "WriteRollout",
    actions.WriteTokens: "WriteTokens",
    actions.WriteRecovery: "WriteRecovery",
    actions.Recover: "Recover",
    actions.Unfreeze: "Wake",
    actions.TakeSnapshot: "TakeSnapshot",
    actions.ReconcileAuth: "KeepRights",
}

LOG_LINES_DROPPED: Metric[None] = Metric(
    "oarlock_operator_log_lines_dropped_total",
    "counter",
    "Number of log lines that the operator dropped because its output was not being read or the disk was full.",
    unit="lines",
)

_TYPES: Mapping[type, MetricType] = {Counter: "counter", Gauge: "gauge", Histogram: "histogram"}


class DroppedLinesCollector(Collector):
    def collect(self) -> Iterator[CounterMetricFamily]:
        yield CounterMetricFamily(LOG_LINES_DROPPED.name, LOG_LINES_DROPPED.help, value=stdio.dropped_lines())


class RaftClusterLabel(Collector):
    """Repeats the label `cluster` as `raft_cluster`, for systems that use `cluster` for the Kubernetes cluster."""

    def __init__(self, collector: Collector) -> None:
        self._collector = collector

    def describe(self) -> Iterator[MetricFamily]:
        """Gives the registry the metric's name, which a scrape with the parameter `name[]` needs."""
        return self.collect()

    def collect(self) -> Iterator[MetricFamily]:
        for family in self._collector.collect():
            for sample in family.samples:  # Each collection creates new samples.
                sample.labels["raft_cluster"] = sample.labels["cluster"]
            yield family


class Metrics:
    def __init__(self, registry: CollectorRegistry | None = None):
        self.registry = registry if registry is not None else CollectorRegistry()
        self.declarations: list[Metric[None]] = [LOG_LINES_DROPPED]  # The manual is generated from this list.
        self.reconciles = self._declare(
            Counter,
            "oarlock_operator_reconciles_total",
            "Number of reconciles of the cluster, by result: `ok`, `error` or `standby`. The result `standby` means "
            "that the operator could not acquire the cluster's Lease.",
            unit="reconciles",
            labels=("namespace", "cluster", "result"),
        )
        self.failures = self._declare(
            Counter,
            "oarlock_operator_reconcile_failures_total",
            "Number of failed reconciles of the cluster.",
            unit="reconciles",
            labels=("namespace", "cluster"),
        )
        self.duration = self._declare(
            Histogram,
            "oarlock_operator_reconcile_duration_seconds",
            "Duration of a reconcile of the cluster.",
            labels=("namespace", "cluster"),
            buckets=(0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30),
        )
        self.membership = self._declare(
            Counter,
            "oarlock_operator_membership_changes_total",
            "Members that were added, promoted, demoted or removed, by kind of change.",
            unit="members",
            labels=("namespace", "cluster", "kind"),
        )
        self.actions = self._declare(
            Counter,
            "oarlock_operator_actions_total",
            "Actions that the operator performed on the cluster.",
            unit="actions",
            labels=("namespace", "cluster", "action"),
        )
        self.clusters = self._declare(
            Gauge, "oarlock_operator_clusters", "Number of RaftClusters that the operator manages.", unit="clusters"
        )
        self.leader = self._declare(
            Gauge,
            "oarlock_operator_leader",
            "Whether this replica of the operator is the active one. A standby exports no metrics about clusters.",
            unit=FLAG,
        )
        self.ready = self._declare(
            Gauge,
            "oarlock_operator_ready",
            "Whether this replica of the operator passes its readiness probe, which requires access to RaftClusters.",
            unit=FLAG,
        )
        self.seen = self._declare(
            Gauge,
            "oarlock_operator_cluster_seen_timestamp_seconds",
            "Time when the operator last read the cluster's Kubernetes objects.",
            labels=("namespace", "cluster"),
        )
        self.desired_members = self._declare(
            Gauge,
            "oarlock_operator_cluster_desired_members",
            "The cluster's `spec.replicas`, or 0 if `spec.hibernated` is set.",
            unit="members",
            labels=("namespace", "cluster"),
        )
        self.available = self._declare(
            Gauge,
            "oarlock_operator_cluster_available",
            "Whether the cluster's `Available` condition is True, or is False only because of full disks. The series "
            "is absent while the condition is Unknown. It is also absent while the cluster is bootstrapping, "
            "hibernated, paused or being deleted.",
            unit=FLAG,
            labels=("namespace", "cluster"),
        )
        self.conditions = ConditionCollector()
        self._register(CONDITION, self.conditions)
        self.backup_success = self._declare(
            Gauge,
            "oarlock_operator_backup_last_success_timestamp_seconds",
            "Start time of a RaftBackupSchedule's last successful backup.",
            labels=("namespace", "cluster", "schedule"),
        )
        self.backup_due = self._declare(
            Gauge,
            "oarlock_operator_backup_due_timestamp_seconds",
            "Scheduled time of the first backup after the last successful backup. If this time is in the past, a "
            "backup is running or overdue. The series is absent while the schedule is suspended or invalid. It is "
            "also absent while the schedule's cluster is missing, hibernated, paused or being deleted.",
            labels=("namespace", "cluster", "schedule"),
        )
        self._schedules: dict[tuple[int, str], frozenset[tuple[str, str, str]]] = {}  # labels of the existing series
        self.registry.register(DroppedLinesCollector())

    def _declare[Instrument: (Counter, Gauge, Histogram)](
        self, cls: type[Instrument], name: str, help: str, unit: str = "", labels: tuple[str, ...] = (), **options: Any
    ) -> Instrument:
        instrument = cls(name, help, labels, registry=None, **options)
        self._register(Metric(name, _TYPES[cls], help, unit, labels), instrument)
        return instrument

    def _register(self, metric: Metric[None], collector: Collector) -> None:
        if "cluster" in metric.labels:
            metric = dataclasses.replace(metric, labels=(*metric.labels, "raft_cluster"))
            collector = RaftClusterLabel(collector)
        self.declarations.append(metric)
        self.registry.register(collector)

    def set_backup_times(
        self, namespace: str, schedules: Mapping[tuple[str, str], tuple[float | None, float | None]]
    ) -> None:
        """Replaces all backup series of a namespace.

        `schedules` maps (cluster, schedule) to two times: when the last successful backup started, and when the first
        backup after that one is due.
        """
        for position, gauge in enumerate((self.backup_success, self.backup_due)):
            series = {
                (namespace, *labels): value
                for labels, times in schedules.items()
                if (value := times[position]) is not None
            }
            for labels, value in series.items():
                gauge.labels(*labels).set(value)
            previous = self._schedules.get((position, namespace), frozenset())
            for labels in previous - series.keys():
                gauge.remove(*labels)
            self._schedules[position, namespace] = frozenset(series)

    def forget_backups(self, namespace: str) -> None:
        """Removes the backup series of a namespace that no longer exists."""
        self.set_backup_times(namespace, {})
        for kind in (names.BACKUP_KIND, names.SCHEDULE_KIND):
            self.conditions.replace((kind, namespace), ())

    def initialize_cluster(self, namespace: str, cluster: str) -> None:
        """Initializes a cluster's counters to zero, so that Prometheus sees their first increase."""
        self.failures.labels(namespace, cluster)
        self.duration.labels(namespace, cluster)
        for result in ("ok", "error", "standby"):
            self.reconciles.labels(namespace, cluster, result)
        for kind in ("added", "promoted", "demoted", "removed"):
            self.membership.labels(namespace, cluster, kind)
        for action in ACTION_LABELS.values():
            self.actions.labels(namespace, cluster, action)

    def set_available(self, namespace: str, cluster: str, is_available: bool | None) -> None:
        """Records whether a cluster is available.

        None means that the availability is unknown, or that the cluster is not expected to be available. The series is
        then removed, so that no alert fires.
        """
        if is_available is None:
            self.available.remove_by_labels({"namespace": namespace, "cluster": cluster})
        else:
            self.available.labels(namespace, cluster).set(is_available)

    def set_cluster_conditions(self, namespace: str, cluster: str, conditions: Sequence[Condition]) -> None:
        scope = (names.KIND, namespace, cluster)
        self.conditions.replace(scope, [ObjectConditions(*scope, cluster, conditions)])

    def forget(self, namespace: str, cluster: str) -> None:
        """Removes the time series of a deleted cluster. If the cluster is re-created, its counters start at zero."""
        self.set_cluster_conditions(namespace, cluster, ())
        counted = (self.reconciles, self.failures, self.duration, self.membership, self.actions)
        for metric in (*counted, self.seen, self.desired_members, self.available):
            metric.remove_by_labels({"namespace": namespace, "cluster": cluster})
