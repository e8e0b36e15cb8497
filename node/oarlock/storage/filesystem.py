"""The file system, as far as storage uses it. Every byte that storage keeps goes through here, so that a simulated
disk can stand below the real code.

Rules of this module: a write is whole or raises OSError; nothing is durable before `sync` (contents) and
`sync_directory` (names) have returned; nothing here retries, but for opening a file: as long as the kernel has none to
spare, it waits, since nothing has been written then that could be lost.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Protocol, TypeVar

from oarlock import system
from oarlock.event_logging import log

CHUNK_BYTES = 1024 * 1024
WRITE_BYTES = 64 << 10
"""Of one write to a file that small writes will change later. Linux caches a file in pieces as large as the writes that
made it, and each later write or sync goes through a whole piece: with 1 MiB, a sync takes half as long again."""
FREE_BYTES = 4 << 20  # of a large file that is deleted, in one step
FREE_SECONDS = 2.0  # then the rest goes at once: a stop, a transfer or a full disk may be waiting
_NO_FILE = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM))  # to spare, for this process or for all
_NO_FILE_SECONDS = 0.1  # between two tries

T = TypeVar("T")


class FileSystem(Protocol):
    """Handles are integers. Every method may raise OSError; offsets, lengths and sizes are bytes."""

    def create(self, path: Path) -> int:
        """Make a new empty file, mode 0600, for reading and writing; FileExistsError if there is one."""
        ...

    def open(self, path: Path) -> int:
        """Open an existing file for reading and writing."""
        ...

    def lock(self, path: Path) -> int:
        """Make or open `path` and take its lock until closed; BlockingIOError if another holds it."""
        ...

    def close(self, handle: int) -> None: ...

    def read(self, handle: int, length: int, offset: int) -> bytes:
        """`length` bytes from `offset`, fewer only at the end of the file."""
        ...

    def write(self, handle: int, buffers: Sequence[bytes], offset: int) -> None: ...

    def write_durably(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """`write`, durable when it returns. The file must have that space, and nothing else unsynced, already.

        An error says nothing about what reached the disk: whoever goes on must write all of it anew.
        """
        ...

    def allocate(self, handle: int, length: int) -> None:
        """Give the file real space for `length` bytes, which read as zeros."""
        ...

    def truncate(self, handle: int, length: int) -> None: ...

    def sync(self, handle: int) -> None:
        """Contents and size of the file are durable when this returns."""
        ...

    def write_back(self, handle: int, length: int, offset: int) -> None:
        """Begin to write that part of the file to the disk, so that `sync` has less to do. Nothing is durable by it."""
        ...

    def size(self, handle: int) -> int: ...

    def exists(self, path: Path) -> bool: ...

    def is_directory(self, path: Path) -> bool: ...

    def mkdir(self, path: Path) -> None:
        """Make one directory, mode 0700; nothing if it is there."""
        ...

    def listdir(self, path: Path) -> list[str]:
        """Names, sorted."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Atomic, within one directory or between two; replaces a file."""
        ...

    def unlink(self, path: Path) -> None: ...

    def unlink_gradually(self, path: Path) -> None:
        """The same for a large file. It takes longer, and the disk serves the log meanwhile."""
        ...

    def rmdir(self, path: Path) -> None: ...

    def sync_directory(self, path: Path) -> None:
        """Names made, renamed or removed directly in `path` are durable when this returns."""
        ...

    def free_bytes(self, path: Path) -> int: ...


