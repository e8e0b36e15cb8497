"""Reads summaries of the store for display: one level of the key hierarchy, the history of a key, and the locks.

* Every function is read-only and does bounded work, however many keys the store has.
* A summary contains only the first bytes of a value. One call reads at most about `READ_BYTES` of values.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import (
    AFTER_KEY,
    META,
    REVISION_BYTES,
    TOMBSTONE,
    change_record_of,
    end_of,
    escape,
    lease_of,
    prefix_end,
    revision_of,
    unescape,
)
from oarlock.kv.leases.leases import QUEUE_ENTRIES, QUEUES, QueueEntry, queue_of
from oarlock.kv.metadata import KEYS, read_metadata
from oarlock.kv.reads.query import PAGE_STEPS
from oarlock.kv.versions import VERSIONS, value_at
from oarlock.machine import Trees, interruption
from oarlock.machine.auth.roles import listed_prefixes
from oarlock.machine.change_records import ChangeRecord, decode_change_record
from oarlock.machine.permissions import Permissions

PREVIEW_BYTES: Final = 128
READ_BYTES: Final = 4 << 20
MAX_COUNTED_WAITERS: Final = 20
MAX_DELETED_IN_GROUP: Final = 1000  # It must be below PAGE_STEPS, because each call of `level` starts a new count.
_QUEUE_ENTRY_BYTES: Final = 16

type NameRange = tuple[bytes, bytes | None]
"""An inclusive start and an exclusive end. An end of None means that there is no upper bound."""


class Preview(NamedTuple):
    """The size of a value, and its first `PREVIEW_BYTES` bytes."""

    size: int
    head: bytes


class KeySummary(NamedTuple):
    """One version of a key. `version` is 0 for a deletion, and `preview` is None if the value was not read."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int
    preview: Preview | None


class RecordedChange(NamedTuple):
    """A change in the history of a key. `record` is None if the time and the caller were not recorded."""

    summary: KeySummary
    record: ChangeRecord | None


class Group(NamedTuple):
    """The keys that share one prefix, like a directory.

    `may_be_empty` is True if the search found many deleted keys with the prefix, and gave up before it found an
    existing key.
    """

    prefix: bytes
    may_be_empty: bool


class LockSummary(NamedTuple):
    """A held lock. `waiting` is the number of clients that wait for the lock, capped at `MAX_COUNTED_WAITERS + 1`."""

    name: bytes
    holder: QueueEntry
    preview: Preview | None
    waiting: int
    request: ChangeRecord | None  # The change with which the holder joined the queue, if it is known.


class Level(NamedTuple):
    """One page of keys and key groups, like a directory listing. `next_start` is None on the last page."""

    entries: list[KeySummary | Group]
    next_start: bytes | None
    examined: int


class PreviewReader:
    """Reads the value previews for one response. Stops reading values once their total size exceeds `READ_BYTES`."""

    def __init__(self) -> None:
        self._bytes_left = READ_BYTES

    def summary(self, trees: Trees, key: bytes, tree_key: bytes, meta: bytes) -> KeySummary:
        """Returns the summary of one version of `key`.

        `tree_key` is that version's LMDB key in the `keys` tree, and `meta` is its content.
        """
        flags, create_revision, version, _ = META.unpack_from(meta)
        preview = None
        interruption.current.check()
        if not flags & TOMBSTONE and self._bytes_left > 0:
            value = value_at(trees, tree_key, key, meta)
            self._bytes_left -= len(value)
            preview = Preview(len(value), value[:PREVIEW_BYTES])
        return KeySummary(key, create_revision, revision_of(tree_key), version, lease_of(meta), preview)


def list_level(trees: Trees, prefix: bytes, start: bytes, limit: int, previews: PreviewReader) -> Level:
    """Lists the keys with `prefix`, beginning at `start`, like the entries of a directory.

    If a key has a slash after `prefix`, it is not listed itself. One `Group` stands for all keys that are the same up
    to that slash.

    The call ends after `limit` entries. It ends earlier if it has examined `PAGE_STEPS` keys, which can happen if most
    of the keys were deleted.
    """
    entries: list[KeySummary | Group] = []
    examined = 0
    deleted_counts: Counter[bytes] = Counter()  # the number of deleted keys in each group
    with trees.txn.cursor(trees.named[KEYS]) as cursor:
        tree_key, meta = VERSIONS.find(trees, cursor, escape(max(prefix, start)))
        while tree_key:
            key = unescape(tree_key[:-REVISION_BYTES])
            if not key.startswith(prefix):
                break
            if examined == PAGE_STEPS:
                return Level(entries, key, examined)
            deleted, group = bool(meta[0] & TOMBSTONE), key[: key.find(b"/", len(prefix)) + 1]
            following = tree_key[:-REVISION_BYTES] + AFTER_KEY
            if deleted and (not group or deleted_counts[group] < MAX_DELETED_IN_GROUP):
                deleted_counts[group] += 1
            elif len(entries) == limit:
                return Level(entries, group or key, examined)
            elif group:
                entries.append(Group(group, may_be_empty=deleted))
                following = escape(group[:-1] + b"0")  # "0" is the byte after the slash.
            else:
                entries.append(previews.summary(trees, key, tree_key, meta))
            examined += 1
            interruption.current.check()
            tree_key, meta = VERSIONS.find(trees, cursor, following)
    return Level(entries, None, examined)


