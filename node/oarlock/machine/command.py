"""What stands in the log for the state machine, and what applying it answers.

Three rules of this module: every value is immutable; what reaches the log is a msgspec Struct encoded as an array (a
field may be added at the end, under a new cluster version, never moved or removed); nothing here knows a clock, the
leader stamps its wall time into a batch as data (rule 28).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum

import msgspec
from msgspec import Struct

from oarlock.raft.types import Entry, EntryKind

ANYBODY, MEMBER = 0, -1
"""Who a command comes from, where it is no token: an unknown client, or a member itself."""


class Command(Struct, frozen=True, array_like=True, gc=False):
    """One client's command. `payload` is the machine's own; `key` is the Idempotency-Key, empty for none, and
    `fingerprint` 16 bytes of digest of the request that used it (rule 30).

    Of cluster version 2: `by`, the number of the client's token where access rights are on; `of_access`: the payload is
    a change of these."""

    payload: bytes
    key: str = ""
    fingerprint: bytes = b""
    by: int = ANYBODY
    of_access: bool = False


class Batch(Struct, frozen=True, array_like=True):
    """The `data` of a COMMANDS entry: what arrived in one turn of the leader's loop (rule 32)."""

    wall_ms: int  # the leader's wall clock, Unix milliseconds
    commands: tuple[Command, ...]


class Status(IntEnum):
    """How a command ended. The numbers are in the log's answers and in the idempotency records: they never change."""

    OK = 0
    CREATED = 1
    NOT_FOUND = 2
    PRECONDITION = 3  # a condition of the command did not hold; nothing changed
    KEY_REUSED = 4  # the idempotency key belongs to another request; nothing changed
    KEY_EXPIRED = 5  # a key older than its record can be: applied before, or not; body: its age in milliseconds
    KEYS_FULL = 6  # no room for another idempotency record; nothing changed
    INVALID = 7  # the payload is not a command of this machine; nothing changed
    COMPACTED = 8  # the revision asked for is below the floor
    FUTURE = 9  # the revision asked for does not exist yet
    REJECTED = 10  # a user's command said no; nothing changed; body: a Refusal, as for the next
    FAILED = 11  # a user's command raised an exception; nothing changed
    UNKNOWN_COMMAND = 12  # the version of the class that is in force has no such command
    NO_VERSION = 13  # no version of the class is in force yet: try again in a moment
    LEASE_NOT_FOUND = 14  # nothing changed
    LEASE_EXISTS = 15  # nothing changed
    TOO_MANY_LEASES = 16  # nothing changed
    HELD = 17  # another holds the lock; nothing changed
    STALE_FENCE = 18  # the token does not hold the lock; nothing changed
    UNAUTHORIZED = 19  # nobody known stands behind the command; nothing changed
    FORBIDDEN = 20  # whoever stands behind it has no right to it; nothing changed
    TOKEN_EXISTS = 21  # nothing changed
    TOO_MANY_TOKENS = 22  # nothing changed
    REPLACED = 23  # whoever stands behind the command has been given other rights meanwhile; nothing changed


class Result(Struct, frozen=True, array_like=True, gc=False):
    """A command's outcome. `status` is a Status as a plain integer (a newer member's may be unknown here);
    `revision` is the machine's after the command, 0 where it was not asked; `body` is the machine's own."""

    status: int
    revision: int
    body: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_batch_decoder = msgspec.msgpack.Decoder(Batch)
_MSGPACK_TRUE = 0xC3


def encode_batch(batch: Batch) -> bytes:
    """Without the fields of version 2, unless one of the commands needs them: then it is what version 1 reads."""
    commands = batch.commands
    if [one for one in commands if one.by or one.of_access]:
        return _encoder.encode(batch)
    return _encoder.encode((batch.wall_ms, [(one.payload, one.key, one.fingerprint) for one in commands]))


def decode_batch(data: bytes) -> Batch:
    """Raises msgspec.DecodeError (its subclass ValidationError: a wrong shape), UnicodeDecodeError, RecursionError."""
    return _batch_decoder.decode(data)


def changes_access(entries: Sequence[Entry]) -> bool:
    """Returns True if a command in these entries issues or revokes a token, or turns permissions on or off.

    Followers call this for every commit, so it makes no call per command, and skips batches without the byte for true.
    """
    for entry in entries:
        if entry.kind != EntryKind.COMMANDS or _MSGPACK_TRUE not in entry.data:
            continue
        try:
            batch = _batch_decoder.decode(entry.data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            continue  # The error is reported when the entry is applied.
        for command in batch.commands:
            if command.of_access:
                return True
    return False
