"""Defines the results that each part of the benchmark returns, and formats them as a Markdown table.

A row compares a result with a baseline, and may have a target for their ratio. Rows contain only measured values, so a
workload that could not be measured is reported in a remark.
"""

import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Row:
    name: str
    ours: str
    theirs: str = ""  # the value of the baseline
    found: str = ""  # the ratio of `ours` to `theirs`
    target: str = ""
    holds: bool = True
    baseline: str = ""  # the name of the baseline, such as "etcd 3.6.13"


@dataclass
class Report:
    rows: list[Row] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Target:
    """A lower or upper limit for a ratio."""

    ratio: float
    at_least: bool

    def __str__(self) -> str:
        return f"{'≥' if self.at_least else '≤'} {self.ratio:.2f}x"

    def holds(self, ratio: float) -> bool:
        return ratio >= self.ratio if self.at_least else ratio <= self.ratio


def at_least(ratio: float) -> Target:
    return Target(ratio, at_least=True)


def at_most(ratio: float) -> Target:
    return Target(ratio, at_least=False)


def compare(
    name: str,
    ours: float,
    theirs: float | None,
    format_value: Callable[[float], str],
    target: Target | None,
    *,
    baseline: str,
) -> Row:
    """Compares two values, which `format_value` formats. `theirs` is None if the baseline was not measured."""
    if not theirs:
        return Row(name, format_value(ours), "", "", str(target or ""))
    ratio = ours / theirs
    return Row(
        name=name,
        ours=format_value(ours),
        theirs=format_value(theirs),
        found=f"{ratio:.2f}x",
        target=str(target or ""),
        holds=target is None or target.holds(ratio),
        baseline=baseline,
    )


def paired(
    name: str,
    ours: Sequence[float],
    theirs: Sequence[float],
    format_value: Callable[[float], str],
    target: Target | None,
    *,
    baseline: str,
) -> Row:
    """Compares two series round by round, and reports the median and the interquartile range of the ratios."""
    if not theirs:
        return compare(name, statistics.median(ours), None, format_value, target, baseline=baseline)
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    ratio = statistics.median(ratios)
    found = f"{ratio:.2f}x"
    if len(ratios) > 1:
        low, _, high = statistics.quantiles(ratios, method="inclusive")
        found += f" ({low:.2f} to {high:.2f})"
    result, reference = format_value(statistics.median(ours)), format_value(statistics.median(theirs))
    return Row(name, result, reference, found, str(target or ""), target is None or target.holds(ratio), baseline)


def table(reports: Iterable[Report], *, targets: bool = False) -> str:
    """Formats the rows of `reports`. The terminal output has a column for `targets`, but the page does not."""
    header, rows = ["Workload", "Result", "Baseline", "Ratio"], []
    for row in (row for report in reports for row in report.rows):
        cells = [row.name, row.ours, f"{row.theirs} ({row.baseline})" if row.theirs else "", row.found]
        target = row.target if row.holds else f"{row.target} MISSED"
        rows.append([*cells, target] if targets else cells)
    return markdown([*header, "Target"] if targets else header, rows)


def markdown(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in (header, *rows))
    return "\n".join([first, "|---" * len(header) + "|", *others])


def format_rate(figure: float) -> str:
    return f"{figure:,.0f}/s"


def seconds(figure: float) -> str:
    return f"{figure:.2f} s"


def milliseconds(figure: float) -> str:
    return f"{figure:.1f} ms"


def megabytes(figure: float) -> str:
    return f"{figure / 1e6:,.0f} MB"
