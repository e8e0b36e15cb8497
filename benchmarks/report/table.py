"""What the parts of a benchmark hand back, and the table that is made of it. Pure.

A row compares what was found with its target; one without a target only tells. Nothing stands here that was not
measured: what is missing is a remark.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Row:
    name: str
    ours: str
    theirs: str = ""
    found: str = ""
    target: str = ""
    holds: bool = True


@dataclass(frozen=True)
class Plot:
    """Bars in groups: of each group, one for each series that has a figure there."""

    file: str
    title: str
    groups: dict[str, dict[str, float]]
    digits: int = 0


@dataclass
class Report:
    rows: list[Row] = field(default_factory=list)
    plots: list[Plot] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Target:
    """For a ratio: at least that much, or at most."""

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


def compare(name: str, ours: float, theirs: float | None, told: Callable[[float], str], target: Target | None) -> Row:
    """`theirs` None: there was nothing to compare with."""
    if not theirs:
        return Row(name, told(ours), "", "", str(target or ""))
    ratio = ours / theirs
    return Row(
        name=name,
        ours=told(ours),
        theirs=told(theirs),
        found=f"{ratio:.2f}x",
        target=str(target or ""),
        holds=target is None or target.holds(ratio),
    )


def paired(
    name: str, ours: Sequence[float], theirs: Sequence[float], told: Callable[[float], str], target: Target | None
) -> Row:
    """Of rounds in which both were measured: the median of their ratios, and where the middle half of these lies."""
    if not theirs:
        return compare(name, statistics.median(ours), None, told, target)
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    ratio = statistics.median(ratios)
    found = f"{ratio:.2f}x"
    if len(ratios) > 1:
        low, _, high = statistics.quantiles(ratios, method="inclusive")
        found += f" ({low:.2f} to {high:.2f})"
    medians = (told(statistics.median(figures)) for figures in (ours, theirs))
    return Row(name, *medians, found, str(target or ""), target is None or target.holds(ratio))


def table(reports: Iterable[Report]) -> str:
    lines = ["| | Oarlock | beside it | found | target |", "|---|---|---|---|---|"]
    for row in (row for report in reports for row in report.rows):
        found = row.found if row.holds else f"**missed:** {row.found}"
        cells = (row.name, row.ours, row.theirs, found, row.target)
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def a_second(figure: float) -> str:
    return f"{figure:,.0f}/s"


def seconds(figure: float) -> str:
    return f"{figure:.2f} s"


def milliseconds(figure: float) -> str:
    return f"{figure:.1f} ms"


def megabytes(figure: float) -> str:
    return f"{figure / 1e6:,.0f} MB"
