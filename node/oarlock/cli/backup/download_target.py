"""Opens the destination of a download. The destination is checked before any request is sent.

* A regular file is replaced atomically once its new content is complete. After any failure, the old content remains.
* A replacement never exposes data: an encrypted file is not replaced, and other users get no access to the new file.
* Any other destination, such as a pipe, a device or stdout, is written to directly and is never replaced.
"""

import contextlib
import errno
import io
import os
import signal
import stat
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from oarlock.base import system
from oarlock.cli.output import USAGE, CommandError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

STDOUT = 1
READER_SECONDS = 20.0
POLL_SECONDS = 0.1
WRITEBACK_BYTES = 1 << 20
AGE_HEADERS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED FILE-----")


@contextlib.contextmanager
def open_target(name: str) -> Iterator[BinaryIO]:
    """Yields a stream for writing to `name` (`-` for stdout). A file is replaced only if the block succeeds.

    If the stream writes a file that can be read back, its `name` is that file's path. Otherwise, it is a number.

    Raises CommandError. Any OSError in the block is reported as a failure to write to `name`, so the block must not
    raise OSError for other reasons.
    """
    if not os.path.basename(name):
        raise CommandError(f"{name!r} is not a file name", USAGE)
    try:
        before = _stat_target(name)
        if before is not None and (name == "-" or not stat.S_ISREG(before.st_mode) or _is_stdout(before)):
            writing = _write_in_place(name, before)
        elif before is not None and _is_encrypted(name):
            raise CommandError(
                f"{name} is encrypted, and would be replaced with unencrypted data: write to '-' and pipe the output to"
                " age, or name a different file",
                reason="file_error",
            )
        else:
            writing = _replace_atomically(Path(os.path.realpath(name)), before)
        with writing as out:
            yield out
    except OSError as e:
        raise CommandError(f"{name} cannot be written: {e.strerror}", reason="file_error") from None


def _stat_target(name: str) -> os.stat_result | None:
    """Returns the `stat` result of the output file `name`, or None if it does not exist. Follows symbolic links."""
    try:
        return os.fstat(STDOUT) if name == "-" else os.stat(name)
    except FileNotFoundError:
        return None


def _is_encrypted(name: str) -> bool:
    with contextlib.suppress(OSError), open(name, "rb") as file:
        return file.read(max(map(len, AGE_HEADERS))).startswith(AGE_HEADERS)
    return False


def _is_stdout(status: os.stat_result) -> bool:
    """Returns True if stdout is redirected to this file.

    Such a file must not be replaced, because stdout would still refer to the old file.
    """
    with contextlib.suppress(OSError):
        return os.path.samestat(status, os.fstat(STDOUT))
    return False


@contextlib.contextmanager
def _write_in_place(name: str, status: os.stat_result) -> Iterator[BinaryIO]:
    if stat.S_ISDIR(status.st_mode):
        raise CommandError(f"{name} is a directory: name a file in it", reason="file_error")
    if stat.S_ISBLK(status.st_mode):
        raise CommandError(f"{name} is a block device, which would be overwritten: name a file", reason="file_error")
    if name == "-" or _is_stdout(status):
        descriptor = os.dup(STDOUT)
    elif stat.S_ISFIFO(status.st_mode):
        descriptor = _open_pipe(name)
    else:
        descriptor = os.open(name, os.O_WRONLY)
    with open(descriptor, "wb") as out:
        if out.isatty():
            raise CommandError("cannot write a snapshot to a terminal: name a file, or redirect stdout", USAGE)
        yield out


def _open_pipe(name: str) -> int:
    """Opens a named pipe. Waits at most READER_SECONDS for a reader, because the intended reader may have exited."""
    deadline = time.monotonic() + READER_SECONDS
    while True:
        try:
            descriptor = os.open(name, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as e:
            if e.errno != errno.ENXIO:
                raise
            if time.monotonic() >= deadline:
                reason = f"{name} is a pipe without a reader: start the reader first"
                raise CommandError(reason, reason="file_error") from None
            time.sleep(POLL_SECONDS)
            continue
        os.set_blocking(descriptor, True)
        return descriptor


class _WritebackFile(io.FileIO):
    """A file whose data goes to disk while it is being written.

    Otherwise, the final sync could write gigabytes at once, which stalls a member on the same disk for seconds.
    """

    _dirty_bytes = 0

    def write(self, data: ReadableBuffer, /) -> int:
        written = super().write(data)
        self._dirty_bytes += written
        if self._dirty_bytes >= WRITEBACK_BYTES:
            system.start_writeback(self.fileno(), length=0, offset=0)  # A length of 0 means the whole file.
            self._dirty_bytes = 0
        return written


@contextlib.contextmanager
def _replace_atomically(path: Path, before: os.stat_result | None) -> Iterator[BinaryIO]:
    """Yields a temporary file next to `path`. The file is renamed to `path` on success, and deleted on failure."""
    with exit_on_signals():
        try:
            descriptor, partial = tempfile.mkstemp(prefix="oarlock-", suffix=".part", dir=path.parent)  # mode 0600
        except OSError as e:
            raise CommandError(
                f"a file cannot be created in {path.parent}: {e.strerror}", reason="file_error"
            ) from None
        try:
            with io.BufferedWriter(_WritebackFile(partial, "wb", opener=lambda *_: descriptor)) as out:
                yield out
                out.flush()
                if before is not None:
                    _copy_permissions(descriptor, before)
                system.sync(descriptor)
            os.replace(partial, path)
        except BaseException:
            with contextlib.suppress(OSError):
                os.unlink(partial)
            raise
    with contextlib.suppress(OSError):  # Some network file systems cannot sync a directory.
        system.sync_directory(path.parent)


def _copy_permissions(descriptor: int, before: os.stat_result) -> None:
    """Gives the new file the owner, group and mode of the file that it replaces, without any access for other users.

    If this process lacks the permission to set the owner or the group, the new file stays readable only by its owner.
    """
    with contextlib.suppress(PermissionError):
        os.fchown(descriptor, before.st_uid, before.st_gid)
        os.fchmod(descriptor, stat.S_IMODE(before.st_mode) & ~stat.S_IRWXO)


@contextlib.contextmanager
def exit_on_signals() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP raise SystemExit so that cleanup runs. An ignored signal stays ignored."""

    def end(number: int, frame: object) -> None:
        sys.exit(128 + number)

    changed = [n for n in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(n) is signal.SIG_DFL]
    for number in changed:
        signal.signal(number, end)
    try:
        yield
    finally:
        for number in changed:
            signal.signal(number, signal.SIG_DFL)
