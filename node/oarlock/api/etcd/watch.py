"""Implements etcd's Watch service.

`watch_stream.py` serves each stream. The events come from `service.watch.hub`.
"""

from __future__ import annotations

from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Rpc
from oarlock.api.etcd.watch_stream import WatchStream
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.client_lifecycle import Kind
from oarlock.service.store import Store


class WatchService:
    def __init__(self, store: Store, headers: Headers) -> None:
        self._store, self._headers = store, headers

    def procedures(self) -> list[Procedure]:
        return [Procedure("/etcdserverpb.Watch/Watch", pb.WatchRequest, self.watch, kind=Kind.STREAM)]

    async def watch(self, rpc: Rpc, request: pb.WatchRequest) -> None:
        await WatchStream(rpc, self._store, self._headers).run()
