"""Finds the newest changes of the keys with a prefix.

No tree is ordered by both prefix and revision, so two searches take turns, and the first to finish has the result. One
goes back through the changes of all keys, which is quick if the prefix has changed recently. The other goes through the
prefix's keys, which is quick if there are few of them.

Every function is read-only, and examines at most `SEARCH_STEPS` records. A position is a packed revision.
"""

from heapq import nlargest
from typing import NamedTuple

from oarlock.kv.encoding import (
    AFTER_KEY,
    ESCAPED,
    POSITION,
    TOMBSTONE,
    change_record_of,
    end_of,
    escape,
    inverted,
    prefix_end,
    record_key,
    revision_of,
    unescape,
)
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads.browsing import PreviewReader, RecordedChange
from oarlock.kv.reads.history_search import SEARCH_STEPS
from oarlock.kv.versions import CHANGES, VERSIONS, WITHOUT_VALUE, PlainRecord, meta_of
from oarlock.machine import Trees, interruption
from oarlock.machine.change_records import decode_change_record


class Query(NamedTuple):
    """Asks for the `count_wanted` newest changes of the keys with `prefix` before the position `below`."""

    prefix: bytes
    below: bytes
    count_wanted: int


class Search(NamedTuple):
    """The state of one search. `found` has the position and the escaped key of each change, newest first."""

    resume_at: bytes = b""
    found: tuple[tuple[bytes, bytes], ...] = ()
    is_done: bool = False


def search_by_revision(trees: Trees, query: Query, search: Search) -> Search:
    """Continues the search through the changes of all keys."""
    floor, position, found = read_metadata(trees).floor, search.resume_at or query.below, list(search.found)
    with CHANGES.cursor(trees) as cursor:
        for _ in range(SEARCH_STEPS):
            interruption.current.check()
            CHANGES.find(trees, cursor, position, 0)
            previous, data = cursor.item()
            if not previous or len(found) == query.count_wanted:
                return Search(position, tuple(found), is_done=True)
            position, record = previous, CHANGES.read(trees, previous, data, WITHOUT_VALUE)
            if type(record) is PlainRecord:
                meta_of(trees, position, record)
            _, key = record_key(record)
            if key.startswith(query.prefix) and _is_retained(trees, escape(key) + inverted(position), floor):
                found.append((position, escape(key)))
    return Search(position, tuple(found))


def search_by_key(trees: Trees, query: Query, search: Search) -> Search:
    """Continues the search through the versions of the prefix's keys."""
    floor, target, found = read_metadata(trees).floor, search.resume_at or escape(query.prefix), list(search.found)
    too_old = found[-1][0] if len(found) == query.count_wanted else b""
    end, is_done = (after := prefix_end(query.prefix)) and escape(after), False
    with VERSIONS.cursor(trees) as cursor:
        for _ in range(SEARCH_STEPS):
            interruption.current.check()
            tree_key, _ = VERSIONS.find(trees, cursor, target)
            if is_done := not tree_key or (end is not None and tree_key >= end):
                break
            escaped, position = tree_key[ESCAPED], inverted(tree_key[POSITION])
            if position >= query.below:
                target = escaped + inverted(query.below) + b"\0"
            elif position > too_old and _is_retained(trees, tree_key, floor):
                found.append((position, escaped))
                target = tree_key + b"\0"
            else:  # The key's remaining versions are older.
                target = escaped + AFTER_KEY
    return Search(target, tuple(nlargest(query.count_wanted, found)), is_done)


def describe(trees: Trees, found: tuple[tuple[bytes, bytes], ...]) -> list[RecordedChange]:
    """Returns the changes that a search has found, except for those that have been compacted in the meantime."""
    floor, previews, changes = read_metadata(trees).floor, PreviewReader(), []
    for position, escaped in found:
        tree_key = escaped + inverted(position)
        if _is_retained(trees, tree_key, floor):
            meta = VERSIONS.require(trees, tree_key)
            summary = previews.summary(trees, unescape(escaped), tree_key, meta)
            changes.append(RecordedChange(summary, decode_change_record(change_record_of(meta))))
    return changes


def _is_retained(trees: Trees, tree_key: bytes, floor: int) -> bool:
    """Returns False for a compacted version, even if this member has not deleted it yet, as `list_versions` does."""
    if revision_of(tree_key) > floor:
        return True
    with VERSIONS.cursor(trees) as cursor:
        current, meta = VERSIONS.find(trees, cursor, tree_key[ESCAPED] + end_of(floor))
    return current == tree_key and not meta[0] & TOMBSTONE
