"""The file system, as far as storage uses it. Every byte that storage keeps goes through here, so that a simulated
disk can stand below the real code.

Rules of this module: a write is whole or raises OSError; nothing is durable before `sync` (contents) and
`sync_directory` (names) have returned; nothing here retries, but for opening a file: as long as the kernel has none to
spare, it waits, since nothing has been written then that could be lost.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Protocol, TypeVar

from oarlock.logs import log

CHUNK_BYTES = 1024 * 1024
WRITE_BYTES = 64 << 10
"""Of one write to a file that small writes will change later. Linux caches a file in pieces as large as the writes that
made it, and each later write or sync goes through a whole piece: with 1 MiB, a sync takes half as long again."""
FREE_BYTES = 4 << 20  # of a large file that is deleted, in one step
FREE_SECONDS = 2.0  # then the rest goes at once: a stop, a transfer or a full disk may be waiting
_MAX_BUFFERS = 512  # below IOV_MAX (1024)
_NO_FILE = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOMEM))  # to spare, for this process or for all
_NO_FILE_SECONDS = 0.1  # between two tries

_libc = ctypes.CDLL(None)
_BEGIN_WRITING = 2  # SYNC_FILE_RANGE_WRITE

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
    """The operating system's files (Linux)."""

    pause: ClassVar[Callable[[float], None]] = time.sleep

    def create(self, path: Path) -> int:
        return self._open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)

    def open(self, path: Path) -> int:
        return self._open(path, os.O_RDWR)

    def lock(self, path: Path) -> int:
        handle = self._open(path, os.O_RDWR | os.O_CREAT)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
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

    def write(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        self._write(handle, buffers, offset, 0)

    def write_durably(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        # One call, not a write and a sync: between the two, a thread would wait for the interpreter's lock.
        if len(buffers) <= _MAX_BUFFERS:
            try:
                self._write(handle, buffers, offset, os.RWF_DSYNC)
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:
                    raise
            else:
                return
        self._write(handle, buffers, offset, 0)
        os.fdatasync(handle)

    def _write(self, handle: int, buffers: Sequence[bytes], offset: int, flags: int) -> None:
        for start in range(0, len(buffers), _MAX_BUFFERS):
            group = buffers[start : start + _MAX_BUFFERS]
            want = sum(map(len, group))
            done = os.pwritev(handle, group, offset, flags)
            if done < want:  # signals, quotas and the 2 GiB limit of the kernel cut a write short
                rest = memoryview(b"".join(group))
                while done < want:
                    done += os.pwritev(handle, [rest[done:]], offset + done, flags)
            offset += want

    def allocate(self, handle: int, length: int) -> None:
        os.posix_fallocate(handle, 0, length)

    def truncate(self, handle: int, length: int) -> None:
        os.ftruncate(handle, length)

    def sync(self, handle: int) -> None:
        os.fdatasync(handle)

    def write_back(self, handle: int, length: int, offset: int) -> None:
        # A hint: the next `sync` reports what fails. posix_fadvise would also drop the pages that are clean already.
        _libc.sync_file_range(handle, ctypes.c_int64(offset), ctypes.c_int64(length), _BEGIN_WRITING)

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
        handle = self._open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)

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
    """False if the file still has a hard link. Raises OSError if somebody else has opened or mapped it: Linux refuses
    a write lease then."""
    if os.fstat(handle).st_nlink:
        return False
    fcntl.fcntl(handle, fcntl.F_SETSIG, signal.SIGURG)  # for a lease that somebody breaks: SIGIO would end the process
    fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return True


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
