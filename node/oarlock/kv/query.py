"""Reading the store, in one transaction. Nothing here changes anything, and no call works for longer than a page.

A read at a revision sees the store as it was then. `Compacted` where that is below the floor, `FutureRevision` where
it has not come yet: both depend on replicated state alone, so every member that has applied as much answers the same.
"""

from __future__ import annotations

from msgspec import Struct

from oarlock.kv.encoding import (
    AFTER_KEY,
    INVERSE,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    end_of,
    escape,
    invert_revision,
    lease_of,
    prefix_end,
    record_value,
    revision_of,
    unescape,
)
from oarlock.kv.metadata import KEYS, REVISIONS, StoreMetadata, read_metadata
from oarlock.machine import Trees

MAX_PAGE_KEYS = 1000
PAGE_BYTES = 1 << 20
PAGE_STEPS = 2048
"""Keys looked at for one page: a page of keys that were long dead, or not there yet, ends early, so that it cannot hold
up the loop."""


class RevisionUnavailable(ValueError):
    """The store cannot be read at the revision asked for."""


class Compacted(RevisionUnavailable):
    def __init__(self, revision: int, floor: int) -> None:
        super().__init__(f"revision {revision} has been compacted; the oldest that can be read is {floor}")
        self.floor = floor


class FutureRevision(RevisionUnavailable):
    def __init__(self, revision: int, current: int) -> None:
        super().__init__(f"revision {revision} does not exist yet; the store is at {current}")
        self.current = current


class KeyValue(Struct, frozen=True, array_like=True, gc=False):
    key: bytes
    value: bytes  # empty in a list of keys only
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Page(Struct, frozen=True, array_like=True):
    """A part of a list. If `more`, the next part is asked for with `after` and `revision` as given here. A page may be
    shorter than its limit, and even empty, and still say `more`."""

    items: tuple[KeyValue, ...]
    count: int  # of the keys on this page; also when only the count was asked for
    more: bool
    after: bytes
    revision: int


def get(trees: Trees, key: bytes, revision: int | None = None, changes: int | None = None) -> KeyValue | None:
    """The key as it is, or was at `revision`; `changes`: when only so many of that revision had been made. Raises
    Compacted, FutureRevision."""
    return version_from(trees, key, b"" if revision is None else _place(read_metadata(trees), revision, changes))


def version_from(trees: Trees, key: bytes, place: bytes) -> KeyValue | None:
    """The first version of the key at `place` or behind it: newer ones come first. None if it is a deletion."""
    escaped = escape(key)
    cursor = trees.txn.cursor(trees.named[KEYS])
    if not cursor.set_range(escaped + place):
        return None
    found, meta = cursor.item()
    if found[:-REVISION_BYTES] != escaped:
        return None
    flags, create_revision, version, _ = META.unpack_from(meta)
    if flags & TOMBSTONE:
        return None
    value = value_at(trees, found, key)
    if flags:
        return KeyValue(key, value, create_revision, revision_of(found), version, lease_of(meta))
    return KeyValue(key, value, create_revision, revision_of(found), version)


def list_page(
    trees: Trees,
    prefix: bytes = b"",
    after: bytes = b"",
    limit: int = MAX_PAGE_KEYS,
    keys_only: bool = False,
    count_only: bool = False,
    revision: int | None = None,
    changes: int | None = None,
) -> Page:
    """Keys with `prefix`, greater than `after`, in the order of their bytes: at most `limit`, or about PAGE_BYTES of
    keys and values (one at least). Only counting stops for neither, but after PAGE_STEPS keys like all.

    Raises Compacted, FutureRevision, and ValueError for a limit out of bounds.
    """
    if not 0 < limit <= MAX_PAGE_KEYS:
        raise ValueError(f"a limit is a number from 1 to {MAX_PAGE_KEYS:,}, not {limit}")
    head = read_metadata(trees)
    if revision is None:
        revision = head.revision
    at_revision = _place(head, revision, changes)
    end_key = prefix_end(prefix)
    end = None if end_key is None else escape(end_key)
    start = escape(prefix) if after < prefix else escape(after) + AFTER_KEY
    items: list[KeyValue] = []
    count = page_bytes = 0
    passed = b""  # the last key whose version at `revision` was looked for, escaped: only behind it may a page end

    cursor = trees.txn.cursor(trees.named[KEYS])
    valid = cursor.set_range(start)
    for _ in range(PAGE_STEPS):
        if not valid:
            return Page(tuple(items), count, False, b"", revision)
        found, meta = cursor.item()
        if end is not None and found >= end:
            return Page(tuple(items), count, False, b"", revision)
        escaped = found[:-REVISION_BYTES]
        if found[-REVISION_BYTES:] < at_revision:  # newer than asked for
            valid = cursor.set_range(escaped + at_revision)
            found, meta = cursor.item()  # nothing, if not valid
            if not found.startswith(escaped):  # the key came later
                passed = escaped
                continue
        flags, create_revision, version, _ = META.unpack_from(meta)
        if not flags & TOMBSTONE:
            if count_only:
                count += 1
            else:
                key = unescape(escaped)
                value = b"" if keys_only else value_at(trees, found, key)
                page_bytes += len(key) + len(value)
                if count and (count == limit or page_bytes > PAGE_BYTES):
                    break
                lease = lease_of(meta) if flags else 0
                items.append(KeyValue(key, value, create_revision, revision_of(found), version, lease))
                count += 1
        passed = escaped
        # Most keys have one version: the next record is the next key, and cheaper to reach than by a seek.
        valid = cursor.next()
        if valid and cursor.key().startswith(escaped):
            valid = cursor.set_range(escaped + AFTER_KEY)
    return Page(tuple(items), count, True, unescape(passed), revision)


def value_at(trees: Trees, found: bytes, key: bytes) -> bytes:
    record = trees.txn.get(found[-REVISION_BYTES:].translate(INVERSE), None, trees.named[REVISIONS])
    assert record is not None, "a version without its value"
    return record_value(record, key)


def check_revision(trees: Trees, revision: int) -> None:
    """Raises Compacted, FutureRevision as a read at `revision` would."""
    _check_readable(read_metadata(trees), revision)


def _place(head: StoreMetadata, revision: int, changes: int | None) -> bytes:
    """Where the versions begin that were there: seeks go to a key's escape and this."""
    if changes is None:
        _check_readable(head, revision)
        return end_of(revision)
    _check_readable(head, revision - 1)  # what this revision has replaced must be there too
    return invert_revision(revision, changes - 1) if changes else end_of(revision - 1)


def _check_readable(head: StoreMetadata, revision: int) -> None:
    if revision > head.revision:
        raise FutureRevision(revision, head.revision)
    if revision < head.floor:
        raise Compacted(revision, head.floor)
