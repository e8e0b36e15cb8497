"""Gives the event loop access to the snapshot store, whose methods block.

Invariants:
* The store is used from one thread, and `lock` serializes publishing, verifying, deleting and opening snapshots.
* A snapshot leaves `metas` only once its removal is durable, so no snapshot outlives the log that follows it.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Unpack

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged, convert_space_errors
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.errors import stopping, thread_failure_as_os_error
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.compressor import Compressor
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES, write_back, write_paced
from oarlock.runtime.state.files import copy_snapshot, require_space_for_copy
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.snapshots import SnapshotStore


class Worker:
    """Runs functions in one thread, in the order of the calls."""

    def __init__(self, name: str) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)

    async def run[T, *Ts](self, function: Callable[[Unpack[Ts]], T], *args: *Ts) -> T:
        with thread_failure_as_os_error():
            result = asyncio.get_running_loop().run_in_executor(self._executor, function, *args)
        return await result

    async def close(self) -> None:
        await asyncio.to_thread(self._executor.shutdown)


class Inventory:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        store: SnapshotStore,
        newest: SnapshotMeta | None,
        is_fallback: Callable[[SnapshotMeta], bool],
        reverify: Callable[[SnapshotMeta], None],
    ) -> None:
        self._context, self._replica, self._state, self.store = context, replica, state, store
        self.newest = newest  # the newest snapshot that this member has taken or installed, and still has
        self.expired: SnapshotMeta | None = None  # the previous value of `newest`, if that was a temporary snapshot
        self.used_at = context.now()  # when `newest` was last requested, installed or sent to a peer
        self.thread = Worker("snapshot")
        self.lock = asyncio.Lock()
        self.compressor = Compressor(store, self.thread.run, is_fallback, reverify)
        self.metas: list[SnapshotMeta] = []  # The event loop reads this list, so it is replaced instead of modified.
        self.damaged = 0  # the number of damaged snapshots that are kept for inspection
        self._reload()

    def use(self, meta: SnapshotMeta) -> None:
        """Records that the member has taken, installed or sent a published snapshot."""
        if self.newest is None or meta.index >= self.newest.index:
            self.newest, self.used_at = meta, self._context.now()

    async def change[T, *Ts](self, function: Callable[[Unpack[Ts]], T], *args: *Ts) -> T:
        """Runs a method of the store that adds or removes snapshots. The caller must hold `lock`."""

        def work() -> T:
            result = function(*args)
            self._reload()
            return result

        return await self.thread.run(work)

    async def delete(self, metas: Sequence[SnapshotMeta]) -> None:
        """Deletes temporary snapshots, and all damaged ones. The caller must hold `lock`."""
        for meta in metas:
            self._replica.core.snapshot_deleted(meta)
            if meta == self.newest:
                self.newest, self.expired = None, meta
        await self.change(self.store.delete, metas)
        for meta in metas:
            log.info("temporary_snapshot_deleted", index=meta.index, bytes=meta.size_bytes)

    async def has_intact(self, meta: SnapshotMeta, *, check_records: bool = False) -> bool:
        """Returns whether this member has an intact copy of the snapshot.

        If the member has a copy, this method reads the file, and marks the snapshot as damaged if it is not intact.
        The digest does not reveal damage that an earlier release copied from its state, but `check_records` does.
        """
        async with self.lock:
            if meta not in self.metas:
                return False
            matches = await self.thread.run(self.store.verify, meta)
            if matches and (not check_records or await self._has_intact_records(meta)):
                return True
            log.error("snapshot_damaged", index=meta.index, term=meta.term, effect="the snapshot will not be used")
            await self.change(self.store.mark_damaged, meta)
            self._forget(meta)
            return False

    def may_have_lost_files(self) -> bool:
        """Blocks, and can run in any thread. The member's own deletion can also make the result True."""
        directory = self._context.directory
        return bool(self._find_lost()) or not directory.files.exists(directory.snapshots)

    async def drop_lost(self) -> list[SnapshotMeta]:
        """Forgets and returns the snapshots that somebody has deleted. Their remains count as damaged snapshots."""

        def drop() -> list[SnapshotMeta]:
            self._context.directory.restore_identity()
            self.store.create_directory()
            for meta in (lost := self._find_lost()):
                self.store.mark_damaged(meta)
                if meta in self.metas:
                    name = f"snapshots/{self.store.path(meta).parent.name}"
                    log.error("data_file_lost", file=name, effect="the snapshot will not be used")
            return lost

        async with self.lock:
            for meta in (dropped := await self.change(drop)):
                self._forget(meta)
            return dropped

    def _find_lost(self) -> list[SnapshotMeta]:
        metas, newest = self.metas, self.newest
        known = metas if newest is None or newest in metas else [*metas, newest]
        return [meta for meta in known if not self.store.has_files(meta)]

    def _forget(self, meta: SnapshotMeta) -> None:
        self._replica.core.snapshot_deleted(meta)
        if self.newest == meta:
            self.newest = self.metas[-1] if self.metas else None

    async def _has_intact_records(self, meta: SnapshotMeta) -> bool:
        try:
            await self._state.verify_copy(self.store.path(meta))
        except StateDamaged:
            return False
        return True

    async def copy_to(self, meta: SnapshotMeta, path: Path) -> None:
        """Copies a snapshot to the new file `path`, and flushes it gradually, so that its first checkpoint is no burst.

        Raises StateOutOfSpace or OSError, or RequestError if the member halts. A failed copy leaves no file.
        """
        async with self.lock:
            if meta.size_bytes > self._context.settings.tuning.paced_copy_bytes:
                await self.thread.run(self._copy_large, meta, path)
            else:
                await self.thread.run(copy_snapshot, self.store, meta, path)
                await write_back(path, meta.size_bytes, self._context.host.files)
            self.use(meta)

    def _copy_large(self, meta: SnapshotMeta, path: Path) -> None:
        context, store = self._context, self.store

        def chunks() -> Iterator[bytes]:
            for chunk in store.decompress(meta) if store.is_compressed(meta) else _read(store.path(meta)):
                if context.halted:  # The next start completes the installation.
                    raise stopping()
                yield chunk

        require_space_for_copy(meta, context.host.files.free_bytes(path.parent))
        try:
            with convert_space_errors:
                write_paced(path, chunks(), context.host)
        except Exception:
            path.unlink(missing_ok=True)
            raise

    def _reload(self) -> None:
        self.metas = self.store.metas()
        self.compressor.measure_savings(self.metas)
        self.damaged = len(self.store.damaged())


def _read(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(PACED_STEP_BYTES):
            yield chunk
