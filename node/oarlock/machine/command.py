"""Defines the commands that the log stores for the state machine, and the results of applying them.

Invariants:
* All values are immutable.
* Every value in the log is a msgspec Struct that is encoded as an array. A new cluster version may append a field, but
  fields are never moved or removed.
* This module reads no clock. The leader records its wall time in each batch (safety rule 28, cluster time).
"""

from collections.abc import Sequence
from enum import IntEnum

import msgspec
from msgspec import Struct

from oarlock.raft.types import Entry, EntryKind

ANYBODY, MEMBER = 0, -1
"""The values of `Command.by` that are not token numbers: ANYBODY for an anonymous client, and MEMBER for a member."""


class Command(Struct, frozen=True, array_like=True, gc=False):
    """One client command.

    The state machine defines the format of `payload`. `key` is the Idempotency-Key, or empty if there is none.
    `fingerprint` is a 16-byte digest of the request that used the key (safety rule 30, idempotency records).

    The fields `by` and `of_access` require cluster version 2. `by` is the number of the client's token if
    authentication is enabled. `of_access` is True if the payload is an `AuthChange` or a `UserCommand`.
    """

    payload: bytes
    key: str = ""
    fingerprint: bytes = b""
    by: int = ANYBODY
    of_access: bool = False


class Batch(Struct, frozen=True, array_like=True):
    """The `data` of a COMMANDS entry.

    It holds the commands that arrived in one iteration of the leader's event loop (safety rule 32, entry batching).
    """

    wall_ms: int  # the leader's wall clock, Unix milliseconds
    commands: tuple[Command, ...]


class Status(IntEnum):
    """The status of an applied command.

    The numbers must never change, because they are sent between members and stored in idempotency records. Only OK and
    CREATED mean that the command may have changed data.
    """

    OK = 0
    CREATED = 1
    NOT_FOUND = 2
    PRECONDITION = 3  # A condition of the command was not met.
    KEY_REUSED = 4  # The idempotency key was used for a different request.
    KEY_EXPIRED = 5  # The idempotency key is too old to tell whether it was used. The body is its age in milliseconds.
    KEYS_FULL = 6  # The table of idempotency records is full.
    INVALID = 7  # The payload is not a valid command for this state machine.
    COMPACTED = 8  # The requested revision has been compacted.
    FUTURE = 9  # The requested revision does not exist yet.
    REJECTED = 10  # A command of a custom state machine rejected the request, with a Refusal. See also WriteBatch.
    FAILED = 11  # A command of a custom state machine raised an exception. The body is a Refusal.
    UNKNOWN_COMMAND = 12  # The active version of the custom state machine has no such command.
    NO_VERSION = 13  # No version of the custom state machine is active yet. The client can retry shortly.
    LEASE_NOT_FOUND = 14
    LEASE_EXISTS = 15
    TOO_MANY_LEASES = 16
    HELD = 17  # The lock is held.
    STALE_FENCE = 18  # The fencing token does not belong to the current holder of the lock.
    UNAUTHORIZED = 19  # The client's token is unknown or has expired.
    FORBIDDEN = 20  # The client's token lacks the required permission.
    TOKEN_EXISTS = 21
    TOO_MANY_TOKENS = 22
    REPLACED = 23  # The client's permissions changed after the command was proposed.
    CONFLICT = 24  # The execution was based on a different state. The leader that proposed it executes it again.
    NOT_YET = 25  # A command of a custom state machine raised NotYet. This status is never in the log.
    TIMED_OUT = 26  # A command of a custom state machine exceeded its time limit. This status is never in the log.
    TOO_MANY_TTL_KEYS = 27
    NOT_AN_INTEGER = 28
    INTEGER_OVERFLOW = 29


class Result(Struct, frozen=True, array_like=True, gc=False):
    """The result of a command.

    `status` is a Status stored as a plain integer, because a newer member may return a status that this version does
    not know. `revision` is the state machine's revision after the command, or 0 if the state machine was not consulted.
    The state machine defines the format of `body`.
    """

    status: int
    revision: int
    body: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_batch_decoder = msgspec.msgpack.Decoder(Batch)
_MSGPACK_TRUE = 0xC3


def encode_batch(batch: Batch) -> bytes:
    """Encodes a batch of commands for the log.

    If no command uses the fields `by` and `of_access`, they are omitted. Members that support only cluster version 1
    can then decode the batch.
    """
    commands = batch.commands
    if [command for command in commands if command.by or command.of_access]:
        return _encoder.encode(batch)
    return _encoder.encode(
        (batch.wall_ms, [(command.payload, command.key, command.fingerprint) for command in commands])
    )


def decode_batch(data: bytes) -> Batch:
    """Raises msgspec.DecodeError (including ValidationError), UnicodeDecodeError or RecursionError for invalid data."""
    return _batch_decoder.decode(data)


def changes_access(entries: Sequence[Entry]) -> bool:
    """Returns True if these entries issue or revoke a token, or turn authentication on or off.

    Followers call this function for every commit, so it must be fast. It avoids a function call per command. It also
    searches the raw bytes of a batch for the byte that encodes `true` in MessagePack. If that byte is absent, no
    command has `of_access` set, so the batch is not decoded.
    """
    for entry in entries:
        if entry.kind != EntryKind.COMMANDS or _MSGPACK_TRUE not in entry.data:
            continue
        try:
            batch = _batch_decoder.decode(entry.data)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            continue  # The error is reported when the entry is applied.
        for command in batch.commands:
            if command.of_access:
                return True
    return False
