"""Compares a rebuilt state with the state that it replaces. See safety rule 51 (damage never spreads).

Unnoticed damage can change the result of an entry, so an intact state may lack a write that a client saw succeed.

Invariants:
* A mark of the previous state is durable before that state is deleted, and until the comparison has ended.
* One atomic write removes the marks, raises the alarm and requests the revision jump. It precedes the first checkpoint
  of the rebuilt state.
"""

import math
from collections.abc import Sequence

from msgspec.structs import replace

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.raft.log import batch_of
from oarlock.raft.types import Configuration, Entry, NodeId
from oarlock.runtime.state.applier import JOB_BYTES
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.repair_record import RepairRecord, StateMark

DIVERGED = "this member's damaged state gave different results than the other members' states"


def mark_of(state: Environment | Checkpoint) -> StateMark:
    if isinstance(state, Checkpoint):
        return StateMark(state.index, state.term, state.state_hash)
    return StateMark(state.applied.index, state.applied.term, state.state_hash, state.revision)


def describe_difference(mark: StateMark, rebuilt: StateMark) -> str:
    """Returns "" if the two states are equal, or if they are at different log indexes."""
    has_other_revision = mark.revision not in (0, rebuilt.revision)
    if mark.index != rebuilt.index or (mark.state_hash == rebuilt.state_hash and not has_other_revision):
        return ""
    revisions = f", and has revision {rebuilt.revision} instead of {mark.revision}" if has_other_revision else ""
    return f"the repaired state at log index {mark.index} differs from the state that clients saw{revisions}"


def is_sole_voter(node_id: NodeId, configuration: Configuration) -> bool:
    return configuration.voter_ids == (node_id,)


def add_mark(directory: DataDirectory, mark: StateMark) -> None:
    """Blocks, and raises OSError."""
    directory.update_repair(lambda record: record.with_mark(mark))


def drop_marks(directory: DataDirectory) -> None:
    """Blocks, and raises OSError."""
    directory.update_repair(lambda record: replace(record, marks=()))


def raise_alarm(directory: DataDirectory, why: str, *, jump_from: int | None = None, damaged_file: str = "") -> None:
    """Ends the comparison with an alarm. With `jump_from`, it also requests a jump. Blocks, and raises OSError."""

    def change(record: RepairRecord) -> RepairRecord:
        record = replace(record, marks=(), alarm=why)
        if jump_from is None:
            return record
        return replace(record, jump_from=max(jump_from, record.jump_from or 0), damaged_file=damaged_file)

    directory.update_repair(change)
    log.error(
        "repair_changed_results",
        why=why,
        effect="acknowledged writes may have been undone, and rejected writes may have been applied",
        remedy="check the data of your applications, and then run `oarlock member clear-alarm`",
    )


def clear_alarm(directory: DataDirectory) -> bool:
    """Returns whether an alarm was raised. A pending jump stays pending. Blocks, and raises OSError."""
    return bool(directory.update_repair(lambda record: replace(record, alarm="")).alarm)


def compare_at_startup(
    directory: DataDirectory, state: Environment, entries: Sequence[Entry], *, is_rebuilt: bool
) -> None:
    """Applies the log up to each mark, and compares the states. Blocks.

    A reused state file may still have the damage, so only a rebuilt state can confirm the marks.
    """
    marks = directory.repair.marks
    for mark in marks:
        offset = mark.index - entries[0].index if entries else -1
        if 0 <= offset < len(entries) and entries[offset].term == mark.term:  # Only then are the entries committed.
            try:
                apply_until(state, entries, mark.index)
            except DAMAGE_ERRORS:
                return  # The running member finds the damage again, and its repair makes the comparison.
        if why := describe_difference(mark, mark_of(state)):
            highest = max(mark.revision for mark in marks)
            raise_alarm(directory, why, jump_from=highest, damaged_file="" if is_rebuilt else state.path.name)
            return
    if is_rebuilt:
        drop_marks(directory)


def apply_until(state: Environment, entries: Sequence[Entry], index: int) -> None:
    """Applies the entries up to `index`. Blocks, and raises the errors of an apply job."""
    while (applied := state.applied.index) < index:
        job = state.begin(batch_of(entries, applied + 1 - entries[0].index, JOB_BYTES)[: index - applied])
        job.run(math.inf, float)
        job.commit()
        while state.maintain(math.inf, float):  # Otherwise, the file would grow by the whole log.
            pass
