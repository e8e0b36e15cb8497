"""Searches the retained history for deleted keys and for the times of revisions.

Every function is read-only, and examines at most `SEARCH_STEPS` changes.
"""

from typing import Final, NamedTuple

from oarlock.kv.encoding import (
    TOMBSTONE,
    change_record_of,
    escape,
    inverted,
    pack_revision,
    record_key,
    unpack_revision,
)
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads.browsing import KeySummary, PreviewReader
from oarlock.kv.reads.query import check_revision
from oarlock.kv.versions import CHANGES, VERSIONS, WITHOUT_VALUE, PlainRecord, meta_of
from oarlock.machine import Trees, interruption
from oarlock.machine.change_records import ChangeRecord, decode_change_record

SEARCH_STEPS: Final = 256

type Position = tuple[int, int]
"""A revision and a sub-revision."""


class Deletion(NamedTuple):
    """The deletion of a key that is still absent. `last` is the version that was deleted."""

    revision: int
    last: KeySummary
    record: ChangeRecord | None


class Deletions(NamedTuple):
    """One page of deletions. `next_start` is None on the last page."""

    entries: list[Deletion]
    next_start: Position | None
    examined: int
    compact_revision: int


class RevisionTimes(NamedTuple):
    """One page of pairs of a revision and its Unix time in milliseconds. `next_start` is None on the last page."""

    entries: list[tuple[int, int]]
    next_start: int | None
    compact_revision: int


def list_deletions(trees: Trees, prefix: bytes, since: int | None, start: Position, limit: int) -> Deletions:
    """Lists the absent keys with `prefix` that were deleted after the revision `since`.

    The search goes from `start` to older revisions, but visits the changes of one revision in their own order. `since`
    defaults to the compaction revision. Raises Compacted or FutureRevision.
    """
    floor = read_metadata(trees).floor
    since = floor if since is None else since
    check_revision(trees, since)
    entries: list[Deletion] = []
    (revision, sub), examined, previews = start, 0, PreviewReader()
    with CHANGES.cursor(trees) as cursor:
        while revision > since and examined < SEARCH_STEPS:
            interruption.current.check()
            examined += 1
            position, record = CHANGES.find(trees, cursor, pack_revision(revision, sub), WITHOUT_VALUE)
            if not position or unpack_revision(position)[0] != revision:
                revision, sub = revision - 1, 0
                continue
            if type(record) is PlainRecord:
                meta_of(trees, position, record)
            flags, key = record_key(record)
            if flags & TOMBSTONE and key.startswith(prefix) and (entry := _deletion(trees, key, position, previews)):
                if len(entries) == limit:
                    break
                entries.append(entry)
            sub = unpack_revision(position)[1] + 1
    return Deletions(entries, (revision, sub) if revision > since else None, examined, floor)


def _deletion(trees: Trees, key: bytes, position: bytes, previews: PreviewReader) -> Deletion | None:
    """Describes the tombstone at `position`. Returns None if the key has changed again."""
    escaped = escape(key)
    with VERSIONS.cursor(trees) as cursor:
        newest, tombstone = VERSIONS.seek(trees, cursor, escaped)
        tree_key, meta = VERSIONS.next(trees, cursor, newest)
    if newest != escaped + inverted(position) or not tree_key.startswith(escaped):
        return None
    last = previews.summary(trees, key, tree_key, meta)
    return Deletion(unpack_revision(position)[0], last, decode_change_record(change_record_of(tombstone)))


def list_times(trees: Trees, start: int) -> RevisionTimes:
    """Lists the readable revisions from `start` on, except for those without a recorded time."""
    floor = read_metadata(trees).floor
    start = max(start, floor)
    entries: list[tuple[int, int]] = []
    with CHANGES.cursor(trees) as cursor:
        for _ in range(SEARCH_STEPS):
            interruption.current.check()
            position, change = CHANGES.find(trees, cursor, pack_revision(start), WITHOUT_VALUE)
            if not position:
                return RevisionTimes(entries, None, floor)
            revision, _ = unpack_revision(position)
            record = decode_change_record(change_record_of(meta_of(trees, position, change)))
            if record is not None and record.wall_ms:
                entries.append((revision, record.wall_ms))
            start = revision + 1
    return RevisionTimes(entries, start, floor)
