"""Implements `oarlock snapshot export`, which converts a backup into a snapshot file that etcd can restore."""

import os
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Annotated, BinaryIO

import typer

from oarlock.cli.backup.backup_file import BackupFile, open_backup
from oarlock.cli.backup.download_target import open_target
from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note
from oarlock.cli.progress import progress_notes

if TYPE_CHECKING:  # Importing the state machine modules takes a third of a second.
    from oarlock.etcd_snapshot.export import ExportPlan

OPEN_WARNING = (
    "tokens are not exported, so an etcd that is restored from this file is open to every client; enable etcd's"
    " authentication or client certificates before you expose it"
)


def export(
    backup: Annotated[str, typer.Argument(help="Backup file to read, or '-' for stdin.", show_default=False)],
    file: Annotated[str, typer.Argument(help="File to write, or '-' for stdout.", show_default=False)],
    output: OutputOption = Output.TEXT,
) -> None:
    """Convert a backup into a snapshot file that etcd can restore.

    The file contains the keys, their history, the leases, the revision, the users and the roles. It contains no client
    tokens. The restored etcd is open to every client, unless authentication is enabled and the user root has the role
    root. The command needs no running cluster. An existing file is replaced only if the conversion succeeds.

    Examples:

      oarlock snapshot export backup.snapshot etcd.db

      oarlock snapshot save - | oarlock snapshot export - etcd.db
    """
    with suppress(OSError):
        if "-" not in (backup, file) and os.path.samefile(backup, file):
            raise CommandError(f"{file} is the backup itself and would be overwritten: name a different file", USAGE)
    with open_target(file) as out, open_backup(backup) as verified:
        plan = _convert(backup, verified, file, out)
    print_note(f"exported {plan.size_bytes} bytes to {file} (the store at revision {plan.revision})")
    for warning in (*_auth_warnings(verified), *plan.warnings):
        print_note(f"warning: {warning}")


def _auth_warnings(backup: BackupFile) -> list[str]:
    from oarlock.etcd_snapshot.users import is_enabled_in_export

    access = backup.report.access
    if not is_enabled_in_export(access):
        return [OPEN_WARNING]
    count = sum(not token.is_user for token in access.tokens.values())
    return [f"tokens are not exported ({count} found), so their clients need users in etcd"] if count else []


def _convert(name: str, backup: BackupFile, file: str, out: BinaryIO) -> ExportPlan:
    from oarlock.etcd_snapshot.export import export_chunks, plan_export
    from oarlock.kv import KvMachine
    from oarlock.machine.errors import StateOutOfSpace, WrongState

    if backup.etcd is not None:
        raise CommandError(f"{name} is already an etcd snapshot, so etcd can restore it directly", reason="bad_backup")
    if backup.report.machine != KvMachine.name:
        reason = (
            f"{name} is a backup of the custom state machine {backup.report.machine}, but only the key-value store can"
            " be exported to etcd"
        )
        raise CommandError(reason, reason="bad_backup")
    try:
        plan = plan_export(backup.path, progress_notes("measuring the snapshot"))
        with closing(export_chunks(backup.path, plan, progress_notes("writing the snapshot"))) as chunks:
            _write(chunks, file, out)
    except WrongState as e:
        raise CommandError(f"{name}: {e}", reason="bad_backup") from None
    except StateOutOfSpace as e:
        raise CommandError(f"{name} cannot be read: {e}", reason="file_error") from None
    return plan


def _write(chunks: Iterable[bytes], file: str, out: BinaryIO) -> None:
    for chunk in chunks:
        try:
            out.write(chunk)
        except OSError as e:  # `open_backup` would report this error as a failure to read the backup.
            raise CommandError(f"{file} cannot be written: {e.strerror}", reason="file_error") from None
