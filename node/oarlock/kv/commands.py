"""The store's commands, as they stand in the log, and the bodies of their results.

Rules of this module:
* A command is a msgspec Struct encoded as an array with a tag. A field may be added at the end, under a new cluster
  version, never moved or removed. Put, Delete and Compact stay as they are, byte for byte: members of version 1 apply
  them, and a repeat under an Idempotency-Key is known by its bytes.
* The others are of cluster version 2. Until that is in force they are INVALID, on every member.
* What is random (the number of a lease) is drawn before a command is proposed.
* Nothing is validated here.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import TypeAlias

import msgspec
from msgspec import Struct


class Put(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Sets a key. CREATED or OK with the new revision, body: the key's version; PRECONDITION, body: its current
    mod_revision, 0 if there is none.

    `if_match`: only if the key exists with this mod_revision. `if_none_match`: only if it does not exist.
    """

    key: bytes
    value: bytes
    if_match: int | None = None
    if_none_match: bool = False


class Delete(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Deletes a key. OK with the new revision, NOT_FOUND, or PRECONDITION as above. Deleting nothing takes no
    revision."""

    key: bytes
    if_match: int | None = None


class Compact(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Moves the floor: what was superseded at or before `revision` can no longer be read, and is swept by and by
    (rule 24). OK, COMPACTED if the floor is there already, FUTURE if the store is not there yet."""

    revision: int


class Target(IntEnum):
    """What of a key is compared. The numbers are in the log: they never change."""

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
    """True if every key below `key` (`prefix`), or this one, compares so. A key that does not exist has zeros; its
    value compares with nothing."""

    key: bytes
    target: int
    operator: int
    operand: int | bytes | tuple[int, ...]
    prefix: bool = False


class PutKey(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """`ttl_ms`: `lease` is made now, for this key alone."""

    key: bytes
    value: bytes
    lease: int = 0
    ttl_ms: int = 0


class DeleteKeys(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """One key, or all below it."""

    key: bytes
    prefix: bool = False


class SeeKey(Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Changes nothing: its number is the key's mod_revision, 0 if there is none."""

    key: bytes


class Txn(Struct, frozen=True, array_like=True, tag=4):
    """All of `then` or all of `otherwise`, in one revision. Reads are no part of it: they are made from history. Every
    comparison, of those within too, sees the store as it was before.

    OK, with the numbers that `numbers_of` gives: for the transaction itself and for each one within it, whether its
    comparisons held; for a put the key's version, and its lease if that was made with it; for a deletion how many there
    were. LEASE_NOT_FOUND: nothing changed."""

    compares: tuple[Compare, ...] = ()
    then: tuple[PutKey | DeleteKeys | SeeKey | Txn, ...] = ()
    otherwise: tuple[PutKey | DeleteKeys | SeeKey | Txn, ...] = ()


class GrantLease(Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Makes a lease. CREATED, the body is its number; LEASE_EXISTS, or TOO_MANY_LEASES."""

    lease: int
    ttl_ms: int


class RevokeLease(Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Ends a lease and deletes its keys, in one revision. OK, or LEASE_NOT_FOUND. `term`: a leader's, which has seen
    the lease's time pass. In an entry of another term it is too late: that leader counts anew (rule 29). It also is
    too late if the lease's time has begun again meanwhile: `order` is another then."""

    lease: int
    term: int = 0
    order: int = 0


class CheckpointLeases(Struct, frozen=True, array_like=True, tag=7, gc=False):
    """How much time leases have left, for the next leader; 0: all of it. `term` as above."""

    term: int
    remaining: tuple[tuple[int, int, int], ...]  # lease, order, milliseconds


class Enter(Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Puts `name`/`lease` into the queue of a lock. CREATED: it holds the lock; OK: it waits; the body has its token
    and lease. HELD: it was not to wait; the body has the holder's.

    `ttl_ms`: the lease is made with it, for this key alone; as long as it waits, that lasts `place_ms`."""

    name: bytes
    value: bytes
    lease: int
    waits: bool = False
    ttl_ms: int = 0
    place_ms: int = 0


class Hold(Struct, frozen=True, array_like=True, tag=9, gc=False):
    """Whoever waited holds the lock now, and the time of its lease begins. `value`: what the holder says from now on.
    OK, the body is its lease; or STALE_FENCE."""

    name: bytes
    token: int
    ttl_ms: int = 0
    value: bytes | None = None


class Fenced(Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Another command, applied only while the holder of this token holds the lock; else STALE_FENCE."""

    name: bytes
    token: int
    payload: bytes


class Leave(Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Gives a place in a queue up, with the lease that was made for it. OK, or STALE_FENCE if there is none.

    `revision`: only if it was not entered again since. `waits`: only as long as it waits, else HELD."""

    name: bytes
    token: int
    revision: int = 0
    waits: bool = False


Operation: TypeAlias = (
    Put | Delete | Compact | Txn | GrantLease | RevokeLease | CheckpointLeases | Enter | Hold | Fenced | Leave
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
"""Raises msgspec.DecodeError, and RecursionError for what is nested too deeply."""


def encode(operation: Operation) -> bytes:
    return _encoder.encode(operation)


def pack_numbers(numbers: Sequence[int]) -> bytes:
    return _encoder.encode(numbers)


def numbers_of(body: bytes) -> tuple[int, ...]:
    """Of a result that has several."""
    return _numbers.decode(body)


def queue_key(name: bytes, lease: int) -> bytes:
    """The key of a lock or an election, as etcd's clients lay it out."""
    return b"%s/%x" % (name, lease)


pack_number: Callable[[int], bytes] = struct.Struct(">Q").pack

result_number: Callable[[bytes], int] = int.from_bytes
"""The version or mod_revision in a result's body."""
