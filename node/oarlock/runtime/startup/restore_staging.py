"""Stages a backup in the data directory while the backup is being restored into a new cluster.

    restore/partial/state.mdb     the backup while it is being uploaded
    restore/received/state.mdb    the complete backup, with a verified digest
    restore/ready/state.mdb       the initial state of the new cluster
    restore/meta                  the snapshot metadata of that state

The restore takes effect when the new cluster ID is stored in the identity file. If the member starts without a cluster
ID, it deletes all of these files and stays Idle. The state in `restore/ready` is made durable before the cluster ID is
stored. At the next startup, the member publishes that state as its first snapshot. A normal restore also finishes by
running that startup code, so recovery from a crash needs no separate code path.
"""

from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.machine.interface import StateMachine
from oarlock.machine.restore import RestoredState, restore
from oarlock.raft.types import Configuration, SnapshotMeta
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.filesystem import read_file, remove_tree, write_file
from oarlock.storage.snapshots import META_FILE, STATE_FILE, SnapshotStore, decode_meta, digest_file, encode_meta

_STAGING, _PARTIAL, _RECEIVED, _READY = "restore", "partial", "received", "ready"


def start_upload(directory: DataDirectory) -> int:
    """Deletes any previously uploaded backup, and returns the handle of a new file for an upload. Raises OSError."""
    files, staging = directory.files, directory.path / _STAGING
    discard(directory)
    files.mkdir(staging)
    files.mkdir(staging / _PARTIAL)
    return files.create(staging / _PARTIAL / STATE_FILE)


def finish_upload(directory: DataDirectory) -> None:
    """Marks the uploaded backup as complete. Raises OSError."""
    staging = directory.path / _STAGING
    directory.files.rename(staging / _PARTIAL, staging / _RECEIVED)


def discard(directory: DataDirectory) -> None:
    """Deletes all staged files. Raises OSError."""
    if directory.files.exists(directory.path / _STAGING):
        remove_tree(directory.files, directory.path / _STAGING)


def prepare(
    directory: DataDirectory,
    machine: StateMachine,
    configuration: Configuration,
    *,
    wall_seconds: float,
    keep_tokens: bool,
    prefix: bytes,
    keep_revision: bool = False,
    jump: RevisionJump = DEFAULT_JUMP,
    authentication: bool | None = None,
) -> RestoredState:
    """Durably converts the uploaded backup into the initial state of a new cluster.

    Raises the same errors as `restore`. If the backup itself is rejected, the uploaded file is left unchanged.
    """
    files, staging = directory.files, directory.path / _STAGING
    path = staging / _RECEIVED / STATE_FILE
    restored = restore(
        path,
        machine,
        configuration,
        wall_seconds=wall_seconds,
        keep_tokens=keep_tokens,
        prefix=prefix,
        keep_revision=keep_revision,
        jump=jump,
        authentication=authentication,
    )
    digest, size = digest_file(path, files)
    applied, content = restored.content.applied, restored.content
    meta = SnapshotMeta(
        applied.index, applied.term, applied.time_ms, content.placed, content.cluster_version, size, digest
    )
    handle = files.open(path)
    try:
        files.sync(handle)
    finally:
        files.close(handle)
    write_file(files, staging / META_FILE, encode_meta(meta))
    files.sync_directory(staging / _RECEIVED)
    files.rename(staging / _RECEIVED, staging / _READY)
    files.sync_directory(staging)
    files.sync_directory(directory.path)
    return restored


def pending_meta(directory: DataDirectory) -> SnapshotMeta | None:
    """Returns the metadata of the restored state that will be published at the next startup. Raises OSError.

    Returns None if no restore is pending, or if the metadata is missing or damaged.
    """
    bootstrap = directory.identity.bootstrap
    if bootstrap is None or bootstrap.restored is None or bootstrap.done:
        return None
    try:
        return decode_meta(read_file(directory.files, directory.path / _STAGING / META_FILE))
    except Corrupt, NewerFormat, FileNotFoundError:
        return None


def finish_or_discard(directory: DataDirectory, store: SnapshotStore) -> bool:
    """Finishes or discards a restore at startup, before the snapshots are read.

    If a restore is pending, the restored state becomes the member's first snapshot. The staged files are always
    deleted.

    Returns True if the member is starting a restored cluster, whose only snapshot is the restored state. Raises
    Corrupt, OutOfSpace, WalFailed or OSError.
    """
    files, staging = directory.files, directory.path / _STAGING
    bootstrap = directory.identity.bootstrap
    is_restoring = bootstrap is not None and bootstrap.restored is not None and not bootstrap.done
    if is_restoring and files.exists(staging / _READY):
        store.publish(staging / _READY / STATE_FILE, decode_meta(read_file(files, staging / META_FILE)))
    discard(directory)
    return is_restoring
