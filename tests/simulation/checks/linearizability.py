"""Checks the linearizability of short single-key histories by exhaustive search, independently of the ledger.

A revision that no client received matches any revision, which avoids false alarms. An undecided search is a failure. If
a write has an unknown outcome and no read returned its value, the value is erased. Such writes then become
interchangeable, which keeps the search small.
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace
from tests.support.load.linearizability import ILLEGAL, Decision, Operation, Verdict, linearizable

from oarlock.kv.commands import Delete, Put, decode_operation, result_number
from oarlock.machine.command import Status

if TYPE_CHECKING:
    from tests.simulation.operations import Operation as ClientOperation

    from oarlock.kv.reads.query import KeyValue
    from oarlock.machine.command import Result

MAX_OPERATIONS = 40  # Keys with more operations are not checked.
MAX_STEPS = 300_000


class KeyState(NamedTuple):
    """A key's state. `revision` is None where the write's response was lost."""

    value: bytes | None = None
    version: int = 0
    revision: int | None = 0


ABSENT = KeyState()


class KeyOperation(NamedTuple):
    """An operation's input and output. The search treats equal values as interchangeable."""

    write: Put | Delete | None  # None: a read
    known: Result | None = None  # the result of a write, if the client received it
    item: KeyValue | None = None  # what a read found


def step(state: KeyState, op: KeyOperation) -> KeyState | Verdict:
    asked, known = op.write, op.known
    if asked is None:
        return _read(state, op.item)
    holds = _holds(state, asked)
    if known is not None and known.status == Status.PRECONDITION:
        return ILLEGAL if holds is True else state
    if known is not None and known.status == Status.NOT_FOUND:
        return ILLEGAL if state.value is not None else state
    if holds is False:
        return ILLEGAL
    if isinstance(asked, Delete):
        return ILLEGAL if state.value is None else ABSENT
    version = state.version + 1
    if known is not None and result_number(known.body) != version:
        return ILLEGAL
    return KeyState(asked.value, version, known.revision if known is not None else None)


def _read(state: KeyState, item: KeyValue | None) -> KeyState | Verdict:
    if item is None:
        return ILLEGAL if state.value is not None else state
    same = (item.value, item.version) == (state.value, state.version)
    if not same or state.revision not in (None, item.mod_revision):
        return ILLEGAL
    return state._replace(revision=item.mod_revision)


def _holds(state: KeyState, asked: Put | Delete) -> bool | None:
    """Returns whether the write's precondition holds, or None if that depends on an unknown revision."""
    if isinstance(asked, Put) and asked.if_none_match:
        return state.value is None
    if asked.if_match is None:
        return True
    if state.value is None:
        return False
    return None if state.revision is None else state.revision == asked.if_match


def check_keys(done: Iterable[ClientOperation]) -> dict[bytes, Decision]:
    """Returns the result of the search for each key that has a short history."""
    histories: dict[bytes, list[ClientOperation]] = defaultdict(list)
    for op in done:
        if op.again or op.stale or op.pinned or op.kind not in ("put", "delete", "read"):
            continue
        if op.outcome == "acknowledged" or (op.kind != "read" and (op.outcome == "unknown" or op.tries > 1)):
            histories[op.key].append(op)
    return {
        key: linearizable(_operations(history), step, ABSENT, MAX_STEPS)
        for key, history in histories.items()
        if len(history) <= MAX_OPERATIONS
    }


def _operations(history: list[ClientOperation]) -> list[Operation[KeyOperation]]:
    found = {op.item.value for op in history if op.item is not None}
    operations = []
    for op in history:
        certain = op.outcome == "acknowledged"
        write = None
        if op.kind != "read":
            write = decode_operation(op.payload)
            assert isinstance(write, Put | Delete)
            if isinstance(write, Put) and not certain and write.value not in found:
                write = replace(write, value=b"")
        asked = KeyOperation(write, op.result if certain else None, op.item)
        operations.append(Operation(op.begin, op.end if certain else math.inf, asked))
    return operations
