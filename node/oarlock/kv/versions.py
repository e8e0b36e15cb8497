"""Reads the checked records of a key's versions from the `keys` and `revisions` trees (safety rule 50, record checks).

A record from before cluster version 5 has no checksum. It is checked against its version's digest whenever its value is
read. Every function raises RecordDamaged if a check fails.
"""

from typing import Final

from oarlock.kv.encoding import (
    INVERSE,
    LEASED,
    MAX_KEY_BYTES,
    META,
    POSITION,
    RECORD_HEADER_BYTES,
    REVISION_BYTES,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    matches_digest,
    record_key,
)
from oarlock.kv.metadata import KEYS, REVISIONS
from oarlock.machine import RecordDamaged, Trees
from oarlock.machine.checksums import CONTENT, HEADER, INTACT, WHOLE, crc32c, damaged
from oarlock.machine.records import RecordTree

WITHOUT_VALUE: Final = RECORD_HEADER_BYTES + MAX_KEY_BYTES
"""This many bytes of a record in `revisions` contain its flags and its key."""
_KEY_OFFSET: Final = len(WHOLE) + RECORD_HEADER_BYTES
_META_SIZES: Final = {b"\0": META.size, bytes((LEASED,)): META.size + 8}


class PlainRecord(bytes):
    """The content of a record that has no checksum. Only its flags and its size have been checked."""

    __slots__ = ()


class _Versions(RecordTree):
    __slots__ = ()

    def plain_content(self, trees: Trees, data: bytes) -> bytes | None:
        return PlainRecord(data) if len(data) == _META_SIZES.get(data[:1]) or data == TOMBSTONE_META else None


class _Changes(RecordTree):
    __slots__ = ()

    def plain_content(self, trees: Trees, data: bytes) -> bytes | None:
        return PlainRecord(data) if len(data) > RECORD_HEADER_BYTES and data[0] <= TOMBSTONE else None


VERSIONS: Final = _Versions(KEYS)
CHANGES: Final = _Changes(REVISIONS)


def value_at(trees: Trees, tree_key: bytes, key: bytes, meta: bytes) -> bytes:
    """Returns the value of the version whose record in `keys` is (`tree_key`, `meta`). A tombstone's value is empty."""
    position = tree_key[POSITION].translate(INVERSE)
    data = trees.txn.get(position, b"", trees.named[REVISIONS])
    if data.startswith(WHOLE) and crc32c(position + data) == INTACT and type(meta) is not PlainRecord:
        return data[_KEY_OFFSET + len(key) : -4]  # The fast path of `CHANGES.read` would copy the value once more.
    try:
        record = CHANGES.read(trees, position, data)
    except RecordDamaged as error:
        problem = f"is damaged: {error.reason}" if data else "is missing"
        raise RecordDamaged(f"a version of the key {key!r} {problem}") from None
    if type(record) is PlainRecord or type(meta) is PlainRecord:
        check_digest(position, key, meta, record)
    return record[RECORD_HEADER_BYTES + len(key) :]


def small_value_at(trees: Trees, tree_key: bytes, key: bytes, meta: bytes, max_bytes: int) -> bytes | None:
    """Works like `value_at`, but returns None for a value of more than `max_bytes`, without reading its pages."""
    position = tree_key[POSITION].translate(INVERSE)
    data = trees.txn.get(position, b"", trees.named[REVISIONS])
    if data.startswith(WHOLE) and crc32c(position + data) == INTACT and type(meta) is not PlainRecord:
        value = data[_KEY_OFFSET + len(key) : -4]
    elif data and CHANGES.content_size(trees, position, data) > RECORD_HEADER_BYTES + len(key) + max_bytes:
        return None
    else:
        value = value_at(trees, tree_key, key, meta)
    return value if len(value) <= max_bytes else None


def meta_of(trees: Trees, position: bytes, record: bytes) -> bytes:
    """Returns the record in `keys` that belongs to a record in `revisions`, which need not include its value.

    This confirms the position, the flags and the key of a record without a checksum.
    """
    flags, key = record_key(record)
    if len(key) > MAX_KEY_BYTES or len(position) != REVISION_BYTES:
        raise damaged(REVISIONS, position, "is malformed")
    tree_key = escape(key) + position.translate(INVERSE)
    data = trees.txn.get(tree_key, b"", trees.named[KEYS])
    is_intact = data[HEADER] == WHOLE and crc32c(tree_key + data) == INTACT  # A backup does this for every version.
    meta = data[CONTENT] if is_intact else VERSIONS.require(trees, tree_key)
    if flags != meta[0] & TOMBSTONE:
        raise damaged(REVISIONS, position, "does not match its version")
    return meta


def check_digest(position: bytes, key: bytes, meta: bytes, record: bytes) -> None:
    if not matches_digest(position, key, meta, record):
        raise RecordDamaged(f"the key {key!r} does not match its digest")
