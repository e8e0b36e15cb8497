"""Applies the commands that grant, revoke and checkpoint leases, and those that change the queue of a lock.

See safety rule 29 (lease timing). `kv/leases/leases.py` describes how a queue is stored.
"""

from collections.abc import Generator

from oarlock.cluster.versions import SHARED_LEASES_SINCE
from oarlock.kv.apply.store import CHUNK_KEYS, RevisionWriter, Work, WritableStore
from oarlock.kv.commands import (
    CheckpointLeases,
    DeleteKeys,
    Enter,
    GrantLease,
    Hold,
    Leave,
    RevokeLease,
    StoreDeadlines,
    pack_number,
    pack_numbers,
    queue_key,
)
from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.leases.leases import MAX_LEASES, keys_of, may_use_lease, token_of
from oarlock.machine import ApplyContext, Result, Status
from oarlock.machine.auth.roles import is_restricted_user
from oarlock.machine.change_records import as_lease_expiry
from oarlock.machine.permissions import Permissions


def check_lease(
    store: WritableStore, lease: int, permissions: Permissions | None, *, new: bool, is_ttl_key: bool = False
) -> Result | None:
    """Returns an error result if the caller cannot use the lease or, with `new`, cannot create it.

    The caller checks the limit on TTL keys, because it depends on all the writes of a command.
    """
    if (store.leases.get(lease) is not None) == new:
        return store.result(Status.LEASE_EXISTS if new else Status.LEASE_NOT_FOUND)
    if not new and not may_use_lease(store.trees, lease, permissions):
        return store.result(Status.FORBIDDEN)
    if new and not is_ttl_key and store.leases.count - store.leases.ttl_keys >= MAX_LEASES:
        return store.result(Status.TOO_MANY_LEASES)
    return None


def apply_grant(store: WritableStore, grant: GrantLease, context: ApplyContext) -> Result:
    if (rejection := check_lease(store, grant.lease, context.permissions, new=True)) is not None:
        return rejection
    store.leases.grant(grant.lease, grant.ttl_ms)
    return store.result(Status.CREATED, pack_number(grant.lease))


def apply_revoke(store: WritableStore, revoke: RevokeLease, context: ApplyContext) -> Work:
    lease, record = revoke.lease, store.leases.get(revoke.lease)
    if revoke.term not in (0, context.term) or record is None or revoke.order not in (0, record.order):
        return store.result(Status.LEASE_NOT_FOUND)
    if not (yield from may_revoke(store, lease, context)):
        return store.result(Status.FORBIDDEN)
    if revoke.term:  # Only the leader sets the term, when the lease has expired.
        store.change_record = as_lease_expiry(store.change_record)
    writer, count = RevisionWriter(store, context.time_ms), 0
    while chunk := store.leases.detach_keys(lease, CHUNK_KEYS):
        writer.write_tombstones(chunk)
        count += len(chunk)
        yield
    store.leases.delete(lease)
    return store.result(Status.OK, pack_number(count))


def may_revoke(store: WritableStore, lease: int, context: ApplyContext) -> Generator[None, None, bool]:
    """As in etcd, the caller needs permission for every key. Below cluster version 6, one is enough for a token."""
    if (permissions := context.permissions) is None or not _needs_every_key(permissions, context):
        return may_use_lease(store.trees, lease, permissions)
    after = b""
    while keys := keys_of(store.trees, lease, CHUNK_KEYS, after):
        if not all(map(permissions.may_end, keys)):
            return False
        after = keys[-1]
        yield
    return True


def _needs_every_key(permissions: Permissions, context: ApplyContext) -> bool:
    return is_restricted_user(permissions) or (context.cluster_version >= SHARED_LEASES_SINCE and not permissions.admin)


def apply_checkpoint(store: WritableStore, checkpoint: CheckpointLeases, context: ApplyContext) -> Result:
    if checkpoint.term == context.term:
        for lease, order, remaining_ms in checkpoint.remaining:
            store.leases.checkpoint(lease, order, remaining_ms)
    return store.result(Status.OK)


def apply_store_deadlines(store: WritableStore, command: StoreDeadlines, context: ApplyContext) -> Work:
    if command.term == context.term:
        store.leases.advance_clock(command.clock_ms)
        for lease, order, remaining_ms in command.remaining:
            store.leases.store_deadline(lease, order, command.clock_ms, remaining_ms)
            yield
    return store.result(Status.OK)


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
    is_restricted = bool(hold.ttl_ms) and allowed is not None and _needs_every_key(allowed, context)
    if is_restricted and not (yield from may_revoke(store, holder.lease, context)):  # A short TTL also ends a lease.
        return store.result(Status.FORBIDDEN)
    lease = store.leases.get(holder.lease)
    if hold.ttl_ms and lease is not None:
        store.leases.grant(holder.lease, hold.ttl_ms, single_key=lease.single_key, is_ttl_key=lease.is_ttl_key)
    if hold.value is not None:
        RevisionWriter(store, context.time_ms).put(queue_key(hold.name, holder.lease), hold.value, holder.lease)
    return store.result(Status.OK, pack_number(holder.lease))


def apply_leave(store: WritableStore, leave: Leave, context: ApplyContext) -> Work:
    entry = store.leases.queue_entry(leave.name, leave.token)
    if entry is None:
        return store.result(Status.STALE_FENCE)
    key = queue_key(leave.name, entry.lease)
    if leave.revision and store.current_version(key)[0] != leave.revision:
        return store.result(Status.STALE_FENCE)
    if leave.waits and store.leases.holder(leave.name) == entry:
        return store.result(Status.HELD)
    yield from RevisionWriter(store, context.time_ms).delete(DeleteKeys(key))
    store.leases.delete_emptied()
    return store.result(Status.OK)
