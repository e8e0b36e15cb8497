"""Applies the commands that change the queue of a lock. `kv/leases.py` describes how a queue is stored."""

from __future__ import annotations

from oarlock.kv.apply.leases import check_lease, may_revoke
from oarlock.kv.apply.store import RevisionWriter, Work, WritableStore
from oarlock.kv.commands import DeleteKeys, Enter, Hold, Leave, pack_number, pack_numbers, queue_key
from oarlock.kv.encoding import MAX_KEY_BYTES, escape
from oarlock.kv.leases import token_of
from oarlock.machine import ApplyContext, Result, Status
from oarlock.machine.roles import is_restricted_user


def apply_enter(store: WritableStore, enter: Enter, context: ApplyContext) -> Result:
    key = queue_key(enter.name, enter.lease)
    if len(key) > MAX_KEY_BYTES or len(enter.value) > store.max_value_bytes:
        return store.result(Status.INVALID)
    if (rejection := check_lease(store, enter.lease, context.permissions, new=bool(enter.ttl_ms))) is not None:
        return rejection
    holder = store.leases.holder(enter.name)
    if holder is not None and holder.lease != enter.lease and not enter.waits:
        return store.result(Status.HELD, pack_numbers(holder))
    if enter.ttl_ms:
        store.leases.grant(enter.lease, enter.ttl_ms if holder is None else enter.place_ms, single_key=True)
    RevisionWriter(store, context.time_ms).put(key, enter.value, enter.lease)
    store.leases.delete_emptied()
    token = token_of(store.trees, enter.lease, key)
    first = store.leases.holder(enter.name)
    holds = first is not None and first.lease == enter.lease
    return store.result(Status.CREATED if holds else Status.OK, pack_numbers((token, enter.lease)))


def apply_hold(store: WritableStore, hold: Hold, context: ApplyContext) -> Work:
    if len(hold.value or b"") > store.max_value_bytes:
        return store.result(Status.INVALID)
    holder = store.leases.holder(hold.name)
    if holder is None or holder.token != hold.token:
        return store.result(Status.STALE_FENCE)
    allowed = context.permissions
    is_restricted = bool(hold.ttl_ms) and allowed is not None and is_restricted_user(allowed)
    if is_restricted and not (yield from may_revoke(store, holder.lease, allowed)):  # A short TTL also ends a lease.
        return store.result(Status.FORBIDDEN)
    lease = store.leases.get(holder.lease)
    if hold.ttl_ms and lease is not None:
        store.leases.grant(holder.lease, hold.ttl_ms, single_key=lease.single_key)
    if hold.value is not None:
        RevisionWriter(store, context.time_ms).put(queue_key(hold.name, holder.lease), hold.value, holder.lease)
    return store.result(Status.OK, pack_number(holder.lease))


def apply_leave(store: WritableStore, leave: Leave, context: ApplyContext) -> Work:
    entry = store.leases.queue_entry(leave.name, leave.token)
    if entry is None:
        return store.result(Status.STALE_FENCE)
    key = queue_key(leave.name, entry.lease)
    if leave.revision and store.current_version(escape(key))[0] != leave.revision:
        return store.result(Status.STALE_FENCE)
    if leave.waits and store.leases.holder(leave.name) == entry:
        return store.result(Status.HELD)
    yield from RevisionWriter(store, context.time_ms).delete(DeleteKeys(key))
    store.leases.delete_emptied()
    return store.result(Status.OK)
