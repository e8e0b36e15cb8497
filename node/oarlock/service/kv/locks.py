"""Implements locks. A lock is a queue of keys named `name/lease`, and the first entry in the queue holds the lock.

* When a waiter reaches the front of the queue, it must still propose a command to acquire the lock. The command
  confirms that the waiter's entry is first in the queue, and thereby proves that the entry has not expired during the
  wait.
* While a request waits, this member keeps the request's queue entry alive. If the client disconnects, the entry is
  normally removed immediately. If the request has an idempotency key, the client may retry, so the entry is left in the
  queue until it expires. The entry also stays if this member ends the request because it is stopping.
* Several requests may wait on the same entry, such as a request and its retry. Once one of these requests has acquired
  the lock, the other requests must not remove the entry.
* A member limits its waiting requests, so that they leave connections and memory for the holders.
* A request may return while its entry is still queued. The client can then resume waiting on any member. That member
  only renews the existing entry, so resuming writes nothing to the log.

See `kv/leases/leases.py` for how the queues are stored.
"""

import asyncio
from collections import Counter
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, nullcontext
from enum import Enum, auto
from math import inf
from typing import Final

from oarlock.base.event_logging import log
from oarlock.kv import KeyValue, get
from oarlock.kv.commands import Enter, Fenced, Hold, Leave, encode, numbers_of, queue_key
from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.leases.leases import QueueEntry, entry_before, queue_of, token_of
from oarlock.kv.leases.lessor import Renew, TimeLeft, encode_lease_request
from oarlock.machine import Result, Status
from oarlock.machine.command import MEMBER
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.auth import with_current_permissions
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.errors import LockHeld, ServiceError, check_ok, error_for
from oarlock.service.long_operations import Disconnected, WaitForDisconnect, WaitingClient
from oarlock.service.types import LINEARIZABLE, Contender, Freshness, LeaseGrant, LockRequest, LockResult
from oarlock.service.watch.hub import WatchHub

ENTRY_TTL_SECONDS: Final = 10.0  # A waiting queue entry survives for at most this long after its last renewal.
MIN_ENTRY_TTL_SECONDS: Final = 5.0
# The next three durations apply to the longest TTL, and shrink in proportion to a shorter one.
RENEW_SECONDS: Final = 3.0
RETRY_SECONDS: Final = 1.0  # the delay after a failed renewal
GIVE_UP_SECONDS: Final = 7.0  # If renewals fail for this long, the client is told to use another member.
MAX_WAITERS: Final = 3500  # on one member, for all locks and elections (safety rule 33, bounded resources)
MAX_LISTED: Final = 1000
MAX_LISTED_BYTES: Final = 1 << 20
# A queue key consists of the lock's name, a slash and the lease ID.
MAX_NAME_BYTES: Final = MAX_KEY_BYTES - len(queue_key(b"", 1 << 60))
_NOT_HELD: Final = Result(int(Status.STALE_FENCE), 0)
_AUTH_ERRORS: Final = ("rights_changed", "unauthenticated", "forbidden")


class _NotAcquired(Enum):
    """The reason why a request stopped waiting before it had acquired the lock."""

    TIMED_OUT = auto()  # The queue entry has been removed.
    STILL_QUEUED = auto()


class TooManyWaiters(ServiceError):
    def __init__(self) -> None:
        message = f"this member has reached its limit of {MAX_WAITERS:,} waiters for locks; use another member"
        super().__init__("overloaded", message, retryable=True, retry_after_seconds=1.0)


