"""Formats the cluster overview as lines of text. The functions are pure.

Every line is escaped as a whole, so no text from a member can control the terminal.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from rich.cells import cell_len

from oarlock.base.stdio import printable
from oarlock.cli.safe_text import table
from oarlock.wire.overview_models import OverviewMember, OverviewResponse, OverviewSample

EVENTS_SHOWN: Final = 10
SAMPLES_SHOWN: Final = 40

_BARS: Final = "▁▂▃▄▅▆▇█"
_COLUMNS: Final = ("MEMBER", "ROLE", "STATE", "VERSION", "TERM", "COMMIT LAG", "APPLY LAG", "DISK FREE", "CERT", "AGE")
# A narrow terminal omits columns in this order.
_OPTIONAL_COLUMNS: Final = ("CERT", "VERSION", "TERM", "DISK FREE", "APPLY LAG", "COMMIT LAG", "CLASS", "AGE")
_CHART_LABEL_WIDTH: Final = 28  # the title and the latest value
_CHARTS: Final[tuple[tuple[str, str, Callable[[OverviewSample], float | None]], ...]] = (
    ("Write rate", "/s", lambda sample: sample.writes_per_second),
    ("Commit latency", " ms", lambda sample: sample.commit_latency_ms),
    ("Commit lag", "", lambda sample: sample.commit_lag),
    ("Apply lag", "", lambda sample: sample.apply_lag),
)


class Line(NamedTuple):
    text: str
    style: str = ""  # a level, a severity, "heading", or empty


def overview_lines(overview: OverviewResponse, *, charts: bool, width: int = sys.maxsize) -> list[Line]:
    """Returns the overview's lines with the most important first, because a small terminal drops the last lines.

    The table and the charts are reduced to fit into `width` characters, because they are unreadable if they wrap.
    """
    return [Line(printable(line.text), line.style) for line in _lines(overview, charts=charts, width=width)]


def _lines(overview: OverviewResponse, *, charts: bool, width: int) -> Iterator[Line]:
    names = {member.id: member.name for member in overview.members}
    yield Line(overview.verdict.text, overview.verdict.level)
    seen_by = names.get(overview.seen_by, overview.seen_by)
    yield Line(f"Cluster {overview.cluster_id or '-'}, as seen by {seen_by} at {format_time(overview.time_ms)}")
    if overview.machine is not None:
        yield Line(overview.machine.text)
    yield Line("")
    heading, *rows = _member_table(overview, width)
    yield Line(heading, "heading")
    for row, member in zip(rows, overview.members, strict=True):
        yield Line(row, "" if member.health == "healthy" else member.health)
    if overview.problems:
        yield from (Line(""), Line("PROBLEMS", "heading"))
    for problem in overview.problems:
        yield Line(f"{problem.severity}: {problem.summary}", problem.severity)
        yield Line("  " + " ".join(filter(None, (problem.detail, problem.remedy, f"See {problem.runbook}"))))
    if charts:
        yield Line("")
        recent = overview.samples[-max(1, min(SAMPLES_SHOWN, width - _CHART_LABEL_WIDTH)) :]
        series = [(title, unit, [value_of(sample) for sample in recent]) for title, unit, value_of in _CHARTS]
        for row in table(
            (title, f"{_format_latest(values, unit):>10}", sparkline(values)) for title, unit, values in series
        ).split("\n"):
            yield Line(row)
    if overview.events:
        yield from (Line(""), Line("EVENTS", "heading"))
    for event in overview.events[:EVENTS_SHOWN]:
        yield Line(
            f"{format_time(event.time_ms, with_date=overview.time_ms - event.time_ms > 43_200_000)}  {event.text}"
        )


def _member_table(overview: OverviewResponse, width: int) -> list[str]:
    rows: list[Sequence[object]] = [_COLUMNS, *(_row(member, overview.time_ms) for member in overview.members)]
    if overview.machine is not None:
        cells = ["CLASS", *(member.class_version or "-" for member in overview.members)]
        rows = [[*row, cell] for row, cell in zip(rows, cells, strict=True)]
    return fitted_table(rows, _OPTIONAL_COLUMNS, width)


def fitted_table(rows: Sequence[Sequence[object]], optional: Sequence[str], width: int) -> list[str]:
    """Formats a table whose first row has the titles. Omits the `optional` columns in order until the table fits."""
    for count in range(len(optional) + 1):
        visible = [index for index, title in enumerate(rows[0]) if title not in optional[:count]]
        lines = table([row[index] for index in visible] for row in rows).split("\n")
        if max(map(cell_len, lines)) <= width:
            break
    return lines


def _row(member: OverviewMember, now_ms: int) -> list[object]:
    expires_ms, age = member.certificate_expires_ms, member.report_age_seconds
    cells = (
        member.name,
        member.role,
        member.state,
        member.version,
        member.term,
        member.commit_lag,
        member.apply_lag,
        _format_size(member.free_bytes) if member.free_bytes is not None else None,
        None
        if expires_ms is None
        else "expired"
        if expires_ms <= now_ms
        else f"{(expires_ms - now_ms) // 86_400_000} d",
        f"{age:.0f} s" if age is not None else None,
    )
    return ["-" if cell is None else cell for cell in cells]


def sparkline(values: Sequence[float | None]) -> str:
    """Returns one bar for each value, scaled to the largest value. A missing value is a space."""
    top = max((value for value in values if value is not None), default=0) or 1
    return "".join(" " if value is None else _BARS[round(max(0, value) / top * (len(_BARS) - 1))] for value in values)


def _format_latest(values: Sequence[float | None], unit: str) -> str:
    if not values or (value := values[-1]) is None:
        return "-"
    return f"{value:,.0f}{unit}" if value >= 100 or value == int(value) else f"{value:.1f}{unit}"


def _format_size(size: int) -> str:
    return f"{size / (1 << 30):.1f} GiB" if size >= 1 << 30 else f"{size >> 20} MiB"


def format_time(time_ms: int, *, with_date: bool = False) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S" if with_date else "%H:%M:%S", time.localtime(time_ms / 1000))
