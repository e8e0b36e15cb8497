"""Reads keys and pages of keys from the store. Every function is read-only, and processes at most one page.

A read at a revision sees the store as it was at that revision. The read raises `Compacted` if the revision is below the
compaction revision, and `FutureRevision` if the revision does not exist yet. Both errors depend only on replicated
state, so all members at the same applied index return the same result.

There is one exception. A request can pin a revision, which protects that revision from deletion (see
`runtime/clients/pins.py`). A read of a pinned revision raises `Compacted` only if this member has already deleted some
of the revision's data.
"""

from msgspec import Struct
from msgspec.structs import replace

from oarlock.kv.compaction import oldest_intact_revision
from oarlock.kv.encoding import (
    AFTER_KEY,
    ESCAPED,
    META,
    POSITION,
    TOMBSTONE,
    end_of,
    escape,
    invert_revision,
    lease_of,
    revision_of,
    unescape,
)
from oarlock.kv.key_ranges import end_of_prefix, escaped_bounds
from oarlock.kv.metadata import KEYS, StoreMetadata, read_metadata
from oarlock.kv.versions import VERSIONS, value_at
from oarlock.machine import PinnedTrees, Trees, interruption

MAX_PAGE_KEYS = 1000
PAGE_BYTES = 1 << 20
PAGE_STEPS = 2048
"""The maximum number of keys that are examined for one page. If many of those keys do not exist at the requested
revision, the page ends early, so that the read cannot block the event loop."""


class RevisionUnavailable(ValueError):
    """The store cannot be read at the requested revision."""


class Compacted(RevisionUnavailable):
    def __init__(self, revision: int, floor: int) -> None:
        super().__init__(f"revision {revision} has been compacted; the oldest available revision is {floor}")
        self.floor = floor


class FutureRevision(RevisionUnavailable):
    def __init__(self, revision: int, current: int) -> None:
        super().__init__(f"revision {revision} does not exist yet; the current revision is {current}")
        self.current = current


class KeyValue(Struct, frozen=True, array_like=True, gc=False):
    key: bytes
    value: bytes  # empty if only keys were requested
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Page(Struct, frozen=True, array_like=True):
    """One page of a key listing.

    If `more` is True, request the next page with this page's `after` and `revision`. `more` can be True even if the
    page is shorter than its limit, or empty.
    """

    items: tuple[KeyValue, ...]
    count: int  # the number of keys on this page, which is set even if only the count was requested
    more: bool
    after: bytes
    revision: int
    size_bytes: int = 0  # the total size of the keys and values in `items`


def get(trees: Trees, key: bytes, revision: int | None = None, changes: int | None = None) -> KeyValue | None:
    """Returns the current version of a key, or its version at `revision`. Returns None if the key does not exist.

    If `changes` is set to n, the read sees only the first n changes that were made at `revision`. Raises Compacted or
    FutureRevision.
    """
    return version_from(
        trees, key, b"" if revision is None else _seek_suffix(readable_metadata(trees, revision), revision, changes)
    )


def version_from(trees: Trees, key: bytes, position: bytes) -> KeyValue | None:
    """Returns the version of a key that was current at `position`, which is a packed revision with inverted bits.

    Returns None if there is no such version, or if it is a tombstone.
    """
    escaped = escape(key)
    tree_key, meta = VERSIONS.find(trees, trees.txn.cursor(trees.named[KEYS]), escaped + position)
    if tree_key[ESCAPED] != escaped:
        return None
    flags, create_revision, version, _ = META.unpack_from(meta)
    if flags & TOMBSTONE:
        return None
    value = value_at(trees, tree_key, key, meta)
    if flags:
        return KeyValue(key, value, create_revision, revision_of(tree_key), version, lease_of(meta))
    return KeyValue(key, value, create_revision, revision_of(tree_key), version)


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
    """Returns a page of the keys that start with `prefix` and sort after `after`. See `range_page`."""
    return range_page(trees, prefix, end_of_prefix(prefix), after, limit, keys_only, count_only, revision, changes)


