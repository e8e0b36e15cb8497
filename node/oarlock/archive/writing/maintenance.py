"""Decides from the listing of the store when a base is due, applies the retention, and reports what can be restored.

Nothing here delays the log. Because each round starts from a listing, the archiver also notices the work of a second
archiver, and objects that something else has deleted.
"""

from __future__ import annotations

import asyncio
import math
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from oarlock.archive.catalog import Catalog, Timeline
from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import ChunkName, compact_time
from oarlock.archive.objects import create_object, load_catalog, read_text
from oarlock.archive.writing.bases import choose_member, prepare_base, store_base
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.ownership import claim
from oarlock.archive.writing.retention import prune
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.errors import CallError
from oarlock.event_logging import log
from oarlock.stores.interface import BackupStore, StoreError

ROUND_SECONDS = 3600.0  # the longest pause between rounds, and between attempts to take a base
RETRY_SECONDS = 2.0
OUTAGE_RETRY_SECONDS = 30.0
LOG_WAIT_SECONDS = 30.0
UPLOAD_ATTEMPTS = 6


class Maintenance:
    def __init__(
        self, store: BackupStore, members: Members, scratch: Path, settings: ArchiverSettings, state: ArchiverState
    ) -> None:
        self._store, self._members, self._scratch = store, members, scratch
        self._settings, self._state = settings, state
        self._due = asyncio.Event()
        self._uploaded: ChunkName | None = None
        self._unbroken_after = 0  # This process has uploaded every entry from after this index up to `_uploaded`.
        self._bytes_until_base = math.inf
        self._failed_bases = 0

    def on_uploaded(self, timeline: str, chunk: ChunkName) -> None:
        state = self._state
        if timeline != state.timeline:
            state.timeline, self._uploaded = timeline, None
            state.earliest_ms = state.latest_ms = state.base_ms = state.gaps = state.last_gap_ms = 0
        if self._uploaded is None or chunk.after != self._uploaded.last:
            state.is_restorable, self._unbroken_after = False, chunk.after
            self._due.set()
        self._uploaded = chunk
        state.uploaded_bytes += chunk.size
        if state.is_restorable:
            state.latest_ms, state.protected_ms = max(state.latest_ms, chunk.time_ms), chunk.time_ms
        self._bytes_until_base -= chunk.size
        if self._bytes_until_base < 0:
            self._due.set()

    def observe(self, timeline: Timeline) -> None:
        """Updates the status from a listing, which may be older than the last upload."""
        state, newest, gaps = self._state, timeline.segments[-1], timeline.gaps
        state.timeline, state.gaps, state.last_gap_ms = timeline.name, len(gaps), gaps[-1][1].time_ms if gaps else 0
        state.is_restorable = bool(newest.bases) and newest.last >= self._unbroken_after
        if not (ranges := timeline.ranges):
            state.earliest_ms = state.latest_ms = state.base_ms = 0
            return
        base = ranges[-1].bases[-1]
        uploaded_ms = self._uploaded.time_ms if self._uploaded is not None and state.is_restorable else 0
        state.earliest_ms, state.base_ms = ranges[0].start.time_ms, base.time_ms
        state.latest_ms = state.protected_ms = max(ranges[-1].end.time_ms, uploaded_ms)
        log_bytes = sum(chunk.size for chunk in newest.chunks if chunk.after >= base.last)
        self._bytes_until_base = max(base.size, self._settings.base_log_bytes) - log_bytes

    async def run(self) -> None:
        """Runs until it is canceled. Raises NotOwner."""
        await self._due.wait()  # The first upload proves that the store works, before a base costs a member anything.
        delay = RETRY_SECONDS
        while True:
            self._due.clear()
            try:
                seconds = await self._run_round()
            except (ArchiveError, CallError, StoreError, OSError) as error:
                self._state.report("BaseFailed", str(error))
                await asyncio.sleep(delay)
                # Only an attempt that may have cost a member a snapshot justifies a long pause.
                delay = min(2 * delay, ROUND_SECONDS if self._failed_bases else OUTAGE_RETRY_SECONDS)
            else:
                delay = RETRY_SECONDS
                self._state.resolve("BaseFailed")
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._due.wait(), seconds)

    async def _run_round(self) -> float:
        """Returns the delay until the next round."""
        await claim(self._store, self._settings.owner)
        catalog = await self._survey()
        if self._seconds_until_base() <= 0:
            await self._take_base(self._state.timeline)
            catalog = await self._survey()
        assert self._uploaded is not None
        try:
            # The time of a chunk is bounded by two clocks, so a single wrong clock cannot expire the archive.
            if deleted := await prune(self._store, catalog, self._uploaded.time_ms, self._settings.keep_seconds):
                log.info("archive_pruned", objects=deleted)
                await self._survey()
            self._state.resolve("PruneFailed")
        except StoreError as error:
            self._state.report("PruneFailed", str(error))
        return min(ROUND_SECONDS, max(self._settings.poll_seconds, self._seconds_until_base()))

    def _seconds_until_base(self) -> float:
        if not self._state.is_restorable or self._bytes_until_base < 0:
            return 0.0
        return self._settings.base_seconds - (now_ms() - self._state.base_ms) / 1000

    async def _survey(self) -> Catalog:
        catalog, note = await load_catalog(self._store), self._settings.note
        if (timeline := catalog.timeline(self._state.timeline)) is None:
            self._state.is_restorable = False
            return catalog
        self.observe(timeline)
        if note and not (timeline.note_path and await read_text(self._store, timeline.note_path) == note):
            await create_object(self._store, f"{timeline.name}/note/{compact_time(now_ms())}.txt", note.encode())
        return catalog

    async def _take_base(self, timeline: str) -> None:
        url = await choose_member(self._members, prefer_follower=not self._failed_bases)
        log.info("archive_base_started", timeline=timeline, member=url)
        self._failed_bases += 1
        directory = tempfile.TemporaryDirectory(dir=self._scratch)
        try:
            path = Path(directory.name, "base")
            base = await prepare_base(self._members, url, timeline, path, self._settings.recipients)
            await self._wait_for_log(base.time_ms)
            if timeline != self._state.timeline:
                raise ArchiveError("the timeline changed while a base was taken")
            for attempt in range(1, UPLOAD_ATTEMPTS + 1):  # A failed upload must not cost the member another snapshot.
                try:
                    await store_base(self._store, timeline, base, path)
                    break
                except StoreError as error:
                    if attempt == UPLOAD_ATTEMPTS:
                        raise
                    self._state.report("BaseFailed", str(error))
                    await asyncio.sleep(RETRY_SECONDS**attempt)
        finally:
            await asyncio.to_thread(directory.cleanup)
        self._failed_bases = 0
        self._state.uploaded_bytes += base.size
        log.info("archive_base_stored", timeline=timeline, revision=base.revision, bytes=base.size)

    async def _wait_for_log(self, time_ms: int) -> None:
        """Lets the stored log pass a new base, which would otherwise appear to follow a gap."""
        self._state.wanted_ms = time_ms
        deadline = time.monotonic() + LOG_WAIT_SECONDS
        while self._uploaded and self._uploaded.time_ms < time_ms and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(self._settings.poll_seconds / 10)
