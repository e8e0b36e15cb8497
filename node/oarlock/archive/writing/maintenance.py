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

from oarlock.archive.catalog import WRONG_TIME_MS, Catalog, Timeline
from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import ChunkName, compact_time
from oarlock.archive.objects import create_object, load_catalog, read_text
from oarlock.archive.writing.bases import choose_member, limit_to_member_clocks, prepare_base, store_base
from oarlock.archive.writing.clock import MAX_SKEW_MS
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.ownership import claim
from oarlock.archive.writing.retention import prune, without_other_writers
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.base.event_logging import log
from oarlock.errors import CallError
from oarlock.stores.interface import BackupStore, StoreError

ROUND_SECONDS = 3600.0  # the longest pause between rounds, and between attempts to take a base
RETRY_SECONDS = 2.0
OUTAGE_RETRY_SECONDS = 30.0
STEP_RETRY_SECONDS = 60.0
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
        self._listed_end = ("", 0)  # the timeline and the index at which the last listing ended
        self._base_path = ""  # the newest base in the last listing
        self._base_taken_at = -math.inf
        self._rejected: tuple[str, int] | None = None  # the timeline and the time of a first upload that failed

    def on_rejected(self, timeline: str, chunk: ChunkName) -> None:
        """Applies the retention even before the first upload, so that a shorter one can free a full store."""
        if self._uploaded is None and self._rejected is None:
            self._rejected = timeline, chunk.time_ms
            self._due.set()

    def on_uploaded(self, timeline: str, chunk: ChunkName) -> None:
        state = self._state
        if timeline != state.timeline:
            state.timeline, self._uploaded = timeline, None
            state.earliest_ms = state.latest_ms = state.base_ms = state.gaps = state.last_gap_ms = 0
        if self._uploaded is None or chunk.after != self._uploaded.last:
            state.is_restorable &= self._uploaded is None and self._listed_end == (timeline, chunk.after)
            self._unbroken_after = chunk.after
            self._due.set()
        self._uploaded = chunk
        state.uploaded_bytes += chunk.size
        if state.is_restorable:
            state.latest_ms = chunk.time_ms
            state.protect(chunk.time_ms)
        self._bytes_until_base -= chunk.size
        if self._bytes_until_base < 0:
            self._due.set()

    def observe(self, timeline: Timeline) -> None:
        """Updates the status from a listing, which may be older than the last upload."""
        state, newest, gaps = self._state, timeline.segments[-1], timeline.gaps
        state.timeline, state.gaps, state.last_gap_ms = timeline.name, len(gaps), gaps[-1][1].time_ms if gaps else 0
        self._listed_end = timeline.name, newest.last
        state.is_restorable = bool(newest.bases) and newest.last >= self._unbroken_after
        if not (ranges := timeline.ranges):
            state.earliest_ms = state.latest_ms = state.base_ms = 0
            return
        base = ranges[-1].bases[-1]
        self._base_path = f"{timeline.name}/{base.path}"
        uploaded_ms = self._uploaded.time_ms if self._uploaded is not None and state.is_restorable else 0
        state.earliest_ms, state.base_ms = ranges[0].start.time_ms, base.time_ms
        end_ms = ranges[-1].end.time_ms
        state.latest_ms = uploaded_ms if uploaded_ms and end_ms > now_ms() + MAX_SKEW_MS else max(end_ms, uploaded_ms)
        state.protect(state.latest_ms)
        log_bytes = sum(chunk.size for chunk in newest.chunks if chunk.after >= base.last)
        self._bytes_until_base = max(base.size, self._settings.base_log_bytes) - log_bytes

    async def run(self) -> None:
        """Runs until it is canceled. Raises NotOwner."""
        await self._due.wait()
        delay = RETRY_SECONDS
        while True:
            self._due.clear()
            failed_bases = self._failed_bases
            try:
                seconds = await self._run_round()
            except (ArchiveError, CallError, StoreError, OSError) as error:
                self._state.report("BaseFailed", str(error))
                # Only an attempt that may have cost a member a snapshot justifies a long pause.
                delay = min(delay, ROUND_SECONDS if self._failed_bases > failed_bases else OUTAGE_RETRY_SECONDS)
                await asyncio.sleep(delay)
                delay *= 2
            else:
                delay = RETRY_SECONDS
                self._state.resolve("BaseFailed")
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._wait_until_due()

    async def _wait_until_due(self) -> None:
        """Also returns if the newest base has disappeared, for example because the store was emptied or unmounted."""
        while not self._due.is_set():
            try:
                async with asyncio.timeout(self._settings.idle_seconds):
                    await self._due.wait()
            except TimeoutError:
                with suppress(StoreError, TimeoutError):  # The uploads report an outage of the store.
                    async with asyncio.timeout(OUTAGE_RETRY_SECONDS):
                        if self._state.is_restorable and await self._store.size(self._base_path) is None:
                            return

    async def _run_round(self) -> float:
        """Returns the delay until the next round."""
        await claim(self._store, self._settings.owner)
        if self._uploaded is None:  # An upload must prove that the store works, before a base costs a member anything.
            assert self._rejected is not None
            await self._prune(await load_catalog(self._store), *self._rejected)
            return ROUND_SECONDS
        catalog = await self._survey()
        if self._seconds_until_base() <= 0:
            if self._failed_bases:  # The store may lack the space for a base.
                await self._prune(catalog, self._state.timeline, self._uploaded.time_ms)
            catalog = await self._take_base(self._state.timeline)
        await self._prune(catalog, self._state.timeline, self._uploaded.time_ms)
        return min(ROUND_SECONDS, max(self._settings.poll_seconds, self._seconds_until_base()))

    async def _prune(self, catalog: Catalog, timeline: str, time_ms: int) -> None:
        """Takes the timeline and the time of a chunk."""
        catalog = without_other_writers(catalog, timeline, time_ms)
        try:
            if deleted := await prune(self._store, catalog, timeline, time_ms, self._settings):
                log.info("archive_pruned", objects=deleted)
                await self._survey()
            self._state.resolve("PruneFailed")
        except StoreError as error:
            self._state.report("PruneFailed", str(error))

    def _seconds_until_base(self) -> float:
        if not self._state.is_restorable or self._bytes_until_base < 0:
            return 0.0
        if self._state.clock.step_ms:  # The base would get a wrong date.
            return STEP_RETRY_SECONDS
        # If this host's clock is fast, even a new base looks old. A date in the future says nothing about the age.
        age, dated_ms = time.monotonic() - self._base_taken_at, now_ms() - self._state.base_ms
        if dated_ms >= -WRONG_TIME_MS:
            age = min(age, dated_ms / 1000)
        return self._settings.base_seconds - age

    async def _survey(self) -> Catalog:
        catalog, note = await load_catalog(self._store), self._settings.note
        if (timeline := catalog.timeline(self._state.timeline)) is None:
            self._state.is_restorable = False
            return catalog
        self.observe(timeline)
        if note and not (timeline.note_path and await read_text(self._store, timeline.note_path) == note):
            await create_object(self._store, f"{timeline.name}/note/{compact_time(now_ms())}.txt", note.encode())
        return catalog

    async def _take_base(self, timeline: str) -> Catalog:
        """Returns a listing that includes the new base."""
        assert self._uploaded is not None
        archived_ms = self._uploaded.time_ms  # A slow clock must not date the base before the stored log.
        url = await choose_member(self._members, prefer_follower=not self._failed_bases)
        log.info("archive_base_started", timeline=timeline, member=url)
        self._failed_bases += 1
        directory = tempfile.TemporaryDirectory(dir=self._scratch)
        try:
            path = Path(directory.name, "base")
            time_ms = min(await self._members.download(url, timeline, path), self._state.steady_ms())
            time_ms = max(archived_ms, await limit_to_member_clocks(self._members, time_ms))
            base = await prepare_base(url, path, time_ms, self._settings.recipients)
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
        self._state.uploaded_bytes += base.size
        self._base_taken_at = time.monotonic()
        catalog = await self._survey()
        if not any(base in segment.bases for segment in catalog.ranges):
            raise StoreError(
                f"{timeline}/{base.path} was stored, but the listing of {self._store.location} lacks it: use a store"
                " with consistent listings, and no symbolic links within an archive"
            )
        self._failed_bases = 0
        log.info("archive_base_stored", timeline=timeline, revision=base.revision, bytes=base.size)
        return catalog

    async def _wait_for_log(self, time_ms: int) -> None:
        """Lets the stored log pass a new base, which would otherwise appear to follow a gap."""
        self._state.wanted_ms = time_ms
        deadline = time.monotonic() + LOG_WAIT_SECONDS
        while self._uploaded and self._uploaded.time_ms < time_ms and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(self._settings.poll_seconds / 10)