def range_page(
    trees: Trees,
    range_start: bytes,
    range_end: bytes,
    after: bytes = b"",
    limit: int = MAX_PAGE_KEYS,
    keys_only: bool = False,
    count_only: bool = False,
    revision: int | None = None,
    changes: int | None = None,
    parts: int = 1,
) -> Page:
    """Returns a page of the keys that are in a range (see key_ranges.py) and sort after `after`.

    The keys are in byte order. With `keys_only`, the items have all their metadata, but no value is read. With
    `count_only`, the page has only a count. `revision` and `changes` have the same meaning as in `get`.

    A page has at most `limit` keys and about PAGE_BYTES of keys and values. The first key is always included, even if
    that key and its value exceed PAGE_BYTES. Neither limit applies with `count_only`. Regardless of the options, at
    most PAGE_STEPS keys are examined for one page. PAGE_BYTES and PAGE_STEPS are divided by `parts`.

    Raises Compacted or FutureRevision, or ValueError if `limit` is out of range.
    """
    if not 0 < limit <= MAX_PAGE_KEYS:
        raise ValueError(f"the limit must be between 1 and {MAX_PAGE_KEYS:,}, but it is {limit}")
    metadata = readable_metadata(trees, revision)
    if revision is None:
        revision = metadata.revision
    at_revision = _seek_suffix(metadata, revision, changes)
    start, end = escaped_bounds(range_start, range_end)
    if after >= range_start:
        start = escape(after) + AFTER_KEY
    items: list[KeyValue] = []
    count, page_bytes, max_bytes = 0, 0, PAGE_BYTES // parts
    last_processed = b""  # The last key that was fully processed, in escaped form. The next page starts after it.

    cursor = trees.txn.cursor(trees.named[KEYS])
    tree_key, meta = VERSIONS.seek(trees, cursor, start)
    check, check_steps = interruption.current.check, interruption.CHECK_STEPS if keys_only or count_only else 2
    next_record, escaped = VERSIONS.next, tree_key[ESCAPED]
    for step in range(1, max(2, PAGE_STEPS // parts) + 1):
        if not step % check_steps:
            check()
        if not tree_key or (end is not None and tree_key >= end):
            return Page(tuple(items), count, False, b"", revision, page_bytes)
        if tree_key[POSITION] < at_revision:  # This version is newer than the requested revision.
            tree_key, meta = VERSIONS.seek(trees, cursor, escaped + at_revision)
            if not tree_key.startswith(escaped):  # The key was created after the requested revision.
                last_processed, escaped = escaped, tree_key[ESCAPED]
                continue
        if not meta[0] & TOMBSTONE:
            if not count_only:
                key = unescape(escaped)
                value = b"" if keys_only else value_at(trees, tree_key, key, meta)
                next_bytes = page_bytes + len(key) + len(value)
                if count and (count == limit or next_bytes > max_bytes):
                    break
                page_bytes = next_bytes
                flags, create_revision, version, _ = META.unpack_from(meta)
                lease = lease_of(meta) if flags else 0
                items.append(KeyValue(key, value, create_revision, revision_of(tree_key), version, lease))
            count += 1
        last_processed = escaped
        # Most keys have one version, so the next record is usually the next key, and `next` is cheaper than a seek.
        tree_key, meta = next_record(trees, cursor, tree_key)
        if (escaped := tree_key[ESCAPED]) == last_processed:
            tree_key, meta = VERSIONS.seek(trees, cursor, escaped + AFTER_KEY)
            escaped = tree_key[ESCAPED]
    return Page(tuple(items), count, True, unescape(last_processed), revision, page_bytes)


def readable_metadata(trees: Trees, revision: int | None) -> StoreMetadata:
    """Returns the store's metadata, with the `floor` that applies to a read of `revision` through `trees`.

    For `PinnedTrees`, that floor can be lower than the compaction revision.
    """
    metadata = read_metadata(trees)
    if revision is not None and revision <= metadata.floor and isinstance(trees, PinnedTrees):
        return replace(metadata, floor=oldest_intact_revision(trees))
    return metadata


def check_revision(trees: Trees, revision: int) -> None:
    """Raises Compacted or FutureRevision if the store cannot be read at `revision`."""
    _check_readable(readable_metadata(trees, revision), revision)


def _seek_suffix(metadata: StoreMetadata, revision: int, changes: int | None) -> bytes:
    """Returns the suffix to append to an escaped key in order to seek to its version at `revision`.

    `changes` has the same meaning as in `get`.
    """
    if changes is None:
        _check_readable(metadata, revision)
        return end_of(revision)
    _check_readable(metadata, revision - 1)  # The versions that this revision replaced must be readable too.
    return invert_revision(revision, changes - 1) if changes else end_of(revision - 1)


def _check_readable(metadata: StoreMetadata, revision: int) -> None:
    if revision > metadata.revision:
        raise FutureRevision(revision, metadata.revision)
    if revision < metadata.floor:
        raise Compacted(revision, metadata.floor)
