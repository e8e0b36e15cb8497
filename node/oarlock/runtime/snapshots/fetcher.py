"""Downloads a snapshot from a peer, and adds it to the snapshot store.

Invariants:
* A snapshot is published only after its digest and all its records are verified (rule 51, damage never spreads).
* There is at most one partial download. It is kept for a while after a failure, so that the download can resume.

Details of safety rules 18 (snapshot installation) and 19 (snapshot retention):

* A member keeps one partial download for up to two minutes, but never resumes one whose sync has failed.
* Each range request names the digest in `If-Match`, so parts of different snapshots are never mixed.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged
from oarlock.peers.transport import Transport
from oarlock.raft.types import Member, NodeId, SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES, timed_sync
from oarlock.runtime.state.state_file import StateFile

Pace = Callable[[int], Awaitable[None]]
Transfer = Callable[[Path, Pace], Awaitable[None]]
"""Downloads a file, resuming a partial one, and verifies its digest. Awaits `Pace` with the size of each write."""
FetchEnded = Callable[[SnapshotMeta, str | None], None]
"""Receives the reason for a failure, or None once the snapshot is published."""


class SyncFailed(Exception):
    """A download could not be synced. It must not be resumed, because a later sync would not report the lost pages."""


async def download(
    transport: Transport, replica: Replica, source: NodeId, meta: SnapshotMeta, destination: Path, pace: Pace
) -> None:
    """Implements `Transfer` for a peer's snapshot."""
    participant = replica.participant(source)
    url = participant.peer_url if participant is not None else transport.url_of(source)
    if url is None:
        raise ConnectionError(f"the address of {source} is not known")
    await transport.fetch_snapshot(Member(source, url, ""), meta, destination, pace=pace)


def download_pace(context: Context, inventory: Inventory, meta: SnapshotMeta, path: Path) -> Pace:
    """Returns a function that syncs a large download in steps, and raises SyncFailed."""
    unsynced_bytes = 0

    async def pace(written_bytes: int) -> None:
        nonlocal unsynced_bytes
        unsynced_bytes += written_bytes
        if meta.size_bytes > context.settings.tuning.paced_copy_bytes and unsynced_bytes >= PACED_STEP_BYTES:
            unsynced_bytes = 0
            try:
                await asyncio.sleep(await inventory.thread.run(timed_sync, path, context.host))
            except OSError as e:
                raise SyncFailed(str(e)) from e

    return pace


class Fetcher:
    def __init__(
        self, context: Context, state: StateFile, inventory: Inventory, on_result: Callable[[str | None], None]
    ) -> None:
        """`on_result` receives the reason for a failure, or None after a success."""
        self._context, self._state, self._inventory, self._on_result = context, state, inventory, on_result
        self.task: asyncio.Task[None] | None = None
        self._failed_at: float | None = None

    def start(self, source: NodeId, meta: SnapshotMeta, transfer: Transfer, on_end: FetchEnded) -> None:
        """Starts to fetch a snapshot, and cancels any fetch that is in progress."""
        if self.task is not None:
            self.task.cancel()
        self.task = asyncio.get_running_loop().create_task(self._fetch(source, meta, transfer, on_end))

    @property
    def is_abandoned(self) -> bool:
        """Whether a download has failed and has not been resumed for a while."""
        if self.task is not None or self._failed_at is None:
            return False
        return self._context.now() - self._failed_at >= self._context.settings.tuning.temporary_snapshot_seconds

    async def discard_abandoned(self) -> None:
        async with self._inventory.lock:
            if self.is_abandoned:
                await self._inventory.thread.run(self._inventory.store.discard_downloads)
                self._failed_at = None

    async def _fetch(self, source: NodeId, meta: SnapshotMeta, transfer: Transfer, on_end: FetchEnded) -> None:
        inventory, task = self._inventory, asyncio.current_task()
        try:
            log.info("snapshot_fetch_started", source=source, index=meta.index, bytes=meta.size_bytes)
            await inventory.thread.run(inventory.store.discard_downloads, meta)
            if not await inventory.has_intact(meta, check_records=not inventory.compressor.is_compressed(meta)):
                await self._download(meta, transfer)
        except Exception as e:
            self._failed_at = self._context.now()
            cause = f"the snapshot is damaged ({e.reason})" if isinstance(e, StateDamaged) else e
            self._on_result(why := f"fetching the snapshot from {source} failed: {cause}")
            on_end(meta, why)
            return
        finally:
            if task is self.task:
                self.task = None
        self._on_result(None)
        on_end(meta, None)

    async def _download(self, meta: SnapshotMeta, transfer: Transfer) -> None:
        inventory, store = self._inventory, self._inventory.store
        path = await inventory.thread.run(store.staging, meta)
        pace = download_pace(self._context, inventory, meta, path)
        try:
            await transfer(path, pace)
            await self._state.verify_copy(path, urgent=True)
        except StateDamaged, SyncFailed:
            await inventory.thread.run(store.discard_downloads)
            raise
        async with inventory.lock:
            await inventory.change(store.publish, path, meta)
