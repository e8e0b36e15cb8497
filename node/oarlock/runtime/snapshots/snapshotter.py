"""Takes snapshots, fetches snapshots from the leader, and discards the log entries that the snapshots cover.

See safety rules 6 (segment deletion), 18 (snapshot installation), 19 (snapshot retention) and 20 (snapshot scheduling).

Invariants:
* A snapshot is published (moved into the snapshot store) only after all the entries that it covers are durable in this
  member's log.
* While a snapshot is being sent to a peer, it is pinned (protected from deletion), together with the log after it. The
  pin expires when the transfer has made no progress for a minute.
* The event loop never blocks on file I/O.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, Protocol, TypeVar, TypeVarTuple, Unpack

from oarlock.cluster_versions import COMPRESSED_SNAPSHOTS_SINCE
from oarlock.event_logging import log
from oarlock.machine.environment import Environment, StateContent
from oarlock.machine.errors import EnvironmentClosed, out_of_space
from oarlock.raft.core import Core
from oarlock.raft.types import Configuration, NodeId, PlacedConfiguration, SnapshotMeta
from oarlock.runtime.disk_space import SLACK_BYTES, SpaceAction, SpaceFigures, next_step
from oarlock.runtime.errors import RequestError, overloaded, stopping, thread_failure_as_os_error
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.snapshots.compressor import Compressor
from oarlock.runtime.snapshots.paced_sync import BYTES_PER_SECOND, write_back
from oarlock.runtime.startup.crash_recovery import copy_snapshot
from oarlock.storage.snapshots import SYNC_STEP_BYTES, IncrementalSync, SnapshotStore
from oarlock.storage.wal import Wal

PIN_SECONDS = 60.0  # A pin expires after this long without progress. See safety rule 19 (snapshot retention).
PIN_CAP_BYTES = 1 << 30  # the log size above which all pins expire; slow peers then restart from a newer snapshot
MAX_READERS = 4  # the limit on concurrent downloads by clients; each download can keep a deleted file on the disk
SYNC_STEP_SECONDS = SYNC_STEP_BYTES / BYTES_PER_SECOND  # the minimum duration of one step of an incremental sync
DURABLE_SECONDS = 30.0  # how long a new snapshot waits for the log to become durable up to the snapshot's index
RETRY_SECONDS = 10.0  # the delay after a failure
# The sweep deletes compacted revisions. If it lacks space, the ballast (reserved disk space) is released first. If the
# sweep is still blocked after this many housekeeping rounds, the older snapshots are deleted too.
BALLAST_ROUNDS = 2


T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class LogBytes(NamedTuple):
    """The bytes that the log takes on disk, split into the parts that matter for scheduling snapshots."""

    since: int  # the entries after the newest snapshot
    before: int  # the segments that can be deleted as soon as no older snapshot needs them
    after: int  # the additional segments that the next snapshot would cover


@dataclass(slots=True)
class _Pin:
    meta: SnapshotMeta
    at: float


def is_snapshot_due(wal_bytes: int, entries: int, last: SnapshotMeta | None, min_bytes: int, max_entries: int) -> bool:
    """Returns whether a snapshot is due under safety rule 20 (snapshot scheduling).

    A snapshot is due if the log has at least `max_entries` entries since the last snapshot. It is also due if the size
    of those entries exceeds both `min_bytes` and a quarter of the last snapshot's size.
    """
    quarter = last.size_bytes // 4 if last is not None else 0
    return entries > 0 and (wal_bytes > max(min_bytes, quarter) or entries >= max_entries)


class SnapshotterOwner(Protocol):
    """The part of the driver that Snapshotter uses."""

    settings: NodeSettings
    host: Host
    metrics: Counters
    history: EventHistory
    log_tail: LogTail
    halted: bool

    @property
    def core(self) -> Core: ...
    @property
    def environment(self) -> Environment: ...
    @property
    def maintenance_blocked(self) -> bool: ...
    def in_log_thread(self, function: Callable[[Wal], Any]) -> asyncio.Future[Any]: ...
    def snapshot_published(self, meta: SnapshotMeta) -> None: ...
    def snapshot_fetched(self, meta: SnapshotMeta) -> None: ...
    def snapshot_refused(self, meta: SnapshotMeta, why: str) -> None: ...


class Snapshotter:
    def __init__(self, owner: SnapshotterOwner, store: SnapshotStore, newest: SnapshotMeta | None) -> None:
        self._owner = owner
        self._store = store
        self.newest = newest
        # The published snapshots. The event loop reads this list, so it is always replaced instead of modified.
        self._metas = store.metas()
        self.failure: str | None = None  # why the last attempt failed
        self.suspended = False  # No snapshot is taken while this is set, because the state is about to be replaced.
        self.readers = 0
        self._pins: dict[tuple[NodeId, str], _Pin] = {}
        self._taking: asyncio.Task[SnapshotMeta] | None = None
        self._fetching: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None
        self._writing_back: asyncio.Task[None] | None = None
        self.compressor = Compressor(store, self._in_thread, self._is_fallback, self.reverify)
        self.compressor.measure_savings(self._metas)
        self._not_before = self._check_not_before = 0.0
        self._waiting_callers = 0  # the number of callers that are waiting for a snapshot
        self._blocked_rounds = 0  # consecutive housekeeping rounds in which the sweep of old revisions lacked space
        # True if a second snapshot is due, because the snapshots from before cluster version 3 were deleted.
        self._lacks_fallback = False
        self.damaged = len(store.damaged())  # the number of damaged snapshots that are kept for inspection
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="snapshot")
        self._files_lock = asyncio.Lock()  # serializes publishing, verifying, deleting and opening snapshots

    # -- taking -----------------------------------------------------------------------------------------------------

    def run_schedule(self, log: LogBytes, free_bytes: int, *, accepts_puts: bool) -> None:
        """Takes a snapshot if one is due. On a nearly full disk, also takes a snapshot if that would free space.

        Older snapshots are deleted if the next snapshot needs their space. The newest snapshot is never deleted. See
        safety rule 20 (snapshot scheduling).
        """
        owner, settings, newest = self._owner, self._owner.settings, self.newest
        pages = owner.environment.page_usage()
        if self._taking is not None or self._checking is not None or owner.host.monotonic() < self._not_before:
            return
        self._blocked_rounds = self._blocked_rounds + 1 if owner.maintenance_blocked else 0
        if pages.sweeping and not accepts_puts:
            if self._blocked_rounds > BALLAST_ROUNDS and len(self._metas) > 1 and not self._pins:
                self._checking = asyncio.get_running_loop().create_task(self._delete_older_snapshots(and_take=False))
            return  # Wait for the sweep to shrink the state, because only one snapshot can be taken per index.
        entries = owner.environment.applied.index - (newest.index if newest is not None else 0)
        is_due = is_snapshot_due(log.since, entries, newest, settings.snapshot_wal_bytes, settings.snapshot_entries)
        if (end := owner.environment.legacy_calls_end) and (newest is None or newest.index < end):
            is_due = self._lacks_fallback = True
        elif end and any(meta.index < end for meta in self._metas):
            self._checking = asyncio.get_running_loop().create_task(self._retire_legacy_calls(end))
            return
        elif self._lacks_fallback:
            self._lacks_fallback = len(self._metas) < 2
            is_due = is_due or (self._lacks_fallback and entries > 0)
        if entries > 0 and newest is not None and self.compressor.is_compressed(newest):
            is_due = True  # Peers and backups need an uncompressed snapshot.
            if self.damaged and free_bytes < pages.copy + SLACK_BYTES:  # The damaged snapshot occupies the space.
                self._checking = asyncio.get_running_loop().create_task(self._delete_older_snapshots(and_take=True))
                return
        older = 0 if newest is None or self._pins else log.before + sum(m.size_bytes for m in self._metas[:-1])
        replaced = log.after + (newest.size_bytes if newest is not None else 0) if entries else 0
        space = SpaceFigures(free_bytes, pages.copy, replaced, older)
        low_space_bytes, min_gain_bytes = settings.low_space_bytes, settings.segment_bytes
        match next_step(
            space, due=is_due, accepts_puts=accepts_puts, min_gain_bytes=min_gain_bytes, low_space_bytes=low_space_bytes
        ):
            case SpaceAction.TAKE:
                self._start().add_done_callback(_retrieve_exception)
            case SpaceAction.PRUNE | SpaceAction.PRUNE_AND_TAKE as step:
                work = self._delete_older_snapshots(and_take=step is SpaceAction.PRUNE_AND_TAKE)
                self._checking = asyncio.get_running_loop().create_task(work)
            case SpaceAction.NOTHING if self._metas and owner.environment.cluster_version >= COMPRESSED_SNAPSHOTS_SINCE:
                oldest = self._metas[0]
                if min_gain_bytes <= oldest.size_bytes <= free_bytes - pages.copy - 2 * low_space_bytes:
                    self.compressor.start(oldest)

    def _is_fallback(self, meta: SnapshotMeta) -> bool:
        """Returns True if the snapshot is only a fallback for the newest snapshot, and may be compressed now.

        Returns False while any snapshot is being taken, fetched or sent to a peer.
        """
        is_older = meta in self._metas and self.newest is not None and meta.index < self.newest.index
        return is_older and not self._pins and self._taking is None and self._fetching is None

    async def _delete_older_snapshots(self, *, and_take: bool) -> None:
        """Verifies the newest snapshot, and then deletes all others. The member then has no fallback snapshot."""
        newest = self.newest
        try:
            if newest is not None and await self._has_intact(newest):
                async with self._files_lock:
                    if self._metas and _same(self._metas[-1], newest):  # No fetched snapshot awaits installation.
                        deleted = await self._in_thread(self._prune_to_newest)
                        log.warning(
                            "old_snapshots_deleted", indices=[m.index for m in deleted], why="the disk is low on space"
                        )
                if (released := self._owner.log_tail.release()) is not None:
                    await released
                if and_take:
                    self._start().add_done_callback(_retrieve_exception)
        except Exception as e:
            log.error("old_snapshots_not_deleted", why=str(e))
        finally:
            self._checking = None

    async def _retire_legacy_calls(self, end: int) -> None:
        """Deletes the snapshots from before cluster version 3. That version became active at the log index `end`.

        Before that version, every member executed the commands of a custom state machine itself. A member that started
        from one of these snapshots would have to execute those commands again. A peer that is downloading one of the
        deleted snapshots must download the newest snapshot instead. See safety rule 40 (execution on the leader).
        """
        newest = self.newest
        try:
            if newest is not None and await self._has_intact(newest):
                async with self._files_lock:
                    for key in [key for key, pin in self._pins.items() if pin.meta.index < end]:
                        self._unpin(key)
                    await self._in_thread(self._prune_before, end)
                self._lacks_fallback = True
                self._owner.log_tail.release()
        except Exception as e:
            self._not_before = self._owner.host.monotonic() + RETRY_SECONDS
            log.error("old_snapshots_not_deleted", why=str(e))
        finally:
            self._checking = None

    def pause(self, seconds: float) -> None:
        """Suspends automatic snapshots for `seconds`. Snapshots can still be requested."""
        self._not_before = max(self._not_before, self._owner.host.monotonic() + seconds)

    async def take(self) -> SnapshotMeta:
        """Returns a snapshot that includes every entry applied so far. Raises RequestError if that fails."""
        applied = self._owner.environment.applied.index
        self._waiting_callers += 1
        try:
            meta = await self._await_snapshot()
            # If a snapshot was already in progress, it may lack the latest entries. The next snapshot includes them.
            return meta if meta.index >= applied else await self._await_snapshot()
        finally:
            self._waiting_callers -= 1

    async def _await_snapshot(self) -> SnapshotMeta:
        """Waits for the snapshot in progress. If there is none and the newest is outdated, takes a new snapshot."""
        newest = self.newest
        if self._taking is None and newest is not None and newest.index == self._owner.environment.applied.index:
            return newest
        task = self._start()
        try:
            return await asyncio.shield(task)
        except RequestError:
            raise
        except asyncio.CancelledError:
            if task.cancelled():
                raise stopping() from None
            raise
        except Exception as e:
            raise RequestError("snapshot_failed", f"the snapshot failed: {e}") from e

    def take_in_background(self) -> None:
        """Takes a snapshot in the background, unless the newest snapshot is up to date."""
        newest = self.newest
        if newest is None or newest.index < self._owner.environment.applied.index:
            self._start().add_done_callback(_retrieve_exception)

    @property
    def is_taking(self) -> bool:
        return self._taking is not None

    def _start(self) -> asyncio.Task[SnapshotMeta]:
        if self._taking is None:
            self._taking = asyncio.get_running_loop().create_task(self._take())
        return self._taking

    async def _take(self) -> SnapshotMeta:
        owner = self._owner
        started_at = owner.host.work_clock()
        try:
            if self.suspended:
                raise overloaded("this member is replacing its state with the leader's; try again later")
            path = await self._in_thread(self._fresh_copy_path)
            await self._check_free_space(path)
            content = await self._copy_state(path)
            if content.applied.index == 0:
                raise RequestError("nothing_applied", "there is nothing to snapshot yet")
            digest, size = await self._sync_gradually(path)
            await self._wait_until_durable(content.applied.index)
            meta = SnapshotMeta(
                content.applied.index,
                content.applied.term,
                content.applied.time_ms,
                content.placed,
                content.cluster_version,
                size,
                digest,
            )
            async with self._files_lock:
                if self.newest is not None and meta.index <= self.newest.index:
                    return self.newest  # A snapshot was installed in the meantime.
                meta = self.newest = await self._in_thread(self._publish, path, meta)
        except Exception as e:
            self.failure = str(e)
            self._not_before = self._owner.host.monotonic() + RETRY_SECONDS
            owner.metrics.snapshot_failures += 1
            log.warning("snapshot_failed", why=str(e))
            raise
        finally:
            self._taking = None
        self.failure = None
        owner.metrics.snapshots_taken += 1
        owner.metrics.snapshot_bytes += meta.size_bytes
        owner.metrics.snapshot_seconds.observe(owner.host.work_clock() - started_at)
        owner.history.record("snapshot_taken", meta.term, meta.index)
        log.info("snapshot_taken", index=meta.index, term=meta.term, bytes=meta.size_bytes)
        owner.snapshot_published(meta)
        return meta

    async def _check_free_space(self, path: Path) -> None:
        """Raises RequestError if the disk has too little free space for a snapshot.

        Without this check, writing the snapshot would fill the disk and then fail.
        """
        needed_bytes = self._owner.environment.page_usage().copy
        free = await self._in_thread(self._owner.host.files.free_bytes, path.parent)
        if free < needed_bytes:
            raise RequestError("out_of_space", f"a snapshot needs {needed_bytes} bytes, but only {free} bytes are free")

    async def _copy_state(self, path: Path) -> StateContent:
        """Copies the current state. Retries if an installed snapshot replaces the state before the copy has started."""
        while True:
            environment = self._owner.environment
            environment.flush()
            try:
                return await self._in_thread(environment.copy_to, path)
            except EnvironmentClosed:
                if environment is self._owner.environment:
                    raise

    async def _sync_gradually(self, path: Path) -> tuple[str, int]:
        """Flushes the file of a new snapshot to disk at a limited rate, and returns its digest and size.

        The rate is doubled while a caller is waiting for the snapshot.
        """
        sync = IncrementalSync(path, self._owner.host.files)
        now = self._owner.host.monotonic
        while True:
            next_at = now() + (SYNC_STEP_SECONDS / 2 if self._waiting_callers else SYNC_STEP_SECONDS)
            if not await self._in_thread(sync.step):
                return sync.digest, sync.size
            await asyncio.sleep(next_at - now())

    async def _wait_until_durable(self, index: int) -> None:
        """Waits until the local log is durable up to `index`.

        A leader can apply an entry as soon as a quorum of followers has stored it. At that point, the entry may not be
        durable on the leader's own disk. See safety rules 6 (segment deletion) and 21 (state file reuse).
        """
        deadline = self._owner.host.monotonic() + DURABLE_SECONDS
        while self._owner.core.durable_index < index:
            if self._owner.host.monotonic() > deadline:
                raise RequestError("disk_slow", "the log did not become durable in time for the snapshot")
            await asyncio.sleep(0.01)

    def reverify(self, meta: SnapshotMeta) -> None:
        """Verifies, in the background, a snapshot that appears to be damaged.

        If the file was corrupted after it was published, it is useless to peers. The snapshot is then marked as
        damaged, and a new snapshot is taken unless a later snapshot exists. Verification reads the whole file, so it is
        rate-limited.
        """
        if self._checking is None and self._owner.host.monotonic() >= self._check_not_before:
            self._checking = asyncio.get_running_loop().create_task(self._check(meta))

    async def _check(self, meta: SnapshotMeta) -> None:
        try:
            if not await self._has_intact(meta) and (self.newest is None or self.newest.index < meta.index):
                self._start().add_done_callback(_retrieve_exception)
        except Exception as e:
            log.error("snapshot_not_checked", index=meta.index, why=str(e))
        finally:
            self._checking = None
            self._check_not_before = self._owner.host.monotonic() + RETRY_SECONDS

    async def _has_intact(self, meta: SnapshotMeta) -> bool:
        """Returns whether this member has an intact copy of the snapshot.

        If the member has a copy, this method reads the file, and marks the snapshot as damaged if it is not intact.
        """
        async with self._files_lock:
            if not any(_same(m, meta) for m in self._metas):
                return False
            if await self._in_thread(self._store.verify, meta):
                return True
            log.error("snapshot_damaged", index=meta.index, term=meta.term, effect="the snapshot will not be used")
            await self._in_thread(self._mark_damaged, meta)
            if self.newest is not None and _same(self.newest, meta):
                self.newest = self._metas[-1] if self._metas else None
            return False

    # -- fetching ---------------------------------------------------------------------------------------------------

    def fetch(self, source: NodeId, meta: SnapshotMeta, transfer: Callable[[Path], Awaitable[None]]) -> None:
        """Starts to fetch a snapshot that the leader offered, and cancels any fetch that is in progress."""
        if self._fetching is not None:
            self._fetching.cancel()
        self._fetching = asyncio.get_running_loop().create_task(self._fetch(source, meta, transfer))

    async def _fetch(self, source: NodeId, meta: SnapshotMeta, transfer: Callable[[Path], Awaitable[None]]) -> None:
        """Downloads the snapshot `meta`, and adds it to the snapshot store.

        The callback `transfer` does the download. It must resume a partial file, and verify the digest.
        """
        owner, store = self._owner, self._store
        try:
            log.info("snapshot_fetch_started", source=source, index=meta.index, bytes=meta.size_bytes)
            if not await self._has_intact(meta):
                path = await self._in_thread(store.staging, meta)
                await transfer(path)
                async with self._files_lock:
                    await self._in_thread(self._publish, path, meta)
        except Exception as e:
            owner.metrics.snapshot_failures += 1
            self.failure = f"fetching the snapshot from {source} failed: {e}"
            owner.snapshot_refused(meta, self.failure)
            return
        finally:
            if asyncio.current_task() is self._fetching:
                self._fetching = None
        owner.snapshot_fetched(meta)

    async def copy_to(self, meta: SnapshotMeta, path: Path) -> None:
        """Copies the snapshot `meta` to a new state file at `path`.

        Sets `newest` to `meta` unless this member has a snapshot with the same or a higher index. No snapshot is added
        to the store during the copy.
        """
        async with self._files_lock:
            await self._in_thread(copy_snapshot, self._store, meta, path)
            self.write_back(path, meta)
            if self.newest is None or meta.index > self.newest.index:
                self.newest = meta

    def write_back(self, path: Path, meta: SnapshotMeta) -> None:
        """Starts to flush a new state file to disk at a limited rate. `path` is a fresh copy of the snapshot `meta`."""
        if self._writing_back is not None:
            self._writing_back.cancel()
        work = write_back(path, meta.size_bytes, self._owner.host.files)
        self._writing_back = asyncio.get_running_loop().create_task(work)

    # -- serving and releasing --------------------------------------------------------------------------------------

    def file_for(self, digest: str) -> Path | None:
        """Returns the path of the snapshot that a peer requests by `digest`, or None if it is missing or compressed."""
        for meta in self._metas:
            if meta.digest == digest and not self.compressor.is_compressed(meta):
                return self._store.path(meta)
        return None

    def record_transfer(self, peer: NodeId, digest: str) -> None:
        """Records that part of a snapshot was sent to `peer`.

        As long as the transfer makes progress, neither the snapshot nor the later log entries are deleted.
        """
        for meta in self._metas:
            if meta.digest == digest:
                self._pin(peer, meta)

    def is_serving(self, peer: NodeId) -> bool:
        """Returns whether `peer` has recently fetched part of a snapshot."""
        return any(to == peer for to, _ in self._pins)

    async def finished(self, *, fresh: bool) -> SnapshotMeta:
        """Returns the metadata of the newest snapshot that has been completely written. Raises RequestError.

        First takes a snapshot if `fresh` is set, if there is no snapshot, or if the newest snapshot is compressed.
        """
        if fresh or self.newest is None or self.compressor.is_compressed(self.newest):
            await self.take()
        return self._finished()

    def _finished(self) -> SnapshotMeta:
        if self.newest is None or self.compressor.is_compressed(self.newest):
            raise RequestError("no_snapshot", "there is no snapshot yet")
        return self.newest

    @asynccontextmanager
    async def opened_newest(
        self, *, fresh: bool, inspect: Callable[[Path], None] | None = None
    ) -> AsyncIterator[tuple[SnapshotMeta, BinaryIO]]:
        """Opens the newest complete snapshot for an `async with` block. If `fresh` is set, takes a snapshot first.

        The snapshot may be deleted during the block. That is harmless, because an open file stays readable. The log
        after the snapshot may be deleted too, because the reader does not need it. Before the file is opened, `inspect`
        is called in a thread with its path, and the file cannot be deleted during that call.

        Raises RequestError if no snapshot is available (see `finished`), or if there are already MAX_READERS readers.
        See safety rule 33 (bounded resources).
        """
        if self.readers >= MAX_READERS:
            raise overloaded(
                f"{MAX_READERS} clients are already downloading snapshots from this member; try again later"
            )
        self.readers += 1
        try:
            wanted = await self.finished(fresh=fresh)
            async with self._files_lock:  # The lock prevents the file from being deleted before it is open.
                meta = self._finished()
                if meta.index < wanted.index:  # The older snapshot would silently lack the latest writes.
                    raise overloaded("this member is replacing a damaged snapshot; try again shortly")
                if inspect is not None:
                    await self._in_thread(inspect, self._store.path(meta))
                try:
                    file = await self._in_thread(self._store.path(meta).open, "rb")
                except OSError as e:
                    if not out_of_space(e):
                        raise
                    raise overloaded(f"this member cannot open the snapshot now ({e}); try again later") from e
            try:
                yield meta, file
            finally:
                await asyncio.to_thread(file.close)
        finally:
            self.readers -= 1

    def expire_pins(self, wal_bytes: int) -> None:
        """Unpins each snapshot whose transfer to a peer has stalled, so that the snapshot can be deleted.

        If the log has grown too large, unpins all snapshots, even if their transfers are making progress. The affected
        peers must then fetch a newer snapshot.
        """
        now = self._owner.host.monotonic()
        for key, pin in list(self._pins.items()):
            if now - pin.at > PIN_SECONDS or wal_bytes > PIN_CAP_BYTES:
                self._unpin(key)

    def oldest_pin(self, default: int) -> int:
        """Returns the minimum of `default` and the log indices of the snapshots that peers are fetching."""
        return min([default, *(pin.meta.index for pin in self._pins.values())])

    def keep_from(self) -> int:
        """Returns the index of the oldest kept snapshot. The log may be deleted from disk up to that index.

        See safety rule 19 (snapshot retention).
        """
        return self.oldest_pin(min((m.index for m in self._metas), default=0))

    def _pin(self, peer: NodeId, meta: SnapshotMeta) -> None:
        key = (peer, meta.digest)
        if key not in self._pins:
            self._store.pin(meta)
        self._pins[key] = _Pin(meta, self._owner.host.monotonic())

    def _unpin(self, key: tuple[NodeId, str]) -> None:
        pin = self._pins.pop(key, None)
        if pin is not None:
            self._store.unpin(pin.meta)

    def _fresh_copy_path(self) -> Path:
        """Returns the staging path after deleting any interrupted copy. Runs in the snapshot thread."""
        no_configuration = PlacedConfiguration(0, 0, Configuration())
        path = self._store.staging(SnapshotMeta(0, 0, 0, no_configuration, 0, 0, ""))
        path.unlink(missing_ok=True)
        return path

    def _publish(self, path: Path, meta: SnapshotMeta) -> SnapshotMeta:
        """Publishes a snapshot and returns its metadata. Runs in the snapshot thread.

        If an intact snapshot with the same index and term exists, that snapshot is kept and returned instead.
        """
        published = self._store.publish(path, meta)
        self._reload_metas()
        return published

    def _prune_to_newest(self) -> list[SnapshotMeta]:
        """Deletes the older snapshots and returns their metadata. Runs in the snapshot thread."""
        deleted = self._store.prune(kept=1)
        self._reload_metas()
        return deleted

    def _prune_before(self, index: int) -> None:
        """Deletes the snapshots before `index`. Runs in the snapshot thread."""
        self._store.prune(kept=sum(meta.index >= index for meta in self._metas))
        self._reload_metas()

    def has_only_snapshots_from(self, index: int) -> bool:
        """Returns True if this member has snapshots, and even the oldest of them includes the log entry `index`."""
        return bool(self._metas) and self._metas[0].index >= index

    def _mark_damaged(self, meta: SnapshotMeta) -> None:
        """Marks a snapshot as damaged. Runs in the snapshot thread."""
        self._store.mark_damaged(meta)
        self._reload_metas()

    def _reload_metas(self) -> None:
        self._metas = self._store.metas()
        self.compressor.measure_savings(self._metas)
        self.damaged = len(self._store.damaged())

    async def close(self) -> None:
        for task in (self.compressor.task, self._checking, self._taking, self._fetching, self._writing_back):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        await asyncio.to_thread(self._thread.shutdown)

    async def _in_thread(self, function: Callable[[Unpack[Ts]], T], *args: *Ts) -> T:
        with thread_failure_as_os_error():
            result = asyncio.get_running_loop().run_in_executor(self._thread, function, *args)
        return await result


def _same(one: SnapshotMeta, other: SnapshotMeta) -> bool:
    return (one.index, one.term, one.digest) == (other.index, other.term, other.digest)


def _retrieve_exception(task: asyncio.Task[SnapshotMeta]) -> None:
    """Retrieves the task's exception so that asyncio does not report it. `_take` has already logged and counted it."""
    if not task.cancelled():
        task.exception()
