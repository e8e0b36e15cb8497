"""Serves the methods Hash and HashKV of etcd's Maintenance service.

The hashes are comparable only among Oarlock members.
"""

from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Response, Rpc
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.store import Store


class HashService:
    def __init__(self, store: Store, headers: Headers) -> None:
        self._history, self._consensus, self._headers = store.history, store.consensus, headers

    def procedures(self) -> list[Procedure]:
        return [
            Procedure("/etcdserverpb.Maintenance/Hash", pb.HashRequest, self.hash_current, kind=Kind.STALE_READ),
            Procedure("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest, self.hash_revision, kind=Kind.STALE_READ),
        ]

    async def hash_current(self, rpc: Rpc, _: pb.HashRequest) -> Response:
        result = await self.hash_revision(rpc, pb.HashKVRequest())
        return pb.HashResponse(header=result.header, hash=result.hash)

    async def hash_revision(self, rpc: Rpc, request: pb.HashKVRequest) -> pb.HashKVResponse:
        await self._consensus.wait_for_revision(self._headers.highest_revision)
        result = await self._history.hash(rpc.context, request.revision, rpc.disconnected)
        return pb.HashKVResponse(
            header=self._headers.of(result.revision),
            hash=result.value or 1,  # The sum of an empty store is 0, which clients take for a missing hash.
            compact_revision=result.compact_revision or -1,  # etcd reports -1 before the first compaction.
            hash_revision=result.hashed_revision,
        )
