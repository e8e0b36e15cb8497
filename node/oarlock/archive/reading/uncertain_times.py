"""Finds the periods in which a wrong clock may make a restore to a time fail, for `oarlock archive list`.

The names do not show the leader's clock, so chunks must be read. A week can have 120,000 of them, so only a sample is
read by default. It reveals the errors that last long, and most of those that begin or end with a change of leader.
The periods are generous: `dating.py` decides about each time, and accepts many times within them.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import accumulate
from typing import NamedTuple

from oarlock.archive.catalog import Point, Segment
from oarlock.archive.errors import Unusable
from oarlock.archive.names import ChunkName
from oarlock.archive.reading.dating import NEAR_MS, Testimony, shows_wrong_clock, testimony_of
from oarlock.archive.reading.reader import Reader

SAMPLES = 64  # of each of the two kinds
SAMPLE_BYTES = 32 << 20


class UncertainTimes(NamedTuple):
    periods: list[tuple[Point, Point]]
    unread: int  # the number of chunks with entries that were not checked


def find_uncertain_times(reader: Reader, segment: Segment, *, reads_all: bool) -> UncertainTimes:
    """Raises ArchiveError."""
    names = segment.chunks
    filled = [number for number, name in enumerate(names) if name.after < name.last]
    readable = [number for number in filled if reader.has_identity or not names[number].encrypted]
    is_wrong = dict(_check(reader, segment, readable if reads_all else _sample(names, readable)))
    # An error can reach from the previous chunk that was found to be right to the next one.
    right = [0, *(number for number, wrong in is_wrong.items() if not wrong), len(names) - 1]
    ends = {bisect_left(right, number, 1) for number, wrong in is_wrong.items() if wrong}
    periods = _periods(segment, [(right[end - 1], right[end]) for end in ends])
    return UncertainTimes(_merged(segment, periods), len(filled) - len(is_wrong))


def _sample(names: Sequence[ChunkName], numbers: list[int]) -> list[int]:
    """Takes evenly spaced chunks, the newest one, and those around the latest changes of leader."""
    size = sum(names[number].size for number in numbers)
    count = max(2, min(SAMPLES, SAMPLE_BYTES * len(numbers) // max(1, size)))
    elections = (at for at in range(1, len(numbers)) if names[numbers[at - 1]].term != names[numbers[at]].term)
    around = [number for at in elections for number in numbers[at - 1 : at + 2]]
    return sorted({*numbers[:: len(numbers) // count + 1], *numbers[-1:], *around[-count:]})


def _check(reader: Reader, segment: Segment, numbers: Sequence[int]) -> Iterator[tuple[int, bool]]:
    """Yields the number of each usable chunk, and whether it shows a wrong clock."""
    names, report, last = segment.chunks, reader.reporter.progress("checking the clocks"), 0
    dated: list[Testimony] = []  # the previous chunk with a write, unless an entry since then is unknown
    with closing(reader.chunks(segment.timeline, [names[number] for number in numbers])) as chunks:
        for done, (number, chunk) in enumerate(zip(numbers, chunks, strict=True), 1):
            report(done, len(numbers))
            if isinstance(chunk, Unusable):
                continue
            own, dated = testimony_of(names[number], chunk, 0), dated if names[number].after <= last else []
            # The name of the previous chunk tells when these writes were still missing.
            missing = [Testimony(name, name.time_ms, False, [], []) for name in names[max(0, number - 1) : number]]
            yield number, shows_wrong_clock([*dated, *missing, own])
            dated, last = [own] if own.writes else dated, own.name.last


def _periods(segment: Segment, errors: Sequence[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Widens each pair of chunk numbers as `find_crossings` does, and yields the times that those chunks cover."""
    names = segment.chunks
    changed = [number for number in range(1, len(names)) if names[number].revision > names[number - 1].revision]
    times = list(accumulate((names[number].cluster_time_ms for number in changed), max))
    for first, last in errors:
        before = bisect_left(times, names[first].cluster_time_ms - NEAR_MS) - 2
        after = bisect_right(times, names[last].cluster_time_ms + NEAR_MS) + 1
        near = names[changed[before] if before >= 0 else 0 : changed[after] + 1 if after < len(changed) else None]
        start_ms, end_ms = sorted((near[0].time_ms, near[-1].time_ms))
        yield start_ms, end_ms
        # If the names are wrong too, their times occur twice. A slow clock also passes all times up to its error again.
        repeated = (name.time_ms for name in near if not start_ms <= name.time_ms <= end_ms)
        yield from ((time_ms - NEAR_MS, max(time_ms + NEAR_MS, start_ms)) for time_ms in repeated)


def _merged(segment: Segment, periods: Iterator[tuple[int, int]]) -> list[tuple[Point, Point]]:
    start, end = segment.start, segment.end
    merged: list[tuple[int, int]] = []
    for since_ms, until_ms in sorted((max(one[0], start.time_ms), min(one[1], end.time_ms)) for one in periods):
        if merged and since_ms <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], until_ms)
        elif since_ms <= until_ms:
            merged.append((since_ms, until_ms))

    def point_at(time_ms: int) -> Point:
        earlier = (segment.point_of(name) for name in reversed(segment.chunks) if name.time_ms <= time_ms)
        return max(start, next(earlier, start))._replace(time_ms=time_ms)

    return [(point_at(since_ms), point_at(until_ms)) for since_ms, until_ms in merged]
