"""Exports the conditions of all custom resources as one metric.

Each reconciler replaces all series of its scope at once. A scrape, which runs in another thread, therefore sees exactly
one series for each condition, and no series outlives its condition or its object.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import NamedTuple

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from oarlock.base.metric_declarations import FLAG, Metric

from ..api.status import Condition

CONDITION: Metric[None] = Metric(
    "oarlock_operator_condition",
    "gauge",
    "One series with the value 1 for each condition of each RaftCluster, RaftUser, RaftBackup and RaftBackupSchedule. "
    "The label `status` is `True`, `False` or `Unknown`. The series is replaced when the status or the reason changes.",
    unit=FLAG,
    labels=("kind", "namespace", "name", "cluster", "type", "status", "reason"),
)


class ObjectConditions(NamedTuple):
    kind: str
    namespace: str
    name: str
    cluster: str
    conditions: Sequence[Condition]


class ConditionCollector(Collector):
    def __init__(self) -> None:
        self._series: dict[Hashable, list[tuple[str, ...]]] = {}

    def replace(self, scope: Hashable, objects: Iterable[ObjectConditions]) -> None:
        """Replaces the series that were last set for `scope`."""
        series: list[tuple[str, ...]] = [
            (kind, namespace, name, cluster, condition.type, condition.status, condition.reason)
            for kind, namespace, name, cluster, conditions in objects
            for condition in conditions
        ]
        if series:
            self._series[scope] = series
        else:
            self._series.pop(scope, None)

    def collect(self) -> Iterator[GaugeMetricFamily]:
        family = GaugeMetricFamily(CONDITION.name, CONDITION.help, labels=CONDITION.labels)
        for series in self._series.copy().values():
            for labels in series:
                family.add_metric(labels, 1)
        yield family
