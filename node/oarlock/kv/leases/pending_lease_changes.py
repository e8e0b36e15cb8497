"""Tracks how committed but unapplied commands may affect leases (safety rule 29, lease timing).

Applying these pending commands (the backlog) can take many seconds, and keepalives cannot wait that long. The leader
therefore uses its applied state to respond to a keepalive, unless a pending command may end or shorten the lease.

* This module does not evaluate a command's conditions. It assumes that a command affects every key that it names.
* As an exception, a conditional write is ignored if it was logged in the leader's own term. Only this leader can
  acknowledge such a write, and it does so only after applying the write. No client can have seen the write's result
  yet, so the keepalive can be treated as if it happened before the write. If these writes were not ignored, clients
  competing for a key would delay the keepalives of the key's holder.

Details of safety rule 29 (lease timing):

* Before it rejects a keepalive, the leader applies all committed entries, because one of them could grant the lease.
* A keepalive does not wait for permission changes of the leader's own term either. It does wait for the conditional
  writes and permission changes of earlier terms, which may have been acknowledged.
"""

from collections import deque
from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from oarlock.kv.commands import (
    CheckpointLeases,
    Delete,
    DeleteKeys,
    DeleteRange,
    Enter,
    Fenced,
    Hold,
    Leave,
    Operation,
    Put,
    PutKey,
    RangePut,
    RangeTxn,
    RevokeLease,
    StoreDeadlines,
    Txn,
    WriteBatch,
    decode_operation,
    queue_key,
)
from oarlock.kv.key_ranges import ONE_KEY, covering_prefix
from oarlock.kv.leases.leases import LeaseRecord, tokens_of
from oarlock.machine import Trees

MAX_KEYS: Final = 16  # `may_end` searches at most this many keys of a lease for a key that will survive the backlog.


class SubjectKind(Enum):
    REVOKE = auto()  # The revocation of a lease.
    CHECKPOINT = auto()  # A checkpoint of a lease with a given order. The value is the remaining TTL.
    WRITE = auto()  # A write to a key. The value is the key's lease ID after the write, or 0.
    PREFIX = auto()  # The deletion of a prefix, or of a range of keys that all have this prefix.
    LEAVE = auto()  # The removal of the queue entry with a given token.
    HOLD = auto()  # A Hold command for the queue entry with a given token. The value is the new TTL.


type Subject = tuple[SubjectKind, int] | tuple[SubjectKind, bytes] | tuple[SubjectKind, int, int]


class LeaseBacklog:
    def __init__(self) -> None:
        # For each subject, a map from each pending value to the last log index that sets it. The newest value is last.
        self._values: dict[Subject, dict[int, int]] = {}
        self._added: deque[tuple[int, Subject, int]] = deque()  # in log order
        self._prefix_lengths: set[int] = set()

    def add(self, operation: Operation, index: int, term: int, *, own_term: bool) -> None:
        """Records a command from the log entry at `index` and `term`. Raises any error from `decode_operation`."""
        for subject, value in _effects(operation, term, conditional=not own_term):
            values = self._values.setdefault(subject, {})
            values.pop(value, None)
            values[value] = index
            self._added.append((index, subject, value))
            if subject[0] is SubjectKind.PREFIX and isinstance(subject[1], bytes):
                self._prefix_lengths.add(len(subject[1]))

    def discard_applied(self, applied_index: int) -> None:
        """Discards the commands up to `applied_index`."""
        while self._added and self._added[0][0] <= applied_index:
            index, subject, value = self._added.popleft()
            values = self._values.get(subject, {})
            if values.get(value) == index:
                del values[value]
                if not values:
                    del self._values[subject]
        if not self._added:
            self._prefix_lengths.clear()

    def remaining_ms(self, lease: int, record: LeaseRecord) -> int:
        """Returns the remaining TTL that the lease's checkpoint will hold after all pending commands are applied.

        Returns 0 if the lease will have no checkpoint.
        """
        return next(reversed(self._values.get((SubjectKind.CHECKPOINT, lease, record.order), {})), record.remaining_ms)

    def changes_checkpoint(self, lease: int, order: int) -> bool:
        return (SubjectKind.CHECKPOINT, lease, order) in self._values

    def may_end(self, trees: Trees, lease: int, record: LeaseRecord) -> bool:
        """Returns True if a pending command may end the lease or change its TTL."""
        if (SubjectKind.REVOKE, lease) in self._values:
            return True
        if not record.single_key:
            return False
        tokens = tokens_of(trees, lease, MAX_KEYS)
        if any(self._differs((SubjectKind.HOLD, token), record.ttl_ms) for token in tokens.values()):
            return True
        return all(self.may_remove(lease, key, token) for key, token in tokens.items())

    def may_remove(self, lease: int, key: bytes, token: int) -> bool:
        """Returns True if a pending command may delete the key or detach it from the lease.

        `token` is the key's fencing token, or 0 if the key is not in a lock's queue.
        """
        return (
            self._differs((SubjectKind.WRITE, key), lease)
            or (SubjectKind.LEAVE, token) in self._values
            or any((SubjectKind.PREFIX, key[:length]) in self._values for length in self._prefix_lengths)
        )

    def _differs(self, subject: Subject, value: int) -> bool:
        return any(other != value for other in self._values.get(subject, ()))


def _effects(operation: Operation, term: int, *, conditional: bool) -> Iterator[tuple[Subject, int]]:
    """Yields the possible effects of a command. Conditional writes are included only if `conditional` is True."""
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
        case RangeTxn() if conditional or not operation.compares:
            yield from _range_effects(operation, term, conditional=conditional)
        case RevokeLease() if operation.term in (0, term):
            yield (SubjectKind.REVOKE, operation.lease), 0
        case CheckpointLeases() | StoreDeadlines() if operation.term == term:
            for lease, order, remaining_ms in operation.remaining:
                yield (SubjectKind.CHECKPOINT, lease, order), remaining_ms
        case Enter():
            yield (SubjectKind.WRITE, queue_key(operation.name, operation.lease)), operation.lease
        case Hold() if operation.ttl_ms:
            yield (SubjectKind.HOLD, operation.token), operation.ttl_ms
        case Leave() if operation.token:
            yield (SubjectKind.LEAVE, operation.token), 0
        case Fenced():
            yield from _effects(decode_operation(operation.payload), term, conditional=conditional)
        case WriteBatch():
            for write in operation.writes:
                if isinstance(write, bytes):
                    yield from _effects(decode_operation(write), term, conditional=conditional)


def _range_effects(txn: RangeTxn, term: int, *, conditional: bool) -> Iterator[tuple[Subject, int]]:
    for step in txn.then + (txn.otherwise if txn.compares else ()):
        match step:
            case RangeTxn():
                yield from _effects(step, term, conditional=conditional)
            case RangePut() if not step.keep_lease:
                yield (SubjectKind.WRITE, step.key), step.lease
            case DeleteRange() if step.end == ONE_KEY:
                yield (SubjectKind.WRITE, step.key), 0
            case DeleteRange():
                yield (SubjectKind.PREFIX, covering_prefix(step.key, step.end)), 0
