"""Turns the readable parts of a data directory or a state file into a verified backup.

Each attempt copies one source (see salvage_sources.py), and applies the readable log entries that continue it. The
attempt that loses the least becomes the backup. See safety rule 51 (damage never spreads).

Invariants:
* No entry after a lost entry is applied, because its result may depend on the lost entry.
* If the backup may lack a revision that clients have seen, it cannot be restored without a revision jump.

Details of safety rule 51 (damage never spreads):

* An offline salvage reports every way in which its backup can differ from the acknowledged state. It never silently
  substitutes an older version, drops a lease or disables authentication. It uses a record from an unreachable page only
  if the digest confirms it, applies no entry after a lost one, and tracks entries that use lost data.
"""

import math
import shutil
import tempfile
import time
from collections.abc import Container, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

import lmdb
import msgspec
from msgspec.structs import replace

from oarlock.archive.machines import machine_named
from oarlock.base import system
from oarlock.cli.backup.salvage_sources import (
    FILES,
    Source,
    last_applied_index,
    open_pages,
    sources_in_directory,
    sources_in_file,
)
from oarlock.cli.backup_check import inspect_backup
from oarlock.cli.output import CommandError
from oarlock.kv import KvMachine
from oarlock.kv import salvage as kv_salvage
from oarlock.kv.metadata import REVISIONS
from oarlock.kv.salvage_replay import ReplayDoubts, written_keys
from oarlock.machine import applied_metadata
from oarlock.machine.applied_metadata import StatePosition
from oarlock.machine.auth.tokens import AuthState, RevokeToken, decode_change, reset_access
from oarlock.machine.command import Command, decode_batch
from oarlock.machine.environment import Environment
from oarlock.machine.errors import NewerState, StateOutOfSpace, UnknownEntry, WrongState
from oarlock.machine.integrity.salvage import (
    CopyContent,
    KnownState,
    Loss,
    Losses,
    doubt_access,
    hash_of,
    salvage_state,
)
from oarlock.machine.integrity.verify import StateReport
from oarlock.machine.interface import StateMachine, Trees
from oarlock.raft.types import Configuration, Entry, EntryKind, SnapshotMeta
from oarlock.storage.checkpoint_record import Checkpoint, read_checkpoint
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.filesystem import read_file
from oarlock.storage.identity import decode_identity
from oarlock.storage.salvage import ReadableLog
from oarlock.storage.snapshots import readable_metas
from oarlock.typed import salvage as typed_salvage

_WHAT_TO_TRY = (
    "Name the data directory of another member, a `quarantine-N` directory inside a data directory, or a damaged"
    " backup. Otherwise, restore a backup or an archive"
)
_LOWER_COSTS = {Loss.PAGE: 0, Loss.REBUILT: 0.1, Loss.UNLEASED: 0.2, Loss.UNCERTAIN: 0.5}
_MAY_HIDE_REVISIONS = (Loss.LOG, Loss.CLUSTER, Loss.CHECKPOINT, Loss.REVISION, Loss.UNNAMED, Loss.UNKNOWN)


class Salvaged(NamedTuple):
    report: StateReport
    losses: Losses
    origin: str  # This describes the source and the log entries that were used.


class _Attempt(NamedTuple):
    source: Source
    machine: StateMachine
    losses: Losses
    keys: int
    entries: range  # the indexes of the applied entries, which are empty and follow the source if there are none

    @property
    def applied(self) -> int:
        return self.entries.stop - 1

    def cost(self, last_index: int, most_keys: int) -> float:
        """Estimates how many keys are lost or wrong. A missing log entry counts as one key."""
        count = self.losses.count
        lines = sum(count(kind) * _LOWER_COSTS.get(kind, 1) for kind in Loss)
        unnamed = most_keys - self.keys if count(Loss.UNNAMED, Loss.UNKNOWN) else 0
        return last_index - self.applied + lines + unnamed + (self.keys / 2 if count(Loss.UNKNOWN) else 0)


def salvage_backup(source: Path, file: Path) -> Salvaged:
    """Salvages a data directory or a state file. Raises CommandError, and then creates no file."""
    try:
        with ExitStack() as cleanup:
            _lock_directory(source, cleanup)
            work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix=".salvage-", dir=file.parent)))
            backup, salvaged = _Salvage(source, work).run()
            backup.chmod(0o600)
            with backup.open("rb") as written:
                system.sync(written.fileno())
            backup.rename(file)
            system.sync_directory(file.parent)
            return salvaged
    except (WrongState, NewerFormat, UnknownEntry) as e:
        raise CommandError(f"{source} cannot be salvaged: {e}", reason="bad_backup") from None
    except (OSError, StateOutOfSpace, lmdb.Error) as e:
        raise CommandError(f"{source} cannot be salvaged: {e}", reason="file_error") from None


