"""Defines the log entries of a custom state machine, and the result of a failed command.

Each is a msgspec Struct that is encoded as an array. A field may therefore be added at the end, but must never be moved
or removed.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct


class CommandEntry(Struct, frozen=True, array_like=True, gc=False):
    """A command. `arguments` is a MessagePack map. `keyed` is True if its result is kept for an idempotency key."""

    name: str
    arguments: bytes
    keyed: bool = False


class VersionEntry(Struct, frozen=True, array_like=True):
    """Activates a version of the class.

    `schema` has the schema of each table, value and command of that version. `schema` is empty if the leader runs a
    newer version of the class, because the leader knows only the schema of its own version.
    """

    version: int
    schema: Mapping[str, str] = {}


class CommandFailure(Struct, frozen=True, array_like=True, gc=False):
    """The result body of a command that was rejected or failed, and therefore changed nothing."""

    code: str
    message: str
    index: int = 0  # the command's `Context.index`


_encoder = msgspec.msgpack.Encoder()
_called = msgspec.msgpack.Decoder(CommandEntry)
_raised = msgspec.msgpack.Decoder(VersionEntry)
_refusal = msgspec.msgpack.Decoder(CommandFailure)


def encode(value: CommandEntry | VersionEntry | CommandFailure) -> bytes:
    return _encoder.encode(value)


def decode_command_entry(data: bytes) -> CommandEntry:
    """Raises msgspec.DecodeError, UnicodeDecodeError or RecursionError for malformed data."""
    return _called.decode(data)


def decode_version_entry(data: bytes) -> VersionEntry:
    return _raised.decode(data)


def decode_failure(data: bytes) -> CommandFailure:
    return _refusal.decode(data)
