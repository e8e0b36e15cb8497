"""Keeps pieces of the log in temporary files, from which the next archiver continues if this one ends.

Small pieces share a file, which is deleted when all of its pieces are released. A file stays open and locked, so a job
that cleans TMPDIR does not affect a running archiver, and no other archiver adopts its files. The files are not synced,
and a checksum reveals the pieces that a power loss has damaged.

All methods block, and may be called from any thread.
"""

import errno
import os
import stat
import struct
import tempfile
import threading
import weakref
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.base import system

FILE_BYTES = 32 << 20
_HEADER = struct.Struct("<III")  # the sizes of the label and the data, and the CRC-32 of both


class _File:
    def __init__(self, descriptor: int, path: Path) -> None:
        weakref.finalize(self, os.close, descriptor)  # A thread that still reads the file keeps it open.
        self.descriptor, self.path, self.size = descriptor, path, 0
        self.offsets: set[int] = set()  # of the pieces that are not released


class Stashed(NamedTuple):
    file: _File
    offset: int
    size: int
    label: str

    def read(self) -> bytes:
        """Raises OSError."""
        return os.pread(self.file.descriptor, self.size, self.offset)


class Stash:
    def __init__(self, directory: Path, name: str) -> None:
        """`name` tells these pieces from all others in `directory`, which may be shared with other users."""
        self._directory, self._prefix = directory, f"oarlock-archive-{name}-"
        self._lock = threading.Lock()
        self._files: list[_File] = []
        self._writable: _File | None = None
        self._count = 0  # The names of the files contain this number, which gives their order.

    def adopt(self) -> list[Stashed]:
        """Returns the intact pieces that ended archivers have left, oldest first. Skips the files it cannot use."""
        pieces: list[Stashed] = []
        with self._lock, suppress(OSError):
            for path in sorted(self._directory.glob(f"{self._prefix}{'[0-9]' * 12}-*")):
                with suppress(OSError):
                    file = _File(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK), path)
                    status = os.fstat(file.descriptor)
                    if stat.S_ISREG(status.st_mode) and status.st_uid == os.geteuid():
                        system.lock_file(file.descriptor)
                        found = list(_intact_pieces(file))
                        file.offsets = {piece.offset for piece in found}
                        self._files.append(file)
                        self._delete_if_unused(file)
                        self._count = int(path.name.removeprefix(self._prefix)[:12])
                        pieces += found
        return pieces

    def put(self, label: str, data: bytes) -> Stashed:
        """Raises OSError."""
        encoded = label.encode()
        head = _HEADER.pack(len(encoded), len(data), zlib.crc32(data, zlib.crc32(encoded))) + encoded
        with self._lock:
            file = self._writable
            if file is None or file.size >= FILE_BYTES or not os.fstat(file.descriptor).st_nlink:
                file = self._writable = self._create()
            try:
                if os.pwrite(file.descriptor, head + data, file.size) != len(head) + len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            except OSError:
                self._delete_if_unused(file)
                raise
            piece = Stashed(file, file.size + len(head), len(data), label)
            file.offsets.add(piece.offset)
            file.size = piece.offset + piece.size
            return piece

    def release(self, *pieces: Stashed) -> None:
        """Gives the pieces up. The next archiver may still find them, if they share a file with other pieces."""
        with self._lock:
            for piece in pieces:
                piece.file.offsets.discard(piece.offset)
                self._delete_if_unused(piece.file)

    def abandon(self) -> None:
        """Leaves the remaining pieces to the next archiver. This method does not block."""
        for file in list(self._files):
            with suppress(OSError):
                system.unlock_file(file.descriptor)

    def _create(self) -> _File:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._count += 1
        descriptor, path = tempfile.mkstemp(
            prefix=f"{self._prefix}{self._count:012}-", dir=self._directory
        )  # mode 0600
        file = _File(descriptor, Path(path))
        with suppress(OSError):  # Without locks, the file still works, but no archiver adopts it.
            system.lock_file(descriptor)
        self._files.append(file)
        return file

    def _delete_if_unused(self, file: _File) -> None:
        if not file.offsets and file in self._files:
            self._files.remove(file)
            if file is self._writable:
                self._writable = None
            with suppress(OSError):
                file.path.unlink()


def _intact_pieces(file: _File) -> Iterator[Stashed]:
    """Yields the pieces up to the first damage. Raises OSError."""
    offset, size = 0, os.fstat(file.descriptor).st_size
    while offset + _HEADER.size <= size:
        label_bytes, data_bytes, checksum = _HEADER.unpack(os.pread(file.descriptor, _HEADER.size, offset))
        start, offset = offset + _HEADER.size, offset + _HEADER.size + label_bytes + data_bytes
        if not data_bytes or offset > size:  # Zeros would have a valid checksum.
            return
        content = os.pread(file.descriptor, offset - start, start)
        if zlib.crc32(content) != checksum:
            return
        yield Stashed(file, start + label_bytes, data_bytes, content[:label_bytes].decode())
