"""Derives the restorable ranges, the gaps and the expired objects from the names in an archive. This module is pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from oarlock.archive.names import TIME, BaseName, ChunkName, parse_name
from oarlock.stores.interface import PARTIAL
from oarlock.times import format_time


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
        time_ms = max([self.start.time_ms, *(chunk.time_ms for chunk in self.chunks)])
        return Point(self.timeline, self.last, max(name.revision for name in names), time_ms)

    def has_time(self, time_ms: int) -> bool:
        return self.start.time_ms <= time_ms and any(chunk.time_ms >= time_ms for chunk in reversed(self.chunks))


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


def expired(timeline: Timeline, keep_from_ms: int) -> tuple[list[BaseName], list[ChunkName]]:
    """Returns the objects that no point from `keep_from_ms` on needs. The last base and its log never expire."""
    bases = [base for segment in timeline.segments for base in segment.bases]
    old = next((number for number, base in enumerate(bases) if base.time_ms > keep_from_ms), len(bases))
    if not old:
        return [], []
    kept = bases[old - 1]
    chunks = [chunk for segment in timeline.segments for chunk in segment.chunks][:-1]  # An archiver resumes from it.
    return bases[: old - 1], [chunk for chunk in chunks if chunk.last <= kept.last and chunk.time_ms < kept.time_ms]
