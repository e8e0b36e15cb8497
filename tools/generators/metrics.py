"""Generates docs/reference/metrics.md, and the table in docs/reference/etcd.md, from the declared metrics."""

from collections.abc import Iterable, Iterator
from typing import Any

from tools.generators.markdown import GENERATED

from oarlock.api.metrics.etcd import ETCD_METRICS
from oarlock.api.metrics.machine import MACHINE_METRICS
from oarlock.api.metrics.member import MEMBER_METRICS
from oarlock.api.metrics.prometheus import COUNTER_CLASSES
from oarlock.archive.metrics import ARCHIVER_METRICS
from oarlock.base.metric_declarations import Metric, Section, exported_fields
from oarlock_operator.metrics import Metrics

UNITS = {"_timestamp_seconds": "Unix time", "_seconds": "seconds", "_bytes": "bytes", "_entries": "log entries"}

HEAD = """\
# Metrics

This page lists the Prometheus metrics that Oarlock exports. Each member serves its metrics at `/metrics` on port 2381,
and the operator serves its metrics at `/metrics` on port 8080. New releases can add metrics, but they do not rename
existing metrics or change their meaning.

To set up scraping and the Grafana dashboard, see [Monitoring](../run/monitor.md). The dashboard's panels describe
the normal range of each value. The [runbook](../runbook.md) explains the alerts that are based on these metrics.
With `--etcd-metrics`, a member also exports [some metrics under etcd's names](etcd.md#metrics).

These conventions apply to all tables:

* The Labels column shows only the labels that Oarlock sets. Prometheus adds target labels, such as `namespace`, `pod`
  and `instance`. The `peer` label contains the node ID of another member.
* The operator's labels `cluster` and `raft_cluster` both contain the name of the RaftCluster. Use `raft_cluster` if
  your monitoring system overwrites `cluster`.
* A command is a write that goes through the Raft log. The store is the member's key-value store.
* The operator also exports the `process_*` metrics. It has no memory-mapped store.
* An [archiver](../run/backup.md#monitor-the-archive) serves its metrics at the address in `--listen`.
* Counters start at 0 when the process starts.
* Each histogram is exported as three series, with the suffixes `_bucket`, `_sum` and `_count`.
* The description "Leader only" means that the current leader measures the metric. On other members, the metric is
  absent or 0.
"""

# The library prometheus_client exports these metrics.
PROCESS_METRICS: tuple[Metric[None], ...] = (
    Metric("process_cpu_seconds_total", "counter", "CPU time that the process has used."),
    Metric(
        "process_resident_memory_bytes",
        "gauge",
        "Resident memory of the process. It includes the resident pages of the memory-mapped store.",
    ),
    Metric(
        "process_virtual_memory_bytes",
        "gauge",
        "Virtual address space of the process. The value is always above 1 TiB, because the store's memory map has a "
        "size of 1 TiB.",
    ),
    Metric(
        "process_open_fds", "gauge", "Number of open file descriptors, including connections.", unit="file descriptors"
    ),
    Metric("process_max_fds", "gauge", "Maximum number of open file descriptors.", unit="file descriptors"),
    Metric("process_start_time_seconds", "gauge", "Time when the process started.", unit="Unix time"),
)


def declared_metrics() -> Iterator[tuple[Section, Metric[Any]]]:
    """Yields the metrics of the reference page."""
    tables = {
        **MEMBER_METRICS,
        Section.MACHINES: MACHINE_METRICS,
        Section.PROCESS: PROCESS_METRICS,
        Section.ARCHIVER: ARCHIVER_METRICS,
        Section.OPERATOR: Metrics().declarations,
    }
    yield from ((section, metric) for section, metrics in tables.items() for metric in metrics)
    yield from ((section, metric) for cls in COUNTER_CLASSES for _, section, metric in exported_fields(cls))


def render() -> str:
    return page(declared_metrics())


def page(declared: Iterable[tuple[Section, Metric[Any]]]) -> str:
    """Returns the reference page. Raises ValueError if a declaration is invalid."""
    by_name = sorted(declared, key=lambda item: item[1].name)
    text = f"{GENERATED}\n\n{HEAD}"
    for heading in Section:
        text += f"\n## {heading}\n\n| Metric | Description | Unit | Type | Labels |\n|---|---|---|---|---|\n"
        text += "".join(_row(metric) for section, metric in by_name if section is heading)
    return text


def _row(metric: Metric[Any]) -> str:
    stem = metric.name.removesuffix("_total")
    if metric.type == "counter" and stem == metric.name:
        raise ValueError(f"the name of the counter {metric.name} must end with _total")
    unit = metric.unit or next((unit for suffix, unit in UNITS.items() if stem.endswith(suffix)), None)
    if unit is None:
        raise ValueError(f"the name {metric.name} does not end with a unit, so its declaration needs `unit`")
    labels = ", ".join(f"`{label}`" for label in metric.labels)
    return f"| `{metric.name}` | {metric.help} | {unit} | {metric.type} | {labels} |\n"


def fill_etcd_table(guide: str) -> str:
    """Replaces the text between the guide's markers."""
    start, end = "<!-- metrics: generated by tools/render.py -->\n", "<!-- end of metrics -->"
    rows = "".join(f"| `{metric.name}` | {metric.help} |\n" for metric in ETCD_METRICS)
    before, after = guide[: guide.index(start)], guide[guide.index(end) :]
    return f"{before}{start}| Metric | Value in Oarlock |\n|---|---|\n{rows}{after}"
