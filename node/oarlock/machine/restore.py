"""From a backup to the first state of a new cluster (docs/rules.md, 35).

Rules of this module:
* The file is the caller's own copy, which counts for nothing until it is published: a crash leaves nothing to mend.
* All of it is read and checked before the first change.
* What the lost cluster may have given out after the backup never comes again: revisions, ETags, fencing tokens,
  numbers of commands.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

from oarlock.machine.applied_metadata import StatePosition, read_position, write_placed, write_position
from oarlock.machine.apply import OwnTrees
from oarlock.machine.auth import void_tokens
from oarlock.machine.environment import Environment, StateContent
from oarlock.machine.errors import CannotRestore
from oarlock.machine.idempotency import LIFETIME_MS
from oarlock.machine.interface import StateMachine, Trees
from oarlock.machine.verify import inspect
from oarlock.raft.types import Configuration, PlacedConfiguration

LEAP: Final = 1 << 40  # more changes than a lost tail can hold
A_SECOND: Final = 1 << 20  # more than there can be in one: a backup that is restored twice gives no number twice
MOST: Final = 1 << 53  # JSON numbers are exact below it


class RestoredState(NamedTuple):
    """`content` is what the snapshot covers. `content_hash` is equal to the backup's, for the same prefix."""

    content: StateContent
    revision: int
    keys: int
    content_hash: str
    access_at: int  # the entry that turned access rights on or off last: of this member's notes (rule 36)


def restore(
    path: Path,
    machine: StateMachine,
    configuration: Configuration,
    *,
    wall_seconds: float,
    keep_tokens: bool = False,
    prefix: bytes = b"",
) -> RestoredState:
    """Changes the file at `path`, which nobody has open, into the state that a new cluster of `configuration` begins
    with. Not synced. `wall_seconds`: Unix time.

    Access rights that were on stay on; the tokens are void, unless `keep_tokens`. With a `prefix`, only the keys that
    begin with it are restored.

    Idempotency records stay: what they answer for is in the state, and would be done twice. They go with a prefix, as
    what they answer for may have gone too, and where their time is over, or they would answer for new writes.

    Raises WrongState, CannotApply and CannotRestore before anything is changed; OutOfSpace, OSError.
    """
    before = inspect(path, machine, prefix)
    if prefix and not before.survey.keys:
        raise CannotRestore(f"no key in the backup begins with {prefix.decode(errors='backslashreplace')!r}")

    def later(number: int) -> int:
        first = max(number + LEAP, int(wall_seconds * A_SECOND))
        if first >= MOST:
            why = "the clock of this machine is wrong, or no revisions are left"
            raise CannotRestore(f"the new cluster would begin at revision {first}: {why}")
        return first

    later(before.head.revision)
    is_old = 0 < before.written_ms < wall_seconds * 1000 - LIFETIME_MS
    environment = Environment.open(path, machine)
    try:
        with environment.changing() as (own, trees):
            position, placed = _renew(
                own, trees, configuration, keep_tokens=keep_tokens, keep_records=not prefix and not is_old
            )
            machine.renew(trees, later, prefix)
        with environment.reader() as trees:
            revision, survey = machine.head(trees).revision, machine.survey(trees, b"")
        if survey != before.survey:
            raise AssertionError(f"{before.survey} became {survey}")
        if prefix:  # what was deleted takes as much room as before, in this file and in each member's copy of it
            smaller = path.with_name(path.name + ".smaller")
            smaller.unlink(missing_ok=True)
            environment.copy_to(smaller)
            smaller.replace(path)
    finally:
        environment.close()
        path.with_name(path.name + "-lock").unlink(missing_ok=True)
    return RestoredState(
        StateContent(position.applied, placed, position.cluster_version), revision, *survey, before.access.switched_at
    )


def _renew(
    own: OwnTrees, trees: Trees, configuration: Configuration, *, keep_tokens: bool, keep_records: bool
) -> tuple[StatePosition, PlacedConfiguration]:
    txn = trees.txn
    before = read_position(txn, own.state)
    index, term = before.index + 1, before.term + 1
    records = (before.records, before.records_digest)
    if not keep_records:
        records = StatePosition().records, StatePosition().records_digest
        txn.drop(own.records, delete=False)
        txn.drop(own.expiry, delete=False)
    if not keep_tokens:
        void_tokens(txn, own.state)
    position = StatePosition(index, term, before.time_ms, before.cluster_version, *records)
    placed = PlacedConfiguration(index, term, configuration)
    write_position(txn, own.state, position)
    write_placed(txn, own.state, placed)
    return position, placed
