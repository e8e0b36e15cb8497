"""Derives the rows of the large-store benchmark from the figures of its phases, and compares them with the targets."""

import statistics
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

from benchmarks.harness.load_generators import Figure, p99s, rates
from benchmarks.large_store.systems import CHECKOUT, ETCD, RELEASE, TITLES
from benchmarks.report import table
from benchmarks.report.table import at_least, at_most, format_rate, markdown, megabytes, milliseconds, paired, seconds

Figures = dict[str, float]
Run = dict[str, Figures]  # by phase; a failed phase has no figures

FIXED_DISK_BYTES = 0.5e9
CALIBRATION = "Calibration of the disks"
LAST_PHASE = "defragment"


@dataclass
class Results:
    """The keys of the outer dictionaries are the titles of the tables."""

    large: dict[str, dict[str, Run]] = field(default_factory=dict)  # then by system
    small: dict[str, list[dict[str, dict[str, Figure]]]] = field(default_factory=dict)  # then by round, case and system
    calibrations: dict[str, Figures] = field(default_factory=dict)


@dataclass(frozen=True)
class Measure:
    """A row. Its functions raise KeyError or ValueError if a phase that they need has no figures."""

    title: str
    value: Callable[[Run], float]
    format_value: Callable[[float], str] = "{:.2f}".format
    limit: Callable[[Mapping[str, Run]], float] | None = None  # the target, from the runs of all systems
    is_published: bool = True  # The terminal output has every row.


def _restarts(run: Run, figure: str = "serving_seconds") -> list[float]:
    return [figures[figure] for phase, figures in run.items() if phase.startswith("restart")]


def _peak(run: Run, figure: str) -> float:
    return max(figures[figure] for phase, figures in run.items() if not phase.startswith("restart"))


def _live_bytes(run: Run) -> float:
    return run["fill"]["bytes"] + run["overwrite"]["history_bytes"]


def _per_byte(phase: str, figure: str, factor: float = 1) -> Callable[[Run], float]:
    return lambda run: factor * run[phase][figure] / run[phase]["bytes"]


MEASURES = (
    Measure(
        "From `kill -9` to serving, median",
        lambda run: statistics.median(_restarts(run)),
        seconds,
        lambda runs: 0.3 * statistics.median(_restarts(runs[ETCD])),
    ),
    Measure("From `kill -9` to serving, slowest", lambda run: max(_restarts(run)), seconds, is_published=False),
    Measure(
        "CPU time of a restart, median",
        lambda run: statistics.median(_restarts(run, "cpu_seconds")),
        seconds,
        is_published=False,
    ),
    Measure("Peak anonymous memory, running", lambda run: _peak(run, "anonymous_bytes"), megabytes, lambda _: 400e6),
    Measure(
        "Peak anonymous memory, restarting",
        lambda run: max(_restarts(run, "anonymous_bytes")),
        megabytes,
        lambda _: 400e6,
        is_published=False,
    ),
    Measure(
        "Disk per live byte, steady state",
        lambda run: run["overwrite"]["steady_disk_bytes"] / _live_bytes(run),
        limit=lambda runs: 1.6 + FIXED_DISK_BYTES / _live_bytes(runs[CHECKOUT]),
    ),
    Measure("Disk per live byte, peak", lambda run: _peak(run, "peak_disk_bytes") / _live_bytes(run)),
    Measure(
        "Disk per live byte, after deleting 90% and defragmenting",
        lambda run: run["defragment"]["settled_disk_bytes"] / run["delete"]["remaining_bytes"],
        limit=lambda runs: 2 + FIXED_DISK_BYTES / runs[CHECKOUT]["delete"]["remaining_bytes"],
        is_published=False,
    ),
    Measure(
        "Bytes written per byte put, filling", _per_byte("fill", "written_bytes"), limit=lambda _: 6, is_published=False
    ),
    Measure("Bytes written per byte put, overwriting", _per_byte("overwrite", "written_bytes"), limit=lambda _: 6),
    Measure(
        "Bytes that reach the device per byte put, overwriting",
        _per_byte("overwrite", "device_bytes"),
        is_published=False,
    ),
    Measure("Bytes read per byte returned, after a restart", _per_byte("cold reads", "read_bytes"), is_published=False),
    Measure("Time per GB, filling", _per_byte("fill", "seconds", 1e9), seconds),
    Measure("Time per GB, overwriting and compacting", _per_byte("overwrite", "seconds", 1e9), seconds),
    Measure(
        "Longest event loop iteration, CPU time",
        lambda run: 1000 * _peak(run, "loop_cpu_seconds"),
        milliseconds,
        lambda _: 100,
        is_published=False,
    ),
    Measure(
        "Longest event loop iteration, wall time", lambda run: 1000 * _peak(run, "loop_wall_seconds"), milliseconds
    ),
)


def _if_measured(function: Callable[..., float] | None, argument: object) -> float | None:
    try:
        return function(argument) if function else None
    except KeyError, ValueError:
        return None


def large_table(runs: Mapping[str, Run], *, targets: bool) -> str:
    names, rows = [name for name in TITLES if name in runs], []
    for measure in MEASURES:
        if not (targets or measure.is_published):
            continue
        values = {name: _if_measured(measure.value, runs[name]) for name in names}
        cells = ["" if value is None else measure.format_value(value) for value in values.values()]
        ours, limit, target = values.get(CHECKOUT), _if_measured(measure.limit, runs), ""
        if ours is not None and limit is not None:
            target = f"≤ {measure.format_value(limit)}{'' if ours <= limit else ' MISSED'}"
        rows.append([measure.title, *cells, *([target] if targets else [])])
    header = [TITLES[name] + ("" if is_complete(runs[name]) else " (incomplete run)") for name in names]
    return markdown(["Measurement", *header, *(["Target"] if targets else [])], rows)


def is_complete(run: Run) -> bool:
    return LAST_PHASE in run and all(run.values())


def small_table(rounds: list[dict[str, dict[str, Figure]]], *, targets: bool) -> str:
    report, baseline = table.Report(), TITLES[RELEASE]
    for case in rounds[0]:
        ours, theirs = ([figures[case][name] for figures in rounds] for name in (CHECKOUT, RELEASE))
        report.rows += [
            paired(case, rates(ours), rates(theirs), format_rate, at_least(1), baseline=baseline),
            paired(f"{case}: p99 latency", p99s(ours), p99s(theirs), milliseconds, at_most(1), baseline=baseline),
        ]
    return table.table([report], targets=targets)


def section(results: Results, *, targets: bool = False) -> str:
    """Formats all tables. The terminal output has a column for the `targets`, but the page does not."""
    return "\n\n".join(f"**{title}**\n\n{text}" for title, text in _tables(results, targets=targets))


def _tables(results: Results, *, targets: bool) -> Iterator[tuple[str, str]]:
    for title, runs in results.large.items():
        yield title, large_table(runs, targets=targets)
    for title, rounds in results.small.items():
        yield title, small_table(rounds, targets=targets)
    if disks := results.calibrations:
        rows = [[row, *(f"{disk[row]:,.0f}" for disk in disks.values())] for row in next(iter(disks.values()))]
        yield CALIBRATION, markdown(["Measurement", *map(str.capitalize, disks)], rows)
