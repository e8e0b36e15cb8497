"""What a backup is on its way into a new cluster: files below the data directory.

    restore/partial/state.mdb     the backup as it comes
    restore/received/state.mdb    all of it, as its digest says
    restore/ready/state.mdb       the new cluster's first state,
    restore/meta                  and what it covers, as a snapshot's meta

Rule of this module: the member's identity decides. As long as that names no cluster, the next start throws all of this
away, and the member is Idle as before. Once it does, `ready` is durable, and the next start makes it the member's first
snapshot. There is no other way into the new cluster than a start: so one after a crash is the usual one.
"""

from __future__ import annotations

from oarlock.machine.interface import StateMachine
from oarlock.machine.restore import RestoredState, restore
from oarlock.raft.types import Configuration, SnapshotMeta
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.filesystem import read_file, remove_tree, write_file
from oarlock.storage.snapshots import META_FILE, STATE_FILE, SnapshotStore, decode_meta, digest_file, encode_meta

_HOME, _PARTIAL, _RECEIVED, _READY = "restore", "partial", "received", "ready"


def begin(directory: DataDirectory) -> int:
    """The handle of a new file for a backup; one that was received before goes. Raises OSError."""
    files, home = directory.files, directory.path / _HOME
    discard(directory)
    files.mkdir(home)
    files.mkdir(home / _PARTIAL)
    return files.create(home / _PARTIAL / STATE_FILE)


def keep(directory: DataDirectory) -> None:
    """The backup is whole. Raises OSError."""
    home = directory.path / _HOME
    directory.files.rename(home / _PARTIAL, home / _RECEIVED)


def discard(directory: DataDirectory) -> None:
    """Raises OSError."""
    if directory.files.exists(directory.path / _HOME):
        remove_tree(directory.files, directory.path / _HOME)


def prepare(
    directory: DataDirectory,
    machine: StateMachine,
    configuration: Configuration,
    *,
    wall_seconds: float,
    keep_tokens: bool,
    prefix: bytes,
) -> RestoredState:
    """Makes the backup that was received the first state of a new cluster, durably. Raises what `restore` does; where
    the backup is at fault, it is as it was."""
    files, home = directory.files, directory.path / _HOME
    path = home / _RECEIVED / STATE_FILE
    restored = restore(path, machine, configuration, wall_seconds=wall_seconds, keep_tokens=keep_tokens, prefix=prefix)
    digest, size = digest_file(path, files)
    place, content = restored.content.applied, restored.content
    meta = SnapshotMeta(place.index, place.term, place.time_ms, content.placed, content.cluster_version, size, digest)
    handle = files.open(path)
    try:
        files.sync(handle)
    finally:
        files.close(handle)
    write_file(files, home / META_FILE, encode_meta(meta))
    files.sync_directory(home / _RECEIVED)
    files.rename(home / _RECEIVED, home / _READY)
    files.sync_directory(home)
    files.sync_directory(directory.path)
    return restored


def pending_meta(directory: DataDirectory) -> SnapshotMeta | None:
    """Describes the restored state that the next start will publish, if there is a readable one. Raises OSError."""
    plan = directory.identity.bootstrap
    if plan is None or plan.restored is None or plan.done:
        return None
    try:
        return decode_meta(read_file(directory.files, directory.path / _HOME / META_FILE))
    except (Corrupt, NewerFormat, FileNotFoundError):
        return None


def settle(directory: DataDirectory, store: SnapshotStore) -> bool:
    """At each start, before the snapshots are read. True: this one begins the new cluster, with its only snapshot.
    Raises Corrupt, OutOfSpace of the storage, WalFailed, OSError."""
    files, home = directory.files, directory.path / _HOME
    plan = directory.identity.bootstrap
    begins = plan is not None and plan.restored is not None and not plan.done
    if begins and files.exists(home / _READY):
        store.publish(home / _READY / STATE_FILE, decode_meta(read_file(files, home / META_FILE)))
    discard(directory)
    return begins
