"""Formats the tables of results for the page, and the table of targets for the terminal."""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from benchmarks.etcd_api.clients import Sample
from benchmarks.etcd_api.workloads import WORKLOADS, Kind, Setup, Workload
from benchmarks.harness.rounds import MIN_ROUNDS
from benchmarks.report.table import Row, Target, format_rate, markdown, milliseconds, paired, seconds

OARLOCK, ETCD = "Oarlock", "etcd"  # The name of each server starts with one of these words.


@dataclass
class Result:
    samples: dict[str, list[Sample]] = field(default_factory=dict)  # by server, with one sample for each round
    failed: bool = False
    separate: bool = False  # True if the row was measured in a run of selected rows

    @property
    def rounds(self) -> int:
        return min(map(len, self.samples.values()), default=0)


def _main_metric(kind: Kind) -> Callable[[Sample], float]:
    return lambda sample: sample.latency_ms if kind is Kind.QUIET_CLIENT else sample.value


def _cpu(sample: Sample) -> float:
    return sample.cpu.members


def _compare(
    result: Result, baseline: str, metric: Callable[[Sample], float], target: Target | None = None
) -> Row | None:
    """Compares Oarlock with the server `baseline`. Returns None unless both were measured."""
    ours, theirs = (list(map(metric, result.samples.get(server, ()))) for server in (OARLOCK, baseline))
    if result.failed or not (ours and theirs and all(theirs)):
        return None
    return paired("", ours, theirs, str, target, baseline=baseline)


def _ratio_to_etcd(result: Result, metric: Callable[[Sample], float]) -> str:
    etcd = next((server for server in result.samples if server.startswith(ETCD)), ETCD)
    return row.found if result.rounds >= MIN_ROUNDS and (row := _compare(result, etcd, metric)) else ""


def _format_cpu(kind: Kind, cpu_seconds: Sequence[float]) -> str:
    if not any(cpu_seconds):
        return ""
    microseconds = statistics.median(cpu_seconds) * 1e6
    if kind is Kind.IDLE:
        return f"{microseconds / 1000:.1f} ms/s"
    return f"{microseconds:,.{2 if microseconds < 10 else 0}f} µs"


def figure(kind: Kind, samples: Sequence[Sample]) -> str:
    if not samples:
        return ""
    value = statistics.median(sample.value for sample in samples)
    latency = statistics.median(sample.latency_ms for sample in samples)
    cpu = f"CPU {_format_cpu(kind, list(map(_cpu, samples)))}"
    if kind is Kind.DURATION:
        return seconds(value)
    if kind is Kind.LATENCY:
        return f"{milliseconds(1000 * value)} (p99 {milliseconds(latency)}, {cpu})"
    if kind is Kind.QUIET_CLIENT:
        return f"{milliseconds(latency)} (beside {format_rate(value)}, {cpu})"
    if kind is Kind.IDLE:
        return cpu
    if kind is Kind.CHECK:
        passes = sum(sample.passed for sample in samples)
        return f"Passed {passes} of {len(samples)}: {format_rate(value)} (slowest {milliseconds(latency)}, {cpu})"
    return f"{format_rate(value)} (p99 {milliseconds(latency)}, {cpu})" if latency else f"{format_rate(value)} ({cpu})"


def _cells(workload: Workload, result: Result, servers: Sequence[str]) -> list[str]:
    kind, ratio = workload.kind, ""
    if result.failed:
        ratio = "The run failed"
    elif kind not in (Kind.CHECK, Kind.IDLE):
        ratio = _ratio_to_etcd(result, _main_metric(kind))
    return [
        workload.title,
        *(figure(kind, result.samples.get(server, ())) for server in servers),
        str(result.rounds),
        ratio,
        _ratio_to_etcd(result, _cpu),
        _format_cpu(kind, [sample.cpu.leader_thread for sample in result.samples.get(OARLOCK, ())]),
    ]


def tables(results: Mapping[str, Result], servers: Sequence[str]) -> str:
    """Returns a table for each profile, and a table of the emulation's CPU time. Empty tables are omitted."""
    measured = [(workload, results[name]) for name, workload in WORKLOADS.items() if name in results]
    parts, emulation = [], []
    for setup in Setup:
        if rows := [_cells(workload, result, servers) for workload, result in measured if workload.setup is setup]:
            parts.append(markdown([setup.value, *servers, "Rounds", "Ratio", "CPU ratio", "Leader's loop"], rows))
    for workload, result in measured:
        costs = [[sample.cpu.emulation for sample in result.samples.get(server, ())] for server in servers]
        if any(map(any, costs)):
            emulation.append([workload.title, *(_format_cpu(workload.kind, cost) for cost in costs)])
    if emulation:
        parts.append(markdown(["CPU time of the emulation per operation", *servers], emulation))
    return "\n\n".join(parts)


def targets(results: Mapping[str, Result], servers: Sequence[str]) -> str:
    """Returns the terminal's table of the ratios to each server. The targets apply to etcd."""
    baselines, rows = [server for server in servers if server != OARLOCK], []
    etcd = next((server for server in servers if server.startswith(ETCD)), ETCD)
    for name, result in results.items():
        workload = WORKLOADS[name]
        metrics = (
            [] if workload.kind in (Kind.CHECK, Kind.IDLE) else [(name, _main_metric(workload.kind), workload.target)]
        )
        for title, metric, target in (*metrics, (f"{name}: CPU time", _cpu, workload.cpu_target)):
            compared = {server: _compare(result, server, metric, target) for server in baselines}
            met = ("Yes" if row.holds else "**No**") if target and (row := compared.get(etcd)) else ""
            if any(compared.values()):
                rows.append([title, *(row.found if row else "" for row in compared.values()), str(target or ""), met])
    return markdown(["Oarlock's ratio to", *baselines, f"Target for {etcd}", "Met"], rows) if rows else ""


def section(about: str, results: Mapping[str, Result], servers: Sequence[str]) -> str:
    """Returns the generated section of the page. It names the rows that are missing or come from a different run."""
    remarks = []
    for name, workload in WORKLOADS.items():
        if name not in results:
            remarks.append(f'* The row "{workload.title}" was not measured.')
        elif results[name].separate:
            remarks.append(f'* The row "{workload.title}" was measured in a separate run.')
    return "\n\n".join(filter(None, (about, tables(results, servers), "\n".join(remarks))))
