"""Names, copies and deletes the files in a member's `state` directory. All functions block."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from oarlock.base import system
from oarlock.machine.errors import StateOutOfSpace, out_of_space
from oarlock.raft.types import SnapshotMeta
from oarlock.storage import integrity_record
from oarlock.storage.checkpoint_record import COPIES
from oarlock.storage.directory import DataDirectory
from oarlock.storage.filesystem import FileSystem
from oarlock.storage.snapshots import SnapshotStore

COPY_CHUNK_BYTES = 1 << 20


def newest_state(directory: DataDirectory) -> Path | None:
    return max(_states(directory), key=_number, default=None)


def next_state(directory: DataDirectory, *open_files: Path) -> Path:
    """Returns the path for the next state file.

    Each state file gets a new name, because readers may still have the previous file open. See safety rule 18 (snapshot
    installation). The names of `open_files` stay taken even if somebody has deleted those files.
    """
    if not directory.state.is_dir():
        directory.restore_identity()
        directory.state.mkdir(mode=0o700, exist_ok=True)
    taken = [*_states(directory), *open_files]
    # A defragmentation may have chosen a name without having created the file yet.
    directory.last_state_number = max([directory.last_state_number, *map(_number, taken)]) + 1
    return directory.state / f"state-{directory.last_state_number}.mdb"


def state_after(path: Path) -> Path:
    return path.with_name(f"state-{_number(path) + 1}.mdb")


def drop_states(directory: DataDirectory, keep: Path | None = None) -> None:
    """Deletes the state files and any leftovers of interrupted copies. Only for use at startup.

    The checkpoint record is kept, and so is the file `keep`.
    """
    if not directory.state.is_dir():
        return
    for path in directory.state.iterdir():
        if path.name not in COPIES and (keep is None or not path.name.startswith((keep.name, integrity_record.NAME))):
            path.unlink() if path.is_file() else shutil.rmtree(path)


def delete_state(path: Path, files: FileSystem) -> None:
    """Deletes a closed state file and its side files, in steps that do not delay the syncs of the log."""
    for file in sorted(path.parent.glob(f"{path.name}*"), reverse=True):
        files.unlink_gradually(file)


def sync_file(path: Path, files: FileSystem) -> None:
    handle = files.open(path)
    try:
        files.sync(handle)
    finally:
        files.close(handle)


def _states(directory: DataDirectory) -> list[Path]:
    if not directory.state.is_dir():
        return []
    return [p for p in directory.state.glob("state-*.mdb") if p.stem.removeprefix("state-").isdigit()]


def _number(path: Path) -> int:
    return int(path.stem.removeprefix("state-"))


def require_space_for_copy(meta: SnapshotMeta, free_bytes: int) -> None:
    """Raises StateOutOfSpace if a copy of the snapshot would fill the disk and then fail."""
    if free_bytes < meta.size_bytes:
        raise StateOutOfSpace(
            f"a copy of the snapshot needs {meta.size_bytes} bytes, but only {free_bytes} bytes are free; expand the"
            " volume"
        )


def copy_snapshot(store: SnapshotStore, meta: SnapshotMeta, destination: Path) -> None:
    """Creates a state file from a verified snapshot. Raises the same errors as `copy_state`."""
    if store.is_compressed(meta):
        with open_copy(store.path(meta), destination) as file:
            file.writelines(store.decompress(meta))
    else:
        copy_state(store.path(meta), destination)


def copy_state(source: Path, destination: Path) -> None:
    """Copies a file without syncing it.

    The kernel does the copy, as a reflink if the file system supports it. The fallback is an ordinary read and write
    loop. Both methods release the GIL. Raises StateOutOfSpace or OSError, and leaves no partial copy behind.
    """
    with open_copy(source, destination) as dst, source.open("rb") as src:
        size = os.fstat(src.fileno()).st_size
        if not system.copy_in_kernel(src.fileno(), dst.fileno(), size):
            src.seek(0)
            dst.seek(0)
            shutil.copyfileobj(src, dst, COPY_CHUNK_BYTES)
            if dst.tell() != size:
                raise OSError(f"{source} has {size} bytes, but {dst.tell()} bytes were copied")


@contextlib.contextmanager
def open_copy(source: Path, destination: Path) -> Iterator[BinaryIO]:
    """Opens a temporary file, and renames it to `destination` once it is complete."""
    partial = destination.with_suffix(".partial")
    try:
        with partial.open("wb") as file:
            yield file
        partial.rename(destination)
    except OSError as error:
        partial.unlink(missing_ok=True)
        if out_of_space(error):
            raise StateOutOfSpace(f"not enough space to copy {source}: {error}") from error
        raise
