"""Serves etcd's Lock and Election services with Oarlock's lock queues.

The queues use the same keys as the locks and elections in the `concurrency` package of etcd's Go client.
"""

import contextlib
from collections.abc import Iterator
from math import inf
from typing import Final

from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import mvccpb, v3electionpb, v3lockpb
from oarlock.kv.commands import queue_key
from oarlock.kv.leases.lease_ids import signed, unsigned
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.errors import invalid_argument
from oarlock.service.kv.locks import MAX_NAME_BYTES, TooManyWaiters
from oarlock.service.store import Store
from oarlock.service.types import LINEARIZABLE, Contender, LockRequest, LockResult

DEFAULT_TTL_MS: Final = 60_000  # the TTL of the lease that is created for a request without one, as in etcd

_RECIPE_ERRORS: Final = {
    "place_lost": "mutex: session is expired",
    "stale_fence": "election: not leader",
    "not_elected": "election: no leader",
}
"""Maps Oarlock's error codes to etcd's lock and election errors, which have the gRPC code `Unknown`."""


class LockService:
    def __init__(self, store: Store, headers: Headers) -> None:
        self._locks, self._elections, self._headers = store.locks, store.elections, headers

    def procedures(self) -> list[Procedure]:
        return [
            Procedure("/v3lockpb.Lock/Lock", v3lockpb.LockRequest, self.lock, writes=True),
            Procedure("/v3lockpb.Lock/Unlock", v3lockpb.UnlockRequest, self.unlock, writes=True),
            Procedure("/v3electionpb.Election/Campaign", v3electionpb.CampaignRequest, self.campaign, writes=True),
            Procedure("/v3electionpb.Election/Proclaim", v3electionpb.ProclaimRequest, self.proclaim, writes=True),
            Procedure("/v3electionpb.Election/Resign", v3electionpb.ResignRequest, self.resign, writes=True),
            Procedure("/v3electionpb.Election/Leader", v3electionpb.LeaderRequest, self.leader),
            Procedure("/v3electionpb.Election/Observe", v3electionpb.LeaderRequest, self.observe, kind=Kind.STREAM),
        ]

    async def lock(self, rpc: Rpc, request: v3lockpb.LockRequest) -> Response:
        entry = await self._acquire(rpc, request.name, b"", request.lease)
        return v3lockpb.LockResponse(header=self._headers.of(entry.revision), key=queue_key(request.name, entry.lease))

    async def unlock(self, rpc: Rpc, request: v3lockpb.UnlockRequest) -> Response:
        name, lease = _parse_queue_key(request.key)
        revision = await self._locks.leave_with_lease(rpc.context, name, lease)
        return v3lockpb.UnlockResponse(header=self._headers.of(revision))

    async def campaign(self, rpc: Rpc, request: v3electionpb.CampaignRequest) -> Response:
        name = request.name
        entry = await self._acquire(rpc, name, request.value, request.lease)
        key = v3electionpb.LeaderKey(
            name=name, key=queue_key(name, entry.lease), rev=entry.token, lease=signed(entry.lease)
        )
        return v3electionpb.CampaignResponse(header=self._headers.of(entry.revision), leader=key)

    async def proclaim(self, rpc: Rpc, request: v3electionpb.ProclaimRequest) -> Response:
        name, token = _leadership(request)
        with _as_recipe_errors():
            entry = await self._elections.proclaim(rpc.context, name, token, request.value)
        return v3electionpb.ProclaimResponse(header=self._headers.of(entry.revision))

    async def resign(self, rpc: Rpc, request: v3electionpb.ResignRequest) -> Response:
        revision = await self._locks.leave(rpc.context, *_leadership(request))
        return v3electionpb.ResignResponse(header=self._headers.of(revision))

    async def leader(self, rpc: Rpc, request: v3electionpb.LeaderRequest) -> Response:
        with _as_recipe_errors():
            leader = await self._elections.leader(rpc.context, _checked_name(request.name), LINEARIZABLE)
        return self.leader_response(request.name, leader)

    async def observe(self, rpc: Rpc, request: v3electionpb.LeaderRequest) -> None:
        name = _checked_name(request.name)
        observer = _Observer(self, rpc, name)
        await self._elections.observe(rpc.context, name, observer, rpc.disconnected, outlasts_outages=True)

    def leader_response(self, name: bytes, leader: Contender) -> bytes:
        """Encodes an election's leader. Call this method right after reading `leader`, with no `await` in between."""
        item = self._locks.key_of(name, leader)
        key_value = mvccpb.KeyValue(
            key=item.key,
            create_revision=item.create_revision,
            mod_revision=item.mod_revision,
            version=item.version,
            value=item.value,
            lease=signed(leader.lease),
        )
        return v3electionpb.LeaderResponse(header=self._headers.current(), kv=key_value).SerializeToString()

    async def _acquire(self, rpc: Rpc, name: bytes, value: bytes, lease: int) -> LockResult:
        ttl_ms = 0 if lease else DEFAULT_TTL_MS
        request = LockRequest(
            _checked_name(name), value, unsigned(lease), ttl_ms, wait_seconds=inf, outlasts_outages=True
        )
        with _as_recipe_errors():
            return await self._locks.acquire(rpc.context, request, rpc.disconnected)


