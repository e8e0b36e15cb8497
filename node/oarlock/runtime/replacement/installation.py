"""Turns a published snapshot into a new state file. See safety rule 18 (snapshot installation).

Invariants:
* The snapshot stays published and unchanged until a durable checkpoint names the new state file.
* No entry is applied to a state file that is still a hard link to a published snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateOutOfSpace, convert_space_errors
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import stopping
from oarlock.runtime.replacement.replacer import catch_up
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.owner import SnapshotOwner
from oarlock.runtime.snapshots.paced_sync import PACED_STEP_BYTES, write_back, write_paced
from oarlock.runtime.startup.crash_recovery import copy_snapshot, next_state
from oarlock.storage.errors import WalFailed
from oarlock.storage.snapshots import SnapshotStore


async def install(owner: SnapshotOwner, inventory: Inventory, meta: SnapshotMeta, *, may_link: bool) -> Environment:
    """Opens a verified snapshot as the checkpointed state, to which the caller must then switch.

    With `may_link`, a large snapshot itself becomes the state if a copy would not fit. After a lack of space, the call
    can be repeated. After any other error, the member must halt.
    """
    path = next_state(owner.directory)
    is_large = meta.size_bytes > owner.settings.tuning.paced_copy_bytes
    if may_link and is_large and meta.index > owner.environment.applied.index:
        async with inventory.lock:  # No client may open the file.
            if await inventory.thread.run(_link_if_short_of_space, owner, inventory.store.path(meta), path):
                environment = await _adopt(owner, path)
                inventory.use(meta)
                try:
                    await inventory.delete([meta])
                except OSError as error:  # The next start deletes it.
                    raise WalFailed(f"cannot delete the snapshot that has become the state: {error}") from error
                return environment
    await copy_to_state(owner, inventory, meta, path)
    return await _adopt(owner, path)


async def _adopt(owner: SnapshotOwner, path: Path) -> Environment:
    environment = None
    try:
        environment = Environment.open(path, owner.machine)
        await catch_up(owner, environment, lambda: owner.environment.applied.index)
        await owner.checkpoints.adopt(environment)
    except Exception:
        if environment is not None:
            environment.close()
        await owner.checkpoints.delete_state(path)
        raise
    owner.integrity.mark_verified(environment)
    return environment


def _link_if_short_of_space(owner: SnapshotOwner, snapshot: Path, path: Path) -> bool:
    # The margin is for the log, which grows during a copy.
    needed_bytes = snapshot.stat().st_size * 5 // 4 + owner.settings.tuning.low_space_bytes
    if owner.host.files.free_bytes(path.parent) >= needed_bytes:
        return False
    try:
        path.hardlink_to(snapshot)
    except OSError:  # The file system has no hard links.
        return False
    return True


async def copy_to_state(owner: SnapshotOwner, inventory: Inventory, meta: SnapshotMeta, path: Path) -> None:
    """Copies a snapshot to the new file `path`, and flushes it gradually, so that its first checkpoint is no burst.

    Raises StateOutOfSpace or OSError, or RequestError if the member halts. A failed copy leaves no file.
    """
    async with inventory.lock:
        if meta.size_bytes > owner.settings.tuning.paced_copy_bytes:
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
