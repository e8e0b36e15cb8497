"""Derives the restorable ranges and the gaps from the names in an archive. This module is pure."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from oarlock.archive.names import (
    TIME,
    BaseName,
    ChunkName,
    ExpiryMark,
    Name,
    Receipt,
    parse_annotation,
    parse_expiry_mark,
    parse_name,
)
from oarlock.base.times import format_time
from oarlock.cluster.revision_jump import MARGIN, PER_SECOND
from oarlock.object_store.interface import PARTIAL

WRONG_TIME_MS = 60_000
MIN_OBJECT_BYTES = 16  # No Zstandard frame with a base or a chunk is shorter.
_TIMELINE = re.compile(r"[A-Za-z0-9-]+(\.\d+)?")  # A copy such as TIMELINE.bak is not a timeline.


class Point(NamedTuple):
    timeline: str
    last: int  # the index of the last log entry
    revision: int
    time_ms: int

    def __str__(self) -> str:
        return f"revision {self.revision} at {format_time(self.time_ms)}"


@dataclass(slots=True)
class Segment:
    """A part of the log without a missing entry, and the bases within it. It is restorable from its first base on."""

    timeline: str
    last: int
    bases: list[BaseName] = field(default_factory=list)
    chunks: list[ChunkName] = field(default_factory=list)

    def point_of(self, name: Name) -> Point:
        return Point(self.timeline, name.last, name.revision, name.time_ms)

    @property
    def start(self) -> Point:
        return self.point_of(self.bases[0] if self.bases else self.chunks[0])

    @property
    def end(self) -> Point:
        names: list[Name] = [*self.bases, *self.chunks]
        # Writes may lie between a base and its time, so only a chunk proves that the log is complete up to a time.
        newest = max(((chunk.last, chunk.time_ms) for chunk in self.chunks), default=(0, 0))
        return Point(self.timeline, self.last, max(name.revision for name in names), max(self.start.time_ms, newest[1]))

    def has_time(self, time_ms: int) -> bool:
        """Returns True if the names admit the time. Only the content shows whether the clocks were right."""
        is_reached = any(chunk.time_ms >= time_ms for chunk in reversed(self.chunks))
        return is_reached and any(base.time_ms <= time_ms for base in self.bases)

    def overlaps(self, since_ms: int, until_ms: int | None) -> bool:
        names: list[Name] = [*self.bases, *self.chunks]
        has_started = until_ms is None or any(base.time_ms <= until_ms for base in self.bases)
        return has_started and any(name.time_ms >= since_ms for name in names)


@dataclass(frozen=True, slots=True)
class Timeline:
    name: str
    segments: list[Segment]  # There is at least one. They omit the damaged objects.
    note_path: str = ""  # the newest note
    damaged: Sequence[Name] = ()  # the objects that have a damage mark, or an impossible size
    receipts: Mapping[Name, Sequence[Receipt]] = field(default_factory=dict)  # The keys have no size.
    marked: Sequence[Name] = ()  # the names in the damage marks, without a size
    expiry_marks: Sequence[ExpiryMark] = ()

    def expiry_mark_of(self, base: BaseName) -> ExpiryMark | None:
        return max((mark for mark in self.expiry_marks if mark.base == base._replace(size=0)), default=None)

    def receipts_of(self, name: Name) -> Sequence[Receipt]:
        return self.receipts.get(name._replace(size=0), ())

    def readable_with(self, key: str) -> Timeline | None:
        """Omits the objects that are encrypted to another or an unknown key. `key` is a fingerprint."""
        objects = self.objects
        names = [one for one in objects if not one.encrypted or any(key == its.key for its in self.receipts_of(one))]
        if len(names) == len(objects):
            return self
        return Timeline(self.name, _segments(self.name, names)) if names else None

    @property
    def newest_base_path(self) -> str:
        """The path within the archive, or an empty string if there is no base."""
        return f"{self.name}/{ranges[-1].bases[-1].path}" if (ranges := self.ranges) else ""

    @property
    def ranges(self) -> list[Segment]:
        return [segment for segment in self.segments if segment.bases]

    @property
    def retained_ranges(self) -> list[Segment]:
        """The ranges, without the old ones that remain only because their bases could not be deleted."""
        ranges = self.ranges
        return [one for one in ranges[:-1] if not self.expiry_mark_of(one.bases[-1])] + ranges[-1:]

    @property
    def objects(self) -> list[Name]:
        return [name for segment in self.segments for names in (segment.bases, segment.chunks) for name in names]

    @property
    def gaps(self) -> list[tuple[Point, Point]]:
        """The pairs of points between which nothing can be restored."""
        return self._gaps_after(self.ranges)

    @property
    def unexpected_gaps(self) -> list[tuple[Point, Point]]:
        """The gaps, without those that the retention has left after a base that it could not delete."""
        return self._gaps_after(self.retained_ranges)

    def _gaps_after(self, ranges: Sequence[Segment]) -> list[tuple[Point, Point]]:
        newest = self.segments[-1]
        ends = [segment.start for segment in ranges[1:]] + ([] if newest.bases else [newest.end])
        return [(segment.end, end) for segment, end in zip(ranges, ends, strict=False)]

    @property
    def ranges_before_repairs(self) -> list[Segment]:
        """The ranges after which the revision jumps, because a repair has found that damage changed results."""
        pairs = pairwise(self.segments)
        return [one for one, later in pairs if one.bases and _is_jump(one.end, later.start)]

    @property
    def chunks(self) -> list[ChunkName]:
        return [chunk for segment in self.segments for chunk in segment.chunks]

    def has_wrong_times(self, now_ms: int) -> bool:
        """Returns True if the names show a wrong clock: they lie in the future, go backward, or stand still."""
        latest: ChunkName | None = None  # the first chunk with the latest time so far
        for chunk in self.chunks:
            if latest is None or chunk.time_ms > latest.time_ms:
                latest = chunk
            elif chunk.after >= latest.last:  # The chunks of two archivers overlap, and have no order.
                is_frozen = chunk.time_ms == latest.time_ms and latest.after < latest.last
                elapsed_ms = chunk.cluster_time_ms - latest.cluster_time_ms if is_frozen else 0
                if latest.time_ms - chunk.time_ms + elapsed_ms > WRONG_TIME_MS:
                    return True
        return any(name.time_ms > now_ms + WRONG_TIME_MS for name in self.objects)


class Catalog(NamedTuple):
    timelines: list[Timeline]  # The one that was written last comes last.
    partial_files: list[str]
    highest_revision: int = 0  # in any name, even if its object is damaged or missing
    is_encrypted: bool = False  # whether any such name is encrypted, which no added object or wrong clock can change

    @property
    def ranges(self) -> list[Segment]:
        return [segment for timeline in self.timelines for segment in timeline.ranges]

    def timeline(self, name: str) -> Timeline | None:
        return next((timeline for timeline in self.timelines if timeline.name == name), None)


@dataclass(slots=True)
class _Listed:
    """Collects the objects of one timeline."""

    names: list[Name] = field(default_factory=list)
    receipts: dict[Name, list[Receipt]] = field(default_factory=dict)
    marked: set[Name] = field(default_factory=set)
    expiry_marks: list[ExpiryMark] = field(default_factory=list)
    note_path: str = ""

    def is_damaged(self, name: Name) -> bool:
        if name.size < MIN_OBJECT_BYTES:
            return True
        if not self.marked and not name.encrypted:
            return False
        key = name._replace(size=0)
        sizes = [receipt.size for receipt in self.receipts.get(key, ())]
        return key in self.marked or (bool(sizes) and name.size not in sizes)

    def build(self, timeline: str) -> Timeline:
        intact: list[Name] = []
        damaged: list[Name] = []
        for name in self.names:
            (damaged if self.is_damaged(name) else intact).append(name)
        segments = _segments(timeline, intact)
        return Timeline(timeline, segments, self.note_path, damaged, self.receipts, [*self.marked], self.expiry_marks)


def build_catalog(objects: Iterable[tuple[str, int]]) -> Catalog:
    """Takes the path and the size of every object. Objects that do not belong to an archive are ignored."""
    listings: defaultdict[str, _Listed] = defaultdict(_Listed)
    partial_files = []
    for path, size in objects:
        timeline, _, rest = path.partition("/")
        if not _TIMELINE.fullmatch(timeline):
            continue
        listed = listings[timeline]
        if name := parse_name(rest, size):
            listed.names.append(name)
        elif annotation := parse_annotation(rest):
            name, receipt = annotation
            if receipt is None:
                listed.marked.add(name)
            else:
                listed.receipts.setdefault(name, []).append(receipt)
        elif expiry_mark := parse_expiry_mark(rest):
            listed.expiry_marks.append(expiry_mark)
        elif re.fullmatch(rf"note/{TIME}\.txt", rest):
            listed.note_path = max(path, listed.note_path)
        elif rest.startswith(("base/", "log/", "receipt/")) and rest.endswith(PARTIAL):
            partial_files.append(path)
    timelines = [built for key, listed in listings.items() if (built := listed.build(key)).segments]
    timelines.sort(key=lambda timeline: timeline.segments[-1].end.time_ms)
    names = [name for listed in listings.values() for name in (*listed.names, *listed.receipts)]
    highest_revision = max((name.revision for name in names), default=0)
    return Catalog(timelines, partial_files, highest_revision, any(name.encrypted for name in names))


def _is_jump(before: Point, after: Point) -> bool:
    """Returns True if more revisions lie between the points than a cluster issues in that time."""
    seconds = max(0, after.time_ms - before.time_ms) / 1000 + 1
    return after.revision - before.revision > min(seconds * PER_SECOND, MARGIN // 2)


def _segments(timeline: str, names: Iterable[Name]) -> list[Segment]:
    segments: list[Segment] = []
    for name in sorted(names, key=lambda name: (_starts_after(name), name.last, name.time_ms)):
        if not segments or _starts_after(name) > segments[-1].last:
            segments.append(Segment(timeline, name.last))
        segment = segments[-1]
        segment.last = max(segment.last, name.last)
        if isinstance(name, BaseName):
            segment.bases.append(name)
        else:
            segment.chunks.append(name)
    return segments


def _starts_after(name: Name) -> int:
    return name.after if isinstance(name, ChunkName) else name.last
