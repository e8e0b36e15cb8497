"""Derives the restorable ranges and the gaps from the names in an archive. This module is pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from oarlock.archive.names import TIME, BaseName, ChunkName, parse_name
from oarlock.base.times import format_time
from oarlock.stores.interface import PARTIAL

WRONG_TIME_MS = 60_000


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

    def point_of(self, name: BaseName | ChunkName) -> Point:
        return Point(self.timeline, name.last, name.revision, name.time_ms)

    @property
    def start(self) -> Point:
        return self.point_of(self.bases[0] if self.bases else self.chunks[0])

    @property
    def end(self) -> Point:
        names: list[BaseName | ChunkName] = [*self.bases, *self.chunks]
        # Writes may lie between a base and its time, so only a chunk proves that the log is complete up to a time.
        newest = max(((chunk.last, chunk.time_ms) for chunk in self.chunks), default=(0, 0))
        return Point(self.timeline, self.last, max(name.revision for name in names), max(self.start.time_ms, newest[1]))

    def has_time(self, time_ms: int) -> bool:
        """Returns True if the names admit the time. Only the content shows whether the clocks were right."""
        is_reached = any(chunk.time_ms >= time_ms for chunk in reversed(self.chunks))
        return is_reached and any(base.time_ms <= time_ms for base in self.bases)

    def overlaps(self, since_ms: int, until_ms: int | None) -> bool:
        names: list[BaseName | ChunkName] = [*self.bases, *self.chunks]
        has_started = until_ms is None or any(base.time_ms <= until_ms for base in self.bases)
        return has_started and any(name.time_ms >= since_ms for name in names)


class Timeline(NamedTuple):
    name: str
    segments: list[Segment]  # There is at least one.
    note_path: str  # the newest note, or ""

    @property
    def ranges(self) -> list[Segment]:
        return [segment for segment in self.segments if segment.bases]

    @property
    def objects(self) -> list[BaseName | ChunkName]:
        return [name for segment in self.segments for names in (segment.bases, segment.chunks) for name in names]

    @property
    def gaps(self) -> list[tuple[Point, Point]]:
        """The pairs of points between which nothing can be restored."""
        ranges, newest = self.ranges, self.segments[-1]
        ends = [segment.start for segment in ranges[1:]] + ([] if newest.bases else [newest.end])
        return [(segment.end, end) for segment, end in zip(ranges, ends, strict=False)]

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

    @property
    def ranges(self) -> list[Segment]:
        return [segment for timeline in self.timelines for segment in timeline.ranges]

    @property
    def highest_revision(self) -> int:
        return max(name.revision for timeline in self.timelines for name in timeline.objects)

    def timeline(self, name: str) -> Timeline | None:
        return next((timeline for timeline in self.timelines if timeline.name == name), None)


def build_catalog(objects: Iterable[tuple[str, int]]) -> Catalog:
    """Takes the path and the size of every object. Objects that do not belong to an archive are ignored."""
    names: dict[str, list[BaseName | ChunkName]] = {}
    notes: dict[str, str] = {}
    partial_files = []
    for path, size in objects:
        timeline, _, rest = path.partition("/")
        if name := parse_name(rest, size):
            names.setdefault(timeline, []).append(name)
        elif re.fullmatch(rf"note/{TIME}\.txt", rest):
            notes[timeline] = max(path, notes.get(timeline, ""))
        elif rest.startswith(("base/", "log/")) and rest.endswith(PARTIAL):
            partial_files.append(path)
    timelines = [Timeline(key, _segments(key, found), notes.get(key, "")) for key, found in names.items()]
    return Catalog(sorted(timelines, key=lambda timeline: timeline.segments[-1].end.time_ms), partial_files)


def _segments(timeline: str, names: Iterable[BaseName | ChunkName]) -> list[Segment]:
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


def _starts_after(name: BaseName | ChunkName) -> int:
    return name.after if isinstance(name, ChunkName) else name.last
