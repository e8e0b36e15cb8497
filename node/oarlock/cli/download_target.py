"""Where a download goes: looked at before anybody is asked for it.

* A file is replaced in one step, once its new content is whole. Until then what was there stays, whatever happens.
* What is no file (a pipe, a device, stdout) is written into, and stays what it is.
"""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import stat
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from oarlock import system
from oarlock.cli.output import USAGE, CommandError

STDOUT = 1
READER_SECONDS = 20.0
POLL_SECONDS = 0.1


@contextlib.contextmanager
def open_target(name: str) -> Iterator[BinaryIO]:
    """What to write into, for the target `name`; `-` is stdout. A file gets its new content when the block has ended
    without an error. Raises CommandError, also for an OSError in the block: only writing may raise one there."""
    if not os.path.basename(name):
        raise CommandError(f"{name!r} names no file", USAGE)
    try:
        before = _look(name)
        if before is not None and (name == "-" or not stat.S_ISREG(before.st_mode) or _is_stdout(before)):
            writing = _into(name, before)
        else:
            writing = _replacing(Path(os.path.realpath(name)), before)
        with writing as out:
            yield out
    except OSError as e:
        raise CommandError(f"{name} cannot be written: {e.strerror}", reason="file_error") from None


def _look(name: str) -> os.stat_result | None:
    """What is there now, behind all links; None for nothing."""
    try:
        return os.fstat(STDOUT) if name == "-" else os.stat(name)
    except FileNotFoundError:
        return None


def _is_stdout(found: os.stat_result) -> bool:
    """`/dev/stdout` is the file that the shell has opened; another one in its place would not be."""
    with contextlib.suppress(OSError):
        return os.path.samestat(found, os.fstat(STDOUT))
    return False


@contextlib.contextmanager
def _into(name: str, found: os.stat_result) -> Iterator[BinaryIO]:
    if stat.S_ISDIR(found.st_mode):
        raise CommandError(f"{name} is a directory: name a file in it", reason="file_error")
    if stat.S_ISBLK(found.st_mode):
        raise CommandError(f"{name} is a disk, which would be overwritten: name a file", reason="file_error")
    if name == "-" or _is_stdout(found):
        descriptor = os.dup(STDOUT)
    elif stat.S_ISFIFO(found.st_mode):
        descriptor = _open_pipe(name)
    else:
        descriptor = os.open(name, os.O_WRONLY)
    with open(descriptor, "wb") as out:
        if out.isatty():
            raise CommandError("a terminal can show no snapshot: name a file, or redirect stdout", USAGE)
        yield out


def _open_pipe(name: str) -> int:
    """Waits a while for a reader, not for ever: it may have ended."""
    deadline = time.monotonic() + READER_SECONDS
    while True:
        try:
            descriptor = os.open(name, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as e:
            if e.errno != errno.ENXIO:
                raise
            if time.monotonic() >= deadline:
                why = f"{name} is a pipe that nobody reads: start its reader first"
                raise CommandError(why, reason="file_error") from None
            time.sleep(POLL_SECONDS)
            continue
        os.set_blocking(descriptor, True)
        return descriptor


@contextlib.contextmanager
def _replacing(path: Path, before: os.stat_result | None) -> Iterator[BinaryIO]:
    """A new file beside `path`, which takes its name at the end, or goes."""
    with _ended_by_exceptions():
        try:
            descriptor, partial = tempfile.mkstemp(prefix="oarlock-", suffix=".part", dir=path.parent)  # ours alone
        except OSError as e:
            raise CommandError(
                f"a file cannot be created in {path.parent}: {e.strerror}", reason="file_error"
            ) from None
        try:
            with open(descriptor, "wb") as out:
                yield out
                out.flush()
                if before is not None:
                    _keep_rights(descriptor, before)
                system.sync(descriptor)
            os.replace(partial, path)
        except BaseException:
            with contextlib.suppress(OSError):
                os.unlink(partial)
            raise
    with contextlib.suppress(OSError):  # some network file systems cannot
        system.sync_directory(path.parent)


def _keep_rights(descriptor: int, before: os.stat_result) -> None:
    """Those of the file that is replaced, if it can be given to the same owner and group; else it stays ours alone."""
    with contextlib.suppress(PermissionError):
        os.fchown(descriptor, before.st_uid, before.st_gid)
        os.fchmod(descriptor, stat.S_IMODE(before.st_mode))


@contextlib.contextmanager
def _ended_by_exceptions() -> Iterator[None]:
    """SIGTERM and SIGHUP end the process in an orderly way, as Ctrl-C does, unless whoever started it ignores them."""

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
