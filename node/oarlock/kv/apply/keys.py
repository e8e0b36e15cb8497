"""Applies Put, Delete and Revert, which change keys, and Compact and Begin, which change only the revisions.

Put and Delete have the same effect as a transaction with one step. They bypass `RevisionWriter` to save function calls.

Details of safety rule 55 (undo):

* `Revert` compares each key's modification revision with the planned one. For an absent key, it looks for a later
  tombstone, because the key may have been created and deleted again.
* Members sweep at different times, so `Revert` fails if it would need compacted history.
* `Revert` never attaches a lease, and treats a leased key as a conflict.
* The client sends the old values, because a small entry that copied them from the history could exceed the reserved
  disk space.
"""

from oarlock.kv.apply.store import RevisionWriter, Work, WritableStore
from oarlock.kv.commands import Begin, Compact, Delete, DeleteKeys, Put, Revert, RevertKey, pack_number, pack_numbers
from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.reads.history import last_change
from oarlock.machine import ApplyContext, Result, Status

# Looking up an enum member is slow, and these three are on the hot path.
_OK = int(Status.OK)
_CREATED = int(Status.CREATED)
_PRECONDITION = int(Status.PRECONDITION)


def apply_put(store: WritableStore, put: Put, context: ApplyContext) -> Result:
    key, value = put.key, put.value
    if not 0 < len(key) <= MAX_KEY_BYTES or len(value) > store.max_value_bytes:
        return Result(Status.INVALID, store.revision)
    if put.if_none_match or put.if_match is not None:
        current = store.current_version(key)[0]
        if (put.if_none_match and current) or (put.if_match is not None and not (current and current == put.if_match)):
            return Result(_PRECONDITION, store.revision, pack_number(current))
    revision = store.advance_revision(context.time_ms)
    version = store.put(key, value, 0, revision)
    store.delete_emptied_leases()
    return Result(_OK if version > 1 else _CREATED, revision, pack_number(version))


def apply_delete(store: WritableStore, delete: Delete, context: ApplyContext) -> Result:
    key = delete.key
    if not 0 < len(key) <= MAX_KEY_BYTES:
        return Result(Status.INVALID, store.revision)
    current = store.current_version(key)[0]
    if delete.if_match is not None and not (current and current == delete.if_match):
        return Result(_PRECONDITION, store.revision, pack_number(current))
    if not current:
        return Result(Status.NOT_FOUND, store.revision)
    store.delete(key, context.time_ms)
    store.delete_emptied_leases()
    return Result(_OK, store.revision)


def apply_compact(store: WritableStore, compact: Compact, context: ApplyContext) -> Result:
    if compact.revision > store.revision:
        return Result(Status.FUTURE, store.revision)
    if compact.revision <= store.floor:
        return Result(Status.COMPACTED, store.revision)
    store.floor = compact.revision
    return Result(_OK, store.revision)


def apply_begin(store: WritableStore, begin: Begin, context: ApplyContext) -> Result:
    if not store.revision:
        store.advance_revision(context.time_ms)
    return store.result(Status.OK)


def apply_revert(store: WritableStore, revert: Revert, context: ApplyContext) -> Work:
    """Applies Revert, the conditional write of an undo (safety rule 55, undo).

    A transaction cannot replace this command, because its comparisons do not distinguish a key that has stayed absent
    from a key that was created and deleted again.

    Members delete compacted tombstones at different times. The result therefore depends only on the tombstones after
    the compaction revision, which every member has.
    """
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
    mod_revision, _, _, lease = store.current_version(change.key)
    if lease or mod_revision != change.mod_revision:
        return True
    return not mod_revision and last_change(store.trees, change.key)[0] > since