def _lock_directory(directory: Path, cleanup: ExitStack) -> None:
    """Keeps a member from starting."""
    if (directory / "LOCK").exists():
        try:
            system.lock_file(cleanup.enter_context((directory / "LOCK").open("rb")).fileno())
        except BlockingIOError:
            raise CommandError(f"{directory} is in use: stop the member first", reason="file_error") from None


def _commands_of(entry: Entry) -> Sequence[Command]:
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):  # Applying the entry reports this.
        return decode_batch(entry.data).commands if entry.kind == EntryKind.COMMANDS else ()
    return ()


def _may_change_access(command: Command, access: AuthState) -> bool:
    """A revocation of an absent token changes nothing, from any sender. The operator logs one before each restart."""
    if not command.of_access:
        return False
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):  # The command may be a `UserCommand`.
        change = decode_change(command.payload)
        return not isinstance(change, RevokeToken) or change.name in access.tokens
    return True


class _Replay:
    """Applies entries whether or not they are known to be committed, because any of them may have been acknowledged."""

    def __init__(self, environment: Environment, losses: Losses) -> None:
        self._environment, self._losses = environment, losses
        self._doubts = ReplayDoubts(losses) if isinstance(environment.machine, KvMachine) else None

    def apply(self, entry: Entry) -> bool:
        """Returns False if the entry is for a custom state machine and cannot be applied. Raises UnknownEntry."""
        environment, losses, doubts = self._environment, self._losses, self._doubts
        commands, revision = _commands_of(entry), environment.revision
        if doubts is not None:
            with environment.reader() as trees:
                doubts.examine(trees, commands)
        elif entry.kind in (EntryKind.COMMANDS, EntryKind.MACHINE):
            needs_class = environment.cluster_version < environment.machine.executes_since
            if needs_class or losses.count(Loss.RECORD, Loss.AUTHENTICATION):  # Every execution could then conflict.
                return False
        if losses.count(Loss.RECORD) and any(_may_change_access(one, environment.access) for one in commands):
            doubt_access(losses)  # A lost token may have revoked another token.
        job = environment.begin([entry])
        job.run(math.inf, time.monotonic)
        (results,) = job.commit()
        if doubts is not None:
            doubts.settle(commands, results, range(revision + 1, environment.revision + 1))
        return True


