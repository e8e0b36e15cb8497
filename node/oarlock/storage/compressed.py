"""Compresses and reads the state file of an older snapshot (safety rule 19, snapshot retention).

`state.mdb.zst` replaces `state.mdb`, and consists of standard frames that `zstd -d` can read. All functions are
blocking, but release the GIL while they work.

Invariants:
* The compressed file is ignored as long as the uncompressed file exists.
* The uncompressed file is deleted only after the compressed file is durable and matches the snapshot's digest.
"""

import hashlib
import io
from collections.abc import Iterator
from compression import zstd
from contextlib import closing
from pathlib import Path

from oarlock.base.unreadable_blocks import UnreadableBlock
from oarlock.raft.types import SnapshotMeta
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import CHUNK_BYTES, FileSystem

STEP_BYTES = 4 << 20  # The number of uncompressed bytes in one zstd frame.
_OPTIONS: dict[int, int] = {zstd.CompressionParameter.compression_level: 1, zstd.CompressionParameter.checksum_flag: 1}


def compressed_path(uncompressed: Path) -> Path:
    return uncompressed.with_name(f"{uncompressed.name}.zst")


class Compression:
    """Compresses one published snapshot in steps.

    Call `begin`, then `step` until it returns False, and then `finish`. `abandon` may be called after any of these
    methods. No file stays open between calls. All methods can raise OSError.
    """

    def __init__(self, uncompressed: Path, meta: SnapshotMeta, files: FileSystem) -> None:
        self._source, self._path, self._meta, self._files = uncompressed, compressed_path(uncompressed), meta, files
        self._digest = hashlib.sha256()
        self._read = self._written = 0

    def begin(self) -> None:
        self.abandon()  # Delete the output of an earlier attempt.
        self._files.close(self._files.create(self._path))

    def step(self) -> bool:
        """Compresses the next part of the file. Returns False when it has reached the end."""
        with closing(_File(self._source, self._files)) as uncompressed:
            part = self._files.read(uncompressed.handle, STEP_BYTES, self._read)
        frame = zstd.compress(part, options=_OPTIONS)
        self._digest.update(zstd.decompress(frame))  # Hash the bytes that a reader will get.
        with closing(_File(self._path, self._files)) as file:
            self._files.write(file.handle, (frame,), self._written)
            self._files.sync(file.handle)  # Sync after each step, so that the log never waits behind one large sync.
        self._read += len(part)
        self._written += len(frame)
        return len(part) == STEP_BYTES

    def finish(self) -> None:
        """Deletes the uncompressed file. If that file is damaged, keeps it and raises Corrupt."""
        if (self._digest.hexdigest(), self._read) != (self._meta.digest, self._meta.size_bytes):
            raise Corrupt(f"{self._source} does not match its digest")
        self._files.sync_directory(self._path.parent)
        self._files.unlink_gradually(self._source)
        self._files.sync_directory(self._path.parent)

    def abandon(self) -> None:
        discard_unfinished(self._source, self._files)


def discard_unfinished(uncompressed: Path, files: FileSystem) -> None:
    """Deletes the output of an unfinished compression. Raises OSError.

    A compression counts as unfinished as long as the uncompressed file exists.
    """
    if files.exists(compressed_path(uncompressed)) and files.exists(uncompressed):
        files.unlink(compressed_path(uncompressed))


def decompress(path: Path, files: FileSystem) -> Iterator[bytes]:
    """Yields the uncompressed content in chunks. Raises Corrupt or OSError."""
    with closing(_File(path, files)) as file, zstd.ZstdFile(file) as uncompressed:
        try:
            while part := uncompressed.read(CHUNK_BYTES):
                yield part
        except (zstd.ZstdError, EOFError, UnreadableBlock) as error:
            raise Corrupt(f"{path} is damaged: {error}") from error


def matches(path: Path, meta: SnapshotMeta, files: FileSystem) -> bool:
    """Returns whether the uncompressed content has the digest and size in `meta`. Raises OSError."""
    digest, size = hashlib.sha256(), 0
    try:
        for part in decompress(path, files):
            digest.update(part)
            size += len(part)
    except Corrupt:
        return False
    return (digest.hexdigest(), size) == (meta.digest, meta.size_bytes)


class _File:
    """Adapts a file of a FileSystem to the interface that ZstdFile reads from."""

    def __init__(self, path: Path, files: FileSystem) -> None:
        self.handle, self._files, self._offset = files.open(path), files, 0

    def read(self, size: int) -> bytes:
        data = self._files.read(self.handle, size, self._offset)
        self._offset += len(data)
        return data

    def seekable(self) -> bool:
        return False

    def seek(self, offset: int, /) -> int:
        raise io.UnsupportedOperation("the file can only be read sequentially")

    def close(self) -> None:
        self._files.close(self.handle)
