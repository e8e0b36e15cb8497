"""Decides from the listing of the store when a base is due, applies the retention, and reports what can be restored.

Nothing here delays the log. Because each round starts from a listing, the archiver also notices the work of a second
archiver, and objects that something else has deleted. Only the objects that the current key can read count as
restorable. Whatever keeps the latest point from being restored, the remedy is a new base.
"""

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from oarlock.archive.catalog import WRONG_TIME_MS, Catalog, Timeline
from oarlock.archive.errors import ArchiveError, EncryptionRequired
from oarlock.archive.names import BASE_REQUEST, BaseName, ChunkName, Name, compact_time
from oarlock.archive.objects import create_object, load_catalog, read_text
from oarlock.archive.scratch import scratch_directory
from oarlock.archive.writing.bases import choose_member, limit_to_member_clocks, prepare_base, store_base
from oarlock.archive.writing.clock import MAX_SKEW_MS
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.ownership import claim, record_owner
from oarlock.archive.writing.read_back import HOURS, NEWEST_CHUNKS, ReadBack, hour_of
from oarlock.archive.writing.retention import prune, without_other_writers
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.base.event_logging import log
from oarlock.errors import CallError
from oarlock.object_store.interface import BackupStore, StoreError

ROUND_SECONDS = 3600.0  # the longest pause between rounds, and between attempts to take a base
RETRY_SECONDS = 2.0
OUTAGE_RETRY_SECONDS = 30.0
STEP_RETRY_SECONDS = 60.0
LOG_WAIT_SECONDS = 30.0
UPLOAD_ATTEMPTS = 6
READ_BACK_RETRY_SECONDS = 300.0
OWNER_REFRESH_SECONDS = 86_400.0
MISSING_LOG = "a part of the log is missing or damaged, so the newest writes need a new base"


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
        self._base: BaseName | None = None  # the newest base for the current key in the last listing
        self._newest_base_path = ""  # the newest base for any key
        self._request, self._served_request = "", ""  # the content of BASE_REQUEST, now and at the last base
        self._base_taken_at = -math.inf
        self._rejected: tuple[str, int] | None = None  # the timeline and the time of a first upload that failed
        self._owner_recorded_at = -math.inf
        self._read_back = ReadBack(store)
        # The previous hour is included, because the previous process may have ended before its round.
        self._next_hour, self._hour_offset = now_ms() // 3_600_000 - 1, now_ms() / 1000 - time.monotonic()

    async def open(self) -> Catalog:
        """Lists the archive, and checks the chunks from which the archiver would continue.

        Raises StoreError or EncryptionRequired.
        """
        catalog = await self._list()
        if catalog.is_encrypted and not self._settings.recipients:
            log.warning("archive_encryption_ended", location=self._store.location)
        if catalog.timelines:
            timeline = catalog.timelines[-1]
            if await self._check(timeline, timeline.chunks[-NEWEST_CHUNKS:]):
                catalog = await load_catalog(self._store)
        if catalog.timelines:
            await self._observe(catalog.timelines[-1], listed_after=0)
        else:
            self._state.is_restorable, self._state.why_unrestorable = False, "the first base is not stored yet"
        return catalog

    async def _list(self) -> Catalog:
        """Raises StoreError or EncryptionRequired.

        The archiver never takes a public key from the store, because anyone who can write there could replace it.
        """
        catalog = await load_catalog(self._store)
        if catalog.is_encrypted and not (self._settings.recipients or self._settings.ends_encryption):
            raise EncryptionRequired(self._store.location)
        return catalog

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
            state.is_restorable, state.why_unrestorable = False, "the first base is not stored yet"
            state.protect(0)
        if self._uploaded is None or chunk.after != self._uploaded.last:
            if state.is_restorable and (self._uploaded is not None or self._listed_end != (timeline, chunk.after)):
                state.is_restorable, state.why_unrestorable = False, MISSING_LOG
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

    async def _observe(self, timeline: Timeline, listed_after: int) -> None:
        """Updates the status from a listing, which began after the entry `listed_after` had been uploaded."""
        readable = await asyncio.to_thread(timeline.readable_with, self._settings.key)
        state, gaps = self._state, timeline.unexpected_gaps
        if self._uploaded is not None and timeline.name != state.timeline:
            return  # The timeline has changed in the meantime, and another round is due.
        is_new_gap = timeline.name == state.timeline and len(gaps) > state.gaps
        found_ms = now_ms() if is_new_gap else state.last_gap_ms
        state.timeline, state.gaps = timeline.name, len(gaps)
        state.last_gap_ms = max(found_ms, gaps[-1][1].time_ms) if gaps else 0
        self._newest_base_path = timeline.newest_base_path
        if readable is None or not (ranges := readable.ranges):
            self._lose_bases("the current key has no base yet" if timeline.ranges else "no intact base is stored yet")
            return
        newest, self._base = readable.segments[-1], ranges[-1].bases[-1]
        self._listed_end = timeline.name, newest.last
        state.is_restorable = bool(newest.bases) and newest.last >= max(self._unbroken_after, listed_after)
        state.why_unrestorable = MISSING_LOG
        uploaded_ms = self._uploaded.time_ms if self._uploaded is not None and state.is_restorable else 0
        state.earliest_ms, state.base_ms = timeline.retained_ranges[0].start.time_ms, self._base.time_ms
        end_ms = ranges[-1].end.time_ms
        state.latest_ms = uploaded_ms if uploaded_ms and end_ms > now_ms() + MAX_SKEW_MS else max(end_ms, uploaded_ms)
        state.protect(state.latest_ms)
        log_bytes = sum(chunk.size for chunk in newest.chunks if chunk.after >= self._base.last)
        self._bytes_until_base = max(self._base.size, self._settings.base_log_bytes) - log_bytes

    def _lose_bases(self, why: str) -> None:
        state, self._base = self._state, None
        state.is_restorable, state.why_unrestorable = False, why
        state.earliest_ms = state.latest_ms = state.base_ms = 0
        state.protect(0)

    async def run(self) -> None:
        """Runs until it is canceled. Raises NotOwner or EncryptionRequired."""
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
        """Also returns if a base is requested, or if the newest base has disappeared. Raises NotOwner."""
        while not self._due.is_set():
            try:
                async with asyncio.timeout(self._settings.idle_seconds):
                    await self._due.wait()
            except TimeoutError:
                with suppress(StoreError, TimeoutError):  # The uploads report an outage of the store.
                    async with asyncio.timeout(OUTAGE_RETRY_SECONDS):
                        await self._read_instructions()
                        if self._is_base_requested() or await self._is_base_lost():
                            return

    async def _read_instructions(self) -> None:
        await claim(self._store, self._settings.owner, is_writing=True)
        self._request = await read_text(self._store, BASE_REQUEST) or ""

    def _is_base_requested(self) -> bool:
        return self._request == self._newest_base_path != self._served_request

    async def _is_base_lost(self) -> bool:
        base = self._base
        return base is not None and await self._store.size(f"{self._state.timeline}/{base.path}") != base.size

    async def _run_round(self) -> float:
        """Returns the delay until the next round."""
        await self._read_instructions()
        if self._uploaded is None:  # An upload must prove that the store works, before a base costs a member anything.
            assert self._rejected is not None
            await self._prune(await load_catalog(self._store), *self._rejected)
            return ROUND_SECONDS
        if time.monotonic() - self._owner_recorded_at >= OWNER_REFRESH_SECONDS:
            with suppress(StoreError):  # A bucket may forbid overwriting, and the record is still there.
                await record_owner(self._store, self._settings.owner)
                self._owner_recorded_at = time.monotonic()
        catalog = await self._survey()
        if self._seconds_until_base() <= 0:
            if self._failed_bases:  # The store may lack the space for a base.
                await self._prune(catalog, self._state.timeline, self._uploaded.time_ms)
            catalog = await self._take_base(self._state.timeline)
        if (timeline := catalog.timeline(self._state.timeline)) and await self._check_due_objects(timeline):
            catalog = await self._survey()
        await self._prune(catalog, self._state.timeline, self._uploaded.time_ms)
        pause = READ_BACK_RETRY_SECONDS if self._read_back.failure else ROUND_SECONDS
        return min(pause, max(self._settings.poll_seconds, self._seconds_until_base()))

    async def _check_due_objects(self, timeline: Timeline) -> bool:
        """Reads the objects of the hours since the last round. Returns True if the listing has become outdated."""
        end = int(time.monotonic() + self._hour_offset) // 3600 + 1
        hours, self._next_hour = {hour % HOURS for hour in range(self._next_hour, end)}, end
        due = await asyncio.to_thread(
            lambda: [name for name in (*timeline.damaged, *reversed(timeline.objects)) if hour_of(name) in hours]
        )
        return await self._check(timeline, due)

    async def _check(self, timeline: Timeline, names: Sequence[Name]) -> bool:
        has_changed = await self._read_back.check(timeline, names)
        if self._read_back.failure:
            self._state.report("ReadBackFailed", self._read_back.failure)
        else:
            self._state.resolve("ReadBackFailed")
        return has_changed

    async def _prune(self, catalog: Catalog, timeline: str, time_ms: int) -> None:
        """Takes the timeline and the time of a chunk."""
        catalog = without_other_writers(catalog, timeline, time_ms)
        try:
            deleted, failure = await prune(self._store, catalog, timeline, time_ms, self._settings)
            if deleted:
                log.info("archive_pruned", objects=deleted)
                await self._survey()
        except StoreError as error:
            failure = str(error)
        if failure:
            self._state.report("PruneFailed", failure)
        else:
            self._state.resolve("PruneFailed")

    def _seconds_until_base(self) -> float:
        if not self._state.is_restorable or self._bytes_until_base < 0 or self._is_base_requested():
            return 0.0
        if self._state.clock.step_ms:  # The base would get a wrong date.
            return STEP_RETRY_SECONDS
        # If this host's clock is fast, even a new base looks old. A date in the future says nothing about the age.
        age, dated_ms = time.monotonic() - self._base_taken_at, now_ms() - self._state.base_ms
        if dated_ms >= -WRONG_TIME_MS:
            age = min(age, dated_ms / 1000)
        return self._settings.base_seconds - age

    async def _survey(self) -> Catalog:
        name, uploaded, note = self._state.timeline, self._uploaded, self._settings.note
        catalog = await self._list()
        if (timeline := catalog.timeline(name)) is None:
            self._lose_bases("no intact base is stored yet")
            return catalog
        await self._observe(timeline, listed_after=uploaded.last if uploaded else 0)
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
        request, cleanup = self._request if self._is_base_requested() else self._served_request, ExitStack()
        try:
            path = await asyncio.to_thread(cleanup.enter_context, scratch_directory(self._scratch)) / "base"
            download = await self._members.download(url, timeline, path)
            time_ms = min(download.time_ms, self._state.steady_ms())
            time_ms = max(archived_ms, await limit_to_member_clocks(self._members, time_ms))
            base = await prepare_base(url, path, time_ms, self._settings.recipients)
            if not download.digest.startswith(base.digest):  # The name's digest covers the same bytes.
                raise ArchiveError(f"the backup from {url} does not match its digest")
            await self._wait_for_log(base.time_ms)
            if timeline != self._state.timeline:
                raise ArchiveError("the timeline changed while a base was taken")
            for attempt in range(1, UPLOAD_ATTEMPTS + 1):  # A failed upload must not cost the member another snapshot.
                try:
                    await store_base(self._store, timeline, base, path, self._settings.key)
                    break
                except StoreError as error:
                    if attempt == UPLOAD_ATTEMPTS:
                        raise
                    self._state.report("BaseFailed", str(error))
                    await asyncio.sleep(RETRY_SECONDS**attempt)
        finally:
            await asyncio.to_thread(cleanup.close)
        self._state.uploaded_bytes += base.size
        self._base_taken_at, self._served_request = time.monotonic(), request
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
