"""Sends the service's requests to the cluster, and applies a deadline to each of them.

A request is a proposal for the log, a read barrier, or a request that the leader handles without the log.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from hashlib import blake2b
from time import perf_counter
from typing import Any, Protocol

from oarlock.kv.commands import Fenced, encode
from oarlock.kv.leases.lessor import LeaseRequest, encode_lease_request
from oarlock.machine import Result, Status, Trees, idempotency
from oarlock.machine.command import ANYBODY, MEMBER, Command
from oarlock.machine.tree_handles import with_own_trees
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import ANONYMOUS, Caller, current_caller, with_current_permissions
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded, Deadlines
from oarlock.service.errors import ServiceError
from oarlock.service.types import LINEARIZABLE, Freshness, Prepared, PreparedKeepalive, PreparedRead, PreparedWrite


class Callback(Protocol):
    """Receives the result of an operation.

    A callback has the same methods as a future. Unlike a future, it handles the result itself as soon as the result is
    set, instead of waking a task.

    `set_result` receives the raw result, and must decode it with the operation's `finish` function.
    """

    usage: RequestUsage

    def done(self) -> bool: ...
    def set_result(self, result: Any) -> None: ...
    def set_exception(self, error: Exception) -> None: ...
    def cancel(self, msg: object = None) -> object: ...


class Consensus:
    """The service's interface to the cluster. A request to the cluster times out after `timeout_seconds`."""

    def __init__(self, node: Node, timeout_seconds: float) -> None:
        self.node = node
        self.deadlines = Deadlines(timeout_seconds)
        self._awaited_revisions: dict[asyncio.Future[None], tuple[int, bool]] = {}
        self._ttl_key_lease_id = 0

    # -- prepared operations ----------------------------------------------------------------------------------------

    def start(self, operation: Prepared[Any], callback: Callback) -> None:
        """Starts an operation without creating a task, and passes its result to `callback`.

        If the operation is a read, it is always linearizable.

        When the request timeout expires, `callback.cancel` is called. To stop this timeout, pass the callback to
        `deadlines.forget`. If this method raises RequestError, the callback gets no result.
        """
        node = self.node
        self.deadlines.watch(callback)
        callback.usage.is_prepared = True
        if type(operation) is PreparedWrite:
            token_number = operation.token_number if node.auth.state.on else ANYBODY
            command = Command(operation.payload, operation.idempotency_key, operation.fingerprint, token_number)
            node.submit(command, callback, grows=True, usage=callback.usage)
        elif type(operation) is PreparedKeepalive:
            node.ask_leader_for(operation.request, callback, operation.token_number)
        else:
            node.read_for(callback)

    async def run[T](self, context: RequestContext, operation: Prepared[T], freshness: Freshness = LINEARIZABLE) -> T:
        """Runs an operation in the calling task. `freshness` applies to reads."""
        if isinstance(operation, PreparedRead):
            await self.wait_until_fresh(context, freshness)
            try:
                return operation.finish(0)
            except ColdRead as cold:
                return await cold.retry(partial(operation.finish, 0))
        if isinstance(operation, PreparedKeepalive):
            return operation.finish(await self.keep_alive(context, operation.request))
        proposed = self.node.propose(
            operation.payload,
            operation.idempotency_key,
            operation.fingerprint,
            by=operation.token_number,
            usage=context.usage,
        )
        return operation.finish(await self._wait(context.usage, proposed))

    async def _wait[T](self, usage: RequestUsage, result: asyncio.Future[T]) -> T:
        """Waits for the cluster, and records that time, except for the part in which a write waited for admission."""
        started_at, queued_before = perf_counter(), usage.queue_seconds
        try:
            return await self.deadlines.wait(result)
        finally:
            usage.raft_seconds += perf_counter() - started_at - (usage.queue_seconds - queued_before)

    # -- writes -----------------------------------------------------------------------------------------------------

    async def propose(
        self, context: RequestContext, payload: bytes, *, grows: bool, identity: bytes | None = None
    ) -> Result:
        """Proposes a client's command with the request's fencing condition and idempotency key.

        Some commands contain random parts, such as a new lease ID, so a retry has a different `payload`. `identity` is
        the command with those parts left out. It is the same for every attempt, which lets the cluster recognize a
        retry.

        If the command succeeds, this method sets `context.took_effect`. The calling code must reset that flag if the
        command changed nothing or has been undone.
        """
        return await self.result_of(context, self.submit(context, payload, grows=grows, identity=identity))

    def submit(
        self, context: RequestContext, payload: bytes, *, grows: bool, identity: bytes | None = None
    ) -> asyncio.Future[Result]:
        """Does the first half of `propose`. Pass the future to `result_of`."""
        payload = fenced(context, payload)
        key, digest = idempotency_of(context, payload if identity is None else fenced(context, identity))
        return self.node.propose(payload, key, digest, grows=grows, by=context.caller.number, usage=context.usage)

    async def result_of(self, context: RequestContext, proposed: asyncio.Future[Result]) -> Result:
        result = await self._wait(context.usage, proposed)
        if result.status in (Status.OK, Status.CREATED):
            context.took_effect = True
        return result

    async def has_new_permissions(self, caller: Caller, result: Result) -> bool:
        """Returns True if a request was rejected only because the caller's token has a new number.

        The request had no effect, and can be repeated after a check against the new permissions.
        """
        if result.status not in (Status.REPLACED, Status.UNAUTHORIZED):
            return False
        await self.read_barrier()  # This member may not have applied the change yet.
        return with_current_permissions(self.node, caller) is not caller

    async def has_record(self, context: RequestContext, requests: Sequence[tuple[str, bytes]]) -> bool:
        """Returns True if this member has an idempotency record for any of the keys, each given with its identity."""
        caller, state = current_caller(self.node, context.caller), self.node.environment
        owner = idempotency.owner_of(caller.number, self.node.auth.known_state(), state.cluster_version)
        commands, time_ms = (
            [Command(b"", key, _fingerprint(identity)) for key, identity in requests],
            state.applied.time_ms,
        )

        def search(trees: Trees) -> bool:
            trees = with_own_trees(trees)
            return any(idempotency.has_record(trees, command, owner, time_ms) for command in commands)

        return await self.node.cold_reads.run(search, lambda: self.node.environment.reader())

    async def require_version(self, version: int, feature: str) -> None:
        """Raises ServiceError unless a cluster version is active."""
        if self.node.active_driver().environment.cluster_version < version:
            await self.read_barrier()  # This member may not have applied the activation yet.
        if self.node.environment.cluster_version < version:
            message = (
                f"{feature} needs cluster version {version}, which is not active yet; upgrade all members, and if this"
                " persists, see the leader's reason in `oarlock member status`"
            )
            raise ServiceError("version_not_in_force", message, retryable=True, retry_after_seconds=1.0)

    def new_lease_id(self) -> int:
        """Returns a random ID that has 16 hex digits and is positive as a signed 64-bit number."""
        return self.node.host.rng.randrange(1 << 60, 1 << 63)

    def new_ttl_key_lease_id(self) -> int:
        """Returns an ID like `new_lease_id`, but slightly above the previous one.

        With random IDs, each of a million TTL keys would read and rewrite different pages of the state file.
        """
        previous = self._ttl_key_lease_id or self.new_lease_id()
        lease = previous + self.node.host.rng.randrange(1, 1 << 24)
        self._ttl_key_lease_id = lease if lease < 1 << 63 else self.new_lease_id()
        return self._ttl_key_lease_id

    # -- leader-only requests, which are not written to the log -----------------------------------------------------

    async def ask_leader(self, request: LeaseRequest) -> Result:
        """Sends a lease request to the leader on the member's own behalf, rather than with a client's token."""
        return await self.deadlines.wait(self.node.ask_leader(encode_lease_request(request), MEMBER))

    async def keep_alive(self, context: RequestContext, request: bytes) -> Result:
        """Sends a client's keepalive. A keepalive that times out may still renew the lease."""
        while True:
            caller = context.caller
            try:
                result = await self._wait(context.usage, self.node.ask_leader(request, caller.number))
            except DeadlineExceeded:
                context.took_effect = True
                raise
            if not await self.has_new_permissions(caller, result):
                context.took_effect = result.status == Status.OK
                return result
            context.caller = current_caller(self.node, context.caller)

    # -- reads ------------------------------------------------------------------------------------------------------

    async def read_barrier(self) -> None:
        """Waits until this member has applied everything that was committed before the call."""
        await self.deadlines.wait(self.node.read())

    async def wait_until_fresh(self, context: RequestContext, freshness: Freshness) -> None:
        """Waits until this member's state is as up to date as `freshness` requires, and then checks the caller's token
        again."""
        auth = self.node.auth.state
        if freshness.stale:
            self.node.apply_now()
        else:
            await self._wait(context.usage, self.node.read())
        if self.node.revision < freshness.preferred_revision:
            await self.wait_for_revision(freshness.preferred_revision, needs_leader=True)
        if freshness.min_revision is not None:
            await self.wait_for_revision(freshness.min_revision)
        if context.caller is not ANONYMOUS or auth is not self.node.auth.state:
            context.caller = current_caller(self.node, context.caller)

    async def wait_for_revision(self, revision: int, *, needs_leader: bool = False) -> None:
        """Waits until this member has applied `revision`. With `needs_leader`, it also stops once nothing can arrive.

        If that takes too long, raises a ServiceError with the code `timeout`.
        """
        node = self.node
        if node.revision < revision:
            node.apply_now()
        if node.revision >= revision or (needs_leader and self._is_cut_off()):
            return
        applied: asyncio.Future[None] = node.loop.create_future()
        if not self._awaited_revisions:
            node.subscribe(self._on_progress)
            node.clients.on_change.append(self._on_progress)
        self._awaited_revisions[applied] = revision, needs_leader
        try:
            await self.deadlines.wait(applied)
        except DeadlineExceeded as error:
            message = (
                f"timed out waiting for revision {revision}; this member is at revision {node.revision} after"
                f" {error.seconds:g} s"
            )
            raise ServiceError("timeout", message, retryable=True) from None
        finally:
            del self._awaited_revisions[applied]
            if not self._awaited_revisions:
                node.unsubscribe(self._on_progress)
                node.clients.on_change.remove(self._on_progress)

    def _is_cut_off(self) -> bool:
        driver = self.node.driver
        return driver is not None and not driver.core.leader and driver.core.applied_index >= driver.core.commit_index

    def _on_progress(self) -> None:
        applied_revision, is_cut_off = self.node.revision, self._is_cut_off()
        for applied, (revision, needs_leader) in self._awaited_revisions.items():
            if (revision <= applied_revision or (needs_leader and is_cut_off)) and not applied.done():
                applied.set_result(None)


def fenced(context: RequestContext, payload: bytes) -> bytes:
    """If the request has a fencing token, wraps the command so that it applies only while that token is current."""
    fence = context.fence
    if fence is None:
        return payload
    context.caller.check_view_lock(fence.name)
    return encode(Fenced(fence.name, fence.token, payload))


def idempotency_of(context: RequestContext, payload: bytes) -> tuple[str, bytes]:
    """Returns the request's idempotency key and a hash of `payload`. Both are empty if the request has no such key."""
    if not context.idempotency_key:
        return "", b""
    return context.idempotency_key, _fingerprint(payload)


def _fingerprint(payload: bytes) -> bytes:
    return blake2b(payload, digest_size=16).digest()
