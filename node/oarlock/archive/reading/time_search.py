"""Finds the log index for a time, by reading the chunks around every place where the clocks may have shown it.

The times in the names only guide the search, because a wrong clock may have written them (safety rule 54, archives).
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from contextlib import closing

from oarlock.archive.catalog import Catalog, Point, Segment
from oarlock.archive.errors import UncertainTime, Unusable
from oarlock.archive.names import BaseName, ChunkName
from oarlock.archive.reading.dating import MAX_SKEW_MS, Place, Testimony, find_crossings, judge, testimony_of
from oarlock.archive.reading.reader import Reader
from oarlock.archive.reading.targets import Target, find_segment
from oarlock.base.times import format_time

FIRST_BATCH_CHUNKS = 16


def find_time(reader: Reader, catalog: Catalog, time_ms: int) -> tuple[Segment, int]:
    """Returns the segment and the index of the last entry up to a time. Raises ArchiveError."""
    timeline = catalog.timeline(find_segment(catalog, Target(time_ms)).timeline)
    assert timeline is not None
    found: list[tuple[Segment, Place]] = []
    for number, segment in enumerate(timeline.segments):
        if not segment.has_time(time_ms):
            continue
        later = [chunk.time_ms for other in timeline.segments[number + 1 :] for chunk in other.chunks]
        overlaps = bool(later) and max(chunk.time_ms for chunk in segment.chunks) > min(later) + MAX_SKEW_MS
        for place, is_at_end in _search(reader, segment, time_ms):
            doubt = "the clocks went backward during a gap" if overlaps and is_at_end else place.doubt
            found.append((segment, place._replace(doubt=doubt)))
    if len(found) == 1 and not found[0][1].doubt and found[0][1].last >= found[0][0].start.last:
        return found[0][0], found[0][1].last
    raise _refusal(found, time_ms)


def _refusal(found: Sequence[tuple[Segment, Place]], time_ms: int) -> UncertainTime:
    if not found:
        reason = "the leader's clock skipped that time, or showed it outside the archived period"
    elif len(found) > 1:
        reason = "the leader's clock passed that time more than once"
    else:
        reason = found[0][1].doubt or "the leader's clock showed that time before the first base"
    revisions = [str(_point_before(segment, place.last).revision) for segment, place in found[:5]]
    hint = f" (look after revision {' and '.join(revisions)})" if revisions else ""
    return UncertainTime(
        f"the state at {format_time(time_ms)} is uncertain, because a clock was wrong ({reason})",
        f"find the point with `oarlock archive log`{hint}, and use --revision",
    )


def _point_before(segment: Segment, last: int) -> Point:
    names: list[BaseName | ChunkName] = [*segment.bases, *segment.chunks]
    earlier = (segment.point_of(name) for name in names if segment.start.last <= name.last <= last)
    return max(earlier, default=segment.start)


def _search(reader: Reader, segment: Segment, time_ms: int) -> list[tuple[Place, bool]]:
    """Returns each possible place of the time, and whether no write follows it."""
    names, wanted = _worth_reading(segment.chunks, time_ms)
    read: dict[int, Testimony | Unusable] = {}
    batch = FIRST_BATCH_CHUNKS
    while True:
        with closing(reader.chunks(segment.timeline, [names[number] for number in wanted])) as chunks:
            for number, chunk in zip(wanted, chunks, strict=True):
                read[number] = chunk if isinstance(chunk, Unusable) else testimony_of(names[number], chunk, time_ms)
        testimonies = [one for _, one in sorted(read.items()) if isinstance(one, Testimony)]
        crossings = list(find_crossings(testimonies, time_ms))
        missing = [
            number
            for number, name in enumerate(names)
            if number not in read and any(one.first <= name.last and name.after < one.last for one in crossings)
        ]
        if not missing:
            break
        wanted, batch = _nearest(missing, sorted(read), batch), 2 * batch

    places = []
    for crossing in crossings:
        place = judge(crossing, testimonies, segment.bases, segment.last, time_ms)
        if place is not None and place.is_cut_off:
            errors = (
                one for n, one in sorted(read.items()) if isinstance(one, Unusable) and names[n].last > place.last
            )
            error = next(errors, f"the log ends before {Target(time_ms)}")
            raise Unusable(f"{error}. The last good point is {_point_before(segment, place.last)}")
        if place is not None:
            places.append((place, crossing.after is None))
    return places


def _worth_reading(chunks: Sequence[ChunkName], time_ms: int) -> tuple[list[ChunkName], list[int]]:
    """Returns the chunks that can matter, and the numbers of those at which the search starts.

    It starts wherever the names pass the time, and wherever they stand still at a later time, because release 0.4.0
    repeats its latest time after the clocks went backward. Of an idle period, only the last chunk matters otherwise.
    """
    counts = Counter(chunk.time_ms for chunk in chunks)
    latest = {chunk.last: chunk for chunk in chunks if chunk.after == chunk.last}
    names: list[ChunkName] = []
    starts, previous_ms = [], 0
    for chunk in chunks:
        is_start = chunk.time_ms >= time_ms and (previous_ms < time_ms or counts[chunk.time_ms] > 1)
        if is_start:
            starts.append(len(names))
        if is_start or chunk.after < chunk.last or latest[chunk.last] is chunk:
            names.append(chunk)
        previous_ms = chunk.time_ms
    return names, starts


def _nearest(numbers: Sequence[int], known: Sequence[int], count: int) -> list[int]:
    """Returns the `count` numbers that are closest to one of the sorted numbers `known`."""

    def distance(number: int) -> int:
        position = bisect_left(known, number)
        return min(abs(number - other) for other in known[max(0, position - 1) : position + 1])

    return sorted(sorted(numbers, key=distance)[:count])
