"""Stores the checkpoint record, which selects the state file and its last durable transaction.

The record has two copies in `state/`, which are overwritten in place, so that a full disk cannot block a checkpoint.
Earlier releases delete both as unknown files. Every write of a copy gets the next sequence number.

Invariants (safety rule 46, checkpoints):
* A copy is overwritten only while the other copy is durable. Only the copy that was written last can be incomplete or
  exist only in the page cache, so each update starts with that copy. After a restart, it is the invalid copy, or else
  the copy with the higher sequence number.
* From the start of `store` until it has returned, a restart may find either the old or the new record.
"""

import struct
from pathlib import Path
from typing import NamedTuple

import msgspec
from google_crc32c import value as crc32c

from oarlock.raft.types import PlacedConfiguration
from oarlock.storage.errors import NewerFormat
from oarlock.storage.filesystem import FileSystem, read_file

COPIES = ("checkpoint-a", "checkpoint-b")
FORMAT_VERSION = 1
BLOCK_BYTES = 4096
_MAGIC = b"OarC"
_HEADER = struct.Struct("<4sHQI")  # the magic bytes, the format version, the sequence number and the record's length
_CRC = struct.Struct("<I")


class Checkpoint(msgspec.Struct, frozen=True):
    """A durable transaction of a state file, which has applied the log up to `index`."""

    file: str
    file_bytes: int  # The file is damaged if it is shorter.
    inode: int  # The number changes if the data directory is copied file by file.
    meta_page: bytes
    index: int
    term: int
    time_ms: int
    placed: PlacedConfiguration
    cluster_version: int
    state_hash: str
    is_final: bool = False  # The member stopped cleanly, and applied nothing after this checkpoint.


class _Copy(NamedTuple):
    sequence: int
    name: str
    checkpoint: Checkpoint


def _encode(checkpoint: Checkpoint, sequence: int) -> bytes:
    record = msgspec.msgpack.encode(checkpoint)
    body = _HEADER.pack(_MAGIC, FORMAT_VERSION, sequence, len(record)) + record
    return body + _CRC.pack(crc32c(body))


def _read_copy(path: Path, files: FileSystem) -> _Copy | None:
    """Returns None if the copy is missing, unused, torn or damaged."""
    data = read_file(files, path) if files.exists(path) else b""
    if len(data) < _HEADER.size:
        return None
    magic, version, sequence, length = _HEADER.unpack_from(data)
    end = _HEADER.size + length
    if magic != _MAGIC or data[end : end + _CRC.size] != _CRC.pack(crc32c(data[:end])):
        return None
    if version > FORMAT_VERSION:
        raise NewerFormat(
            f"the checkpoint record has format version {version}, but this version of Oarlock reads only formats up to"
            f" {FORMAT_VERSION}"
        )
    return _Copy(sequence, path.name, msgspec.msgpack.decode(data[_HEADER.size : end], type=Checkpoint))


def read_checkpoint(directory: Path, files: FileSystem) -> Checkpoint | None:
    """Returns the newest valid record in the state directory without writing. Raises NewerFormat or OSError."""
    return RecordFiles(directory, files).found


class RecordFiles:
    """The two copies of the record. `found` is the newest valid record at the time when this object was created.

    All methods block, and can raise OSError.
    """

    def __init__(self, directory: Path, files: FileSystem) -> None:
        self._directory, self._files = directory, files
        names = COPIES if files.exists(directory) else ()
        valid = sorted(copy for name in names if (copy := _read_copy(directory / name, files)) is not None)
        self.found = valid[-1].checkpoint if valid else None
        self._sequence = valid[-1].sequence if valid else 0
        self._last_written = _other(valid[0].name) if valid else COPIES[0]

    def preallocate(self) -> None:
        """Creates the copies that are missing, and makes all names in the state directory durable."""
        files = self._files
        files.mkdir(self._directory)
        for name in COPIES:
            path = self._directory / name
            handle = files.open(path) if files.exists(path) else files.create(path)
            try:
                if (size := files.size(handle)) < BLOCK_BYTES:
                    files.write(handle, (bytes(BLOCK_BYTES - size),), size)
            finally:
                files.close(handle)
        files.sync_directory(self._directory)
        files.sync_directory(self._directory.parent)

    def store(self, checkpoint: Checkpoint | None) -> None:
        """Writes and syncs both copies. None marks them as unused, but keeps their space.

        A failed call can be repeated, because it then writes all bytes again.
        """
        for name in (self._last_written, _other(self._last_written)):
            self._last_written, self._sequence = name, self._sequence + 1
            data = bytes(BLOCK_BYTES) if checkpoint is None else _encode(checkpoint, self._sequence)
            handle = self._files.open(self._directory / name)
            try:
                self._files.write(handle, (data + bytes(-len(data) % BLOCK_BYTES),), 0)
                self._files.sync(handle)
            finally:
                self._files.close(handle)

    def erase(self) -> None:
        """Durably deletes both copies."""
        if self._files.exists(self._directory):
            for name in COPIES:
                if self._files.exists(self._directory / name):
                    self._files.unlink(self._directory / name)
            self._files.sync_directory(self._directory)


def _other(name: str) -> str:
    return COPIES[1 - COPIES.index(name)]
