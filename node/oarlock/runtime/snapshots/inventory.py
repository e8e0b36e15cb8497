"""Gives the event loop access to the snapshot store, whose methods block.

Invariants:
* The store is used from one thread, and `lock` serializes publishing, verifying, deleting and opening snapshots.
* A snapshot leaves `metas` only once its removal is durable, so no snapshot outlives the log that follows it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar, TypeVarTuple, Unpack

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import thread_failure_as_os_error
from oarlock.runtime.snapshots.compressor import Compressor
from oarlock.runtime.snapshots.owner import SnapshotOwner
from oarlock.storage.snapshots import SnapshotStore

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Worker:
    """Runs functions in one thread, in the order of the calls."""

    def __init__(self, name: str) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=name)

    async def run(self, function: Callable[[Unpack[Ts]], T], *args: *Ts) -> T:
        with thread_failure_as_os_error():
            result = asyncio.get_running_loop().run_in_executor(self._executor, function, *args)
        return await result

    async def close(self) -> None:
        await asyncio.to_thread(self._executor.shutdown)


class Inventory:
    def __init__(
        self,
        owner: SnapshotOwner,
        store: SnapshotStore,
        newest: SnapshotMeta | None,
        is_fallback: Callable[[SnapshotMeta], bool],
        reverify: Callable[[SnapshotMeta], None],
    ) -> None:
        self._owner, self.store = owner, store
        self.newest = newest  # the newest snapshot that this member has taken or installed, and still has
        self.expired: SnapshotMeta | None = None  # the previous value of `newest`, if that was a temporary snapshot
        self.used_at = owner.host.monotonic()  # when `newest` was last requested, installed or sent to a peer
        self.thread = Worker("snapshot")
        self.lock = asyncio.Lock()
        self.compressor = Compressor(store, self.thread.run, is_fallback, reverify)
        self.metas: list[SnapshotMeta] = []  # The event loop reads this list, so it is replaced instead of modified.
        self.damaged = 0  # the number of damaged snapshots that are kept for inspection
        self._reload()

    def use(self, meta: SnapshotMeta) -> None:
        """Records that the member has taken, installed or sent a published snapshot."""
        if self.newest is None or meta.index >= self.newest.index:
            self.newest, self.used_at = meta, self._owner.host.monotonic()

    async def change(self, function: Callable[[Unpack[Ts]], T], *args: *Ts) -> T:
        """Runs a method of the store that adds or removes snapshots. The caller must hold `lock`."""

        def work() -> T:
            result = function(*args)
            self._reload()
            return result

        return await self.thread.run(work)

    async def delete(self, metas: Sequence[SnapshotMeta]) -> None:
        """Deletes temporary snapshots, and all damaged ones. The caller must hold `lock`."""
        for meta in metas:
            self._owner.core.snapshot_deleted(meta)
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
            self._owner.core.snapshot_deleted(meta)
            if self.newest == meta:
                self.newest = self.metas[-1] if self.metas else None
            return False

    async def _has_intact_records(self, meta: SnapshotMeta) -> bool:
        try:
            await self._owner.integrity.verify_copy(self.store.path(meta))
        except StateDamaged:
            return False
        return True

    def _reload(self) -> None:
        self.metas = self.store.metas()
        self.compressor.measure_savings(self.metas)
        self.damaged = len(self.store.damaged())
