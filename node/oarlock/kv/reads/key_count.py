"""Counts the keys of a store whose metadata lacks their number, such as a store from before cluster version 5.

The count runs once, in small steps, and continues after a restart. Writers keep it up to date for the keys that it has
passed (see `StoreMetadata`).

Details of safety rule 22 (store layout):

* Members count on their own schedule, so the number is not hashed, and no command may depend on it.
"""

from collections.abc import Callable

from msgspec.structs import replace

from oarlock.kv.encoding import AFTER_KEY, REVISION_BYTES, TOMBSTONE
from oarlock.kv.metadata import ALL_COUNTED, read_metadata, write_metadata
from oarlock.kv.versions import VERSIONS
from oarlock.machine import Trees
from oarlock.machine.records import has_checksums


def stored_key_count(trees: Trees, revision: int | None = None) -> int | None:
    """Returns the number of existing keys in constant time, or None if they have not been counted yet.

    The number is stored only for the current revision, so the result is also None for any other `revision`.
    """
    metadata = read_metadata(trees)
    is_known = metadata.counted_to == ALL_COUNTED and revision in (None, metadata.revision)
    return metadata.key_count if is_known else None


def is_due(trees: Trees) -> bool:
    return stored_key_count(trees) is None and has_checksums(trees)


def count_keys(trees: Trees, should_stop: Callable[[], bool]) -> None:
    """Continues the count by at least one key, until it is complete or `should_stop` returns True."""
    metadata = read_metadata(trees)
    count = metadata.key_count
    with VERSIONS.cursor(trees) as cursor:
        tree_key, meta = VERSIONS.seek(trees, cursor, metadata.counted_to)
        while tree_key:
            escaped = tree_key[:-REVISION_BYTES]
            count += not meta[0] & TOMBSTONE
            tree_key, meta = VERSIONS.next(trees, cursor, tree_key)
            if tree_key.startswith(escaped):
                tree_key, meta = VERSIONS.seek(trees, cursor, escaped + AFTER_KEY)
            if should_stop():
                break
    write_metadata(trees, replace(metadata, key_count=count, counted_to=tree_key[:-REVISION_BYTES] or ALL_COUNTED))
