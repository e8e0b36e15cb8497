"""Reads the store's changes in revision order, for watches. Every function is read-only and does bounded work.

A position in history consists of a revision and a sub-revision. A background task, the sweep, deletes compacted
versions in revision order. The changes of a revision are available until the sweep has passed that revision (see
`oldest_complete_revision`). The previous values of the changed keys are deleted sooner, as soon as the sweep reaches
that revision (see `oldest_revision_with_previous`).

Details of safety rule 42 (watch progress):

* A damaged page can hide changes, but an intact history can have gaps too, which the state does not record
  (`last_gap`). A gap is therefore never evidence of damage. Unless it ends at revision 1 or at the compaction revision,
  the watch waits for a page check, which only a lack of space abandons. If the pages are intact, the member accepts all
  gaps up to its current revision. Otherwise, the watch fails.
"""

from msgspec import Struct

from oarlock.kv.compaction import oldest_intact_revision, swept_to
from oarlock.kv.encoding import (
    META,
    TOMBSTONE,
    change_record_of,
    escape,
    inverted,
    lease_of,
    pack_revision,
    record_key,
    record_value,
    revision_of,
    unpack_revision,
)
from oarlock.kv.metadata import REVISIONS, read_metadata
from oarlock.kv.reads.query import KeyValue, version_from
from oarlock.kv.versions import CHANGES, VERSIONS, PlainRecord, check_digest, meta_of
from oarlock.machine import Trees, interruption
from oarlock.machine.change_records import ChangeRecord, decode_change_record

PART_BYTES = 1 << 20


class KeyChange(Struct, frozen=True, gc=False):
    """A put or a deletion of one key. For a put, `item_of` extracts the value from `record`."""

    revision: int
    sub: int
    key: bytes
    deleted: bool
    record: bytes


def oldest_complete_revision(trees: Trees) -> int:
    """Returns the oldest revision for which every change is still stored."""
    return unpack_revision(swept_to(trees))[0] + 1


def oldest_revision_with_previous(trees: Trees) -> int:
    """Returns the oldest revision whose changes are all still stored, along with the versions that they replaced."""
    return oldest_intact_revision(trees) + 1


def compact_revision(trees: Trees) -> int:
    """Returns the first revision at which a new watch can start.

    The result is the compaction revision, or 1 if nothing has been compacted. If the tombstones of the compaction
    revision have already been deleted, the result is the following revision instead (see compaction.py).

    If a watch starts at the returned revision, the previous values for that revision's changes may be unavailable.
    """
    return max(read_metadata(trees).floor, oldest_complete_revision(trees))


def changes(trees: Trees, revision: int, sub: int, end: int, limit: int) -> tuple[list[KeyChange], bool]:
    """Returns the changes after the position (`revision`, `sub`) up to revision `end`, and whether more remain.

    One call returns at most `limit` changes, and stops once their total size exceeds PART_BYTES.
    """
    page: list[KeyChange] = []
    size = 0
    with trees.txn.cursor(trees.named[REVISIONS]) as cursor:
        position, record = CHANGES.seek(trees, cursor, pack_revision(revision, sub) + b"\0")
        while position:
            if type(record) is PlainRecord:
                meta_of(trees, position, record)
            main, number = unpack_revision(position)
            if main > end:
                return page, False
            if len(page) >= limit or size > PART_BYTES:
                return page, True
            flags, key = record_key(record)
            page.append(KeyChange(main, number, key, bool(flags & TOMBSTONE), record))
            size += len(record)
            interruption.current.check()
            position, record = CHANGES.next(trees, cursor, position)
    return page, False


def last_gap(page: list[KeyChange], revision: int, sub: int, end: int) -> int:
    """Returns the last revision that visibly lacks changes in a result of `changes`, or 0 if there is none.

    `page` follows the position (`revision`, `sub`), and should reach the revision `end`. The number of a revision's
    changes is not stored, so the loss of only its last changes is not visible.

    A damaged page causes gaps, but so do these events, and the state does not record the last two:

    * `Begin` and an import from etcd leave revision 1 empty.
    * A revision jump ends at the compaction revision. Restores, quorum recoveries and repairs can jump.
    * A salvage, and a compaction by etcd, leave gaps up to the compaction revision.
    * A restore or an import of a prefix leaves gaps anywhere in the history, if the revision is kept.
    * An import drops the changes of the empty key, with which etcd marks its own jumps.
    """
    gap = 0
    for change in page:
        if not change.sub:
            if change.revision != revision + 1:
                gap = change.revision - 1
        elif change.sub != sub + 1 or change.revision != revision:
            gap = change.revision
        revision, sub = change.revision, change.sub
    return end if revision < end else gap


def is_expected_gap(trees: Trees, revision: int) -> bool:
    """Returns whether a gap ends at one of the two revisions that are commonly empty. See `last_gap`."""
    return revision in (1, read_metadata(trees).floor)


def item_of(trees: Trees, change: KeyChange) -> KeyValue:
    """Returns the key, the value and the metadata that `change` wrote. The change must be a put."""
    position = pack_revision(change.revision, change.sub)
    meta = VERSIONS.require(trees, escape(change.key) + inverted(position))
    if type(meta) is PlainRecord or type(change.record) is PlainRecord:
        check_digest(position, change.key, meta, change.record)
    flags, create_revision, version, _ = META.unpack_from(meta)
    value = record_value(change.record, change.key)
    return KeyValue(change.key, value, create_revision, change.revision, version, lease_of(meta) if flags else 0)


def record_of(trees: Trees, change: KeyChange) -> ChangeRecord | None:
    """Returns the time and the caller of a change, or None if they were not recorded."""
    meta = VERSIONS.require(trees, escape(change.key) + inverted(pack_revision(change.revision, change.sub)))
    return decode_change_record(change_record_of(meta))


def previous_version(trees: Trees, change: KeyChange) -> KeyValue | None:
    """Returns the version that the change replaced, or None if that version never existed or was compacted."""
    return version_from(trees, change.key, inverted(pack_revision(change.revision, change.sub)) + b"\0")


def last_change(trees: Trees, key: bytes) -> tuple[int, bool]:
    """Returns (revision, deleted) for the last change of a key. The revision is 0 if no change is stored."""
    escaped = escape(key)
    tree_key, meta = VERSIONS.find(trees, VERSIONS.cursor(trees), escaped)
    if tree_key.startswith(escaped):
        return revision_of(tree_key), bool(meta[0] & TOMBSTONE)
    return 0, False
