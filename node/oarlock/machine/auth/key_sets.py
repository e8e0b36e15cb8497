"""Defines the sets of keys that permissions allow, and examines a union of such sets without building it.

A set refers to the byte strings from which it was made, and copies none of them. This module performs no I/O.
"""

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import NamedTuple

type Range = tuple[bytes, bytes | None]
"""An inclusive start and an exclusive end. None means that there is no end."""


class KeySet(NamedTuple):
    """All three tuples are in ascending order."""

    bounds: tuple[bytes, ...]  # The alternating starts and ends of the merged ranges. The last end may be absent.
    keys: tuple[bytes, ...]  # the single keys, which as ranges would need a copy for their ends
    prefixes: tuple[bytes, ...]  # the ranges that were prefixes before they were merged


def key_set(ranges: Sequence[Range], keys: Iterable[bytes] = ()) -> KeySet:
    prefixes = {start for start, end in ranges if prefix_range(start) == (start, end)}
    return KeySet(_merged(ranges), tuple(sorted(keys)), tuple(sorted(prefixes)))


def prefix_range(prefix: bytes) -> Range:
    stem = prefix.rstrip(b"\xff")
    return prefix, stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def contains(sets: Iterable[KeySet], key: bytes) -> bool:
    for bounds, keys, _ in sets:  # noqa: SIM110 (A generator would slow down every request.)
        if bisect_right(bounds, key) % 2 or (keys and _is_among(keys, key)):
            return True
    return False


def covers(sets: Sequence[KeySet], start: bytes, end: bytes | None) -> bool:
    """Returns True if the union of the sets contains `start` and all later keys before `end`."""
    for bounds, keys, _ in sets:
        position = bisect_right(bounds, start)
        if position % 2 and (position == len(bounds) or (end is not None and end <= bounds[position])):
            return True
        if keys and end == start + b"\0" and _is_among(keys, start):
            return True
    return contains(sets, start) and _covers_in_parts(sets, start, end)


def has_prefix(sets: Iterable[KeySet], prefix: bytes) -> bool:
    return any(_is_among(one.prefixes, prefix) for one in sets)


def all_prefixes(sets: Iterable[KeySet]) -> tuple[bytes, ...]:
    return tuple(sorted({prefix for one in sets for prefix in one.prefixes}))


def _covers_in_parts(sets: Sequence[KeySet], start: bytes, end: bytes | None) -> bool:
    parts = [*(_ranges_from(one.bounds, start) for one in sets), *(_keys_from(one.keys, start) for one in sets)]
    reached = start
    for low, high in heapq.merge(*parts, key=itemgetter(0)):
        if reached < low:
            return False
        if high is None or (end is not None and end <= high):
            return True
        reached = max(reached, high)
    return False


def _ranges_from(bounds: tuple[bytes, ...], start: bytes) -> Iterator[Range]:
    for position in range(bisect_right(bounds, start) // 2 * 2, len(bounds), 2):
        yield bounds[position], bounds[position + 1] if position + 1 < len(bounds) else None


def _keys_from(keys: tuple[bytes, ...], start: bytes) -> Iterator[Range]:
    for position in range(bisect_left(keys, start), len(keys)):
        yield keys[position], keys[position] + b"\0"


def _is_among(items: tuple[bytes, ...], item: bytes) -> bool:
    position = bisect_left(items, item)
    return position < len(items) and items[position] == item


def _merged(ranges: Iterable[Range]) -> tuple[bytes, ...]:
    bounds: list[bytes] = []
    for start, end in sorted(ranges, key=itemgetter(0)):
        if not bounds or bounds[-1] < start:
            bounds += [start, start]
        if end is None:
            return tuple(bounds[:-1])
        bounds[-1] = max(bounds[-1], end)
    return tuple(bounds)
