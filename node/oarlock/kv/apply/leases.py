"""Applies the commands that grant, revoke and checkpoint leases (safety rule 29, lease timing)."""

from __future__ import annotations

from collections.abc import Generator

from oarlock.kv.apply.store import CHUNK_KEYS, RevisionWriter, Work, WritableStore
from oarlock.kv.commands import CheckpointLeases, GrantLease, RevokeLease, pack_number
from oarlock.kv.leases import MAX_LEASES, keys_of, may_use_lease
from oarlock.machine import ApplyContext, Result, Status
from oarlock.machine.change_records import as_lease_expiry
from oarlock.machine.permissions import Permissions
from oarlock.machine.roles import is_restricted_user


def check_lease(store: WritableStore, lease: int, permissions: Permissions | None, *, new: bool) -> Result | None:
    """Returns an error result if the caller cannot use the lease or, with `new`, cannot create it."""
    if (store.leases.get(lease) is not None) == new:
        return store.result(Status.LEASE_EXISTS if new else Status.LEASE_NOT_FOUND)
    if not new and not may_use_lease(store.trees, lease, permissions):
        return store.result(Status.FORBIDDEN)
    if new and store.leases.count >= MAX_LEASES:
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
    if not (yield from may_revoke(store, lease, context.permissions)):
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


def may_revoke(store: WritableStore, lease: int, permissions: Permissions | None) -> Generator[None, None, bool]:
    """As in etcd, a user needs permission to write every key of the lease. For other tokens, one key is enough."""
    if permissions is None or not is_restricted_user(permissions):
        return may_use_lease(store.trees, lease, permissions)
    after = b""
    while keys := keys_of(store.trees, lease, CHUNK_KEYS, after):
        if not all(map(permissions.may_write, keys)):
            return False
        after = keys[-1]
        yield
    return True


def apply_checkpoint(store: WritableStore, checkpoint: CheckpointLeases, context: ApplyContext) -> Result:
    if checkpoint.term == context.term:
        for lease, order, remaining_ms in checkpoint.remaining:
            store.leases.checkpoint(lease, order, remaining_ms)
    return store.result(Status.OK)
