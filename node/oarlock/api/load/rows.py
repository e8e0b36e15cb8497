"""Adds up rows of load, and reduces them to the heaviest callers and prefixes. The functions are pure.

Invariants:
* The result has a limited size (safety rule 33, bounded resources), and the same totals as the input.
* A caller is ranked by its total, so a flood that is spread over many prefixes is still attributed to its source.
* Light prefixes are added up by their first segment, so a flood on `sessions/ID/` is still attributed to `sessions/`.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from msgspec import Struct

from oarlock.service.long_operations import Steps
from oarlock.wire.load_models import LoadRates

MAX_CALLERS: Final = 50
MAX_PREFIXES: Final = 100
STEP_ROWS: Final = 200

# Each of these amounts counts as much as one small request per second. They are rough, because they only rank the rows.
KEYS_PER_REQUEST: Final = 10
BYTES_PER_REQUEST: Final = 4 << 10
MEMORY_BYTES_PER_REQUEST: Final = 64 << 10

IDLE: Final = LoadRates(0, 0, 0, 0, 0, 0)

_BELOW_FIRST_SEGMENT: Final = re.compile(r"(?<=[^/]/).+", re.DOTALL)


class Row(Struct, gc=False):
    """None stands for all other callers or prefixes. A caller's memory is in the row for its other prefixes."""

    caller: str | None
    prefix: str | None
    per_second: LoadRates
    memory_bytes: int = 0


def add_rates(a: LoadRates, b: LoadRates) -> LoadRates:
    return LoadRates(
        a.requests + b.requests,
        a.errors + b.errors,
        a.slow + b.slow,
        a.request_bytes + b.request_bytes,
        a.response_bytes + b.response_bytes,
        a.keys + b.keys,
    )


def estimated_work(rates: LoadRates) -> float:
    """Returns the rate of small requests that would cause about as much work."""
    size_bytes = rates.request_bytes + rates.response_bytes
    return rates.requests + rates.keys / KEYS_PER_REQUEST + size_bytes / BYTES_PER_REQUEST


def weight(row: Row) -> float:
    """Ranks a row. Memory counts too, because requests that have not ended are missing from the rates."""
    return estimated_work(row.per_second) + row.memory_bytes / MEMORY_BYTES_PER_REQUEST


def add_up(rows: Iterable[Row]) -> Steps[list[Row]]:
    """Returns one row for each pair of a caller and a prefix."""
    sums: dict[tuple[str | None, str | None], Row] = {}
    for batch in _batches(rows):
        for row in batch:
            key = (row.caller, row.prefix)
            if (known := sums.get(key)) is None:
                sums[key] = row
            else:
                rates = add_rates(known.per_second, row.per_second)
                sums[key] = Row(*key, rates, known.memory_bytes + row.memory_bytes)
        yield
    return list(sums.values())


def by_caller(rows: Iterable[Row]) -> Steps[list[Row]]:
    return add_up(Row(row.caller, None, row.per_second, row.memory_bytes) for row in rows)


def condense(rows: Iterable[Row]) -> Steps[list[Row]]:
    """Keeps the heaviest callers and their heaviest prefixes, and moves the rest to the rows for all others."""
    sums = yield from add_up(rows)
    totals = yield from by_caller(sums)
    heaviest = yield from _heaviest(MAX_CALLERS, totals, lambda row: row.caller is not None)
    callers = {row.caller for row in heaviest}
    sums = yield from _merge_light_prefixes(sums, callers, lambda prefix: _BELOW_FIRST_SEGMENT.sub("", prefix))
    return (yield from _merge_light_prefixes(sums, callers, lambda _: None))


def _merge_light_prefixes(
    rows: list[Row], callers: set[str | None], shorten: Callable[[str], str | None]
) -> Steps[list[Row]]:
    """Keeps the heaviest prefixes of `callers`, shortens their other prefixes, and adds up all other callers."""
    heaviest = yield from _heaviest(MAX_PREFIXES, rows, lambda row: row.caller in callers and row.prefix is not None)
    kept = {(row.caller, row.prefix) for row in heaviest}

    def assign(row: Row) -> Row:
        if row.caller not in callers:
            return Row(None, None, row.per_second, row.memory_bytes)
        if row.prefix is None or (row.caller, row.prefix) in kept:
            return row
        return Row(row.caller, shorten(row.prefix), row.per_second, row.memory_bytes)

    return (yield from add_up(map(assign, rows)))


def _heaviest(count: int, rows: Iterable[Row], is_eligible: Callable[[Row], bool]) -> Steps[list[Row]]:
    heaviest: list[Row] = []
    for batch in _batches(rows):
        heaviest = sorted([*heaviest, *filter(is_eligible, batch)], key=weight, reverse=True)[:count]
        yield
    return heaviest


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    remaining = iter(rows)
    while batch := list(islice(remaining, STEP_ROWS)):
        yield batch
