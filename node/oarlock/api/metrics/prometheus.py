"""Renders a member's declared metrics for `/metrics` in the Prometheus text format.

The member maintains simple counters, which are converted only during a scrape.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from oarlock.api.counters import GrpcTransportCounts, HttpCounts
from oarlock.api.metrics.etcd import ETCD_METRICS
from oarlock.api.metrics.member import MEMBER_METRICS
from oarlock.api.metrics.scrape import Scrape
from oarlock.base.metric_declarations import Metric, exported_fields
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.peers.options import PeerCounters
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.metrics import Counters
from oarlock.runtime.node import Node

CONTENT_TYPE = CONTENT_TYPE_LATEST.encode()
_Values = Iterator[tuple[Metric[Any], object]]

COUNTER_CLASSES: Mapping[type, Callable[[Scrape], object]] = {
    Counters: lambda scrape: scrape.node.metrics,
    PeerCounters: lambda scrape: scrape.node.transport.counters,
    HttpCounts: lambda scrape: scrape.counts,
    GrpcTransportCounts: lambda scrape: scrape.counts.grpc_transport,
}
"""Maps each dataclass that has exported fields to a function that returns the member's instance."""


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
        self._read_machine = _machine_reader(node)

    def describe(self) -> list[Family]:
        """Returns an empty list, so that prometheus_client's registry skips its check for duplicate metric names.

        That check is unnecessary, because Oarlock registers no other collector.
        """
        return []

    def collect(self) -> Iterator[Family]:
        for metric, value in _read_values(Scrape(self._node, self._counts), self._read_machine):
            if value is not None:
                yield build_family(metric, value)


def _machine_reader(node: Node) -> Callable[[Scrape], _Values]:
    """Imports the metrics of a custom state machine only if the member runs one, and before the first scrape."""
    if not (machine := node.machine).executes_since:
        return lambda _: iter(())
    from oarlock.api.metrics.machine import MACHINE_METRICS, MachineScrape
    from oarlock.typed import TypedMachine

    def read(scrape: Scrape) -> _Values:
        assert isinstance(machine, TypedMachine)
        machine_scrape = MachineScrape(machine, scrape.driver, scrape.status)
        return ((metric, metric.read(machine_scrape)) for metric in MACHINE_METRICS)

    return read


def _read_values(scrape: Scrape, read_machine: Callable[[Scrape], _Values]) -> _Values:
    for metrics in MEMBER_METRICS.values():
        yield from ((metric, _read(metric, scrape)) for metric in metrics)
    for cls, instance_of in COUNTER_CLASSES.items():
        yield from ((metric, getattr(instance_of(scrape), name)) for name, _, metric in exported_fields(cls))
    yield from read_machine(scrape)
    if scrape.node.settings.etcd_metrics:
        yield from ((metric, _read(metric, scrape)) for metric in ETCD_METRICS)


def _read(metric: Metric[Scrape], scrape: Scrape) -> object:
    """Omits a metric that needs a damaged record. If the scrape failed, no alert could report the damage."""
    try:
        return metric.read(scrape)
    except (DamagedState, *DAMAGE_ERRORS):
        return None


def build_family(metric: Metric[Any], value: object) -> Family:
    by_key: Mapping[Any, Any] = value if isinstance(value, Mapping) else {(): value}
    series = [(list(map(str, key if isinstance(key, tuple) else [key])), by_key[key]) for key in sorted(by_key)]
    if metric.type == "histogram":
        histograms = HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)
        for labels, histogram in series:
            histograms.add_metric(labels, histogram.cumulative(), histogram.total)
        return histograms
    cls = CounterMetricFamily if metric.type == "counter" else GaugeMetricFamily
    family = cls(metric.name, metric.help, labels=metric.labels)
    for labels, number in series:
        family.add_metric(labels, float(number))
    return family
