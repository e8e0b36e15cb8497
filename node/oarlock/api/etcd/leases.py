"""Serves etcd's Lease service."""

import asyncio
from typing import Final

from oarlock.api.etcd.errors import etcd_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.leases.lease_ids import signed, unsigned
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.service.errors import ServiceError
from oarlock.service.kv.leases import must_read_keys
from oarlock.service.long_operations import LongOperation
from oarlock.service.store import Store

MIN_TTL_SECONDS: Final = 2  # A shorter TTL is raised to this one, as in etcd.
MAX_TTL_SECONDS: Final = 9_000_000_000
MAX_PENDING_KEEPALIVES: Final = 1024  # the keepalives of one stream that may wait for the leader at the same time
FEW_KEEPALIVES: Final = 16  # Further pending keepalives of a stream start in steps of the scheduler.
KEEPALIVE_BYTES: Final = 2048

_Renewal = asyncio.Task[pb.LeaseKeepAliveResponse | Exception]


class LeaseService:
    def __init__(self, store: Store, headers: Headers) -> None:
        self._leases, self._consensus, self._headers = store.leases, store.consensus, headers

    def procedures(self) -> list[Procedure]:
        return [
            Procedure("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest, self.grant, writes=True),
            Procedure("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest, self.revoke, writes=True),
            Procedure("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, self.keep_alive, retried=True),
            Procedure("/etcdserverpb.Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest, self.time_to_live),
            Procedure("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest, self.list_leases),
        ]

    async def grant(self, rpc: Rpc, request: pb.LeaseGrantRequest) -> Response:
        if request.TTL > MAX_TTL_SECONDS:
            raise etcd_error(Code.OUT_OF_RANGE, "too large lease TTL")
        ttl = max(request.TTL, MIN_TTL_SECONDS)
        granted = await self._leases.grant(rpc.context, ttl * 1000, unsigned(request.ID))
        return pb.LeaseGrantResponse(header=self._headers.of(granted.revision), ID=signed(granted.lease), TTL=ttl)

    async def revoke(self, rpc: Rpc, request: pb.LeaseRevokeRequest) -> Response:
        revision = await self._leases.revoke(rpc.context, unsigned(request.ID))
        return pb.LeaseRevokeResponse(header=self._headers.of(revision))

    async def keep_alive(self, rpc: Rpc, _: pb.LeaseKeepAliveRequest) -> None:
        """Serves a keepalive stream. The responses have the same order as the requests.

        The leases are renewed concurrently, so that a follower can forward the keepalives to the leader in batches.
        """
        renewals: asyncio.Queue[_Renewal | None] = asyncio.Queue()
        slots = asyncio.Semaphore(MAX_PENDING_KEEPALIVES)

        async def read_requests() -> Exception | None:
            try:
                async for request in rpc.requests():
                    await slots.acquire()
                    if renewals.qsize() >= FEW_KEEPALIVES:
                        await self._consensus.node.scheduler.turn(rpc.usage.account.input_flow)
                        if not rpc.usage.account.allows(KEEPALIVE_BYTES):
                            raise out_of_memory()
                    rpc.usage.hold(KEEPALIVE_BYTES)
                    self._consensus.node.load.row_of(rpc.usage.flow[1], b"").requests += 1
                    renewals.put_nowait(asyncio.create_task(self._renew(rpc, request.ID)))
            except Exception as error:
                return error
            finally:
                renewals.put_nowait(None)
            return None

        reader = asyncio.create_task(read_requests())
        try:
            while (renewal := await renewals.get()) is not None:
                response = await renewal
                if isinstance(response, Exception):
                    raise response
                await rpc.wait_until_writable()
                rpc.call.send(response.SerializeToString())
                rpc.usage.hold(-KEEPALIVE_BYTES)
                slots.release()
            if (error := await reader) is not None:
                raise error
        finally:
            reader.cancel()

    async def _renew(self, rpc: Rpc, lease: int) -> pb.LeaseKeepAliveResponse | Exception:
        """Renews one lease. An error is returned rather than raised, because the task may never be awaited."""
        # As in etcd, the header is built first, so the lease is known to have existed at the header's revision.
        response = pb.LeaseKeepAliveResponse(header=self._headers.current(), ID=lease)
        try:
            keepalive = self._leases.prepare_keepalive(rpc.context, unsigned(lease))
            response.TTL = _seconds((await self._consensus.run(rpc.context, keepalive)).ttl_ms)
        except Exception as error:
            if not _is_missing(error):
                return error
        return response

    async def time_to_live(self, rpc: Rpc, request: pb.LeaseTimeToLiveRequest) -> Response:
        try:
            lease = await self._leases.describe(rpc.context, unsigned(request.ID), with_keys=request.keys)
        except ServiceError as error:
            if not _is_missing(error):
                raise
            await self._consensus.wait_for_revision(error.revision)
            return pb.LeaseTimeToLiveResponse(header=self._headers.current(), ID=request.ID, TTL=-1)
        response = pb.LeaseTimeToLiveResponse(
            header=self._headers.current(),
            ID=request.ID,
            TTL=min(lease.remaining_ms, lease.ttl_ms - 1) // 1000,  # In etcd, some time has always elapsed.
            grantedTTL=_seconds(lease.ttl_ms),
        )
        parts = [response.SerializeToString()]
        keys = lease.keys
        with LongOperation(self._consensus.node.scheduler, rpc.usage, rpc.disconnected) as operation:
            while keys:
                parts.append(pb.LeaseTimeToLiveResponse(keys=keys).SerializeToString())
                if not lease.more_keys:
                    break
                await _keep_part(operation, parts[-1])
                keys = self._leases.keys_after(rpc.context, lease.lease, keys[-1])
        return b"".join(parts)

    async def list_leases(self, rpc: Rpc, _: pb.LeaseLeasesRequest) -> Response:
        """Lists the leases in the order in which they were granted.

        etcd sorts leases by their expiry time. Both orders are the same if the leases have equal TTLs and were not
        renewed.
        """
        parts = []
        with LongOperation(self._consensus.node.scheduler, rpc.usage, rpc.disconnected) as operation:
            async for page in self._leases.pages_by_grant(rpc.context):
                for lease in page if must_read_keys(rpc.context) else ():
                    await self._check_keys(rpc, operation, lease)
                leases = [pb.LeaseStatus(ID=signed(lease)) for lease in page]
                parts.append(pb.LeaseLeasesResponse(leases=leases).SerializeToString())
                await _keep_part(operation, parts[-1])
        return b"".join([pb.LeaseLeasesResponse(header=self._headers.current()).SerializeToString(), *parts])

    async def _check_keys(self, rpc: Rpc, operation: LongOperation, lease: int) -> None:
        keys = [b""]
        while keys:
            await operation.share_loop()
            keys = self._leases.keys_after(rpc.context, lease, keys[-1])


async def _keep_part(operation: LongOperation, part: bytes) -> None:
    if not operation.usage.reserve(2 * len(part)):  # Joining the parts copies them.
        raise out_of_memory()
    await operation.share_loop()


def _is_missing(error: Exception) -> bool:
    return isinstance(error, ServiceError) and error.code == "lease_not_found"


def _seconds(ttl_ms: int) -> int:
    """Converts a TTL to whole seconds, rounding down so that the client renews the lease in time.

    The result is at least 1, because a TTL of 0 would tell the client that the lease has expired.
    """
    return max(1, ttl_ms // 1000)
