"""Reads the log from any member, and passes it to the spool in chunks.

Invariants (safety rule 54, archives):
* Only a member that has a quorum can make the archiver change its timeline, or skip entries.
* Entries are skipped only if no member that responds still has them.
* If clocks contradict each other, a chunk records it, so that a restore does not trust them.

Details of safety rule 54 (archives):

* Every member can serve an applied entry, so archivers need no election, lock or hold on the log.
* A chunk claims a time only after a linearizable read, or up to its last batch, because an isolated member looks like
  an idle cluster. The time is the earlier of the member's and the archiver's clock. It ignores a forward step of the
  archiver's clock for five minutes, and falls when the clocks are corrected.
* A timeline belongs to one cluster ID. If a member with a quorum lacks the last archived entry, its disks were rolled
  back, and a new timeline starts. A replay never crosses timelines.
"""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field

from oarlock.archive.catalog import Catalog
from oarlock.archive.formats import FORMAT, Chunk, pack_chunk, wall_time
from oarlock.archive.names import ChunkName, split_timeline, timeline_name
from oarlock.archive.writing.backlog import Backlog
from oarlock.archive.writing.clock import MAX_SKEW_MS
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.spool import Spool
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.base.event_logging import log
from oarlock.errors import CallError
from oarlock.peers.log_page import EntryId, LogPage
from oarlock.raft.log import memory_of
from oarlock.raft.types import Entry, EntryKind

DATE_ERROR_SECONDS = 60.0  # how long a misdated write is reported if no other entry follows


@dataclass(slots=True)
class Position:
    """How far an archiver has read a timeline, and the entries of its next chunk. This class does no I/O.

    See `Chunk` for the fields.
    """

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
            # `testimony_of` in reading/dating.py recognizes an unconfirmed chunk by exactly this time.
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


def stored_positions(catalog: Catalog, waiting: Iterable[tuple[str, ChunkName]]) -> dict[str, Position]:
    """Returns where the newest branch of each cluster ends once the `waiting` chunks are uploaded.

    The key is the name of the cluster's first branch.
    """
    chunks = {timeline.name: timeline.chunks for timeline in catalog.timelines}
    for name, chunk in waiting:
        chunks.setdefault(name, []).append(chunk)
    positions = {}
    for name in sorted(chunks, key=split_timeline):
        if end := max(chunks[name], key=lambda chunk: (chunk.last, chunk.time_ms), default=None):
            positions[split_timeline(name)[0]] = Position(name, end.last_entry, end.revision, end.time_ms)
    return positions


