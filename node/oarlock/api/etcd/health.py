"""Implements gRPC's health service, which reports the member's readiness and needs no token.

All `Watch` streams share one timer. They end when the member sends its clients away, so they never delay a stop.
"""

import asyncio
from functools import partial
from typing import Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.request import Procedure, Rpc
from oarlock.api.rpc import Code
from oarlock.etcd_messages.healthpb import HealthCheckRequest, HealthCheckResponse
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.scheduler import CHECKING

POLL_SECONDS: Final = 0.1


class HealthService:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._reported: dict[Rpc, int] = {}  # the last status that each stream has received
        self._polled_status: int = HealthCheckResponse.UNKNOWN
        self._timer: asyncio.TimerHandle | None = None

    def procedures(self) -> list[Procedure]:
        public = partial(Procedure, uses_store=False, public=True, kind=Kind.STATUS)
        return [
            public("/grpc.health.v1.Health/Check", HealthCheckRequest, self.check),
            public("/grpc.health.v1.Health/Watch", HealthCheckRequest, self.watch),
        ]

    async def check(self, rpc: Rpc, request: HealthCheckRequest) -> HealthCheckResponse:
        if request.service:
            raise own_error(Code.NOT_FOUND, "unknown service")
        return HealthCheckResponse(status=self._status())

    async def watch(self, rpc: Rpc, request: HealthCheckRequest) -> None:
        """Sends the current status, and then every change. The protocol keeps the stream of an unknown service open."""
        if self._timer is None:
            self._polled_status = self._status()
            self._timer = self._node.loop.call_later(POLL_SECONDS, self._poll)
        try:
            self._send(rpc, HealthCheckResponse.SERVICE_UNKNOWN if request.service else self._polled_status)
            await rpc.disconnected()
        finally:
            del self._reported[rpc]

    def _status(self) -> int:
        return HealthCheckResponse.SERVING if self._node.ready else HealthCheckResponse.NOT_SERVING

    def _poll(self) -> None:
        node = self._node
        self._timer = node.loop.call_later(POLL_SECONDS, self._poll) if self._reported else None
        error, previous = node.clients.rejection(Kind.CONNECTION), self._polled_status
        self._polled_status = self._status() if error is None else HealthCheckResponse.NOT_SERVING
        if error is not None or self._polled_status != previous:
            node.scheduler.for_each(CHECKING, list(self._reported), partial(self._update, error))

    def _update(self, error: Exception | None, rpc: Rpc) -> None:
        if self._reported.get(rpc) not in (None, HealthCheckResponse.SERVICE_UNKNOWN, self._polled_status):
            self._send(rpc, self._polled_status)
        if error is not None:
            rpc.set_exception(error)

    def _send(self, rpc: Rpc, status: int) -> None:
        self._reported[rpc] = status
        rpc.call.send(HealthCheckResponse(status=status).SerializeToString())
