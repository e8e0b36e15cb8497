"""Implements `oarlock machine check`, which rehearses the release of a state machine class on a copy of a backup."""

import contextlib
import dataclasses
import json
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.backup.backup_file import as_file, verify_backup
from oarlock.cli.backup.download_target import exit_on_signals
from oarlock.cli.machine.report import Report, format_report
from oarlock.cli.options import OutputOption
from oarlock.cli.output import FAILED, USAGE, CommandError, Output, print_result
from oarlock.cli.process.machine_loader import load


def check(
    file: Annotated[str, typer.Argument(help="Backup to check against, or '-' for stdin.", show_default=False)],
    machine: Annotated[
        str,
        typer.Option(
            envvar="OARLOCK_MACHINE", help="The new class, as MODULE:CLASS or FILE.py:CLASS.", show_default=False
        ),
    ],
    scratch_dir: Annotated[
        Path | None,
        typer.Option(
            help="Directory for the temporary copy of the backup.", exists=True, file_okay=False, show_default="TMPDIR"
        ),
    ] = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Check a new state machine class, and rehearse its migration on a copy of a backup.

    The command activates the class as a leader would, and then reads every row and checks every index. It needs no
    cluster, and does not change the backup. The exit code is 0 if the class passes, 1 if it fails, and 2 if the check
    could not run.

    A problem has one of these codes: `incompatible` (a member with this class would be Outdated), `activation_failed`,
    `unreadable_rows` or `index_mismatch` (usually a changed function without a new version). Its text can quote stored
    data. The copy needs the size of the backup plus the migration's changes, and the activation needs as much memory as
    on a leader.

    Examples:

      oarlock machine check backup.snapshot --machine bank.py:Bank

      oarlock snapshot save - | oarlock machine check - --machine bank:Bank --json
    """
    try:
        with contextlib.redirect_stdout(sys.stderr):  # A `print` in the user's code must not corrupt the result.
            report = _check(file, machine, scratch_dir)
    except CommandError as error:
        error.code = USAGE  # A script must be able to distinguish a bad backup from a bad class.
        raise
    except OSError as error:
        raise CommandError(f"{file} cannot be read: {error.strerror or error}", USAGE, reason="file_error") from None
    result = {"passed": not report.problems, **dataclasses.asdict(report)}
    print_result(json.dumps(result, indent=2) if output is Output.JSON else format_report(report))
    if report.problems:
        raise typer.Exit(FAILED)


def _check(file: str, machine_spec: str, scratch_dir: Path | None) -> Report:
    import lmdb

    from oarlock.cli.machine.rehearsal import rehearse
    from oarlock.kv import KvMachine
    from oarlock.machine.errors import StateOutOfSpace

    cls = load(machine_spec)
    with as_file(file) as path:
        backup = verify_backup(file, path, "")
        if backup.machine != cls.__name__:
            found = "the key-value store" if backup.machine == KvMachine.name else f"the class {backup.machine}"
            message = (
                f"{file} is a backup of {found}, not of {cls.__name__}; a class must keep its name in every version"
            )
            raise CommandError(message, reason="bad_backup")
        try:
            with exit_on_signals(), tempfile.TemporaryDirectory(prefix="oarlock-", dir=scratch_dir) as directory:
                copy = shutil.copyfile(path, Path(directory, "state.mdb"))
                return _run_in_thread(lambda: rehearse(cls, copy, backup.head.class_version))
        except (OSError, StateOutOfSpace, lmdb.Error) as error:
            message = f"the temporary copy of the backup cannot be written: {error}; choose a different --scratch-dir"
            raise CommandError(message, reason="file_error") from None


def _run_in_thread(work: Callable[[], Report]) -> Report:
    """Runs `work` outside the main thread, where the activation would mistake a signal for an error of user code."""
    result: Future[Report] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return result.result()
