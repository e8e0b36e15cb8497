"""Finds the part of an archive that contains a requested point, or explains why there is none. This module is pure."""

from collections.abc import Sequence
from typing import NamedTuple

from oarlock.archive.catalog import Catalog, Point, Segment
from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import BaseName
from oarlock.base.times import format_time


class Target(NamedTuple):
    """A requested point. At most one field is set. Without any, the target is the latest point."""

    time_ms: int | None = None
    revision: int | None = None
    last: int | None = None  # a log index

    def __str__(self) -> str:
        if self.time_ms is not None:
            return f"the time {format_time(self.time_ms)}"
        if self.last is not None:
            return f"log index {self.last}"
        return "the latest point" if self.revision is None else f"revision {self.revision}"

    def is_before(self, point: Point | BaseName) -> bool:
        if self.time_ms is not None:
            return self.time_ms < point.time_ms
        if self.last is not None:
            return self.last < point.last
        return self.revision is not None and self.revision < point.revision

    def is_within(self, segment: Segment) -> bool:
        if self.time_ms is not None:
            return segment.has_time(self.time_ms)
        if self.last is not None:
            return segment.start.last <= self.last <= segment.last
        return self.revision is None or segment.start.revision <= self.revision <= segment.end.revision


LATEST = Target()
RECENT_MS = 120_000


def only_timeline(catalog: Catalog, name: str | None) -> Catalog:
    """Restricts the catalog to the timeline `name`, if it is given. Raises ArchiveError if nothing is restorable."""
    if name is not None:
        if (timeline := catalog.timeline(name)) is None:
            names = ", ".join(timeline.name for timeline in catalog.timelines)
            raise ArchiveError(f"the archive has no timeline {name!r}: use one of {names}")
        catalog = catalog._replace(timelines=[timeline])
    if not catalog.ranges:
        raise ArchiveError("nothing can be restored, because no intact base is stored: see the archiver's log")
    return catalog


def find_segment(catalog: Catalog, target: Target) -> Segment:
    """Takes a catalog that has a restorable range. Raises ArchiveError."""
    if target == LATEST:
        return _latest_segment(catalog)
    matching = {segment.timeline: segment for segment in catalog.ranges if target.is_within(segment)}
    if len(matching) > 1:
        raise ArchiveError(f"several timelines contain {target}. {_choices(list(matching.values()))}")
    if not matching:
        raise ArchiveError(
            f"the archive does not contain {target}. {_nearest(catalog, target)}{_explain_recent(catalog, target)}"
        )
    return matching.popitem()[1]


def _latest_segment(catalog: Catalog) -> Segment:
    *others, timeline = catalog.timelines
    newest = timeline.segments[-1]
    if not newest.bases:
        reason = "log entries before it are missing" if timeline.ranges else "its timeline has no base"
        raise ArchiveError(
            f"the latest point, {newest.end}, cannot be restored, because {reason}. {_nearest(catalog, LATEST)}"
        )
    if lost := [name for name in timeline.damaged if name.last > newest.last]:
        raise ArchiveError(
            f"the latest point cannot be restored, because {timeline.name}/{lost[0].path} is damaged."
            f" {_nearest(catalog, LATEST)}"
        )
    # A restored or recovered cluster starts after its predecessor, at a higher revision. An empty cluster does not.
    start = timeline.segments[0].start
    rivals = [
        other.ranges[-1]
        for other in others
        if other.ranges and ((end := other.ranges[-1].end).revision >= start.revision or end.time_ms > start.time_ms)
    ]
    if rivals:
        raise ArchiveError(
            "the newest timeline does not continue an earlier one, so its cluster may have been created empty or rolled"
            f" back. {_choices([*rivals, newest])}"
        )
    return newest


def _explain_recent(catalog: Catalog, target: Target) -> str:
    end_ms = catalog.timelines[-1].segments[-1].end.time_ms
    if target.time_ms is None or not 0 < target.time_ms - end_ms < RECENT_MS:
        return ""
    return (
        ". The archive of an idle cluster advances only once a minute, so no write need be missing. Use --latest, or"
        " try again in a minute"
    )


def _choices(segments: Sequence[Segment]) -> str:
    return "Choose one with --timeline: " + ", ".join(f"{one.timeline} (ends with {one.end})" for one in segments)


def _nearest(catalog: Catalog, target: Target) -> str:
    def distance(point: Point) -> int:
        return point.time_ms if target.revision is None else point.revision

    earlier = max((one.end for one in catalog.ranges if not target.is_before(one.start)), key=distance, default=None)
    later = min((one.start for one in catalog.ranges if target.is_before(one.start)), key=distance, default=None)
    points = [
        f"{point}{f' in the timeline {point.timeline}' if len(catalog.timelines) > 1 else ''}"
        for point in (earlier, later)
        if point is not None
    ]
    return f"The nearest restorable {'points are' if len(points) > 1 else 'point is'} {' and '.join(points)}"
