"""A snapshot's file, compressed: `state.mdb.zst` in place of `state.mdb`, in frames that `zstd -d` reads (rule 19).

Two rules: as long as the plain file exists, the compressed one counts for nothing; the plain file is deleted only when
the compressed one is durable, and gives the snapshot's digest. Everything here blocks, with the GIL released.
"""

from __future__ import annotations

import hashlib
import io
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from oarlock.raft.types import SnapshotMeta
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import CHUNK_BYTES, FileSystem

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

STEP_BYTES = 4 << 20  # of the plain file in a frame
_OPTIONS: dict[int, int] = {zstd.CompressionParameter.compression_level: 1, zstd.CompressionParameter.checksum_flag: 1}


def beside(plain: Path) -> Path:
    return plain.with_name(f"{plain.name}.zst")


class Compression:
    """Of one published snapshot: `begin`, `step` until it says False, then `finish`. `abandon` may follow any of them.
    No file stays open between two calls. All raise OSError."""

    def __init__(self, plain: Path, meta: SnapshotMeta, files: FileSystem) -> None:
        self._plain, self._path, self._meta, self._files = plain, beside(plain), meta, files
        self._digest = hashlib.sha256()
        self._read = self._written = 0

    def begin(self) -> None:
        self.abandon()  # what an earlier try left
        self._files.close(self._files.create(self._path))

    def step(self) -> bool:
        """False: that was the end of the file."""
        with closing(_File(self._plain, self._files)) as plain:
            part = self._files.read(plain.handle, STEP_BYTES, self._read)
        frame = zstd.compress(part, options=_OPTIONS)
        self._digest.update(zstd.decompress(frame))  # what a reader will get
        with closing(_File(self._path, self._files)) as file:
            self._files.write(file.handle, (frame,), self._written)
            self._files.sync(file.handle)  # each step: the log never waits behind much of it
        self._read += len(part)
        self._written += len(frame)
        return len(part) == STEP_BYTES

    def finish(self) -> None:
        """Raises Corrupt if the plain file was damaged; it stays then."""
        if (self._digest.hexdigest(), self._read) != (self._meta.digest, self._meta.size_bytes):
            raise Corrupt(f"{self._plain} does not match its digest")
        self._files.sync_directory(self._path.parent)
        self._files.unlink_gradually(self._plain)
        self._files.sync_directory(self._path.parent)

    def abandon(self) -> None:
        discard_unfinished(self._plain, self._files)


def discard_unfinished(plain: Path, files: FileSystem) -> None:
    """Deletes a compressed file that counts for nothing. Raises OSError."""
    if files.exists(beside(plain)) and files.exists(plain):
        files.unlink(beside(plain))


def decompress(path: Path, files: FileSystem) -> Iterator[bytes]:
    """The plain file, in parts. Raises Corrupt, OSError."""
    with closing(_File(path, files)) as file, zstd.ZstdFile(file) as plain:
        try:
            while part := plain.read(CHUNK_BYTES):
                yield part
        except (zstd.ZstdError, EOFError) as error:
            raise Corrupt(f"{path} is damaged: {error}") from error


def matches(path: Path, meta: SnapshotMeta, files: FileSystem) -> bool:
    """Does it give the digest and size of `meta`? Raises OSError."""
    digest, size = hashlib.sha256(), 0
    try:
        for part in decompress(path, files):
            digest.update(part)
            size += len(part)
    except Corrupt:
        return False
    return (digest.hexdigest(), size) == (meta.digest, meta.size_bytes)


class _File:
    """An open file of a FileSystem, as ZstdFile reads one."""

    def __init__(self, path: Path, files: FileSystem) -> None:
        self.handle, self._files, self._offset = files.open(path), files, 0

    def read(self, size: int) -> bytes:
        data = self._files.read(self.handle, size, self._offset)
        self._offset += len(data)
        return data

    def seekable(self) -> bool:
        return False

    def seek(self, offset: int, /) -> int:
        raise io.UnsupportedOperation("it is read once, from its beginning")

    def close(self) -> None:
        self._files.close(self.handle)
