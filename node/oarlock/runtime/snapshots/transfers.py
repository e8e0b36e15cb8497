"""Tracks the snapshots that peers and clients download from this member. See safety rule 19 (snapshot retention).

Invariants:
* A snapshot that a peer downloads is pinned (protected from deletion), together with the log after it. The pin expires
  if the peer makes no progress, or if it holds back too much of the log.
* A client pins nothing, because it needs no log, and an open file stays readable after its deletion.

Details of safety rule 19 (snapshot retention):

* A pin ends after 60 s without progress, or when the log after the snapshot exceeds both 1 GiB and the snapshot's size.
  A responding peer that verifies or catches up gets one more second for every 4 MiB.
* When a peer rejects a snapshot, the sender verifies its file, or it would keep offering a damaged one.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from oarlock.machine.errors import out_of_space
from oarlock.raft.progress import PeerProgress
from oarlock.raft.types import NodeId, SnapshotMeta
from oarlock.runtime.errors import overloaded
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.schedule import holds_too_much_log
from oarlock.storage.snapshots import SnapshotStore

PIN_SECONDS = 60.0  # A pin expires after this long without progress.
VERIFY_BYTES_PER_SECOND = 4 << 20  # the lowest expected rate at which a peer verifies a snapshot after its download
MAX_READERS = 4  # the limit on concurrent downloads by clients; each download can keep a deleted file on the disk


@dataclass(slots=True)
class _Pin:
    meta: SnapshotMeta
    progress_at: float
    match: int = 0  # the last index that the peer has acknowledged


class TransferPins:
    def __init__(self, store: SnapshotStore) -> None:
        self._store = store
        self._pins: dict[NodeId, _Pin] = {}  # A peer downloads one snapshot at a time.

    @property
    def metas(self) -> list[SnapshotMeta]:
        return [pin.meta for pin in self._pins.values()]

    def is_serving(self, peer: NodeId) -> bool:
        return peer in self._pins

    def record_progress(self, peer: NodeId, meta: SnapshotMeta, now: float) -> None:
        if (pin := self._pins.get(peer)) is None or pin.meta != meta:
            self._store.pin(meta)
            self._unpin(peer)
        self._pins[peer] = _Pin(meta, now)

    def expire(
        self,
        now: float,
        log_since: Callable[[int], int],
        responding: Mapping[NodeId, PeerProgress],
        first_in_memory: int,
    ) -> None:
        """Drops the pins of the transfers that have ended or stalled, or that hold back too much of the log.

        After its download, a peer verifies the snapshot, and then needs the entries that only the log on disk still
        has. Both take time in proportion to the size of the snapshot, so the pin covers them while the peer responds.
        """
        for peer, pin in list(self._pins.items()):
            meta, patience = pin.meta, PIN_SECONDS
            if (progress := responding.get(peer)) is not None:
                is_catching_up = meta.index <= progress.match < first_in_memory - 1
                if is_catching_up and progress.match > pin.match:
                    pin.match, pin.progress_at = progress.match, now
                if is_catching_up or progress.offer == meta:
                    patience += meta.size_bytes / VERIFY_BYTES_PER_SECOND
            if now - pin.progress_at > patience or holds_too_much_log(log_since(meta.index), meta.size_bytes):
                self._unpin(peer)

    def drop(self, is_deleted: Callable[[SnapshotMeta], bool]) -> None:
        """Drops the pins of snapshots that must go. Their peers then fetch a newer snapshot."""
        for peer in [peer for peer, pin in self._pins.items() if is_deleted(pin.meta)]:
            self._unpin(peer)

    def _unpin(self, peer: NodeId) -> None:
        if (pin := self._pins.pop(peer, None)) is not None:
            self._store.unpin(pin.meta)


class ClientDownloads:
    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self.readers = 0

    @asynccontextmanager
    async def opened(
        self, prepare: Callable[[], Awaitable[SnapshotMeta]], inspect: Callable[[Path], None] | None
    ) -> AsyncIterator[tuple[SnapshotMeta, BinaryIO]]:
        """Opens the snapshot that `prepare` returns, or a newer one, for an `async with` block.

        Before the file is opened, `inspect` is called in a thread with its path, and the file cannot be deleted during
        that call. Raises RequestError if no snapshot is available, or if there are already MAX_READERS readers. See
        safety rule 33 (bounded resources).
        """
        inventory = self._inventory
        if self.readers >= MAX_READERS:
            raise overloaded(
                f"{MAX_READERS} clients are already downloading snapshots from this member; try again later"
            )
        self.readers += 1
        try:
            wanted = await prepare()
            async with inventory.lock:  # The lock prevents the file from being deleted before it is open.
                if (meta := inventory.newest) is None:
                    raise overloaded("this member had to delete its snapshot; try again shortly")
                if meta.index < wanted.index:  # The older snapshot would silently lack the latest writes.
                    raise overloaded("this member is replacing a damaged snapshot; try again shortly")
                path = inventory.store.path(meta)
                try:
                    if inspect is not None:
                        await inventory.thread.run(inspect, path)
                    file = await inventory.thread.run(path.open, "rb")
                except OSError as e:
                    if not out_of_space(e) and not isinstance(e, FileNotFoundError):  # Housekeeping replaces it.
                        raise
                    raise overloaded(f"this member cannot open the snapshot now ({e}); try again later") from e
            try:
                yield meta, file
            finally:
                await asyncio.to_thread(file.close)
        finally:
            self.readers -= 1