class _Salvage:
    def __init__(self, path: Path, work: Path) -> None:
        self._path, self._work, self._state = path, work, work / "attempt" / "state.mdb"
        self._log = log = ReadableLog(path / "wal", FILES)
        self._record = record = read_checkpoint(path / "state", FILES)
        bases: list[SnapshotMeta | Checkpoint] = [
            *readable_metas(path / "snapshots", FILES),
            *([record] if record is not None else []),
        ]
        self._last_index = max([log.last_index, last_applied_index(path), *(base.index for base in bases)])
        placed = [*(base.placed for base in bases), *([log.placed] if log.placed is not None else [])]
        self._configuration = max(placed, key=lambda one: one.index).configuration if placed else Configuration()
        is_final = record is not None and record.is_final and record.index == self._last_index
        self._has_lost_end = path.is_dir() and not is_final and (log.has_lost_end or log.last_index < self._last_index)
        self._machine_name = ""  # the last name that was readable

    def run(self) -> tuple[Path, Salvaged]:
        """Returns the backup, which is in the work directory. Only one attempt occupies the disk at a time."""
        if self._path.is_dir():
            sources = sources_in_directory(self._path, self._record, self._log, self._work)
            failure = "it has no state file, snapshot or log with readable data"
        else:
            sources, failure = sources_in_file(self._path), "it is not an LMDB file, or has no readable data"
        attempts, last = list[_Attempt](), None
        for source in sources:
            try:
                last = self._attempt(source)
            except NewerState:
                raise
            except WrongState as error:
                failure, last = str(error), None
            if last is not None:
                attempts.append(last)
                self._last_index = max(self._last_index, last.applied)
                if not self._has_lost_end and not last.cost(self._last_index, last.keys):
                    break
        if not attempts:
            raise WrongState(f"{failure}. {_WHAT_TO_TRY}")
        most_keys = max(attempt.keys for attempt in attempts)
        best = min(attempts, key=lambda one: (one.cost(self._last_index, most_keys), -one.applied, -one.keys))
        if best is not last:
            self._attempt(best.source)
        return self._finish(best)

    def _machine_of(self, name: str, trees: Container[str]) -> tuple[StateMachine, CopyContent]:
        """If the name is lost, the key-value store is assumed. The data of any other state machine gives it no keys."""
        self._machine_name = KvMachine.name if REVISIONS in trees else name or self._machine_name
        machine = machine_named(self._machine_name or KvMachine.name)
        return machine, kv_salvage.copy_content if isinstance(machine, KvMachine) else typed_salvage.copy_content

    def _attempt(self, source: Source) -> _Attempt | None:
        """Leaves the salvaged state in the work directory. Returns None if it has no data. Raises WrongState."""
        shutil.rmtree(self._state.parent, ignore_errors=True)
        self._state.parent.mkdir()
        losses, is_new = Losses(), source.known == KnownState(StatePosition())
        if is_new:
            machine, _ = self._machine_of("", ())
        else:
            with open_pages(source) as pages:
                machine = salvage_state(pages, source.root, source.known, self._state, self._machine_of, losses)
        with closing(Environment.open(self._state, machine, read_ahead=True)) as environment:
            start, replay, is_confirmed = environment.applied, _Replay(environment, losses), source.is_synced
            is_confirmed |= self._is_at_checkpoint(environment)
            try:
                entries = self._log.entries_after(start.index, start.term, start.time_ms)
                for entry in entries if start.index or is_new else ():
                    if not replay.apply(entry):
                        break
                    is_confirmed |= self._is_at_checkpoint(environment)
            except UnknownEntry:
                if self._machine_name:
                    raise
                return None
            with environment.reader() as trees:
                keys = machine.verify_content(trees, b"").keys
            attempt = _Attempt(source, machine, losses, keys, range(start.index + 1, environment.applied.index + 1))
        is_partial = attempt.applied < self._last_index or losses.count(Loss.UNNAMED, Loss.UNKNOWN, Loss.REVISION)
        if not keys and (is_partial or not attempt.applied or not self._machine_name):
            return None
        if not is_confirmed:
            losses.add(Loss.CHECKPOINT, "no checkpoint confirms this state, so a power failure may have left it wrong")
        return attempt

    def _is_at_checkpoint(self, environment: Environment) -> bool:
        """Returns True if the state has the index and the hash of the checkpoint, which proves that it is right."""
        if self._record is None or environment.applied.index != self._record.index:
            return False
        with environment.write_offline() as (own, trees):
            return hash_of(trees, own.state, environment.machine, self._record.placed) == self._record.state_hash

    def _finish(self, attempt: _Attempt) -> tuple[Path, Salvaged]:
        losses, backup = attempt.losses, self._work / "backup.mdb"
        with closing(Environment.open(self._state, attempt.machine, read_ahead=True)) as environment:
            with environment.write_offline() as (own, trees):
                self._report_member(attempt)
                later_commands = self._report_log(attempt, trees)
                if isinstance(attempt.machine, KvMachine):
                    kv_salvage.discard_history(trees)
                position = applied_metadata.read_position(trees.txn, own.state)
                if not position.index:  # A backup needs a position, although a restore replaces it.
                    applied_metadata.write_position(trees.txn, own.state, replace(position, index=1))
                if losses.count(Loss.AUTHENTICATION):
                    reset_access(trees.txn, own.state, attempt.applied or 1, on=True)
                if losses.count(*_MAY_HIDE_REVISIONS):
                    seen = applied_metadata.read_archived_revision(trees.txn, own.state) or 0
                    seen = max(seen, environment.revision + later_commands)
                    applied_metadata.write_archived_revision(trees.txn, own.state, seen)
            environment.copy_to(backup)
        origin = attempt.source.description
        if attempt.entries:
            origin += f" and the log entries {attempt.entries.start} to {attempt.applied}"
        return backup, Salvaged(inspect_backup(backup), losses, origin)

    def _report_log(self, attempt: _Attempt, trees: Trees) -> int:
        """Reports the entries that the backup lacks, and returns the number of commands in the readable ones."""
        first, count = attempt.applied + 1, 0
        if first <= self._last_index:
            attempt.losses.add(Loss.LOG, f"entry {first} cannot be applied, so all changes from there on are missing")
        elif self._has_lost_end:
            attempt.losses.add(Loss.LOG, f"the end of the log is lost, so changes from entry {first} on may be missing")
        for stretch in self._log.stretches():
            for commands in map(
                _commands_of, self._log.entries(max(first, stretch.start)) if first < stretch.stop else ()
            ):
                count += len(commands)
                for key in written_keys(trees, commands) if isinstance(attempt.machine, KvMachine) else ():
                    attempt.losses.add(Loss.OUTDATED, key)
        return count

    def _report_member(self, attempt: _Attempt) -> None:
        configuration, losses = self._configuration, attempt.losses
        if len(configuration.members) > 1:
            losses.add(Loss.CLUSTER, "the cluster has other members, which may have acknowledged later writes")
            if (first := max(self._log.committed + 1, attempt.entries.start)) <= attempt.applied:
                losses.add(
                    Loss.CLUSTER, f"the cluster may have discarded the entries from {first} on, which were applied"
                )
        with suppress(Corrupt, FileNotFoundError, NotADirectoryError):
            if decode_identity(read_file(FILES, self._path / "identity")).diverged is not None:
                losses.add(Loss.UNKNOWN, "this member's state differed from the majority's, so any part may be wrong")
