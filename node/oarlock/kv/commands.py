"""Defines the key-value store's commands as they are stored in the log, and the bodies of their results.

Invariants:
* A command is a msgspec Struct encoded as a tagged array. Fields are never moved or removed. A new cluster version adds
  new top-level tags rather than fields, because an older member silently ignores a field that it does not know.
* The encodings of Put, Delete and Compact must stay identical, byte for byte, because members on cluster version 1
  apply these commands. In addition, a retry with an Idempotency-Key is recognized only if its command has the same
  bytes.
* Every command in `Operation` has a row in the table of `apply/session.py`, with its first cluster version.
* Random values, such as lease IDs, are generated before a command is proposed.

This module does not validate commands.
"""

import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Final

import msgspec
from msgspec import Struct

from oarlock.kv.key_ranges import ONE_KEY, end_of_prefix

MAX_TXN_DEPTH: Final = 129
"""The maximum number of levels in a RangeTxn. Protobuf's parser rejects a request with deeper nesting."""
UNTIL_WRITE_BATCHES: Final = 0xDC  # In MessagePack, this byte starts an array whose length takes two bytes.
MIN_INTEGER: Final = -(1 << 63)
MAX_INTEGER: Final = (1 << 63) - 1


class Put(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Sets the value of a key.

    With `if_match`, the key must exist and have that mod_revision. With `if_none_match`, the key must not exist.

    Returns CREATED or OK with the new revision. The body is the key's version. If a condition is not met, the command
    returns PRECONDITION. The body is then the key's current mod_revision, or 0 if the key does not exist.
    """

    key: bytes
    value: bytes
    if_match: int | None = None
    if_none_match: bool = False


class Delete(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Deletes a key.

    Returns OK with the new revision, NOT_FOUND, or PRECONDITION with the same body as for Put. Deleting a key that does
    not exist does not create a revision.
    """

    key: bytes
    if_match: int | None = None


class Compact(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Advances the compaction revision (the `floor`) to `revision`.

    If a version of a key was superseded at or before that revision, the version becomes unreadable and is deleted in
    the background (safety rule 24, non-blocking apply). Returns OK, COMPACTED if the revision is already compacted, or
    FUTURE if the revision does not exist yet.
    """

    revision: int


class Target(IntEnum):
    """The field that a comparison tests. The numbers are stored in the log, so they must never change."""

    VERSION = 0
    CREATE_REVISION = 1
    MOD_REVISION = 2
    VALUE = 3
    LEASE = 4


class Operator(IntEnum):
    EQ = 0
    NE = 1
    GT = 2
    LT = 3
    IN = 4


class Compare(Struct, frozen=True, array_like=True, gc=False):
    """A comparison of one key or, with `prefix`, of every key that starts with `key`.

    The numeric fields of a missing key are 0, and every comparison of its value is false.
    """

    key: bytes
    target: int
    operator: int
    operand: int | bytes | tuple[int, ...]
    prefix: bool = False

    @property
    def end(self) -> bytes:
        return end_of_prefix(self.key) if self.prefix else ONE_KEY


class PutKey(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Sets a key within a transaction.

    If `ttl_ms` is set, the step also creates a lease with the ID `lease`, which exists only for this key.
    """

    key: bytes
    value: bytes
    lease: int = 0
    ttl_ms: int = 0


class DeleteKeys(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Deletes one key or, with `prefix`, every key that starts with `key`."""

    key: bytes
    prefix: bool = False

    @property
    def end(self) -> bytes:
        return end_of_prefix(self.key) if self.prefix else ONE_KEY


class SeeKey(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """A read-only step that adds the key's mod_revision (0 for a missing key) to the transaction's result."""

    key: bytes


class Txn(Struct, frozen=True, array_like=True, tag=4):
    """Applies either `then` or `otherwise` atomically, at one revision.

    All comparisons, including those of nested transactions, see the store as it was before the transaction. The
    transaction's reads are not part of the command. After the command has been applied, they are served from the
    store's history.

    Returns OK with a list of numbers that `numbers_of` decodes:
    * for the transaction and for each nested transaction, whether its comparisons succeeded;
    * for a put, the key's version, followed by the lease ID if the put created a lease;
    * for a delete, the number of deleted keys.

    Any other status, such as LEASE_NOT_FOUND or TOO_MANY_TTL_KEYS, means that nothing changed.
    """

    compares: tuple[Compare, ...] = ()
    then: tuple[PutKey | DeleteKeys | SeeKey | Txn, ...] = ()
    otherwise: tuple[PutKey | DeleteKeys | SeeKey | Txn, ...] = ()


class GrantLease(Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Creates a lease. Returns CREATED with the lease ID as the body, LEASE_EXISTS, or TOO_MANY_LEASES."""

    lease: int
    ttl_ms: int


class RevokeLease(Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Revokes a lease and deletes its keys at one revision. Returns OK, LEASE_NOT_FOUND or FORBIDDEN.

    The leader sets `term` and `order` when it revokes an expired lease (safety rule 29, lease timing). The command has
    no effect if its log entry has a different term, because a new leader restarts the lease's TTL. `order` is the
    lease's sequence number, which changes each time the lease is granted (see leases.py). The command also has no
    effect if the lease no longer has that sequence number.
    """

    lease: int
    term: int = 0
    order: int = 0


class CheckpointLeases(Struct, frozen=True, array_like=True, tag=7, gc=False):
    """Checkpoints the remaining TTLs of leases for the next leader. A remaining TTL of 0 clears the checkpoint.

    The command has no effect unless the Raft term of its log entry equals `term`.
    """

    term: int
    remaining: tuple[tuple[int, int, int], ...]  # lease, order, milliseconds


class Enter(Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Adds an entry to the queue of the lock `name`. The entry's key is `queue_key(name, lease)`.

    Returns CREATED if the caller holds the lock, or OK if the caller is waiting. In both cases the body contains the
    caller's fencing token and lease ID. If the lock is taken and `waits` is False, the command returns HELD with the
    holder's token and lease ID.

    If `ttl_ms` is set, the command also creates the lease, which is then deleted when it has no key left. While the
    caller waits in the queue, that lease has the TTL `place_ms` instead of `ttl_ms`.
    """

    name: bytes
    value: bytes
    lease: int
    waits: bool = False
    ttl_ms: int = 0
    place_ms: int = 0


class Hold(Struct, frozen=True, array_like=True, tag=9, gc=False):
    """Checks that the holder of the lock `name` has the fencing token `token`.

    Returns OK with the holder's lease ID, or STALE_FENCE.

    If `ttl_ms` is set, the lease restarts with that TTL. If `value` is set, it replaces the holder's value.
    """

    name: bytes
    token: int
    ttl_ms: int = 0
    value: bytes | None = None


class Fenced(Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Applies the command in `payload` only if `token` is the fencing token of the holder of the lock `name`.

    Otherwise the result is STALE_FENCE.
    """

    name: bytes
    token: int
    payload: bytes


class Leave(Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Removes an entry from the queue of a lock. If a lease was created for the entry, that lease is deleted too.

    Returns OK, or STALE_FENCE if the entry does not exist. If `revision` is set and the entry was written again after
    that revision, the entry stays, and the result is also STALE_FENCE. If `waits` is True, the command removes only an
    entry that is still waiting, and returns HELD for an entry that holds the lock.
    """

    name: bytes
    token: int
    revision: int = 0
    waits: bool = False


class RangeCompare(Struct, frozen=True, array_like=True, gc=False):
    """A comparison that must hold for every key in the range defined by `key` and `end` (see key_ranges.py).

    A range without keys is compared like a missing key: its numeric fields are 0, and every comparison of its value is
    false. Lease IDs are compared as signed 64-bit numbers, as in etcd, so the operand for a lease is signed too. A
    comparison is false if its target or operator is unknown, or if its operand has the wrong type.
    """

    key: bytes
    end: bytes
    target: int
    operator: int
    operand: int | bytes


class RangePut(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Sets a key within a RangeTxn. `lease` is an unsigned ID, or 0 to detach the key from its lease.

    If `keep_value` is set, the key keeps the value that it had before the transaction, and `value` is ignored.
    `keep_lease` does the same for the lease.
    """

    key: bytes
    value: bytes
    lease: int = 0
    keep_value: bool = False
    keep_lease: bool = False


class DeleteRange(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Deletes a range of keys within a RangeTxn, in key order. `key` and `end` define the range (see key_ranges.py)."""

    key: bytes
    end: bytes = ONE_KEY


class Readable(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """A step of a RangeTxn that checks that the store can be read at `revision`.

    The transaction fails if that revision has been compacted, or did not exist yet when the transaction began.
    """

    revision: int


class RangeTxn(Struct, frozen=True, array_like=True, tag=12):
    """Applies either `then` or `otherwise` atomically, at one revision, with the semantics of etcd's Txn.

    All comparisons, including those of nested transactions, see the store as it was before the transaction. The chosen
    steps are then checked in order, also against that state. The first step that fails determines the status, and
    nothing changes:
    * INVALID: the key of a put is empty or too long, its value is too long, or its lease ID is negative;
    * NOT_FOUND: a put has `keep_value` or `keep_lease`, but the key does not exist;
    * LEASE_NOT_FOUND or FORBIDDEN: the lease of a put does not exist, or the caller may not use it;
    * FUTURE or COMPACTED: the revision of a Readable step cannot be read.

    A transaction with more than MAX_TXN_DEPTH levels in any branch is INVALID. Writing a key twice is not rejected
    when the command is applied. `service/txn/duplicate_writes.py` checks for that before the command is proposed.

    If all checks pass, the result is OK. Its revision is new only if at least one key changed. Its body is a list of
    numbers (see `numbers_of`). The list has these items, in the order in which the steps ran:
    * for the transaction and for each nested transaction, 1 if its comparisons succeeded and otherwise 0, followed by
      the numbers of its chosen steps;
    * for a put, the key's new version;
    * for a deletion, the number of deleted keys;
    * for a Readable step, nothing.

    A put makes one change, and a deletion makes one change for each deleted key. To read the store as a particular step
    saw it, add up the changes of the preceding steps, and pass the sum to query.py as the argument `changes`.
    """

    compares: tuple[RangeCompare, ...] = ()
    then: tuple[RangePut | DeleteRange | Readable | RangeTxn, ...] = ()
    otherwise: tuple[RangePut | DeleteRange | Readable | RangeTxn, ...] = ()


class Begin(Struct, frozen=True, array_like=True, tag=13, gc=False):
    """Advances a new store from revision 0 to revision 1, without changing any key. Returns OK.

    The command has no effect at any other revision. It exists because an empty etcd is at revision 1, and etcd's
    clients treat revision 0 as "the latest revision" or as an error.
    """


class RevertKey(Struct, frozen=True, array_like=True, gc=False):
    """Sets a key, or deletes it if `value` is None. `mod_revision` is the expected one, or 0 for an absent key."""

    key: bytes
    value: bytes | None
    mod_revision: int


class Revert(Struct, frozen=True, array_like=True, tag=14):
    """Applies all `changes` at one revision, unless one of them has a conflict (safety rule 55, undo).

    A key has a conflict if its mod_revision is not the expected one, if it has a lease, or if it was deleted after the
    revision `since`. Returns OK with the positions of the conflicts (see `numbers_of`). Returns FUTURE if `since` does
    not exist yet, and COMPACTED if a key must be absent but `since` has been compacted.
    """

    since: int
    changes: tuple[RevertKey, ...]


class StoreDeadlines(Struct, frozen=True, array_like=True, tag=15, gc=False):
    """Records the lease clock, and stores the deadlines of keys with a TTL, which the leader can then forget.

    Each deadline is `clock_ms` plus the remaining TTL. CheckpointLeases removes a stored deadline. The command has no
    effect unless the Raft term of its log entry equals `term`.
    """

    term: int
    clock_ms: int
    remaining: tuple[tuple[int, int, int], ...]  # lease, order, milliseconds


class Increment(Struct, frozen=True, array_like=True, tag=16, gc=False):
    """Adds `by` to a value that is a decimal integer from MIN_INTEGER to MAX_INTEGER. A missing key counts as 0.

    An existing key keeps its lease. If the key is created and `ttl_ms` is set, it gets a new lease, as with PutKey.

    Returns OK with the new value, the key's version and its lease ID (see `numbers_of`). Any other status, such as
    NOT_AN_INTEGER or INTEGER_OVERFLOW, means that nothing changed.
    """

    key: bytes
    by: int
    lease: int = 0
    ttl_ms: int = 0


class RejectedWrite(Struct, frozen=True, array_like=True, gc=False):
    """Replaces a write that was rejected before the log. Its result is REJECTED, with the error code as the body."""

    code: str


class WriteBatch(Struct, frozen=True, array_like=True, tag=17, gc=False):
    """Applies encoded commands in order. Each has its own result and revision, but they share one idempotency record.

    Returns OK with all results (see `batch_results.py`).
    """

    writes: tuple[bytes | RejectedWrite, ...]


RangeStep = RangePut | DeleteRange | Readable | RangeTxn

Operation = (
    Put
    | Delete
    | Compact
    | Txn
    | GrantLease
    | RevokeLease
    | CheckpointLeases
    | Enter
    | Hold
    | Fenced
    | Leave
    | RangeTxn
    | Begin
    | Revert
    | StoreDeadlines
    | Increment
    | WriteBatch
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Operation] = msgspec.msgpack.Decoder(Operation)
_numbers = msgspec.msgpack.Decoder(tuple[int, ...])


def encode_put(key: bytes, value: bytes, if_match: int | None = None, if_none_match: bool = False) -> bytes:
    return _encoder.encode(Put(key, value, if_match, if_none_match))


def encode_delete(key: bytes, if_match: int | None = None) -> bytes:
    return _encoder.encode(Delete(key, if_match))


def encode_compact(revision: int) -> bytes:
    return _encoder.encode(Compact(revision))


decode_operation: Callable[[bytes], Operation] = _decoder.decode
"""Decodes a command. Raises msgspec.DecodeError, or RecursionError if the command is nested too deeply."""


def encode(operation: Operation) -> bytes:
    return _encoder.encode(operation)


def until_write_batches(payload: bytes) -> bytes:
    """Marks an encoded command, so that it returns CONFLICT once WriteBatch is active (see `service/kv/batches.py`).

    The mark is a longer form of the array's header, because members of every release must decode the command.
    """
    return bytes((UNTIL_WRITE_BATCHES, 0, payload[0] & 0x0F)) + payload[1:]


def pack_numbers(numbers: Sequence[int]) -> bytes:
    return _encoder.encode(numbers)


def numbers_of(body: bytes) -> tuple[int, ...]:
    """Decodes a result body that contains a list of numbers."""
    return _numbers.decode(body)


def queue_key(name: bytes, lease: int) -> bytes:
    """Returns the key of a queue entry for a lock or an election, in the same format that etcd clients use."""
    return b"%s/%x" % (name, lease)


pack_number: Callable[[int], bytes] = struct.Struct(">Q").pack

result_number: Callable[[bytes], int] = int.from_bytes
"""Decodes a result body that contains a single number, such as a version or a mod_revision."""
