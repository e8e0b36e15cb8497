"""Reads and writes the metadata of a custom state machine.

The metadata consists of the counters, the schema of the active class version, and the ID of the last applied execution.
"""

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from oarlock.machine.checksums import decoded
from oarlock.machine.interface import StateSummary, Trees
from oarlock.machine.records import PAGES
from oarlock.typed.rows.changed_keys import ChangedKeys
from oarlock.typed.rows.digest import DIGEST_BYTES
from oarlock.typed.rows.source import FAILED_TIMERS
from oarlock.typed.rows.stored import HEAD, HEAD_RECORDS, ROWS, RowWriter, stored_length

TREES = (ROWS, HEAD, PAGES)

_HEAD = b"head"
_SCHEMA = b"schema"
_EXECUTION = b"execution"


class TypedMetadata(Struct, frozen=True, array_like=True, gc=False):
    """The counters and the digest of the state.

    `revision` increases with each command that changes something, and `commands` increases with every command.
    `version` is the active version of the class, or 0 if no version has been activated yet. `failed` is the latest
    class version whose migration failed. Only log entries from before cluster version 3 set `failed`. `digest` is the
    sum of the digests of all rows.
    """

    revision: int = 0
    commands: int = 0
    version: int = 0
    failed: int = 0
    digest: bytes = bytes(DIGEST_BYTES)


_encoder = msgspec.msgpack.Encoder()
_head = msgspec.msgpack.Decoder(TypedMetadata)
_execution = msgspec.msgpack.Decoder(tuple[int, int])
_schema = msgspec.msgpack.Decoder(dict[str, str])


def read_metadata(trees: Trees) -> TypedMetadata:
    data = HEAD_RECORDS.get(trees, _HEAD)
    return TypedMetadata() if data is None else decoded(_head, data)


def summary(trees: Trees) -> StateSummary:
    """Returns the revision, the digest, the class version and the command counter of the state."""
    current = read_metadata(trees)
    rest = b"%d %d %d" % (current.commands, current.version, current.failed)
    if (execution := read_execution(trees)) != (0, 0):
        rest += b" %d %d" % execution
    latest = max(current.version, current.failed)
    failed_timers = stored_length(trees, FAILED_TIMERS)
    return StateSummary(
        current.revision,
        current.digest + rest,
        latest,
        current.commands,
        current.failed > current.version,
        failed_timers,
    )


def write_metadata(trees: Trees, head: TypedMetadata) -> None:
    HEAD_RECORDS.put(trees, _HEAD, _encoder.encode(head))


def read_execution(trees: Trees) -> tuple[int, int]:
    """Returns the term and the serial number of the last execution that took effect, or (0, 0) if there is none."""
    data = HEAD_RECORDS.get(trees, _EXECUTION)
    return (0, 0) if data is None else decoded(_execution, data)


def write_execution(trees: Trees, execution: tuple[int, int]) -> None:
    HEAD_RECORDS.put(trees, _EXECUTION, _encoder.encode(execution))


def read_encoded_schema(trees: Trees) -> bytes:
    return HEAD_RECORDS.get(trees, _SCHEMA) or b""


def decode_schema(data: bytes) -> dict[str, str]:
    return decoded(_schema, data) if data else {}


def read_schema(trees: Trees) -> dict[str, str]:
    """Returns the schema of the active class version.

    Returns an empty dict if the log entry that activated the version contained no schema.
    """
    return decode_schema(read_encoded_schema(trees))


def write_schema(trees: Trees, schema: Mapping[str, str]) -> None:
    HEAD_RECORDS.put(trees, _SCHEMA, _encoder.encode(schema))


class WritableState:
    """The rows and the counters within one write transaction. `finish` writes the counters and the digest."""

    __slots__ = ("changed", "commands", "digest", "failed", "revision", "rows", "trees", "version")

    def __init__(self, trees: Trees) -> None:
        before = read_metadata(trees)
        self.trees = trees
        self.revision, self.commands = before.revision, before.commands
        self.version, self.failed = before.version, before.failed
        self.digest = before.digest
        self.changed = ChangedKeys()
        self.rows = RowWriter(trees, before.digest, self.changed)

    def finish(self) -> None:
        self.digest = self.rows.finish()
        head = TypedMetadata(self.revision, self.commands, self.version, self.failed, self.digest)
        write_metadata(self.trees, head)
