"""The types that declare a Prometheus metric. Both `/metrics` and the manual are derived from the declarations.

* A value that the member counts is declared with `metric_field`, as a field of the dataclass that holds the value.
* A value that is computed during a scrape is declared as a `Metric` in a table in `oarlock.api.metrics`.
* Metrics may be added, but their names and meanings never change, because dashboards and alerts depend on them.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, fields
from enum import StrEnum
from typing import Any, Literal

MetricType = Literal["counter", "gauge", "histogram"]

FLAG = "1 or 0"
"""The unit of a boolean value."""


class Section(StrEnum):
    """The headings of docs/reference/metrics.md, in order."""

    MEMBERS = "Members"
    QUORUM = "Leader and quorum"
    REPLICATION = "Replication"
    COMMANDS = "Commands and reads"
    MACHINES = "Custom state machines"
    DISK = "Disk"
    SNAPSHOTS = "Snapshots"
    HTTP = "HTTP"
    PEERS = "Peer connections"
    PROCESS = "Member process"
    ARCHIVER = "Archiver"
    OPERATOR = "Operator"


@dataclass(frozen=True, slots=True)
class Metric[Source]:
    """The declaration of a metric.

    The value of a metric is a number or a `Histogram`. If the metric has labels, the value is a mapping with one item
    for each series, whose key is the label's value or a tuple of the labels' values. An empty mapping exports the
    metric without a series, and None omits the metric.
    """

    name: str  # The name of a counter ends with `_total`.
    type: MetricType
    help: str
    unit: str = ""  # It is needed only if the name does not end with the unit.
    labels: tuple[str, ...] = ()  # A client or peer must never choose their values (rule 33, bounded resources).
    read: Callable[[Source], object] = lambda _: None  # Returns the value of a metric that is declared in a table.


def metric_field[T](
    initial: Callable[[], T],
    section: Section,
    name: str,
    type: MetricType,
    help: str,
    unit: str = "",
    labels: tuple[str, ...] = (),
) -> T:
    """Declares a dataclass field that is exported. The field is an ordinary attribute that starts at `initial()`."""
    return field(
        default_factory=initial, metadata={"section": section, "metric": Metric(name, type, help, unit, labels)}
    )


def exported_fields(holder: Any) -> Iterator[tuple[str, Section, Metric[Any]]]:
    """Yields the attribute name, the section and the declaration of each exported field of a dataclass."""
    for attribute in fields(holder):
        if "metric" in attribute.metadata:
            yield attribute.name, attribute.metadata["section"], attribute.metadata["metric"]
