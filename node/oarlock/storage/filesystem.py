"""Defines the file system interface of the storage layer, and implements it with real files.

All storage I/O goes through this interface, so that the production code can also run on a simulated disk.

Invariants:
* A write either completes or raises OSError.
* File contents are durable only after `sync` returns, and file names only after `sync_directory` returns.
* Only opening and reading are retried, because they write nothing that could be lost. Opening is retried for as long as
  the kernel is out of file descriptors or memory.
"""

import contextlib
import errno
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import ClassVar, Protocol

from oarlock.base import system
from oarlock.base.event_logging import log
from oarlock.base.unreadable_blocks import read_at, read_or_zeros

CHUNK_BYTES = 1024 * 1024
WRITE_BYTES = 64 << 10
"""When a file is filled with zeros in advance, each write has this size.

This size matters for files that later receive small writes. The Linux page cache stores a file in chunks, and each
chunk is as large as the write that created it. A later write or sync processes a whole chunk, even if only a few bytes
changed. With writes of 1 MiB instead of this size, each later sync takes 50% longer.
"""
FREE_BYTES = 4 << 20  # The number of bytes that are freed in one step when a large file is deleted.
# The time limit for deleting a file in steps. After this time, the rest of the file is freed in one step. The limit
# exists because the deletion may be delaying a shutdown, a transfer, or a write to a full disk.
FREE_SECONDS = 2.0
FREE_SECONDS_BYTES = 256 << 20  # A larger file gets proportionally more time.
_NO_FILE = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM))  # The process or the host cannot open more files.
_NO_FILE_SECONDS = 0.1  # The delay between attempts to open a file.


