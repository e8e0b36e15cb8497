"""What stands in the log for a user's machine, and what its results hold.

Every value is a msgspec Struct encoded as an array: a field may be added at the end, never moved or removed.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct


class CommandEntry(Struct, frozen=True, array_like=True, gc=False):
    """A command. `arguments`: a MessagePack map. `keyed`: it came with an Idempotency-Key, so its result is kept."""

    name: str
    arguments: bytes
    keyed: bool = False


class VersionEntry(Struct, frozen=True, array_like=True):
    """A version of the class comes into force. `schema`: of each table, value and command of that version; empty where
    the leader's own class is a newer one."""

    version: int
    schema: Mapping[str, str] = {}


class CommandFailure(Struct, frozen=True, array_like=True, gc=False):
    """The body of a result that is none: why the command changed nothing."""

    code: str
    message: str
    index: int = 0  # of the command


_encoder = msgspec.msgpack.Encoder()
_called = msgspec.msgpack.Decoder(CommandEntry)
_raised = msgspec.msgpack.Decoder(VersionEntry)
_refusal = msgspec.msgpack.Decoder(CommandFailure)


def encode(value: CommandEntry | VersionEntry | CommandFailure) -> bytes:
    return _encoder.encode(value)


def decode_command_entry(data: bytes) -> CommandEntry:
    """Raises msgspec.DecodeError, UnicodeDecodeError and RecursionError."""
    return _called.decode(data)


def decode_version_entry(data: bytes) -> VersionEntry:
    return _raised.decode(data)


def decode_failure(data: bytes) -> CommandFailure:
    return _refusal.decode(data)
