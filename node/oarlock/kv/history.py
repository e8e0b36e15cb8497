"""What has changed, in order: for watches. Reads only, and no call works for longer than a part.

A place in history is a revision and a number within it. All changes of a revision are there, or the sweep has begun on
it (`oldest_complete_revision`).
"""

from __future__ import annotations

from typing import NamedTuple

from oarlock.kv.compaction import swept_to
from oarlock.kv.encoding import (
    META,
    TOMBSTONE,
    escape,
    inverted,
    lease_of,
    pack_revision,
    record_key,
    record_value,
    revision_of,
    unpack_revision,
)
from oarlock.kv.metadata import KEYS, REVISIONS
from oarlock.kv.query import KeyValue, version_from
from oarlock.machine import Trees

PART_BYTES = 1 << 20


class KeyChange(NamedTuple):
    """`record` has the value: see `item_of`."""

    revision: int
    sub: int
    key: bytes
    deleted: bool
    record: bytes


def oldest_complete_revision(trees: Trees) -> int:
    """The first revision of which nothing is gone."""
    return unpack_revision(swept_to(trees))[0] + 1


def changes(trees: Trees, revision: int, sub: int, end: int, most: int) -> tuple[list[KeyChange], bool]:
    """Those after the change `sub` of `revision`, up to the revision `end`, at most so many, or PART_BYTES; and whether
    there are more."""
    found: list[KeyChange] = []
    size = 0
    with trees.txn.cursor(trees.named[REVISIONS]) as cursor:
        valid = cursor.set_range(pack_revision(revision, sub) + b"\0")
        while valid:
            main, number = unpack_revision(cursor.key())
            if main > end:
                return found, False
            if len(found) >= most or size > PART_BYTES:
                return found, True
            record = cursor.value()
            flags, key = record_key(record)
            found.append(KeyChange(main, number, key, bool(flags & TOMBSTONE), record))
            size += len(record)
            valid = cursor.next()
    return found, False


def item_of(trees: Trees, change: KeyChange) -> KeyValue:
    """The version that a put has made."""
    meta = trees.txn.get(
        escape(change.key) + inverted(pack_revision(change.revision, change.sub)), db=trees.named[KEYS]
    )
    assert meta is not None, "a change without its version"
    flags, create_revision, version, _ = META.unpack_from(meta)
    value = record_value(change.record, change.key)
    return KeyValue(change.key, value, create_revision, change.revision, version, lease_of(meta) if flags else 0)


def before(trees: Trees, change: KeyChange) -> KeyValue | None:
    """The version that it has replaced; None if there was none, or it is gone."""
    return version_from(trees, change.key, inverted(pack_revision(change.revision, change.sub)) + b"\0")


def last_change(trees: Trees, key: bytes) -> tuple[int, bool]:
    """(revision, deleted) of the last change of a key; 0 if none is known."""
    escaped = escape(key)
    with trees.txn.cursor(trees.named[KEYS]) as cursor:
        if cursor.set_range(escaped):
            found, meta = cursor.item()
            if found.startswith(escaped):
                return revision_of(found), bool(meta[0] & TOMBSTONE)
    return 0, False
