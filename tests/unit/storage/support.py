"""Creates data directories and snapshots for the unit tests of the storage."""

import hashlib
import itertools
from collections.abc import Callable
from pathlib import Path

from tests.support.disk.fake_filesystem import SimulatedFiles
from tests.support.models.wal_model import meta

from oarlock.raft.types import SnapshotMeta
from oarlock.storage.directory import DataDirectory
from oarlock.storage.filesystem import FileSystem, write_file
from oarlock.storage.snapshots import SnapshotStore

PATH = Path("/var/data")


def counter() -> Callable[[], str]:
    numbers = itertools.count(1)
    return lambda: f"{next(numbers):016x}"


NEXT = counter()


def open_directory(disk: SimulatedFiles, name: str = "a-0") -> DataDirectory:
    return DataDirectory.open(PATH, name, disk, new_incarnation=NEXT)


def put(disk: SimulatedFiles, path: Path, data: bytes = b"data") -> None:
    disk.mkdir(path.parent)
    write_file(disk, path, data)
    disk.sync_directory(path.parent)
    disk.sync_directory(path.parent.parent)


DIRECTORY = Path("/snapshots")


def contents(index: int) -> bytes:
    return f"state at {index}".encode() * 100


def meta_of(index: int, term: int, data: bytes | None = None) -> SnapshotMeta:
    data = contents(index) if data is None else data
    return meta(index, term, hashlib.sha256(data).hexdigest(), len(data))


def write(files: FileSystem, path: Path, data: bytes) -> None:
    handle = files.create(path)
    files.write(handle, (data,), 0)
    files.close(handle)


def publish(store: SnapshotStore, files: FileSystem, index: int, term: int = 1) -> SnapshotMeta:
    one = meta_of(index, term)
    path = store.staging(one)
    write(files, path, contents(index))
    return store.publish(path, one)


def compress(store, meta):
    work = store.compression(meta)
    work.begin()
    while work.step():
        pass
    work.finish()
    work.abandon()
    assert store.is_compressed(meta)
