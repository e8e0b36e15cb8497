"""Tracks how far an archiver has read a timeline, and collects the entries of its next chunk. This module is pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from oarlock.archive.catalog import Catalog
from oarlock.archive.formats import FORMAT, Chunk, wall_time
from oarlock.archive.names import split_timeline, timeline_name
from oarlock.peers.log_page import EntryId, LogPage
from oarlock.raft.log import memory_of
from oarlock.raft.types import Entry, EntryKind


@dataclass(slots=True)
class Position:
    """See `Chunk` for the fields."""

    timeline: str
    last: EntryId
    revision: int
    time_ms: int
    state_hash: str = ""
    entries: list[Entry] = field(default_factory=list)
    memory_bytes: int = 0
    is_urgent: bool = True  # whether the next chunk is due without waiting for the interval
    has_news: bool = False  # whether the next chunk would record anything

    @classmethod
    def at_end_of(cls, page: LogPage, timeline: str, requested_ms: int) -> Position:
        """Returns the position at a member's applied index, from which the log continues after the next base."""
        time_ms = min(requested_ms, page.wall_ms)
        return cls(timeline, page.applied, page.revision, time_ms, page.state_hash, has_news=True)

    def is_cluster_of(self, page: LogPage) -> bool:
        return timeline_name(page.cluster_id) == split_timeline(self.timeline)[0]

    def contradicts(self, page: LogPage) -> bool:
        """Returns True if the member's log lacks an archived entry, so the cluster's disks were rolled back."""
        if page.previous is not None:
            return page.previous != self.last
        return page.is_confirmed and page.applied.index < self.last.index

    def date_error_ms(self, page: LogPage, received_ms: int) -> int:
        """Returns how far the leader has dated a write of the next page before `time_ms`, or after its arrival."""
        dates = [wall_ms for wall_ms in map(wall_time, page.entries or ()) if wall_ms is not None]
        return max(min(self.time_ms, received_ms) - min(dates), max(dates) - received_ms, 0) if dates else 0

    def advance(self, page: LogPage, requested_ms: int) -> None:
        """Adds a page that continues from `last`. The archiver requested it at `requested_ms`."""
        known_ms = 0
        if page.entries:
            self.entries += page.entries
            self.memory_bytes += sum(map(memory_of, page.entries))
            self.last, self.state_hash, self.has_news = EntryId.of(page.entries[-1]), "", True
            # A migration has no wall time, so only the time of its chunk tells when it happened.
            self.is_urgent |= any(entry.kind == EntryKind.MACHINE for entry in page.entries)
            known_ms = next(filter(None, map(wall_time, reversed(page.entries))), 0) - 1
        if self.last == page.applied:
            self.revision, self.state_hash = page.revision, page.state_hash
            if page.is_confirmed:
                known_ms, self.has_news = page.wall_ms, True
        # No single fast clock can claim the future, and the time falls again when fast clocks are corrected.
        self.time_ms = min(known_ms if known_ms > 0 else self.time_ms, requested_ms)

    def take_chunk(self, now_ms: int) -> Chunk:
        chunk = Chunk(
            FORMAT, self.timeline, self.last, self.revision, self.time_ms, now_ms, self.state_hash, self.entries
        )
        self.entries, self.memory_bytes, self.is_urgent, self.has_news = [], 0, False, False
        return chunk


def stored_positions(catalog: Catalog) -> dict[str, Position]:
    """Returns where the newest branch of each cluster ends. The key is the name of the cluster's first branch."""
    positions = {}
    for timeline in sorted(catalog.timelines, key=lambda timeline: split_timeline(timeline.name)):
        if end := max(timeline.chunks, key=lambda chunk: (chunk.last, chunk.time_ms), default=None):
            position = Position(timeline.name, end.last_entry, end.revision, end.time_ms)
            positions[split_timeline(timeline.name)[0]] = position
    return positions
