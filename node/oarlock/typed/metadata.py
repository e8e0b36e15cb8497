"""Stores the metadata of a custom state machine: its counters, its active schema, and the row count of each table."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from oarlock.machine.interface import StateSummary, Trees
from oarlock.typed.row_buffer import DIGEST_BYTES

ROWS = "rows"
HEAD = "head"
TREES = (ROWS, HEAD)

_HEAD = b"head"
_SCHEMA = b"schema"
_LENGTH = b"length "


class TypedMetadata(Struct, frozen=True, array_like=True, gc=False):
    """The counters and the digest of the state.

    `revision` increases with each command that changes something, and `commands` increases with every command.
    `version` is the active version of the class, or 0 before the first version. `failed` is the latest version whose
    migration failed. `digest` is the sum of the digests of all rows.
    """

    revision: int = 0
    commands: int = 0
    version: int = 0
    failed: int = 0
    digest: bytes = bytes(DIGEST_BYTES)


_encoder = msgspec.msgpack.Encoder()
_head = msgspec.msgpack.Decoder(TypedMetadata)
_schema = msgspec.msgpack.Decoder(dict[str, str])


def read_metadata(trees: Trees) -> TypedMetadata:
    data = trees.txn.get(_HEAD, db=trees.named[HEAD])
    return TypedMetadata() if data is None else _head.decode(data)


def summary(trees: Trees) -> StateSummary:
    """Returns the summary that the `StateMachine` protocol requires."""
    now = read_metadata(trees)
    rest = b"%d %d %d" % (now.commands, now.version, now.failed)
    return StateSummary(now.revision, now.digest + rest, max(now.version, now.failed))


def write_metadata(trees: Trees, head: TypedMetadata) -> None:
    trees.txn.put(_HEAD, _encoder.encode(head), db=trees.named[HEAD])


def read_length(trees: Trees, table: bytes) -> int:
    return int.from_bytes(trees.txn.get(_LENGTH + table, b"", db=trees.named[HEAD]), "big")


def write_length(trees: Trees, table: bytes, length: int) -> None:
    trees.txn.put(_LENGTH + table, length.to_bytes(8, "big"), db=trees.named[HEAD])


def read_schema(trees: Trees) -> dict[str, str]:
    """Returns the schema of the active version. It is empty if the entry that activated the version had none."""
    data = trees.txn.get(_SCHEMA, db=trees.named[HEAD])
    return {} if data is None else _schema.decode(data)


def write_schema(trees: Trees, schema: Mapping[str, str]) -> None:
    trees.txn.put(_SCHEMA, _encoder.encode(schema), db=trees.named[HEAD])
