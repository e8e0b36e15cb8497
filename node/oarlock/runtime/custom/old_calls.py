"""Checks that executing the logged commands again reproduces the state that this member had before it stopped.

Until the cluster version `StateMachine.executes_since` is active, the log of a custom state machine holds command
calls, which every member executes. They are known as legacy calls. Rebuilding the state runs these calls again
with the member's current state machine class. If the code of a command has changed, the replay could silently change
acknowledged results. During crash recovery, `check_replay` therefore compares a trial replay with the previous state.

Invariants (safety rule 40, execution on the leader):
* The previous state file is used only for the comparison. It is never modified, and never becomes the member's state.
* A damaged state file never prevents a start. A difference between the file and the replayed state is an error only if
  the file's digests prove that the file is undamaged.
* All functions in this module perform blocking I/O.
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from oarlock.machine import applied_metadata
from oarlock.machine.environment import Environment
from oarlock.machine.errors import CannotApply, WrongState
from oarlock.machine.integrity.verify import StateReport, inspect
from oarlock.machine.interface import ContentSummary, StateMachine, StateSummary, Trees
from oarlock.raft.types import Entry, EntryKind, SnapshotMeta
from oarlock.storage.checkpoint_record import Checkpoint

JOB_ENTRIES = 256


def activation_index(machine: StateMachine, entries: Sequence[Entry]) -> int | None:
    """Returns the index of the entry that activates the cluster version in which only the leader executes commands.

    Returns None if that entry is not in `entries`.
    """
    raises = (entry for entry in entries if entry.kind == EntryKind.VERSION)
    # A cluster that skips a release goes directly to a later version.
    return next((e.index for e in raises if msgspec.msgpack.decode(e.data) >= machine.executes_since), None)


def has_legacy_calls(
    machine: StateMachine, snapshot: Checkpoint | SnapshotMeta | None, entries: Sequence[Entry]
) -> bool:
    """Returns True if replaying `entries` on top of `snapshot` may execute the user's commands or migrations again."""
    if (snapshot.cluster_version if snapshot is not None else 0) >= machine.executes_since:
        return False
    end = activation_index(machine, entries)
    kinds = {entry.kind for entry in entries if end is None or entry.index < end}
    return EntryKind.MACHINE in kinds or (snapshot is not None and EntryKind.COMMANDS in kinds)


def verified_state(path: Path, machine: StateMachine, entries: Sequence[Entry]) -> StateReport | None:
    """Inspects the state file at `path`, and returns a `StateReport` that describes its contents.

    Returns None if the file is missing or damaged, or if its last applied entry is not in `entries`. Raises OSError if
    the file cannot be read, because the caller would otherwise delete it without a comparison.
    """
    try:
        report = inspect(path, _AnyVersion(machine))
    except WrongState, FileNotFoundError:
        return None
    position = report.position
    is_in_log = any((entry.index, entry.term) == (position.index, position.term) for entry in entries)
    return report if is_in_log else None


def check_replay(replay: Environment, entries: Sequence[Entry], before: StateReport, path: Path) -> bool:
    """Replays `entries` into the temporary state `replay`, and compares the result with the member's previous state.

    `before` describes the previous state, and was read from `path`. The replay stops at the index of that state.

    Returns True if the states are equal. Returns False if they differ in a way that damage to the file can explain.
    Raises CannotApply if the replayed commands have different effects than they had originally. Also raises
    UnknownEntry and StateOutOfSpace.
    """
    index = before.position.index
    while (applied := replay.applied.index) < index:
        start = applied + 1 - entries[0].index
        job = replay.begin(entries[start : start + min(JOB_ENTRIES, index - applied)])
        job.run(1.0, lambda: 0.0)  # This clock never advances, so the job runs to completion.
        job.commit()
    placed = applied_metadata.configuration_digest(before.placed)
    if replay.state_hash == applied_metadata.state_hash(before.position, placed, before.head, before.access.hash_input):
        return True
    if not _contradicts(replay, before):
        return False
    name = replay.machine.name
    raise CannotApply(
        f"replaying the log up to index {index} with the current class {name} does not reproduce this member's previous"
        " state. Results that clients have already received would change. Either a command or a migration is not"
        " deterministic, or its code was changed without a new `version`. No data was changed. Start this member with"
        f" the earlier class {name} that wrote the log. Deploy the new code only after the member has logged"
        f" `old_calls_retired`. To accept the different state instead, delete the file {path} and restart this member"
    )


def _contradicts(replay: Environment, before: StateReport) -> bool:
    """Returns True if the replay proves that the commands now have different effects than they had originally.

    The proof is that the replayed state and the previous state have applied the same commands, but have different rows
    or results.

    Returns False if the two states differ in their applied index, class version or command count. Such a difference
    proves nothing, because no digest protects those values and the previous state file may be damaged. After a power
    loss, for example, the file can contain pages from several different transactions.

    There is one exception. If a migration failed in only one of the two states, the function ignores the command counts
    and still compares the rows and results.
    """
    with replay.reader() as trees:
        head, content = replay.machine.head(trees), replay.machine.verify_content(trees, b"")
    if replay.applied != before.position.applied or head.class_version != before.head.class_version:
        return False
    if head.commands != before.head.commands and head.has_failed_migration == before.head.has_failed_migration:
        return False
    return content != before.content or replay.idempotency_digest != before.position.records_digest


class _AnyVersion:
    """An `Inspector` that opens a state file even if the state machine class is incompatible with it.

    It skips the usual compatibility check, because the replay itself reports an incompatible class.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.name, self.version, self.trees = machine.name, machine.version, machine.trees
        self.tree_checks = machine.tree_checks

    def check(self, trees: Trees) -> None:
        """Skips the check that the state machine class is compatible with the stored state."""

    def head(self, trees: Trees) -> StateSummary:
        return self._machine.head(trees)

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return self._machine.verify_content(trees, prefix)