class RealFiles:
    """The operating system's files."""

    pause: ClassVar[Callable[[float], None]] = time.sleep
    _warned_of_weak_sync = False

    def create(self, path: Path) -> int:
        return self._open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)

    def open(self, path: Path) -> int:
        return self._open(path, os.O_RDWR)

    def lock(self, path: Path) -> int:
        handle = self._open(path, os.O_RDWR | os.O_CREAT)
        try:
            system.lock_file(handle)
        except OSError:
            os.close(handle)
            raise
        return handle

    def close(self, handle: int) -> None:
        os.close(handle)

    def read(self, handle: int, length: int, offset: int) -> bytes:
        first = os.pread(handle, length, offset)
        if len(first) == length or not first:
            return first
        parts, got = [first], len(first)
        while got < length and (part := os.pread(handle, length - got, offset + got)):
            parts.append(part)
            got += len(part)
        return b"".join(parts)

    write = staticmethod(system.write)
    write_durably = staticmethod(system.write_durably)
    write_back = staticmethod(system.start_writeback)
    allocate = staticmethod(system.allocate)

    def truncate(self, handle: int, length: int) -> None:
        os.ftruncate(handle, length)

    def sync(self, handle: int) -> None:
        if not system.sync_data(handle) and not self._warned_of_weak_sync:
            self._warned_of_weak_sync = True
            log.warning(
                "full_sync_unsupported",
                why="the file system of the data directory rejects F_FULLFSYNC, so fsync is used instead",
                effect="a power failure can lose acknowledged writes",
                remedy="move the data directory to a local disk",
            )

    def size(self, handle: int) -> int:
        return os.fstat(handle).st_size

    def exists(self, path: Path) -> bool:
        return os.path.lexists(path)

    def is_directory(self, path: Path) -> bool:
        return path.is_dir()

    def mkdir(self, path: Path) -> None:
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)

    def listdir(self, path: Path) -> list[str]:
        return sorted(self._patiently(path, lambda: os.listdir(path)))

    def rename(self, old: Path, new: Path) -> None:
        os.rename(old, new)

    def unlink(self, path: Path) -> None:
        os.unlink(path)

    def unlink_gradually(self, path: Path) -> None:
        # To free 400 MB at once stops every sync for 0.4 s where the file system discards what it frees.
        try:
            handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError:
            os.unlink(path)
            return
        try:
            os.unlink(path)
            with contextlib.suppress(OSError):  # closing frees the rest
                if self.size(handle) > FREE_BYTES and _is_ours_alone(handle):
                    self.sync_directory(path.parent)  # or a power loss could bring the name back, with half a file
                    self._shrink(handle)
        finally:
            os.close(handle)

    def _shrink(self, handle: int) -> None:
        """After each step the disk is left alone for as long as the step took."""
        end = time.monotonic() + FREE_SECONDS
        for size in reversed(range(0, self.size(handle), FREE_BYTES)):
            began = time.monotonic()
            if began >= end:
                return
            self.truncate(handle, size)
            type(self).pause(time.monotonic() - began)

    def rmdir(self, path: Path) -> None:
        os.rmdir(path)

    def sync_directory(self, path: Path) -> None:
        system.sync_directory(path, self._open)

    def free_bytes(self, path: Path) -> int:
        stat = os.statvfs(path)
        return stat.f_bavail * stat.f_frsize

    def _open(self, path: Path, flags: int) -> int:
        return self._patiently(path, lambda: os.open(path, flags | os.O_CLOEXEC, 0o600))

    def _patiently(self, path: Path, opened: Callable[[], T]) -> T:
        told = False
        while True:
            try:
                return opened()
            except OSError as error:
                if error.errno not in _NO_FILE:
                    raise
                if not told:
                    log.warning(
                        "open_files_exhausted", path=str(path), why=error.strerror, effect="storage waits for one"
                    )
                    told = True
            type(self).pause(_NO_FILE_SECONDS)


def _is_ours_alone(handle: int) -> bool:
    """Returns False if the file still has a hard link, or if it may be open or mapped elsewhere."""
    return not os.fstat(handle).st_nlink and system.is_only_handle(handle)


def read_file(files: FileSystem, path: Path) -> bytes:
    """The whole of a file. Raises FileNotFoundError, OSError."""
    handle = files.open(path)
    try:
        return files.read(handle, files.size(handle), 0)
    finally:
        files.close(handle)


def write_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Make `path` with exactly `data`, contents durable; the name is not, until its directory is synced."""
    handle = files.create(path)
    try:
        files.write(handle, (data,), 0)
        files.sync(handle)
    finally:
        files.close(handle)


def replace_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Replace `path` by `data` atomically and durably: temporary file, sync, rename, directory sync."""
    temporary = path.with_name(path.name + ".tmp")
    if files.exists(temporary):  # of a crash in here; never read
        files.unlink(temporary)
    write_file(files, temporary, data)
    files.rename(temporary, path)
    files.sync_directory(path.parent)


def remove_tree(files: FileSystem, path: Path) -> None:
    """Remove a file, or a directory with all it holds. Not durable before the parent is synced."""
    if not files.is_directory(path):
        files.unlink_gradually(path)
        return
    for name in files.listdir(path):
        remove_tree(files, path / name)
    files.rmdir(path)
