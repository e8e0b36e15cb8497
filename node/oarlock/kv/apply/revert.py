"""Applies Revert, the conditional write of an undo (safety rule 55, undo).

A transaction cannot replace this command, because its comparisons do not distinguish a key that has stayed absent from
a key that was created and deleted again.

Members delete compacted tombstones at different times. The result therefore depends only on the tombstones after the
compaction revision, which every member has.
"""

from __future__ import annotations

from oarlock.kv.apply.store import RevisionWriter, Work, WritableStore
from oarlock.kv.commands import DeleteKeys, Revert, RevertKey, pack_numbers
from oarlock.kv.encoding import MAX_KEY_BYTES, escape
from oarlock.kv.history import last_change
from oarlock.machine import ApplyContext, Status


def apply_revert(store: WritableStore, revert: Revert, context: ApplyContext) -> Work:
    changes = revert.changes
    if not all(0 < len(one.key) <= MAX_KEY_BYTES and len(one.value or b"") <= store.max_value_bytes for one in changes):
        return store.result(Status.INVALID)
    if revert.since > store.revision:
        return store.result(Status.FUTURE)
    if revert.since < store.floor and not all(change.mod_revision for change in changes):
        return store.result(Status.COMPACTED)
    conflicts = []
    for position, change in enumerate(changes):
        if _has_conflict(store, change, revert.since):
            conflicts.append(position)
        yield
    if not conflicts:
        writer = RevisionWriter(store, context.time_ms)
        for change in changes:
            if change.value is None:
                yield from writer.delete(DeleteKeys(change.key))
            else:
                writer.put(change.key, change.value, 0)
                yield
    return store.result(Status.OK, pack_numbers(conflicts))


def _has_conflict(store: WritableStore, change: RevertKey, since: int) -> bool:
    mod_revision, _, _, _, lease = store.current_version(escape(change.key))
    if lease or mod_revision != change.mod_revision:
        return True
    return not mod_revision and last_change(store.trees, change.key)[0] > since