def has_room(on_member: int, of_caller: int, *, resumes: bool) -> bool:
    """Returns True if a request may wait beside these numbers of waiters.

    Light callers may exceed the limit by a tenth, so that one caller cannot lock the others out. A request that resumes
    gets half of that headroom, so that a newcomer cannot displace it between two requests.
    """
    if of_caller < MAX_WAITERS // 100:
        return on_member < MAX_WAITERS + MAX_WAITERS // 10
    return on_member < MAX_WAITERS + (MAX_WAITERS // 20 if resumes else 0)


class Locks:
    def __init__(self, consensus: Consensus, watches: WatchHub) -> None:
        self._consensus, self._node, self._watches = consensus, consensus.node, watches
        self._waiters = Counter[Hashable]()  # by caller

    async def acquire(
        self,
        context: RequestContext,
        request: LockRequest,
        disconnect: WaitForDisconnect,
        *,
        return_after_seconds: float | None = None,
        resume: QueueEntry | None = None,
    ) -> LockResult:
        """Acquires a lock, or raises LockHeld if that is not possible within `request.wait_seconds`.

        If `return_after_seconds` is set and the lock is not acquired within that time, the call returns early. The
        caller then remains in the lock's queue. To continue waiting, call this method again and pass the queue entry as
        `resume`. Raises TooManyWaiters if the request might have to wait, and this member is at its limit.
        """
        context.usage.key = request.name
        context.caller.check_lock(request.name)
        caller = context.usage.flow[1]
        with self._counted(caller, resumes=resume is not None) if request.wait_seconds > 0 else nullcontext():
            return await self._acquire(context, request, disconnect, return_after_seconds, resume)

    @contextmanager
    def _counted(self, caller: Hashable, *, resumes: bool) -> Iterator[None]:
        metrics, waiters = self._node.metrics, self._waiters
        if not has_room(metrics.lock_waiters, waiters[caller], resumes=resumes):
            raise TooManyWaiters
        metrics.lock_waiters += 1
        waiters[caller] += 1
        try:
            yield
        finally:
            metrics.lock_waiters -= 1
            waiters[caller] -= 1
            if not waiters[caller]:
                del waiters[caller]

    async def _acquire(
        self,
        context: RequestContext,
        request: LockRequest,
        disconnect: WaitForDisconnect,
        return_after_seconds: float | None,
        resume: QueueEntry | None,
    ) -> LockResult:
        now = self._node.loop.time()
        deadline, return_at = now + request.wait_seconds, now + (return_after_seconds or inf)
        entry, entry_revision, first = (resume, 0, False) if resume else await self._enqueue(context, request)
        may_come_back = resume is not None or bool(context.idempotency_key)
        with WaitingClient(disconnect) as client:
            try:
                if first and not may_come_back:
                    await client.check_connection()
                    return LockResult(True, entry.token, entry.lease, entry_revision)
                if resume:
                    context.took_effect = True  # The queue entry of the earlier request may still get the lock.
                    await self._resume(request, entry)
                context.usage.waits_on_purpose = not first
                held_at = await self._wait(request, entry, entry_revision, client, deadline, return_at, context)
            except Exception as error:
                is_sent_away = isinstance(error, RequestError) and error.code == "stopping"
                is_canceled = isinstance(error, Disconnected)
                if not may_come_back and not is_sent_away:
                    is_removed = await self._abandon_entry(
                        request, entry, entry_revision, persist=is_canceled and bool(request.lease)
                    )
                    if is_removed and isinstance(error, ServiceError) and error.code in _AUTH_ERRORS:
                        context.took_effect = False  # An unknown outcome would reach an etcd client as a timeout.
                if isinstance(error, RequestError) and not isinstance(error, ServiceError):
                    # The command that created the queue entry has been applied.
                    raise error.with_unknown_outcome() from None
                if first and isinstance(error, ServiceError) and error.code == "place_lost":
                    raise _grant_lost_error() from None
                raise
        if held_at is _NotAcquired.TIMED_OUT:
            context.took_effect = False
            raise LockHeld(self.holder(request.name), has_key=bool(context.idempotency_key))
        if held_at is _NotAcquired.STILL_QUEUED:
            return LockResult(False, entry.token, entry.lease, entry_revision)
        return LockResult(True, entry.token, entry.lease, held_at)

    async def _enqueue(self, context: RequestContext, request: LockRequest) -> tuple[QueueEntry, int, bool]:
        """Adds the client to the lock's queue.

        Returns the queue entry, the revision at which the entry was written, and whether the entry is first in the
        queue.
        """

        def enter(lease: int, entry_ttl_seconds: float) -> bytes:
            entry_ttl_ms = round(entry_ttl_seconds * 1000) if request.ttl_ms else 0
            waits = request.wait_seconds > 0
            return encode(Enter(request.name, request.value, lease, waits, request.ttl_ms, entry_ttl_ms))

        command = enter(request.lease or self._consensus.new_lease_id(), _entry_ttl_seconds(request))
        identity = enter(request.lease, ENTRY_TTL_SECONDS)  # A retry through an earlier release must be recognized.
        result = await self._consensus.propose(context, command, grows=True, identity=identity)
        if result.status == Status.HELD:
            await self._consensus.wait_for_revision(result.revision)
            has_key = bool(context.idempotency_key)
            raise LockHeld(self.holder(request.name), has_key=has_key, is_stored=has_key)
        if result.status not in (Status.CREATED, Status.OK):
            raise error_for(result)
        return QueueEntry(*numbers_of(result.body)), result.revision, result.status == Status.CREATED

    async def _resume(self, request: LockRequest, entry: QueueEntry) -> None:
        result = await self._consensus.ask_leader(_keepalive_request(request, entry.lease))
        if result.status != Status.OK:
            raise _entry_lost_error()
        await self._consensus.wait_for_revision(entry.token)
        with self._node.environment.reader() as trees:
            if queue_of(trees, request.name, 1, entry.token) != [entry]:
                raise _entry_lost_error()

    async def _wait(
        self,
        request: LockRequest,
        entry: QueueEntry,
        entry_revision: int,
        client: WaitingClient,
        deadline: float,
        return_at: float,
        context: RequestContext,
    ) -> int | _NotAcquired:
        """Waits for the lock. Returns the revision at which it was acquired, or the reason why it was not acquired."""
        loop, scale = self._node.loop, _entry_ttl_seconds(request) / ENTRY_TTL_SECONDS
        renewed_at = loop.time()
        renew_at = renewed_at + scale * RENEW_SECONDS
        await self._consensus.wait_for_revision(entry.token)
        while True:
            with self._node.environment.reader() as trees:
                predecessor = entry_before(trees, request.name, entry)
            if predecessor is None:  # The entry is the first one, or it no longer exists.
                return await self._confirm_hold(request, entry, client, context)
            with self._watches.next_change(context.usage, queue_key(request.name, predecessor.lease)) as changed:
                while not changed.done():
                    now = loop.time()
                    if now >= deadline:
                        result = await self._propose(Leave(request.name, entry.token, entry_revision, waits=True))
                        if result.status != Status.HELD:
                            return _NotAcquired.TIMED_OUT
                        # HELD means that the entry reached the front of the queue before it could be removed.
                        await self._consensus.wait_for_revision(result.revision)
                        break
                    if now >= return_at:
                        return _NotAcquired.STILL_QUEUED
                    if now >= renew_at:
                        renewal = await self._renew_entry(request, entry.lease, scale * (RENEW_SECONDS - RETRY_SECONDS))
                        if renewal is not None:
                            renewed_at, renew_at = now, now + scale * RENEW_SECONDS
                            if renewal.status != Status.OK:
                                break  # The lease has expired, and the entry with it.
                        elif loop.time() > renewed_at + scale * GIVE_UP_SECONDS and not request.outlasts_outages:
                            message = "this member cannot renew your entry in the lock's queue; retry on another member"
                            raise ServiceError("no_leader", message, retryable=True, outcome="unknown")
                        else:
                            renew_at = now + scale * RETRY_SECONDS
                    await client.wait(changed, min(deadline, renew_at, return_at))

    async def _confirm_hold(
        self, request: LockRequest, entry: QueueEntry, client: WaitingClient, context: RequestContext
    ) -> int:
        """Acquires the lock with the permissions that the caller has now, which may have changed during the wait."""
        while True:
            await client.check_connection()
            caller = context.caller = with_current_permissions(self._node, context.caller)
            caller.check_lock(request.name)
            try:
                result = await self._propose(Hold(request.name, entry.token, request.ttl_ms), caller.number)
                if await self._consensus.has_new_permissions(caller, result):
                    continue
                break
            except RequestError, DeadlineExceeded:  # The command is idempotent, so an unknown outcome is harmless.
                if not request.outlasts_outages:
                    raise
            if (error := self._node.clients.rejection(Kind.STREAM)) is not None:
                raise error
            await asyncio.sleep(RETRY_SECONDS)
        if result.status in (Status.UNAUTHORIZED, Status.REPLACED, Status.FORBIDDEN):
            raise error_for(result)
        if result.status == Status.STALE_FENCE:
            raise _entry_lost_error()
        await client.check_connection()
        return result.revision

    async def _propose(self, command: Hold | Leave, token_number: int = MEMBER) -> Result:
        return await self._consensus.deadlines.wait(self._node.propose(encode(command), grows=False, by=token_number))

    async def _renew_entry(self, request: LockRequest, lease: int, timeout_seconds: float) -> Result | None:
        """Sends the keepalive for a queue entry to the leader. Returns None if the leader could not be reached."""
        try:
            async with asyncio.timeout(timeout_seconds):
                return await self._consensus.ask_leader(_keepalive_request(request, lease))
        except (RequestError, DeadlineExceeded, TimeoutError) as error:
            log.debug("place_not_kept", why=repr(error))
            return None

    async def _abandon_entry(
        self, request: LockRequest, entry: QueueEntry, entry_revision: int, *, persist: bool
    ) -> bool:
        """Tries to remove the queue entry of a request that ended without the lock. Returns True on success.

        If that fails, the entry lasts as long as its lease, which a client may renew forever. With `persist`, this
        method therefore retries until the cluster responds or this member stops.

        `entry_revision` is the revision at which this request wrote the entry. The entry must stay if another
        request may have acquired the lock with it, possibly on another member. The command checks both cases
        when it is applied:
        * A later request has written the entry again, so the entry no longer has the revision `entry_revision`.
        * An earlier request created the entry, and the entry is first in the queue.
        """
        is_repeat = entry.token != entry_revision  # The token is the revision at which the entry was created.
        leave = Leave(request.name, entry.token, entry_revision, waits=is_repeat)
        while True:
            try:
                return (await asyncio.shield(self._propose(leave))).status == Status.OK
            except (RequestError, DeadlineExceeded) as error:
                log.debug("place_not_given_up", why=repr(error))
            if not persist or self._node.clients.rejection(Kind.CALL) is not None:
                return False
            await asyncio.sleep(RETRY_SECONDS)

    # -- holders ----------------------------------------------------------------------------------------------------

    async def keep_alive(self, context: RequestContext, name: bytes, token: int) -> LeaseGrant:
        """Renews the lease of the lock's holder.

        This member sends the lock's name and fencing token to the leader, which looks up the lease. If this member
        looked up the lease itself, it would first have to apply every committed entry. That would delay the keepalive.
        """
        context.caller.check_lock(name)
        if not 0 < token < 1 << 63 or len(name) > MAX_KEY_BYTES:
            raise error_for(_NOT_HELD)
        result = await self._consensus.keep_alive(context, encode_lease_request(Renew(0, name, token)))
        if result.status == Status.OK:
            ttl_ms, lease = numbers_of(result.body)
            return LeaseGrant(lease, ttl_ms)
        raise error_for(_NOT_HELD)

    async def release(self, context: RequestContext, name: bytes, token: int) -> int:
        """Releases the lock, and returns the store's revision."""
        context.caller.check_lock(name)
        command = encode(Fenced(name, token, encode(Leave(name, token))))
        return check_ok(await self._consensus.propose(context, command, grows=False)).revision

    async def leave(self, context: RequestContext, name: bytes, token: int) -> int:
        """Removes a holder's or waiter's queue entry, if the entry exists. Returns the store's revision."""
        context.caller.check_lock(name)
        result = await self._consensus.propose(context, encode(Leave(name, token)), grows=False)
        return result.revision if result.status == Status.STALE_FENCE else check_ok(result).revision

    async def leave_with_lease(self, context: RequestContext, name: bytes, lease: int) -> int:
        """Removes the holder or waiter that uses `lease` from the lock's queue, if there is one.

        Returns the store's revision.
        """
        context.caller.check_lock(name)
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        with self._node.environment.reader() as trees:
            token = token_of(trees, lease, queue_key(name, lease))
        return await self.leave(context, name, token) if token else self._node.revision

    # -- reads ------------------------------------------------------------------------------------------------------

    async def queue(
        self, context: RequestContext, name: bytes, freshness: Freshness, limit: int = MAX_LISTED
    ) -> list[Contender]:
        """Returns the holder, followed by the waiters."""
        context.caller.check_view_lock(name)
        await self._consensus.wait_until_fresh(context, freshness)
        return self._contenders(name, limit)

    def holder(self, name: bytes) -> Contender | None:
        """Returns the lock's holder according to this member's local state, or None if the lock is free.

        The calling code must first check the client's permissions, and wait until the local state is recent enough.
        """
        return next(iter(self._contenders(name, 1)), None)

    def key_of(self, name: bytes, contender: Contender) -> KeyValue:
        """Returns the key-value pair that stores a lock's holder or waiter.

        Call this method right after reading `contender`. If there is an `await` in between, the key may have been
        deleted by then.
        """
        with self._node.environment.reader() as trees:
            item = get(trees, queue_key(name, contender.lease))
        assert item is not None, "every queue entry has a key"
        return item

    def _contenders(self, name: bytes, limit: int) -> list[Contender]:
        contenders, size = [], 0
        with self._node.environment.reader() as trees:
            for entry in queue_of(trees, name, limit):
                item = get(trees, queue_key(name, entry.lease))
                contenders.append(Contender(entry.token, entry.lease, item.value if item else b""))
                size += len(contenders[-1].value)
                if size > MAX_LISTED_BYTES:
                    break
        return contenders


def _entry_ttl_seconds(request: LockRequest) -> float:
    """A dead waiter delays its successors for this long. An entry on the client's own lease has that lease's TTL."""
    return (
        min(max(request.ttl_ms / 1000, MIN_ENTRY_TTL_SECONDS), ENTRY_TTL_SECONDS)
        if request.ttl_ms
        else ENTRY_TTL_SECONDS
    )


def _keepalive_request(request: LockRequest, lease: int) -> Renew | TimeLeft:
    """Returns the lease message that this member sends to the leader while a client waits for a lock.

    The waiting client's queue entry is attached to a lease. If this member created that lease, the message renews it.
    If the client supplied its own lease, the message only checks that the lease still exists.
    """
    return Renew(lease) if request.ttl_ms else TimeLeft(lease)


def _grant_lost_error() -> ServiceError:
    message = (
        "the lock was granted for this Idempotency-Key, but has since been released or has expired; a new attempt needs"
        " a new Idempotency-Key"
    )
    return ServiceError("place_lost", message, outcome="unknown")


def _entry_lost_error() -> ServiceError:
    message = (
        "the queue entry has expired or been removed; send a new request, with a new Idempotency-Key if you use one"
    )
    return ServiceError("place_lost", message, outcome="unknown")
