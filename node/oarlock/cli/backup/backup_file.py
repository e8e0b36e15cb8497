"""Opens a local backup file, verifies it, and reports what it contains.

The file is never modified. Input that is not a regular file, such as a pipe or stdin, is first copied to a temporary
file. An etcd snapshot is first converted into a temporary backup, and that backup is then used instead.
"""

import contextlib
import hashlib
import os
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from oarlock.cli.backup.download_target import exit_on_signals
from oarlock.cli.backup_check import inspect_backup
from oarlock.cli.inputs import stdin, stdin_is_terminal
from oarlock.cli.output import USAGE, CommandError, print_note
from oarlock.etcd_snapshot.bbolt_reader import is_bbolt

if TYPE_CHECKING:  # Importing the state machine modules takes a third of a second.
    from oarlock.cli.backup.etcd_snapshot_file import EtcdSource
    from oarlock.machine.integrity.verify import StateReport

HEAD_BYTES = 64
PIECE_BYTES = 1 << 20
LARGE_BYTES = 64 << 20  # For a larger file, the steps that cannot report their progress are announced.
LMDB_MAGIC = (0xBEEFC0DE).to_bytes(4, "little")  # Every backup contains these bytes within its first HEAD_BYTES.
ETCD_HINT = (
    ". To import from etcd, give the file that `etcdctl snapshot save` wrote, not an archive or a file from etcd's data"
    " directory"
)


class BackupFile(NamedTuple):
    path: Path
    size: int
    sha256: str
    report: StateReport
    etcd: EtcdSource | None = None
    has_verified_records: bool = True  # Otherwise, the report does not describe the content.


@contextlib.contextmanager
def open_backup(
    name: str, prefix: str = "", *, with_users: bool = False, receiver_verifies: bool = False
) -> Iterator[BackupFile]:
    """Verifies the whole backup at `name` (`-` for stdin) and yields it. Raises CommandError.

    The yielded path is valid until the block exits. `with_users` also converts the users of an etcd snapshot.

    `receiver_verifies` means that the file only goes to a member, which checks its digest and all its records. The
    state machine's records in a large file are then not read here.
    """
    try:
        with as_file(name) as source, _as_backup(name, source, prefix, with_users=with_users) as (path, etcd):
            # Inspect before hashing, because the first page is enough to reject a file that is not a backup.
            only_pages = path.stat().st_size > LARGE_BYTES and receiver_verifies
            report = verify_backup(name, path, prefix, only_pages=only_pages)
            with path.open("rb") as file:
                digest = hashlib.file_digest(file, "sha256").hexdigest()
                size = file.tell()
            yield BackupFile(path, size, digest, report, etcd, has_verified_records=not only_pages)
    except OSError as e:
        raise CommandError(f"{name} cannot be read: {e.strerror or e}", reason="file_error") from None


@contextlib.contextmanager
def _as_backup(name: str, path: Path, prefix: str, *, with_users: bool) -> Iterator[tuple[Path, EtcdSource | None]]:
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    if not is_bbolt(head):
        if LMDB_MAGIC in head and path.stat().st_size > LARGE_BYTES:
            print_note("verifying the backup")
        yield path, None
        return
    from oarlock.cli.backup.etcd_snapshot_file import convert_to_backup

    with convert_to_backup(name, path, prefix, with_users=with_users) as (backup, source):
        if backup.stat().st_size > LARGE_BYTES:
            print_note("verifying the converted data")
        yield backup, source


def verify_backup(name: str, path: Path, prefix: str, *, only_pages: bool = False) -> StateReport:
    """Verifies the backup at `path`, which messages call `name`. Raises CommandError or OSError."""
    from oarlock.machine.errors import CannotApply, CannotRestore, StateOutOfSpace, WrongState
    from oarlock.machine.integrity.verify import FOREIGN, Depth

    try:
        return inspect_backup(path, prefix.encode(), Depth.PAGES if only_pages else Depth.CONTENT)
    except (WrongState, CannotApply, CannotRestore) as e:
        raise CommandError(f"{name}: {e}{ETCD_HINT if str(e) == FOREIGN else ''}", reason="bad_backup") from None
    except StateOutOfSpace as e:
        raise CommandError(f"{name} cannot be read: {e}", reason="file_error") from None


@contextlib.contextmanager
def as_file(name: str) -> Iterator[Path]:
    """Yields a regular file with the content of `name` (`-` for stdin). Raises CommandError or OSError."""
    if name == "-":
        if stdin_is_terminal():
            raise CommandError("cannot read a backup from a terminal: name a file, or redirect stdin", USAGE)
        with _copy_to_temporary_file(stdin("the backup")) as path:
            yield path
    elif stat.S_ISREG(os.stat(name).st_mode):
        yield Path(name)
    else:
        with open(name, "rb") as source, _copy_to_temporary_file(source) as path:
            yield path


@contextlib.contextmanager
def _copy_to_temporary_file(source: BinaryIO) -> Iterator[Path]:
    """Copies a stream to a temporary file.

    If the first bytes show that the stream is neither a backup nor an etcd snapshot, the rest is not copied.
    `verify_backup` needs only those bytes to reject the file.
    """
    with exit_on_signals(), tempfile.NamedTemporaryFile(prefix="oarlock-") as file:
        head = source.read(HEAD_BYTES)
        file.write(head)
        while (LMDB_MAGIC in head or is_bbolt(head)) and (piece := source.read(PIECE_BYTES)):
            file.write(piece)
        file.flush()
        yield Path(file.name)
