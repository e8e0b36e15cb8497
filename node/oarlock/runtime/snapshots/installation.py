"""Turns a published snapshot into a new state file. See safety rule 18 (snapshot installation)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from oarlock.machine.errors import StateOutOfSpace, convert_space_errors
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import stopping
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.owner import SnapshotOwner
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES, write_back, write_paced
from oarlock.runtime.startup.crash_recovery import copy_snapshot
from oarlock.storage.snapshots import SnapshotStore


async def copy_to_state(owner: SnapshotOwner, inventory: Inventory, meta: SnapshotMeta, path: Path) -> None:
    """Copies a snapshot to the new file `path`, and flushes it gradually, so that its first checkpoint is no burst.

    Raises StateOutOfSpace or OSError, or RequestError if the member halts. A failed copy leaves no file.
    """
    async with inventory.lock:
        if meta.size_bytes > owner.settings.paced_copy_bytes:
            await inventory.thread.run(_copy_large, owner, inventory.store, meta, path)
        else:
            await inventory.thread.run(copy_snapshot, inventory.store, meta, path)
            await write_back(path, meta.size_bytes, owner.host.files)
        inventory.use(meta)


def _copy_large(owner: SnapshotOwner, store: SnapshotStore, meta: SnapshotMeta, path: Path) -> None:
    def chunks() -> Iterator[bytes]:
        for chunk in store.decompress(meta) if store.is_compressed(meta) else _read(store.path(meta)):
            if owner.halted:  # The next start completes the installation.
                raise stopping()
            yield chunk

    if (free := owner.host.files.free_bytes(path.parent)) < meta.size_bytes:
        raise StateOutOfSpace(f"installing the snapshot needs {meta.size_bytes} bytes, but only {free} bytes are free")
    try:
        with convert_space_errors:
            write_paced(path, chunks(), owner.host)
    except Exception:
        path.unlink(missing_ok=True)
        raise


def _read(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(PACED_STEP_BYTES):
            yield chunk