def list_versions(trees: Trees, key: bytes, before: int | None, limit: int) -> list[RecordedChange]:
    """Returns up to `limit` changes of a key before the revision `before`, newest first.

    The list ends with the version that was current at the compaction revision. Older versions are omitted even if this
    member has not deleted them yet, so that all members return the same list.
    """
    floor, escaped, previews = read_metadata(trees).floor, escape(key), PreviewReader()
    changes: list[RecordedChange] = []
    with trees.txn.cursor(trees.named[KEYS]) as cursor:
        oldest, _ = VERSIONS.find(trees, cursor, escaped + end_of(floor))
        tree_key, meta = VERSIONS.seek(trees, cursor, escaped if before is None else escaped + end_of(before - 1))
        while tree_key and len(changes) < limit:
            if not tree_key.startswith(escaped):
                break
            if revision_of(tree_key) <= floor and (tree_key != oldest or meta[0] & TOMBSTONE):
                break
            record = decode_change_record(change_record_of(meta))
            changes.append(RecordedChange(previews.summary(trees, key, tree_key, meta), record))
            tree_key, meta = VERSIONS.next(trees, cursor, tree_key)
    return changes


def visible_lock_names(permissions: Permissions | None, prefix: bytes) -> list[NameRange]:
    """Returns the ranges of lock names that start with `prefix` and that the caller may view.

    The ranges are sorted and may overlap. They follow the same rule as `Caller.check_view_lock`, except that
    a grant of a role counts only if it is a prefix.
    """
    if permissions is None or permissions.admin:
        return [(prefix, prefix_end(prefix))]
    readable, _ = listed_prefixes(permissions)
    allowed = {*readable, *permissions.write, *permissions.lock}
    prefixes = {max(grant, prefix) for grant in allowed if grant.startswith(prefix) or prefix.startswith(grant)}
    # The permission to read "a/" covers the keys of the lock "a".
    names = {grant[:-1] for grant in readable if grant.endswith(b"/") and grant[:-1].startswith(prefix)}
    ranges = [*((grant, prefix_end(grant)) for grant in prefixes), *((name, name + b"\0") for name in names)]
    return sorted(ranges, key=lambda bounds: bounds[0])


def list_locks(trees: Trees, ranges: Iterable[NameRange], start: bytes, limit: int) -> list[LockSummary]:
    """Returns up to `limit` held locks whose names are in `ranges` and do not sort before `start`.

    `ranges` must be sorted by their lower bounds.
    """
    locks: list[LockSummary] = []
    previews = PreviewReader()
    with trees.txn.cursor(trees.named[QUEUES]) as queues, trees.txn.cursor(trees.named[KEYS]) as keys:
        for low, high in ranges:
            while len(locks) < limit and (entry := QUEUE_ENTRIES.find(trees, queues, escape(max(low, start)))[0]):
                name = unescape(entry[:-_QUEUE_ENTRY_BYTES])
                if high is not None and name >= high:
                    break
                holder, *waiters = queue_of(trees, name, MAX_COUNTED_WAITERS + 2)
                key = queue_key(name, holder.lease)
                # Every queue entry has a key, whose newest version sorts first.
                preview = previews.summary(trees, key, *VERSIONS.find(trees, keys, escape(key))).preview
                # The token is the revision of the key's first version, which a compaction can have deleted.
                tree_key, meta = VERSIONS.find(trees, keys, escape(key) + end_of(holder.token))
                is_first = tree_key.startswith(escape(key)) and revision_of(tree_key) == holder.token
                request = decode_change_record(change_record_of(meta)) if is_first else None
                locks.append(LockSummary(name, holder, preview, len(waiters), request))
                start = name + b"\0"
    return locks