class Follower:
    def __init__(
        self, members: Members, catalog: Catalog, spool: Spool, settings: ArchiverSettings, state: ArchiverState
    ) -> None:
        self._members, self._spool, self._settings, self._state = members, spool, settings, state
        self._positions = stored_positions(catalog, spool.chunks)
        # Without a quorum, a surviving member can still complete the newest timeline.
        self._position = max(self._positions.values(), key=lambda position: position.time_ms, default=None)
        self._sealed_at = time.monotonic()
        self._date_error_ms, self._date_checked_at = 0, 0.0  # for the latest page that had entries

    async def run(self, stop: asyncio.Event) -> None:
        """Follows the log until `stop` is set. Then reads the remaining entries, and passes them to the spool."""
        while not stop.is_set():
            if not await self.poll():
                with suppress(TimeoutError):
                    await asyncio.wait_for(stop.wait(), self._settings.poll_seconds)
        await self._seal()
        while await self.poll():
            pass
        await self._seal()

    async def add_backlog(self, backlog: Backlog) -> None:
        """Continues with the entries that were saved during an outage of the store, if they fit the archive."""
        while (position := self._position) and (page := await backlog.take(position.last.index)):
            if not position.is_cluster_of(page) or position.contradicts(page):
                return
            await self._record_wrong_clocks(position, page)
            position.advance(page, self._state.steady_ms())
            if position.is_urgent or position.memory_bytes >= self._settings.chunk_bytes:
                await self._seal()
            if self._spool.is_full:
                await self._seal()  # The backlog no longer has these entries, and the archiver may end while it waits.
                await self._spool.empty.wait()

    async def poll(self) -> bool:
        """Asks the members in turn until one is up to date. Returns True if more entries may be ready."""
        if self._spool.is_full:
            self._state.report("SpoolFull", "the log is not read until the store accepts the waiting chunks")
            return False
        self._state.resolve("SpoolFull")
        reasons: dict[str, str] = {}
        after_gap: Position | None = None
        for url in self._members.urls:
            position, requested_ms = self._position, self._state.steady_ms()
            try:
                page = await self._members.page(url, position.last.index if position else None)
            except CallError as error:
                reasons[url] = str(error)
            else:
                reasons[url] = f"{url} has no quorum, or is behind the other members"
                if position is None or not position.is_cluster_of(page) or position.contradicts(page):
                    if page.is_confirmed:
                        await self._continue_at(self._next_timeline(page, requested_ms))
                        return True
                elif page.entries is not None:
                    await self._record_wrong_clocks(position, page)
                    position.advance(page, requested_ms)
                    has_more = position.last.index < page.applied.index
                    if page.is_confirmed or has_more:
                        await self._on_progress(url, position, page, requested_ms)
                        return has_more
                elif page.is_confirmed:
                    after_gap = Position.at_end_of(page, position.timeline, requested_ms)
            self._members.demote(url)
            await self._seal()  # The cluster may be failing, and the next request may take seconds.
        if after_gap is None:
            self._state.report("ClusterUnavailable", "; ".join(reasons[url] for url in sorted(reasons)))
            return False
        log.error("archive_gap", timeline=after_gap.timeline, continues_after=after_gap.last.index)
        await self._continue_at(after_gap)
        return True

    def _next_timeline(self, page: LogPage, requested_ms: int) -> Position:
        position, name = self._position, timeline_name(page.cluster_id)
        if position is not None and position.is_cluster_of(page):
            name = timeline_name(page.cluster_id, split_timeline(position.timeline)[1] + 1)
        log.info("archive_timeline_changed", timeline=name)
        return self._positions.get(name) or Position.at_end_of(page, name, requested_ms)

    async def _continue_at(self, position: Position) -> None:
        await self._seal()
        self._position = self._positions[split_timeline(position.timeline)[0]] = position

    async def _record_wrong_clocks(self, position: Position, page: LogPage) -> None:
        """Ends the chunk before a page that contradicts its time. `reading/dating.py` relies on such chunks."""
        error_ms = position.date_error_ms(page, now_ms())
        if page.entries:
            self._date_error_ms, self._date_checked_at = error_ms, time.monotonic()
        if position.time_ms > now_ms() + MAX_SKEW_MS:
            position.has_news = True
            await self._seal()
            position.is_urgent = True
        elif error_ms > MAX_SKEW_MS and not position.entries:
            await self._seal()

    def _clock_problem(self, url: str, page: LogPage, requested_ms: int) -> str:
        if step_ms := self._state.clock.step_ms:
            return f"the archiver's clock has jumped by {round(step_ms / 1000):+} s: check its time synchronization"
        if not requested_ms - MAX_SKEW_MS <= page.wall_ms <= now_ms() + MAX_SKEW_MS:
            seconds = round(abs(page.wall_ms - requested_ms) / 1000)
            return f"the clocks of {url} and the archiver differ by {seconds} s: synchronize them"
        if self._date_error_ms > MAX_SKEW_MS and time.monotonic() - self._date_checked_at < DATE_ERROR_SECONDS:
            seconds = round(self._date_error_ms / 1000)
            return f"the clocks of the leader and the archiver differ by {seconds} s: synchronize them"
        return ""

    async def _on_progress(self, url: str, position: Position, page: LogPage, requested_ms: int) -> None:
        state, settings = self._state, self._settings
        state.resolve("ClusterUnavailable")
        if problem := self._clock_problem(url, page, requested_ms):
            state.report("ClockSkew", problem)
        else:
            state.resolve("ClockSkew")
        if 0 < state.wanted_ms <= position.time_ms:
            position.is_urgent, state.wanted_ms = True, 0
        is_idle = not position.entries
        is_due = time.monotonic() - self._sealed_at >= (settings.idle_seconds if is_idle else settings.interval_seconds)
        if is_due or position.is_urgent or position.memory_bytes >= settings.chunk_bytes:
            await self._seal()
        elif is_idle and state.is_restorable and self._spool.empty.is_set():
            state.protect(position.time_ms)

    async def _seal(self) -> None:
        if self._position is not None and self._position.has_news:
            chunk, self._sealed_at = self._position.take_chunk(self._state.steady_ms()), time.monotonic()
            await self._spool.add(
                chunk.timeline, *await asyncio.to_thread(pack_chunk, chunk, self._settings.recipients)
            )
