"""Defines the saved results, compares them with the targets, and formats them."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from benchmarks.large_store.systems import CHECKOUT, ETCD, TITLES
from benchmarks.noisy_clients.scenarios import SCENARIOS
from benchmarks.report.table import markdown, megabytes, milliseconds
from msgspec import Struct

OURS, THEIRS = TITLES[CHECKOUT], TITLES[ETCD]
GOOD_P99_MS = 25
MAX_LOOP_CPU_MS = 100
MIN_THROUGHPUT_RATIO = 0.9


class Observation(Struct):
    kind: str  # put, get, list or event
    milliseconds: float
    error: str = ""
    member: int = 0  # the number of the connection
    at_seconds: float = 0  # the start of the request, or of an event's put, relative to `began_unix_seconds`


class QuietOutput(Struct):
    observations: list[Observation]
    lost_leases: int
    began_unix_seconds: float = 0


class Quiet(Struct):
    samples: dict[str, int]  # by kind; the kind "request" combines all kinds but "event"
    p99_ms: dict[str, float]
    errors: dict[str, int]
    lost_leases: int


class Noisy(Struct):
    expected: int  # 0 if the client ran for a fixed time
    completed: int
    seconds: float
    errors: dict[str, int]

    @property
    def rate(self) -> float:
        return self.completed / self.seconds


class Run(Struct):
    leader: str
    elections: int | None  # None if no member reported its term
    killed_members: int
    peak_memory_bytes: int
    loop_cpu_ms: float | None
    noisy: Noisy | None
    quiet: Quiet | None


Runs = dict[str, Run]  # by the title of the system
Results = dict[str, dict[str, Runs]]  # by the title of the table, and then by scenario


def summarize(output: QuietOutput) -> Quiet:
    """Failures are samples too, because a system would otherwise improve its p99 by not responding."""
    durations: dict[str, list[float]] = {}
    for observed in output.observations:
        for kind in ("event",) if observed.kind == "event" else ("request", observed.kind):
            durations.setdefault(kind, []).append(observed.milliseconds)
    return Quiet(
        {kind: len(values) for kind, values in durations.items()},
        {kind: round(sorted(values)[len(values) * 99 // 100], 1) for kind, values in durations.items()},
        dict(Counter(f"{observed.kind}: {observed.error}" for observed in output.observations if observed.error)),
        output.lost_leases,
    )


def missed_targets(runs: Runs) -> list[str]:
    """Returns the targets that this checkout misses. Without a result of etcd, only the absolute p99 counts."""
    if (ours := runs.get(OURS)) is None:
        return []
    missed = {
        "elections": ours.elections != 0,
        "killed members": ours.killed_members > 0,
        "longest iteration": (ours.loop_cpu_ms or 0) > MAX_LOOP_CPU_MS,
    }
    if ours.quiet:
        missed |= {"lost leases": ours.quiet.lost_leases > 0, "failed calls": bool(ours.quiet.errors)}
        etcd = runs[THEIRS].quiet if THEIRS in runs else None
        for kind in ("request", "event"):
            p99_ms, etcd_ms = ours.quiet.p99_ms.get(kind, float("inf")), etcd.p99_ms.get(kind, 0) if etcd else 0
            missed[f"p99 of {kind}s"] = p99_ms >= GOOD_P99_MS and p99_ms > etcd_ms / 2
    elif ours.noisy:
        missed["all work completed"] = ours.noisy.completed < ours.noisy.expected
        for name, run in runs.items():
            if name != THEIRS and run.noisy:
                missed[f"throughput of {name}"] = ours.noisy.rate < MIN_THROUGHPUT_RATIO * run.noisy.rate
    return [target for target, is_missed in missed.items() if is_missed]


def breaks_guarantee(run: Run) -> bool:
    """Returns True if the noisy client has killed a member, or has cost the quiet client a lease."""
    return bool(run.killed_members or (run.quiet and run.quiet.lost_leases))


def cells(scenario: str, run: Run) -> dict[str, str]:
    """Returns the figures of a run by column."""
    row = {}
    if quiet := run.quiet:
        for kind in ("request", "event"):
            row[f"p99 of {kind}s"] = milliseconds(quiet.p99_ms[kind]) if kind in quiet.p99_ms else "none arrived"
        row |= {"Failed calls": f"{sum(quiet.errors.values()):,}", "Lost leases": str(quiet.lost_leases)}
    row["Elections"] = "unknown" if run.elections is None else str(run.elections)
    row |= {"Killed members": str(run.killed_members), "Peak memory": megabytes(run.peak_memory_bytes)}
    if run.loop_cpu_ms is not None:
        row["Longest iteration"] = milliseconds(run.loop_cpu_ms)
    if noisy := run.noisy:
        share = f" ({100 * noisy.completed // noisy.expected}% completed)" if noisy.completed < noisy.expected else ""
        row["Noisy throughput"] = f"{noisy.rate:,.{1 if noisy.rate < 100 else 0}f} {SCENARIOS[scenario].unit}/s{share}"
        row["Noisy errors"] = f"{sum(noisy.errors.values()):,}"
    return row


def section(results: Results) -> str:
    return "\n\n".join(f"**{title}**\n\n{_table(_rows(scenarios))}" for title, scenarios in sorted(results.items()))


def _rows(scenarios: Mapping[str, Runs]) -> Iterator[dict[str, str]]:
    for name, scenario in SCENARIOS.items():
        runs = scenarios.get(name, {})
        ours = runs[OURS].noisy if OURS in runs else None
        for system, run in sorted(runs.items()):
            row = {"Noisy client": scenario.title, "System": system, **cells(name, run)}
            if system != OURS and not run.quiet and ours and run.noisy and run.noisy.completed:
                row["Oarlock's relative throughput"] = f"{ours.rate / run.noisy.rate:.2f}x"
            yield row


def _table(rows: Iterable[dict[str, str]]) -> str:
    rows = list(rows)
    header = list(dict.fromkeys(column for row in rows for column in row))
    return markdown(header, [[row.get(column, "") for column in header] for row in rows])
