"""Downloads a snapshot from a peer, and adds it to the snapshot store.

Invariants:
* A snapshot is published only after its digest and all its records are verified (rule 51, damage never spreads).
* There is at most one partial download. It is kept for a while after a failure, so that the download can resume.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged
from oarlock.raft.types import NodeId, SnapshotMeta
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.owner import SnapshotOwner
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES, timed_sync

Pace = Callable[[int], Awaitable[None]]
Transfer = Callable[[Path, Pace], Awaitable[None]]
"""Downloads a file, resuming a partial one, and verifies its digest. Awaits `Pace` with the size of each write."""


class SyncFailed(Exception):
    """A download could not be synced. It must not be resumed, because a later sync would not report the lost pages."""


def download_pace(settings: NodeSettings, host: Host, inventory: Inventory, meta: SnapshotMeta, path: Path) -> Pace:
    """Returns a function that syncs a large download in steps, and raises SyncFailed."""
    unsynced_bytes = 0

    async def pace(written_bytes: int) -> None:
        nonlocal unsynced_bytes
        unsynced_bytes += written_bytes
        if meta.size_bytes > settings.tuning.paced_copy_bytes and unsynced_bytes >= PACED_STEP_BYTES:
            unsynced_bytes = 0
            try:
                await asyncio.sleep(await inventory.thread.run(timed_sync, path, host))
            except OSError as e:
                raise SyncFailed(str(e)) from e

    return pace


class Fetcher:
    def __init__(self, owner: SnapshotOwner, inventory: Inventory, on_result: Callable[[str | None], None]) -> None:
        """`on_result` receives the reason for a failure, or None after a success."""
        self._owner, self._inventory, self._on_result = owner, inventory, on_result
        self.task: asyncio.Task[None] | None = None
        self._failed_at: float | None = None

    def start(self, source: NodeId, meta: SnapshotMeta, transfer: Transfer) -> None:
        """Starts to fetch a snapshot, and cancels any fetch that is in progress."""
        if self.task is not None:
            self.task.cancel()
        self.task = asyncio.get_running_loop().create_task(self._fetch(source, meta, transfer))

    @property
    def is_abandoned(self) -> bool:
        """Whether a download has failed and has not been resumed for a while."""
        if self.task is not None or self._failed_at is None:
            return False
        return self._owner.host.monotonic() - self._failed_at >= self._owner.settings.tuning.temporary_snapshot_seconds

    async def discard_abandoned(self) -> None:
        async with self._inventory.lock:
            if self.is_abandoned:
                await self._inventory.thread.run(self._inventory.store.discard_downloads)
                self._failed_at = None

    async def _fetch(self, source: NodeId, meta: SnapshotMeta, transfer: Transfer) -> None:
        owner, inventory = self._owner, self._inventory
        try:
            log.info("snapshot_fetch_started", source=source, index=meta.index, bytes=meta.size_bytes)
            await inventory.thread.run(inventory.store.discard_downloads, meta)
            if not await inventory.has_intact(meta, check_records=not inventory.compressor.is_compressed(meta)):
                await self._download(meta, transfer)
        except Exception as e:
            self._failed_at = owner.host.monotonic()
            cause = f"the snapshot is damaged ({e.reason})" if isinstance(e, StateDamaged) else e
            self._on_result(why := f"fetching the snapshot from {source} failed: {cause}")
            owner.snapshot_refused(meta, why)
            return
        finally:
            if asyncio.current_task() is self.task:
                self.task = None
        self._on_result(None)
        owner.snapshot_fetched(meta)

    async def _download(self, meta: SnapshotMeta, transfer: Transfer) -> None:
        owner, inventory, store = self._owner, self._inventory, self._inventory.store
        path = await inventory.thread.run(store.staging, meta)
        pace = download_pace(owner.settings, owner.host, inventory, meta, path)
        try:
            await transfer(path, pace)
            await owner.integrity.verify_copy(path, urgent=True)
        except (StateDamaged, SyncFailed):
            await inventory.thread.run(store.discard_downloads)
            raise
        async with inventory.lock:
            await inventory.change(store.publish, path, meta)
