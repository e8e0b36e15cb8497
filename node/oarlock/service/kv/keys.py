"""Implements puts, gets, increments and deletes of single keys, and deletes of prefixes.

A write's conditions are evaluated when the command is applied, not here. A write is proposed as a Put or Delete command
if possible, because cluster version 1 already supports those commands. A write that needs newer features becomes a
transaction (safety rule 34, mixed versions).

A read opens and closes its LMDB transaction within one iteration of the event loop (safety rule 25, short read
transactions). The transaction must not stay open across an `await`, because the member could install a snapshot in the
meantime and thereby replace the state.
"""

from functools import partial

from oarlock import kv
from oarlock.cluster.versions import INCREMENT_SINCE
from oarlock.kv import KeyValue, encode_delete, encode_put, result_number
from oarlock.kv.commands import (
    Compare,
    DeleteKeys,
    DeleteRange,
    Increment,
    Operator,
    PutKey,
    RangePut,
    SeeKey,
    Target,
    Txn,
    encode,
    numbers_of,
)
from oarlock.kv.key_ranges import end_of_prefix
from oarlock.kv.reads.history import last_change, oldest_complete_revision
from oarlock.kv.reads.query import version_from
from oarlock.machine import Result, Status
from oarlock.machine.auth.tokens import AuthState
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.runtime.sharing.write_admission import RANGE_STEPS
from oarlock.service.auth import Caller, check_still_valid
from oarlock.service.consensus import Consensus, fenced, idempotency_of
from oarlock.service.context import RequestContext
from oarlock.service.errors import PreconditionFailed, check_ok, error_for, revision_error
from oarlock.service.long_operations import WaitForDisconnect, WaitingClient, share_loop
from oarlock.service.txn.fences import check_keeps_lock
from oarlock.service.types import (
    UNCONDITIONAL,
    Conditions,
    DeleteResult,
    Freshness,
    IncrementResult,
    LeaseOption,
    PreparedRead,
    PreparedWrite,
    PutResult,
)
from oarlock.service.watch.hub import WatchHub

_OK, _CREATED = int(Status.OK), int(Status.CREATED)


