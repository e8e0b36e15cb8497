"""Deletes compacted versions in small steps, on each member's own schedule (safety rule 24, non-blocking apply).

A version becomes garbage when a later change supersedes it. The deletion process, called the sweep, therefore visits
the changes in order. The sweep continues where it last stopped, and runs until it reaches a target revision. The target
is normally the compaction revision (`floor`). If a request is still reading an older revision, the target is the oldest
such revision (see `runtime/clients/pins.py`). The cost is proportional to the number of changes, not to the number of
keys.

* For each change before the target, the sweep deletes the previous version of the same key. If the change is a
  tombstone, the sweep deletes the change too. The record `swept` stores the position of the last change that was
  processed in this way.
* For each change of the target revision itself, the sweep deletes only the versions from earlier revisions. All changes
  of that revision remain, so that a watch can start there. The record `freed` stores the position of the last change
  that was processed in this way.

    revision   1      2      3      4       5
    write      a=1    b=1    a=2    del b   a=3

With a target of 4, the sweep deletes revision 1 when it reaches revision 3, and revision 2 when it reaches revision 4.
Revision 3 stays because it is current at revision 4. The tombstone of revision 4 stays until the target exceeds 4.

In two cases, the tombstones of the target revision are deleted too. First, release 0.2 ignores `freed`, and always
deletes these tombstones. Second, a member that is low on space deletes the tombstones if the target revision has many
changes. This is necessary because a tombstone is about as large as a key with a small value, so deleting such keys
frees no space until their tombstones are gone.

The records `swept` and `freed` are local to each member, and are not part of the state hash. They describe the content
of the state file, so they are stored in that file, and a snapshot includes them.

Details of safety rule 24 (non-blocking apply):

* A compaction command only advances the compaction revision, and leaves the deletion to the sweep.
"""

from collections.abc import Callable
from functools import partial

from oarlock.kv.encoding import (
    ESCAPED,
    LAST_SUB,
    POSITION,
    TOMBSTONE,
    end_of,
    escape,
    inverted,
    pack_revision,
    record_key,
    unpack_revision,
)
from oarlock.kv.metadata import KEYS, KV_RECORDS, REVISIONS, read_metadata
from oarlock.kv.versions import CHANGES, VERSIONS, WITHOUT_VALUE, PlainRecord, meta_of
from oarlock.machine import UNCONSTRAINED, MaintenanceLimits, Trees
from oarlock.machine.checksums import damaged
from oarlock.machine.interruption import ReadInterrupted
from oarlock.machine.records import Cursor

LARGE_REVISION_CHANGES = 256
STEP_BYTES = 2 << 20
"""A step of the sweep ends when it has freed this many bytes. LMDB lists the pages that a transaction has freed in one
record, which needs contiguous pages, and the search for them takes quadratic time in the size of that record."""

_SWEPT = b"swept"
_FREED = b"freed"


def sweep_due(trees: Trees, limits: MaintenanceLimits = UNCONSTRAINED) -> bool:
    target = _target_revision(trees, limits)
    return target > 0 and (not has_reached(trees, target) or swept_to(trees) < _sweep_end(trees, target, limits))


def sweep(trees: Trees, should_stop: Callable[[], bool], limits: MaintenanceLimits = UNCONSTRAINED) -> None:
    """Deletes compacted versions until none remain, STEP_BYTES are freed, or `should_stop` returns True.

    If there is anything to delete, each call makes progress, even if `should_stop` returns True from the start. The
    progress may only be that a part of a large value has been read from disk.
    """
    target = _target_revision(trees, limits)
    if target == 0:
        return
    with VERSIONS.cursor(trees) as cursor:  # Opening a cursor for each change would cost as much as a search.
        discard, free = partial(_discard_change, cursor, limits), partial(_free_older_versions, cursor, limits)
        if _visit_changes(trees, _SWEPT, swept_to(trees), _sweep_end(trees, target, limits), discard, should_stop):
            _visit_changes(trees, _FREED, _freed_to(trees), pack_revision(target, LAST_SUB), free, should_stop)


def swept_to(trees: Trees) -> bytes:
    """Returns how far the sweep (the background deletion of compacted versions) has progressed through the history.

    The position is a packed revision. A change at or before that position may have been deleted.
    """
    return KV_RECORDS.get(trees, _SWEPT) or pack_revision(0)


def oldest_intact_revision(trees: Trees) -> int:
    """Returns the oldest revision at which this member can still read every key."""
    return unpack_revision(_freed_to(trees))[0]


def has_reached(trees: Trees, revision: int) -> bool:
    """Returns True if this member has deleted all versions that were superseded at or before `revision`."""
    return _freed_to(trees) >= pack_revision(revision, LAST_SUB)


def _freed_to(trees: Trees) -> bytes:
    """Returns the packed revision up to which this member has deleted all overwritten versions.

    For each change up to that revision, the preceding version of the key has been deleted. The change itself may
    remain.
    """
    return max(swept_to(trees), KV_RECORDS.get(trees, _FREED) or b"")


