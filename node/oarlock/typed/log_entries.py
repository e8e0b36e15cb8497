"""Defines the payloads that a custom state machine puts in the log, and the result of a failed command.

Each payload is a msgspec Struct that is encoded as an array. A field may therefore be added at the end, but must never
be moved or removed.

Before cluster version 3, the log holds calls (`CommandEntry`), which every member executes. From version 3 on, only the
leader executes a call, and the log holds its result and its changes (`Executed` and `Part`). In these cluster versions,
a `CommandEntry` appears in the log only for a call that the leader did not execute, and such an entry never changes the
state.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The errors that the functions in this module raise for malformed data."""

Writes = list[tuple[bytes, bytes | None]]
"""The key and the new value of each changed row, in order. None deletes the row."""


class CommandEntry(Struct, frozen=True, array_like=True, gc=False):
    """A call to the command `name`. `arguments` is a MessagePack map.

    `keyed` is True if the caller sent an idempotency key, in which case the result must be stored for retries.
    """

    name: str
    arguments: bytes
    keyed: bool = False


class Wait(Struct, frozen=True, array_like=True, gc=False):
    """Tells the leader that the caller will wait if the command raises NotYet.

    `member` is the node ID of the member that received the call, and `ticket` identifies the call on that member.
    `milliseconds` is how long the caller waits at most. `order` is the caller's position among the waiting calls. It is
    0 when the call is first submitted, because the leader has not assigned a position yet. If `milliseconds` is 0, the
    caller does not wait, and NotYet is logged and stored like any other rejection.
    """

    member: str
    ticket: int
    milliseconds: int
    order: int


class SubmittedCall(CommandEntry, frozen=True, array_like=True, gc=False):
    """A call that a member sends to the leader for execution, from cluster version 3 on.

    `SubmittedCall` is a `CommandEntry` with one additional field, `wait`. If the bytes of a plain `CommandEntry` are
    decoded as a `SubmittedCall`, `wait` is None.
    """

    wait: Wait | None = None


class Base(Struct, frozen=True, array_like=True, gc=False):
    """Identifies the version of the state on which the leader ran a command.

    `term` and `serial` together are the unique ID of the execution (the run of a command or a migration) that produced
    that state. `commands` is the state's command counter, and `version` is its active class version.
    """

    term: int
    serial: int
    commands: int
    version: int

    @property
    def execution(self) -> tuple[int, int]:
        return self.term, self.serial


class Executed(Struct, frozen=True, array_like=True, tag=1):
    """The result and the changes of one execution, which is one run of a command or of background work on the leader.

    `base` identifies the state on which the execution ran. A member applies the changes only if its current state still
    matches `base`.

    `name` is the command's name. It is empty if no command ran, as in a migration or a backfill of default values.
    `commands` is the command counter after the execution. `visible` is True if users can observe the change. Only a
    visible change increases the revision. Large writes are logged separately, as `Part` records that precede this
    record. `parts` is the number of those records.
    """

    base: Base
    term: int
    serial: int
    name: str
    commands: int
    status: int
    body: bytes
    visible: bool
    writes: Writes
    parts: int = 0


class Part(Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A chunk of a command's writes, if the writes are too large to log in one record.

    `term` and `serial` match those of the `Executed` record that the chunk belongs to. To decode the writes,
    concatenate the `data` of consecutive parts up to and including a part in which `complete` is True. The result is
    one encoded `Writes`.
    """

    term: int
    serial: int
    number: int
    data: bytes
    complete: bool


class VersionEntry(Struct, frozen=True, array_like=True, omit_defaults=True):
    """Activates a version of the class.

    `schema` has the schema of each table, value, index and command of that version. It may be empty in log entries that
    an earlier release of Oarlock wrote. From cluster version 3 on, `migration` holds the row changes that convert the
    state to the new version.
    """

    version: int
    schema: Mapping[str, str] = {}
    migration: Executed | None = None


class CommandFailure(Struct, frozen=True, array_like=True, gc=False):
    """The result body of a command that was rejected or failed, and therefore changed nothing."""

    code: str
    message: str
    index: int = 0  # the command's `Context.index`, or `Wait.order` if the status is NOT_YET


class NotYetFailure(CommandFailure, frozen=True, array_like=True, gc=False):
    """The result body for the status NOT_YET, which is never logged. Release 0.3.0 ignores the additional field."""

    retry_after_ms: int = 0


MESSAGE_CHARACTERS: Final = 2000

_encoder = msgspec.msgpack.Encoder()

decode_command_entry = msgspec.msgpack.Decoder(CommandEntry).decode
decode_submitted_call = msgspec.msgpack.Decoder(SubmittedCall).decode
decode_version_entry = msgspec.msgpack.Decoder(VersionEntry).decode
decode_failure = msgspec.msgpack.Decoder(CommandFailure).decode
decode_not_yet = msgspec.msgpack.Decoder(NotYetFailure).decode
decode_writes = msgspec.msgpack.Decoder(Writes).decode
_executions: msgspec.msgpack.Decoder[Executed | Part] = msgspec.msgpack.Decoder(Executed | Part)


def encode(value: CommandEntry | Executed | Part | VersionEntry | CommandFailure | Writes) -> bytes:
    return _encoder.encode(value)


def decode_execution(payload: bytes) -> Executed | Part | None:
    """Decodes an `Executed` or a `Part`. Returns None for any other payload.

    Both types are recognized by the tag at the start of their MessagePack array.
    """
    return _executions.decode(payload) if payload[1:2] in (b"\x01", b"\x02") else None


def encode_failure(code: object, message: object, index: int) -> bytes:
    """Encodes a `CommandFailure`.

    `code` and `message` come from a user's exception, so they may not be valid strings. Invalid values are replaced.
    """
    name = code if isinstance(code, str) else "rejected"
    text = message[:MESSAGE_CHARACTERS] if isinstance(message, str) else ""
    return encode(CommandFailure(name.encode(errors="replace").decode(), text.encode(errors="replace").decode(), index))