class _Observer:
    """Notifies a client whenever an election's leader changes. It implements `service.elections.Observer`."""

    def __init__(self, service: LockService, rpc: Rpc, name: bytes) -> None:
        self._service, self._rpc, self._name = service, rpc, name

    @property
    def paused(self) -> bool:
        return not self._rpc.call.is_writable

    def start(self) -> None:
        """Does nothing, because etcd's protocol has no message for the start of the stream."""

    def send_leader(self, revision: int, leader: Contender | None) -> None:
        if leader is not None:
            self._rpc.call.send(self._service.leader_response(self._name, leader))

    def send_progress(self, revision: int) -> None:
        """Does nothing, because etcd's protocol has no progress message for elections."""

    def fail(self, error: RequestError) -> None:
        self._rpc.set_exception(error)


@contextlib.contextmanager
def _as_recipe_errors() -> Iterator[None]:
    try:
        yield
    except TooManyWaiters as error:
        raise own_error(Code.RESOURCE_EXHAUSTED, f"oarlock: {error.message}") from None
    except RequestError as error:
        if error.code in ("stopping", "removed"):
            raise etcd_error(Code.UNAVAILABLE, "server stopped", error.outcome) from None
        if error.code in _RECIPE_ERRORS:
            raise own_error(Code.UNKNOWN, _RECIPE_ERRORS[error.code], error.outcome) from None
        raise


def _checked_name(name: bytes) -> bytes:
    if len(name) > MAX_NAME_BYTES:
        raise invalid_argument(f"the name has {len(name):,} bytes, but the limit is {MAX_NAME_BYTES:,} bytes")
    return name


def _leadership(request: v3electionpb.ProclaimRequest | v3electionpb.ResignRequest) -> tuple[bytes, int]:
    """Extracts the election's name and the fencing token from the request's `leader` field.

    A negative token is replaced by 0, which matches no candidate.
    """
    if not request.HasField("leader"):
        raise own_error(Code.UNKNOWN, '"leader" field must be provided')
    # etcd finds the entry by its key, so clients may omit the name.
    name = _parse_queue_key(request.leader.key)[0] if request.leader.key else _checked_name(request.leader.name)
    return name, max(0, request.leader.rev)


def _parse_queue_key(key: bytes) -> tuple[bytes, int]:
    """Splits a lock's key, which has the form `NAME/LEASE`, into the lock's name and the lease ID."""
    name, _, digits = key.rpartition(b"/")
    with contextlib.suppress(ValueError):
        lease = int(digits, 16)
        if lease == unsigned(lease) and queue_key(name, lease) == key:
            return _checked_name(name), lease
    raise invalid_argument("this key does not identify a lock or election; pass the key that Lock or Campaign returned")
