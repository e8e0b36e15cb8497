"""Compares the samples of a workload with its target, and formats the table."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from benchmarks.etcd_api.clients import Sample
from benchmarks.etcd_api.workloads import WORKLOADS, Kind, Workload
from benchmarks.report.table import format_rate, markdown, milliseconds, paired, seconds

OARLOCK = "Oarlock"


@dataclass
class Result:
    samples: dict[str, list[Sample]] = field(default_factory=dict)  # by server, with one sample for each round
    failed: bool = False
    separate: bool = False  # True if the row was measured in a run of selected rows


def verdict(workload: Workload, result: Result) -> tuple[str, bool | None]:
    """Returns the ratio to the faster etcd, and whether the target is met. Both are empty if they are unknown."""
    if result.failed:
        return "The run failed", False
    values = {server: [sample.value for sample in samples] for server, samples in result.samples.items()}
    ours = values.pop(OARLOCK, None)
    if ours and workload.kind is Kind.CHECK:
        return "", result.samples[OARLOCK][0].passed
    if not ours or not values:
        return "", None
    faster = min if workload.kind is Kind.DURATION else max
    row = paired("", ours, faster(values.values(), key=statistics.median), str, workload.target, baseline="")
    return row.found, row.holds if workload.target else None


def figure(kind: Kind, samples: Sequence[Sample]) -> str:
    if not samples:
        return ""
    value = statistics.median(sample.value for sample in samples)
    latency = statistics.median(sample.latency_ms for sample in samples)
    if kind is Kind.DURATION:
        return seconds(value)
    if kind is Kind.CHECK:
        passes = sum(sample.passed for sample in samples)
        return f"Passed {passes} of {len(samples)}: {format_rate(value)} (slowest {milliseconds(latency)})"
    return f"{format_rate(value)} (p99 {milliseconds(latency)})" if latency else format_rate(value)


def table(results: Mapping[str, Result], servers: Sequence[str], *, targets: bool = False) -> str:
    """Formats the results. The terminal output has columns for the `targets`, but the page does not."""
    rows = []
    for name, workload in WORKLOADS.items():
        if (result := results.get(name)) is None:
            continue
        ratio, met = verdict(workload, result)
        figures = [figure(workload.kind, result.samples.get(server, ())) for server in servers]
        rounds = min(map(len, result.samples.values()), default=0)
        target = "Passes" if workload.kind is Kind.CHECK else str(workload.target or "")
        cells = [workload.title, *figures, str(rounds), ratio]
        rows.append([*cells, target, {True: "Yes", False: "**No**", None: ""}[met]] if targets else cells)
    header = ["Workload", *servers, "Rounds", "Ratio"]
    return markdown([*header, "Target", "Met"] if targets else header, rows)


def section(about: str, results: Mapping[str, Result], servers: Sequence[str]) -> str:
    """Returns the generated section of the page. It names the rows that are missing or come from a different run."""
    remarks = []
    for name, workload in WORKLOADS.items():
        if name not in results:
            remarks.append(f'* The row "{workload.title}" was not measured.')
        elif results[name].separate:
            remarks.append(f'* The row "{workload.title}" was measured in a separate run.')
    return "\n\n".join(filter(None, (about, table(results, servers), "\n".join(remarks))))
