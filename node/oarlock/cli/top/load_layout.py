"""Formats the cluster's load by caller as lines of text. The functions are pure.

Every line is escaped as a whole, so the name of a caller or a key cannot control the terminal.
"""

import sys
from collections.abc import Iterator, Sequence
from typing import Final

from rich.cells import cell_len, set_cell_size

from oarlock.base.stdio import printable
from oarlock.cli.safe_text import format_size
from oarlock.cli.top.layout import Line, fitted_table, format_time
from oarlock.wire.load_models import LoadRates, LoadResponse, SlowRequestReport

_RATE_COLUMNS: Final = ("SHARE", "REQ/S", "KEYS/S", "IN/S", "OUT/S", "ERRORS/S", "SLOW/S")
_SLOW_COLUMNS: Final = ("SLOW AT", "MEMBER", "CALLER", "METHOD", "PREFIX", "KEYS", "TOOK", "MOSTLY")
# A narrow terminal omits columns in this order.
_OPTIONAL_COLUMNS: Final = ("SLOW/S", "ERRORS/S", "IN/S", "OUT/S", "KEYS/S", "KEYS", "MEMBER", "METHOD", "MOSTLY")


def load_lines(load: LoadResponse, width: int = sys.maxsize, height: int = sys.maxsize) -> list[Line]:
    """Returns a summary and up to three tables. To fit into `height` lines, the longest tables lose their last rows."""
    lines = list(_summary(load))
    tables = [rows for rows in _tables(load, max(12, width // 3)) if len(rows) > 1]
    while tables and len(lines) + sum(1 + len(rows) for rows in tables) > height:
        if len(longest := max(tables, key=len)) == 2:
            break
        longest.pop()
    for rows in tables:
        heading, *body = fitted_table(rows, _OPTIONAL_COLUMNS, width)
        lines += [Line(""), Line(heading, "heading"), *map(Line, body)]
    return [Line(printable(line.text), line.style) for line in lines]


def _summary(load: LoadResponse) -> Iterator[Line]:
    yield Line(f"Load in the {load.seconds} s before {format_time(load.time_ms)}", "heading")
    for member in load.members:
        if member.per_second is None:
            yield Line(f"{member.name} is not included: {member.failure}", "warning")
        else:
            memory = f"{format_size(member.memory_bytes or 0)} of {format_size(member.memory_limit_bytes or 0)}"
            yield Line(f"{member.name}: {_rate(member.per_second.requests)} requests/s, request memory {memory}")


def _tables(load: LoadResponse, name_width: int) -> Iterator[list[Sequence[object]]]:
    yield [
        ("CALLER", *_RATE_COLUMNS, "MEMORY"),
        *(
            (_name(row.caller, name_width), *_rates(row.share, row.per_second), format_size(row.memory_bytes))
            for row in load.callers
        ),
    ]
    yield [
        ("CALLER", "PREFIX", *_RATE_COLUMNS),
        *(
            (_name(row.caller, name_width), _name(row.prefix, name_width), *_rates(row.share, row.per_second))
            for row in load.prefixes
        ),
    ]
    yield [_SLOW_COLUMNS, *(_slow_row(request, load.time_ms, name_width) for request in load.slow_requests)]


def _slow_row(request: SlowRequestReport, now_ms: int, name_width: int) -> Sequence[object]:
    longest_ms, cause = max(
        (request.queue_ms, "queue"),
        (request.memory_ms, "memory"),
        (request.raft_ms, "raft"),
        (request.client_ms, "client"),
        (request.work_ms, "work"),
    )
    return (
        format_time(request.time_ms, with_date=now_ms - request.time_ms > 43_200_000),
        request.member,
        _name(request.caller, name_width),
        request.method + (" (failed)" if request.failed else ""),
        _name(request.prefix, name_width),
        f"{request.keys:,}",
        f"{request.total_ms / 1000:.1f} s",
        f"{cause} {longest_ms / max(1, request.total_ms):.0%}",
    )


def _name(name: str | None, width: int) -> str:
    text = "(other)" if name is None else printable(name) or "(none)"
    return text if cell_len(text) <= width else set_cell_size(text, width - 1) + "…"


def _rates(share: float, rates: LoadRates) -> Sequence[str]:
    sizes = format_size(rates.request_bytes), format_size(rates.response_bytes)
    return f"{share:.0%}", _rate(rates.requests), _rate(rates.keys), *sizes, _rate(rates.errors), _rate(rates.slow)


def _rate(rate: float) -> str:
    return f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
