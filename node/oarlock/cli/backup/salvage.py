"""Finds the state and the log in a data directory, and turns their readable parts into a verified backup."""

from __future__ import annotations

import math
import tempfile
import time
from collections.abc import Container, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import lmdb
from lmdb.verify import VerifyError

from oarlock.base import system
from oarlock.cli.backup_check import inspect_backup
from oarlock.cli.output import CommandError
from oarlock.kv import KvMachine
from oarlock.kv import salvage as kv_salvage
from oarlock.kv.metadata import REVISIONS
from oarlock.machine.applied_metadata import StatePosition
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateOutOfSpace, UnknownEntry, WrongState
from oarlock.machine.file import meta_page
from oarlock.machine.integrity.salvage import CopyContent, Lose, salvage_state
from oarlock.machine.integrity.verify import StateReport
from oarlock.machine.interface import Inspector
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.startup.opened_log import continues_from, entries_after
from oarlock.storage.checkpoint_record import Checkpoint, read_checkpoint
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.recovery import scan
from oarlock.typed import salvage as typed_salvage
from oarlock.typed.restore import AnyMachine


def salvage_backup(source: Path, file: Path, lose: Lose) -> StateReport:
    """Salvages a data directory or a state file. Raises CommandError, and then creates no file."""
    try:
        with ExitStack() as cleanup:
            record = _lock_directory(source, cleanup) if source.is_dir() else None
            work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix=".salvage-", dir=file.parent)))
            backup = _build(source, record, work, lose)
            report = inspect_backup(backup)
            backup.chmod(0o600)
            with backup.open("rb") as written:
                system.sync(written.fileno())
            backup.rename(file)
            system.sync_directory(file.parent)
            return report
    except (WrongState, VerifyError, NewerFormat, UnknownEntry) as e:
        raise CommandError(f"{source} cannot be salvaged: {e}", reason="bad_backup") from None
    except (OSError, StateOutOfSpace, lmdb.Error) as e:
        raise CommandError(f"{source} cannot be salvaged: {e}", reason="file_error") from None


def _lock_directory(directory: Path, cleanup: ExitStack) -> Checkpoint:
    """Keeps a member from starting, and returns its checkpoint."""
    if (directory / "LOCK").exists():
        try:
            system.lock_file(cleanup.enter_context((directory / "LOCK").open("rb")).fileno())
        except BlockingIOError:
            raise CommandError(f"{directory} is in use: stop the member first", reason="file_error") from None
    if (record := read_checkpoint(directory / "state", RealFiles())) is None:
        raise WrongState("it has no checkpoint; name a member's data directory, or the file of a snapshot")
    return record


def _machine_of(name: str, trees: Container[str]) -> tuple[Inspector, CopyContent]:
    if name == KvMachine.name or REVISIONS in trees:
        return KvMachine(), kv_salvage.copy_content
    if not name:
        raise WrongState("the name of the state machine cannot be read; restore a backup instead")
    return AnyMachine(name), typed_salvage.copy_content


def _build(source: Path, record: Checkpoint | None, work: Path, lose: Lose) -> Path:
    state = work / "state.mdb"
    entries: Sequence[Entry] = ()
    if record is None:
        machine = salvage_state(source, b"", None, state, _machine_of, lose)
    else:
        known = StatePosition(record.index, record.term, record.time_ms, record.cluster_version)
        pages = meta_page.restored_pages(record.meta_page)
        machine = salvage_state(source / "state" / record.file, pages, known, state, _machine_of, lose)
        entries = _later_entries(source, record, lose)
    if not isinstance(machine, KvMachine):
        if count := sum(entry.kind == EntryKind.COMMANDS for entry in entries):
            lose("log", b"%d entries after the checkpoint cannot be applied without the class" % count)
        return state
    with closing(Environment.open(state, machine, read_ahead=True)) as environment:
        for entry in entries:
            job = environment.begin([entry])
            job.run(math.inf, time.monotonic)
            job.commit()
        environment.copy_to(backup := work / "backup.mdb")
    return backup


def _later_entries(directory: Path, record: Checkpoint, lose: Lose) -> Sequence[Entry]:
    """Returns all entries after the checkpoint, because any of them may have been acknowledged."""
    try:
        log = scan(directory / "wal", RealFiles(), record.index).recovered
        if continues_from(record, log):
            return entries_after(record, log.entries)
        why = "the log does not continue from the checkpoint"
    except (Corrupt, OSError) as e:
        why = str(e)
    lose("log", f"the entries after index {record.index} cannot be read: {why}".encode(errors="replace"))
    return ()
