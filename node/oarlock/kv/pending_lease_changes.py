"""What the commands that are committed but not applied yet may do to leases (rule 29, leases).

Applying can take many seconds, and keepalives cannot wait for it. The leader therefore answers them from the state that
it has applied, unless one of these commands may end or shorten the lease.

* Nothing is evaluated here: a command counts for every key that it names.
* A conditional write of the leader's own term does not count. Only this leader can acknowledge it, after applying it,
  so a keepalive may be ordered before it. Otherwise clients that compete for a key would delay its holder's keepalives.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final, TypeAlias

from oarlock.kv.commands import (
    CheckpointLeases,
    Delete,
    DeleteKeys,
    Enter,
    Fenced,
    Hold,
    Leave,
    Operation,
    Put,
    PutKey,
    RevokeLease,
    Txn,
    decode_operation,
    queue_key,
)
from oarlock.kv.leases import LeaseRecord, keys_of, token_of
from oarlock.machine import Trees

MAX_KEYS: Final = 16  # of a lease, among which one is looked for that no command removes


class SubjectKind(Enum):
    REVOKE = auto()  # of a lease
    REMAIN = auto()  # of a lease and its order; the value is the checkpointed time
    WRITE = auto()  # of a key; the value is its lease afterwards, or 0
    PREFIX = auto()  # deletion of a prefix
    LEAVE = auto()  # of a queue entry, by its token
    HOLD = auto()  # of a queue entry, by its token; the value is the new TTL


Subject: TypeAlias = tuple[SubjectKind, int] | tuple[SubjectKind, bytes] | tuple[SubjectKind, int, int]


class LeaseBacklog:
    def __init__(self) -> None:
        self._values: dict[Subject, dict[int, int]] = {}  # each value with its last log index, the newest last
        self._added: deque[tuple[int, Subject, int]] = deque()  # in the order of the log
        self._prefix_lengths: set[int] = set()

    def add(self, operation: Operation, index: int, term: int, *, own_term: bool) -> None:
        """Records a command of the entry at `index` and `term`. Raises what `decode_operation` raises."""
        for subject, value in _effects(operation, term, conditional=not own_term):
            values = self._values.setdefault(subject, {})
            values.pop(value, None)
            values[value] = index
            self._added.append((index, subject, value))
            if subject[0] is SubjectKind.PREFIX and isinstance(subject[1], bytes):
                self._prefix_lengths.add(len(subject[1]))

    def applied(self, applied_index: int) -> None:
        """Forgets the commands that the state now includes."""
        while self._added and self._added[0][0] <= applied_index:
            index, subject, value = self._added.popleft()
            values = self._values.get(subject, {})
            if values.get(value) == index:
                del values[value]
                if not values:
                    del self._values[subject]
        if not self._added:
            self._prefix_lengths.clear()

    def remaining_ms(self, lease: int, found: LeaseRecord) -> int:
        """Returns the checkpointed time that the lease will have when the backlog is applied, or 0."""
        return next(reversed(self._values.get((SubjectKind.REMAIN, lease, found.order), {})), found.remaining_ms)

    def may_end(self, trees: Trees, lease: int, found: LeaseRecord) -> bool:
        """Returns True if a command may end the lease or change its TTL."""
        if (SubjectKind.REVOKE, lease) in self._values:
            return True
        if not found.alone:
            return False
        keys = keys_of(trees, lease, MAX_KEYS)
        if any(self._differs((SubjectKind.HOLD, token_of(trees, lease, key)), found.ttl_ms) for key in keys):
            return True
        return all(self.may_remove(trees, lease, key) for key in keys)

    def may_remove(self, trees: Trees, lease: int, key: bytes) -> bool:
        """Returns True if a command may delete the key or detach it from the lease."""
        return (
            self._differs((SubjectKind.WRITE, key), lease)
            or (SubjectKind.LEAVE, token_of(trees, lease, key)) in self._values
            or any((SubjectKind.PREFIX, key[:length]) in self._values for length in self._prefix_lengths)
        )

    def _differs(self, subject: Subject, value: int) -> bool:
        return any(other != value for other in self._values.get(subject, ()))


def _effects(operation: Operation, term: int, *, conditional: bool) -> Iterator[tuple[Subject, int]]:
    """`conditional`: include the writes that depend on a condition."""
    match operation:
        case Put() if conditional or (operation.if_match is None and not operation.if_none_match):
            yield (SubjectKind.WRITE, operation.key), 0
        case Delete() if conditional or operation.if_match is None:
            yield (SubjectKind.WRITE, operation.key), 0
        case Txn() if conditional or not operation.compares:
            for step in operation.then + (operation.otherwise if operation.compares else ()):
                if isinstance(step, Txn):
                    yield from _effects(step, term, conditional=conditional)
                elif isinstance(step, PutKey):
                    yield (SubjectKind.WRITE, step.key), step.lease
                elif isinstance(step, DeleteKeys):
                    yield (SubjectKind.PREFIX if step.prefix else SubjectKind.WRITE, step.key), 0
        case RevokeLease() if operation.term in (0, term):
            yield (SubjectKind.REVOKE, operation.lease), 0
        case CheckpointLeases() if operation.term == term:
            for lease, order, remaining_ms in operation.remaining:
                yield (SubjectKind.REMAIN, lease, order), remaining_ms
        case Enter():
            yield (SubjectKind.WRITE, queue_key(operation.name, operation.lease)), operation.lease
        case Hold() if operation.ttl_ms:
            yield (SubjectKind.HOLD, operation.token), operation.ttl_ms
        case Leave() if operation.token:
            yield (SubjectKind.LEAVE, operation.token), 0
        case Fenced():
            yield from _effects(decode_operation(operation.payload), term, conditional=conditional)