class FileSystem(Protocol):
    """The file operations that storage needs.

    Handles are integers. Offsets, lengths and sizes are in bytes. Every method can raise OSError.
    """

    def create(self, path: Path) -> int:
        """Creates an empty file with mode 0600 for reading and writing. Raises FileExistsError if it exists."""
        ...

    def open(self, path: Path) -> int:
        """Opens an existing file for reading and writing."""
        ...

    def lock(self, path: Path) -> int:
        """Creates or opens `path`, and locks the file until the handle is closed.

        Raises BlockingIOError if the file is already locked.
        """
        ...

    def close(self, handle: int) -> None: ...

    def read(self, handle: int, length: int, offset: int) -> bytes:
        """Returns `length` bytes from `offset`. The result is shorter only at the end of the file.

        UnreadableBlock is the only OSError that shows damage to the file.
        """
        ...

    def write(self, handle: int, buffers: Sequence[bytes], offset: int) -> None: ...

    def write_durably(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Writes the buffers and makes them durable.

        The target byte range must already be allocated, and all earlier changes to the file must already be synced.

        After an error, it is unknown which bytes reached the disk, so a retry must write all of the data again.
        """
        ...

    def allocate(self, handle: int, length: int) -> None:
        """Allocates disk space for `length` bytes, which read as zeros."""
        ...

    def truncate(self, handle: int, length: int) -> None: ...

    def sync(self, handle: int) -> None:
        """Makes the contents and the size of the file durable."""
        ...

    def write_back(self, handle: int, length: int, offset: int) -> None:
        """Starts writing `length` bytes at `offset` to disk, so that a later `sync` is faster.

        This does not make the data durable.
        """
        ...

    def size(self, handle: int) -> int: ...

    def inode(self, handle: int) -> int:
        """Returns a number that stays the same for a file, and that most likely differs for a copy of it."""
        ...

    def has_name(self, handle: int, path: Path) -> bool:
        """Returns False if the open file has been deleted, moved away from `path`, or replaced by another file."""
        ...

    def exists(self, path: Path) -> bool:
        """Raises OSError if the answer is unknown, so that an I/O error is never mistaken for a lost file."""
        ...

    def is_directory(self, path: Path) -> bool: ...

    def mkdir(self, path: Path) -> None:
        """Creates one directory with mode 0700. Does nothing if it already exists."""
        ...

    def listdir(self, path: Path) -> list[str]:
        """Returns the names in the directory in sorted order."""
        ...

    def rename(self, old: Path, new: Path) -> None:
        """Renames atomically, within a directory or between directories. An existing file at `new` is replaced."""
        ...

    def unlink(self, path: Path) -> None: ...

    def unlink_gradually(self, path: Path) -> None:
        """Deletes a large file in steps. This is slower than `unlink`, but lets log writes proceed in the meantime."""
        ...

    def rmdir(self, path: Path) -> None: ...

    def sync_directory(self, path: Path) -> None:
        """Makes the creation, renaming and removal of entries in the directory `path` durable.

        The contents of files and subdirectories are not synced.
        """
        ...

    def free_bytes(self, path: Path) -> int: ...


class RealFiles:
    """Implements FileSystem with the operating system's files."""

    pause: ClassVar[Callable[[float], None]] = time.sleep
    _paths: ClassVar[dict[int, Path]] = {}  # by handle; the kernel reuses the numbers, which limits the size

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
        return read_at(handle, self._paths[handle], length, offset)

    write = staticmethod(system.write)
    write_durably = staticmethod(system.write_durably)
    write_back = staticmethod(system.start_writeback)
    allocate = staticmethod(system.allocate)

    def truncate(self, handle: int, length: int) -> None:
        os.ftruncate(handle, length)

    def sync(self, handle: int) -> None:
        if not system.sync_data(handle):
            why = "the file system rejects F_FULLFSYNC, so writes could be lost in a power failure; use a local disk"
            raise OSError(errno.EOPNOTSUPP, why)

    def size(self, handle: int) -> int:
        return os.fstat(handle).st_size

    def inode(self, handle: int) -> int:
        return os.fstat(handle).st_ino

    def has_name(self, handle: int, path: Path) -> bool:
        try:
            return os.path.samestat(os.fstat(handle), path.stat())
        except FileNotFoundError, NotADirectoryError:
            return False

    def exists(self, path: Path) -> bool:
        try:
            os.lstat(path)
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def is_directory(self, path: Path) -> bool:
        return path.is_dir()

    def mkdir(self, path: Path) -> None:
        with contextlib.suppress(FileExistsError):
            os.mkdir(path, 0o700)

    def listdir(self, path: Path) -> list[str]:
        return sorted(self._retry_open(path, lambda: os.listdir(path)))

    def rename(self, old: Path, new: Path) -> None:
        os.rename(old, new)

    def unlink(self, path: Path) -> None:
        os.unlink(path)

    def unlink_gradually(self, path: Path) -> None:
        # On a file system that discards freed blocks, freeing 400 MB in one step blocks every sync for 0.4 s.
        try:
            handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError:
            os.unlink(path)
            return
        try:
            os.unlink(path)
            with contextlib.suppress(OSError):  # Closing the handle frees the remaining blocks.
                if self.size(handle) > FREE_BYTES and _is_last_reference(handle):
                    self.sync_directory(path.parent)  # Otherwise a power failure could bring back a truncated file.
                    self._shrink(handle)
        finally:
            os.close(handle)

    def _shrink(self, handle: int) -> None:
        """Frees a deleted file's space in steps.

        After each step, the method pauses for as long as the step took, so that other writes can proceed.
        """
        deadline = time.monotonic() + FREE_SECONDS * max(1, self.size(handle) / FREE_SECONDS_BYTES)
        for size in reversed(range(0, self.size(handle), FREE_BYTES)):
            started_at = time.monotonic()
            if started_at >= deadline:
                return
            self.truncate(handle, size)
            type(self).pause(time.monotonic() - started_at)

    def rmdir(self, path: Path) -> None:
        os.rmdir(path)

    def sync_directory(self, path: Path) -> None:
        system.sync_directory(path, self._open)

    def free_bytes(self, path: Path) -> int:
        stat = os.statvfs(path)
        return stat.f_bavail * stat.f_frsize

    def _open(self, path: Path, flags: int) -> int:
        handle = self._retry_open(path, lambda: os.open(path, flags | os.O_CLOEXEC, 0o600))
        self._paths[handle] = path
        return handle

    def _retry_open[T](self, path: Path, operation: Callable[[], T]) -> T:
        has_warned = False
        while True:
            try:
                return operation()
            except OSError as error:
                if error.errno not in _NO_FILE:
                    raise
                if not has_warned:
                    log.warning(
                        "open_files_exhausted",
                        path=str(path),
                        why=error.strerror,
                        effect="the disk operation waits until the file can be opened",
                    )
                    has_warned = True
            type(self).pause(_NO_FILE_SECONDS)


def _is_last_reference(handle: int) -> bool:
    """Returns True if the file has been deleted, and nothing but `handle` still has it open or mapped.

    Returns False if the operating system cannot tell.
    """
    return not os.fstat(handle).st_nlink and system.is_only_handle(handle)


def read_file(files: FileSystem, path: Path) -> bytes:
    """Returns the entire contents of a file that has a checksum. Raises FileNotFoundError or another OSError.

    An unreadable block is returned as zeros, so it has the same effect as any other damage.
    """
    handle = files.open(path)
    try:
        return read_or_zeros(partial(files.read, handle), set(), files.size(handle), 0)
    finally:
        files.close(handle)


def write_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Creates `path` with `data` and syncs it. The file's name is not durable until its directory is synced."""
    handle = files.create(path)
    try:
        files.write(handle, (data,), 0)
        files.sync(handle)
    finally:
        files.close(handle)


def replace_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Replaces the contents of `path` atomically and durably, by syncing and renaming a temporary file."""
    temporary = path.with_name(path.name + ".tmp")
    if files.exists(temporary):  # A crash left this file behind. It is never read.
        files.unlink(temporary)
    write_file(files, temporary, data)
    files.rename(temporary, path)
    files.sync_directory(path.parent)


def remove_tree(files: FileSystem, path: Path) -> None:
    """Removes a file or a directory tree. The removal is not durable until the parent directory is synced."""
    if not files.is_directory(path):
        files.unlink_gradually(path)
        return
    for name in files.listdir(path):
        remove_tree(files, path / name)
    files.rmdir(path)