def _target_revision(trees: Trees, limits: MaintenanceLimits) -> int:
    floor = read_metadata(trees).floor
    return floor if limits.pinned is None else min(floor, limits.pinned)


def _sweep_end(trees: Trees, target: int, limits: MaintenanceLimits) -> bytes:
    """Returns the packed revision up to which tombstones should be deleted.

    The tombstones of the revision `target` are normally kept, so that a watch can start there. They are deleted if the
    member is low on space and that revision has many changes. If an earlier call has begun to delete them, the rest are
    deleted too, even if space is no longer low.
    """
    is_incomplete = swept_to(trees) >= pack_revision(target)
    if is_incomplete or (limits.low_on_space and _is_large(trees, target)):
        return pack_revision(target, LAST_SUB)
    return pack_revision(target - 1, LAST_SUB)


def _is_large(trees: Trees, revision: int) -> bool:
    return trees.txn.get(pack_revision(revision, LARGE_REVISION_CHANGES), db=trees.named[REVISIONS]) is not None


def _visit_changes(
    trees: Trees,
    record: bytes,
    position: bytes,
    end: bytes,
    step: Callable[[Trees, bytes, bytes], int],
    should_stop: Callable[[], bool],
) -> bool:
    """Calls `step` for each change after `position` up to `end`, until `should_stop` returns True.

    `step` returns the number of bytes that it freed.

    Stores the position that was reached under the LMDB key `record`, and returns True if that position is `end`.
    """
    if position >= end:
        return True
    freed_bytes = 0
    with CHANGES.cursor(trees) as cursor:
        while True:
            following, change = _change_after(trees, cursor, position)
            if not following or following > end:
                position = end
                break
            try:
                freed_bytes += step(trees, following, change)
            except ReadInterrupted:  # The next call repeats the step, and finds more of its pages in memory.
                break
            position = following
            if should_stop() or freed_bytes >= STEP_BYTES:
                break
    KV_RECORDS.put(trees, record, position)
    return position == end


def _change_after(trees: Trees, cursor: Cursor, position: bytes) -> tuple[bytes, bytes]:
    """Returns the position and the record of the next change, without its value, or two empty strings.

    Unlike `CHANGES.find`, this does not read the preceding record, which can be the same large value each time. If
    damage hides a change, the sweep only deletes less.
    """
    if not cursor.set_range(position + b"\0"):
        return b"", b""
    following, data = cursor.item()
    if following <= position:
        raise damaged(REVISIONS, following, "is out of order")
    change = CHANGES.read(trees, following, data, WITHOUT_VALUE)
    if type(change) is PlainRecord:
        meta_of(trees, following, change)  # A damaged key must not select the versions of a different key.
    return following, change


def _discard_change(cursor: Cursor, limits: MaintenanceLimits, trees: Trees, position: bytes, change: bytes) -> int:
    """Deletes the version that a change superseded, and the change itself if it is a tombstone."""
    flags, key = record_key(change)
    escaped = escape(key)
    freed_bytes = _delete_versions(trees, cursor, escaped, inverted(position) + b"\0", limits)
    if flags & TOMBSTONE:
        trees.txn.delete(position, db=trees.named[REVISIONS])
        VERSIONS.delete(trees, escaped + inverted(position))
    return freed_bytes


def _free_older_versions(
    cursor: Cursor, limits: MaintenanceLimits, trees: Trees, position: bytes, change: bytes
) -> int:
    """Deletes all versions of the changed key from revisions before the revision of `change`."""
    revision, _ = unpack_revision(position)
    return _delete_versions(trees, cursor, escape(record_key(change)[1]), end_of(revision - 1), limits)


def _delete_versions(trees: Trees, cursor: Cursor, escaped: bytes, newest: bytes, limits: MaintenanceLimits) -> int:
    """Deletes one version of a key and all older versions, and returns their size.

    `newest` is the newest revision to delete, in the bit-inverted form that the `keys` tree uses. In practice at most
    one version is deleted, because the sweep has already deleted the older versions.
    """
    freed_bytes = 0
    tree_key, meta = VERSIONS.seek(trees, cursor, escaped + newest)
    while tree_key[ESCAPED] == escaped:
        position = inverted(tree_key[POSITION])
        if type(meta) is PlainRecord and escape(record_key(CHANGES.require(trees, position))[1]) != escaped:
            raise damaged(KEYS, tree_key, "refers to a change of a different key")
        for _ in CHANGES.load_pages(trees, position):
            limits.check_faults()
        freed_bytes += CHANGES.delete(trees, position)
        cursor.delete()  # This also moves the cursor to the next record.
        tree_key, data = cursor.item()
        meta = VERSIONS.read(trees, tree_key, data) if tree_key else b""
    return freed_bytes
