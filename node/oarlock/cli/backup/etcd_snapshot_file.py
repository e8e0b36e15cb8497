"""Converts an etcd snapshot into a temporary backup file, for the commands that read backups."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from oarlock.cli.backup.download_target import exit_on_signals
from oarlock.cli.output import CommandError, print_note
from oarlock.cli.progress import progress_notes
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.errors import BeyondLimits, UnusableSnapshot, UnusableUsers
from oarlock.etcd_snapshot.import_warnings import import_warnings
from oarlock.etcd_snapshot.importer import ImportSummary, import_snapshot
from oarlock.etcd_snapshot.users import read_accounts
from oarlock.machine.errors import StateOutOfSpace

TESTED_VERSIONS = ("3.4.", "3.5.", "3.6.", "3.7.")


class EtcdSource(NamedTuple):
    """The etcd snapshot from which a backup was converted."""

    summary: ImportSummary
    users: int
    roles: int


@contextlib.contextmanager
def convert_to_backup(
    name: str, path: Path, prefix: str, *, with_users: bool = False
) -> Iterator[tuple[Path, EtcdSource]]:
    """Converts the etcd snapshot at `path` to a temporary Oarlock backup, which is deleted when the block exits.

    Yields the backup's path and a description of the snapshot. Raises CommandError or OSError.
    """
    with exit_on_signals(), tempfile.TemporaryDirectory(prefix="oarlock-") as directory:
        backup = Path(directory) / "backup.snapshot"
        source = _convert(name, path, backup, prefix, with_users=with_users)
        version, orphaned = source.summary.etcd_version, source.summary.orphaned_keys
        if version and not version.startswith(TESTED_VERSIONS):
            print_note(f"warning: the snapshot comes from etcd {version}, but only etcd 3.4 to 3.7 is supported")
        if orphaned:
            print_note(f"warning: keys whose lease is missing from the snapshot will never expire ({orphaned} found)")
        yield backup, source


def _convert(name: str, path: Path, backup: Path, prefix: str, *, with_users: bool) -> EtcdSource:
    try:
        with path.open("rb") as file:
            reader = SnapshotReader(file)
            summary = import_snapshot(reader, backup, prefix.encode(), progress_notes, with_users=with_users)
            for warning in import_warnings(reader, summary):
                print_note(f"warning: {warning}")
            try:
                read_accounts(reader)
            except UnusableUsers as e:
                print_note(f"warning: {e}")
            users, roles = (sum(1 for _ in reader.keys(name)) for name in (layout.USERS_BUCKET, layout.ROLES_BUCKET))
            return EtcdSource(summary, users, roles)
    except UnusableSnapshot as e:
        for line in e.listed if isinstance(e, BeyondLimits) else ():
            print_note(line)
        raise CommandError(f"{name}: {e}", reason="bad_backup") from None
    except StateOutOfSpace as e:
        reason = (
            f"{name} cannot be converted in {tempfile.gettempdir()} ({e}); set TMPDIR to a directory with more free"
            " space. The converted file can be several times as large as the snapshot"
        )
        raise CommandError(reason, reason="file_error") from None