class Keys:
    def __init__(self, consensus: Consensus, watches: WatchHub) -> None:
        self._consensus, self._node, self._watches = consensus, consensus.node, watches

    async def put(
        self, context: RequestContext, key: bytes, value: bytes, conditions: Conditions, lease: LeaseOption | None
    ) -> PutResult:
        operation = self.prepare_put(context, key, value, conditions, lease)
        await check_keeps_lock(self._consensus, context, [RangePut(key, value, lease.lease if lease else 0)])
        return await self._consensus.run(context, operation)

    def prepare_put(
        self,
        context: RequestContext,
        key: bytes,
        value: bytes,
        conditions: Conditions = UNCONDITIONAL,
        lease: LeaseOption | None = None,
    ) -> PreparedWrite[PutResult]:
        """Prepares a put. A fenced put for which `fences.may_be_key_of_lock` is True must use `put` instead."""
        context.usage.key, context.usage.keys = key, 1
        caller = context.caller
        if caller.permissions is not None:
            caller.check_write(key)
        if lease is None and not conditions.compares and context.fence is None:
            payload = encode_put(key, value, conditions.if_match, conditions.create_only)
            retry_key, digest = idempotency_of(context, payload) if context.idempotency_key else ("", b"")
            return PreparedWrite(payload, retry_key, digest, caller.number, partial(put_result, key))
        lease = lease or LeaseOption()

        def command(lease_id: int) -> bytes:
            return fenced(context, encode(conditional_write(conditions, PutKey(key, value, lease_id, lease.ttl_ms))))

        # A retry generates a different lease ID, but must still be recognized as the same request.
        identity = command(lease.lease)
        payload = command(self._consensus.new_ttl_key_lease_id()) if lease.ttl_ms else identity
        retry_key, digest = idempotency_of(context, identity)
        return PreparedWrite(payload, retry_key, digest, caller.number, partial(txn_put_result, key, lease.lease))

    def prepare_get(
        self, context: RequestContext, key: bytes, revision: int | None = None
    ) -> PreparedRead[KeyValue | None]:
        """Prepares a read. Its result is None if the key does not exist, or did not exist at `revision`."""
        context.usage.key, context.usage.keys = key, 1
        caller = context.caller
        if caller.permissions is not None:
            caller.check_read(key)
        return PreparedRead(partial(self._read, key, revision, caller, self._node.auth.state))

    def _read(self, key: bytes, revision: int | None, caller: Caller, auth: AuthState, _: int) -> KeyValue | None:
        if auth is not self._node.auth.state:
            check_still_valid(self._node, caller)
        environment = self._node.active_driver().environment
        # If several linearizable reads become ready together, they share one LMDB transaction.
        if revision is None and environment.shared is not None:
            try:
                return self._node.cold_reads.attempt(version_from, environment.shared, key, b"")
            except DAMAGE_ERRORS as error:
                raise environment.on_damage(error) from None
        with environment.reader() as trees:
            try:
                return self._node.cold_reads.attempt(kv.get, trees, key, revision)
            except kv.RevisionUnavailable as error:
                raise revision_error(error) from None

    async def wait_for_change(
        self,
        context: RequestContext,
        key: bytes,
        *,
        seen_revision: int,
        seconds: float,
        freshness: Freshness,
        disconnect: WaitForDisconnect,
    ) -> bool:
        """Returns True as soon as the key has changed after `seen_revision`, or False when the time is up."""
        context.usage.key, context.usage.waits_on_purpose = key, True
        context.caller.check_read(key)
        await self._consensus.wait_until_fresh(context, freshness)
        deadline = self._node.loop.time() + seconds
        await share_loop(self._node.scheduler, context.usage)
        await self._node.cold_reads.run(last_change, lambda: self._node.environment.reader(), key)  # Loads the pages.
        with WaitingClient(disconnect) as client:
            while not self._has_changed(key, seen_revision):
                with self._watches.next_change(context.usage, key) as changed:
                    if await client.wait(changed, deadline):
                        await share_loop(self._node.scheduler, context.usage)  # One change can wake thousands of polls.
                        continue
                if not freshness.stale:  # This member may have been cut off from the leader while it waited.
                    await self._consensus.read_barrier()
                return self._has_changed(key, seen_revision)
        return True

    def _has_changed(self, key: bytes, seen_revision: int) -> bool:
        """Returns True if the key has changed after `seen_revision`.

        If `seen_revision` is 0, returns whether the key exists. For any other `seen_revision`, also returns True if the
        key is absent and the history after `seen_revision` has been compacted. The key may have been deleted in that
        part of the history.
        """
        with self._node.environment.reader() as trees:
            revision, deleted = last_change(trees, key)
            if revision and not deleted:
                return revision > seen_revision
            compacted = seen_revision < oldest_complete_revision(trees) - 1
            return seen_revision > 0 and (revision > seen_revision or compacted)

    async def increment(self, context: RequestContext, key: bytes, by: int, ttl_ms: int) -> IncrementResult:
        context.usage.key, context.usage.keys = key, 1
        context.caller.check_write(key)
        context.caller.check_read(key)  # The result reveals the value.
        await self._consensus.require_version(INCREMENT_SINCE, "an increment")
        command = encode(Increment(key, by, self._consensus.new_ttl_key_lease_id() if ttl_ms else 0, ttl_ms))
        identity = encode(Increment(key, by, 0, ttl_ms))
        return increment_result(await self._consensus.propose(context, command, grows=True, identity=identity))

    async def delete(
        self, context: RequestContext, key: bytes, conditions: Conditions = UNCONDITIONAL, *, missing_ok: bool = False
    ) -> DeleteResult:
        context.usage.key, context.usage.keys = key, 1
        context.caller.check_write(key)
        await check_keeps_lock(self._consensus, context, [DeleteRange(key)])
        if not conditions.compares:
            result = await self._consensus.propose(context, encode_delete(key, conditions.if_match), grows=False)
            if missing_ok and result.status == Status.NOT_FOUND:
                return DeleteResult(0, result.revision)
            return DeleteResult(1, check_ok(result).revision)
        command = encode(conditional_write(conditions, DeleteKeys(key)))
        result = check_ok(await self._consensus.propose(context, command, grows=False))
        succeeded, number = numbers_of(result.body)
        if not succeeded:
            context.took_effect = False
            raise PreconditionFailed(number, result.revision)
        return DeleteResult(number, result.revision)

    async def delete_prefix(self, context: RequestContext, prefix: bytes) -> DeleteResult:
        context.usage.key, context.usage.write_steps = prefix, RANGE_STEPS
        context.caller.check_write_prefix(prefix)
        await check_keeps_lock(self._consensus, context, [DeleteRange(prefix, end_of_prefix(prefix))])
        command = encode(Txn((), (DeleteKeys(prefix, prefix=True),)))
        result = check_ok(await self._consensus.propose(context, command, grows=False))
        _, count = numbers_of(result.body)
        context.usage.keys = count
        return DeleteResult(count, result.revision)


def put_result(key: bytes, result: Result) -> PutResult:
    """Converts the result of a Put command into a PutResult, or raises the corresponding error."""
    status = result.status
    if status != _CREATED and status != _OK:
        raise error_for(result)
    return PutResult(key, status == _CREATED, result.revision, result_number(result.body))


def increment_result(result: Result) -> IncrementResult:
    value, version, lease = numbers_of(check_ok(result).body)
    return IncrementResult(value, result.revision, version, lease)


def txn_put_result(key: bytes, lease: int, result: Result) -> PutResult:
    succeeded, number, *new_lease = numbers_of(check_ok(result).body)
    if not succeeded:
        raise PreconditionFailed(number, result.revision)
    return PutResult(key, number == 1, result.revision, number, new_lease[0] if new_lease else lease)


def conditional_write(conditions: Conditions, write: PutKey | DeleteKeys) -> Txn:
    """Builds the transaction for a conditional write.

    If a condition is not met, the transaction writes nothing, and only reads the key's current revision.
    """
    compares = conditions.compares
    if conditions.if_match is not None:
        compares = (Compare(write.key, Target.MOD_REVISION, Operator.EQ, conditions.if_match),)
    elif conditions.create_only:
        compares = (Compare(write.key, Target.VERSION, Operator.EQ, 0),)
    return Txn(compares, (write,), (SeeKey(write.key),))
