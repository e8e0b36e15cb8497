"""Grants, renews, revokes and describes leases. The leader tracks their deadlines (safety rule 29, lease timing)."""

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final

from oarlock.kv import result_number
from oarlock.kv.commands import GrantLease, RevokeLease, encode, numbers_of
from oarlock.kv.leases.leases import keys_of, leases_granted_after, list_leases, may_use_lease, read_lease_metadata
from oarlock.kv.leases.lessor import Renew, TimeLeft, encode_lease_request
from oarlock.machine import Result, Status, Trees
from oarlock.machine.auth.roles import is_restricted_user
from oarlock.machine.permissions import Permissions
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import check_ok, error_for
from oarlock.service.txn.fences import check_keeps_lock
from oarlock.service.types import LINEARIZABLE, STALE, Freshness, LeaseDetails, LeaseGrant, PreparedKeepalive

PAGE_SIZE: Final = 1000  # the limit on the leases in one page, and on the keys that are listed for one lease


class Leases:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def grant(self, context: RequestContext, ttl_ms: int, lease: int = 0) -> LeaseGrant:
        """Creates a lease with the ID `lease`, or with a random ID if `lease` is 0."""
        context.caller.check_grant_lease()
        command = encode(GrantLease(lease or self._consensus.new_lease_id(), ttl_ms))
        identity = encode(GrantLease(lease, ttl_ms))
        result = await self._consensus.propose(context, command, grows=True, identity=identity)
        if result.status != Status.CREATED:
            raise error_for(result)
        return LeaseGrant(result_number(result.body), ttl_ms, result.revision)

    def prepare_keepalive(self, context: RequestContext, lease: int) -> PreparedKeepalive[LeaseGrant]:
        """Prepares a keepalive.

        The leader checks that the lease exists and that the caller may use it. This member cannot do those checks,
        because its state may be stale.
        """
        return PreparedKeepalive(
            encode_lease_request(Renew(lease)), context.caller.number, partial(_keepalive_result, lease)
        )

    async def revoke(self, context: RequestContext, lease: int) -> int:
        """Deletes the lease and its keys. Returns the store's revision."""
        await check_keeps_lock(self._consensus, context, [RevokeLease(lease)])
        return check_ok(await self._consensus.propose(context, encode(RevokeLease(lease)), grows=False)).revision

    async def describe(self, context: RequestContext, lease: int, *, with_keys: bool = True) -> LeaseDetails:
        """Returns the lease's TTL, its remaining time, and the first page of its keys.

        If `with_keys` is True, a user must have permission to read the keys, and any other token must have permission
        to use the lease, and some permission for each key. Without `with_keys`, no permission is needed.
        """
        ttl_ms, remaining_ms = numbers_of(check_ok(await self._consensus.ask_leader(TimeLeft(lease))).body)
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        if not with_keys:
            return LeaseDetails(lease, ttl_ms, remaining_ms, [], more_keys=False)
        allowed = context.caller.permissions
        with self._node.environment.reader() as trees:
            if allowed is not None and not is_restricted_user(allowed) and not may_use_lease(trees, lease, allowed):
                raise error_for(Result(int(Status.FORBIDDEN), 0))
            keys = _checked_keys(keys_of(trees, lease, PAGE_SIZE + 1), allowed)
        return LeaseDetails(lease, ttl_ms, remaining_ms, keys[:PAGE_SIZE], more_keys=len(keys) > PAGE_SIZE)

    def keys_after(self, context: RequestContext, lease: int, after: bytes) -> list[bytes]:
        """Returns the next page of a lease's keys. Only the permissions for these keys are checked."""
        with self._node.environment.reader() as trees:
            return _checked_keys(keys_of(trees, lease, PAGE_SIZE, after), context.caller.permissions)

    async def page(self, context: RequestContext, after: int, freshness: Freshness) -> tuple[list[LeaseGrant], bool]:
        """Returns the leases whose IDs follow `after`, and whether there are more."""
        context.caller.check_admin()
        await self._consensus.wait_until_fresh(context, freshness)
        with self._node.environment.reader() as trees:
            records = list_leases(trees, after, PAGE_SIZE + 1)
        return [LeaseGrant(lease, record.ttl_ms) for lease, record in records[:PAGE_SIZE]], len(records) > PAGE_SIZE

    async def pages_by_grant(self, context: RequestContext) -> AsyncIterator[list[int]]:
        """Yields the IDs of all leases, in the order in which they were granted. The caller must share the event loop.

        The leases of TTL keys follow the others, sorted by ID. If `must_read_keys` is True, the calling code must pass
        each lease to `keys_after` before it reveals the lease.
        """
        if not must_read_keys(context):
            context.caller.check_admin()
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        listed: set[int] = set()  # A lease that is granted again during the listing also appears on a later page.
        order = lease = 0
        while granted := await self._read(context, partial(leases_granted_after, order=order, limit=PAGE_SIZE)):
            yield [lease for _, lease in granted if lease not in listed]
            listed.update(lease for _, lease in granted)
            order = granted[-1][0]
        metadata = await self._read(context, read_lease_metadata)
        if metadata is not None and metadata.ttl_keys:
            while records := await self._read(context, partial(list_leases, after=lease, limit=PAGE_SIZE)):
                yield [lease for lease, record in records if record.is_ttl_key]
                lease = records[-1][0]

    async def _read[T](self, context: RequestContext, read: Callable[[Trees], T]) -> T:
        await self._consensus.wait_until_fresh(context, STALE)
        with self._node.environment.reader() as trees:
            return read(trees)


def must_read_keys(context: RequestContext) -> bool:
    """Returns True for a user who, as in etcd, may list the leases only with permission to read all their keys."""
    return context.caller.permissions is not None and is_restricted_user(context.caller.permissions)


def _checked_keys(keys: list[bytes], allowed: Permissions | None) -> list[bytes]:
    """Raises an error if the caller may not see the name of one of the keys. The error does not name that key."""
    if allowed is not None and not all(map(partial(_may_see, allowed), keys)):
        raise error_for(Result(int(Status.FORBIDDEN), 0))
    return keys


def _may_see(allowed: Permissions, key: bytes) -> bool:
    """As in etcd, a user needs read permission. A token may also see a key that it can only write or lock."""
    return allowed.may_read(key) or (not is_restricted_user(allowed) and allowed.may_end(key))


def _keepalive_result(lease: int, result: Result) -> LeaseGrant:
    (ttl_ms,) = numbers_of(check_ok(result).body)
    return LeaseGrant(lease, ttl_ms)
