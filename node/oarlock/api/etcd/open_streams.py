"""Ends the open streams of etcd's API when the lifecycle table rejects them (`runtime/client_lifecycle.py`).

Without this module, an idle stream would not notice that the member is stopping or has no leader. Examples of idle
streams are a watch stream without watchers, and a keepalive stream between two requests.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from oarlock.api.etcd.request import Rpc
from oarlock.runtime.client_lifecycle import Kind
from oarlock.runtime.node import Node

TICK_SECONDS: Final = 0.1
FIRST_REQUEST_SECONDS: Final = 0.2  # A new stream is not closed for this long, because its request may be in transit.
STREAMS_PER_ITERATION: Final = 64  # Ending a stream wakes its tasks, whose time the scheduler cannot measure.


class OpenStreams:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._opened_at: dict[Rpc, float] = {}
        self._requiring_leader: dict[Rpc, None] = {}
        self._tick: asyncio.Handle | None = None

    def add(self, rpc: Rpc) -> None:
        self._opened_at[rpc] = self._node.loop.time()
        if rpc.requires_leader:
            self._requiring_leader[rpc] = None
        if self._tick is None:
            self._tick = self._node.loop.call_later(TICK_SECONDS, self._on_tick)

    def discard(self, rpc: Rpc) -> None:
        self._opened_at.pop(rpc, None)
        self._requiring_leader.pop(rpc, None)

    def _on_tick(self) -> None:
        clients = self._node.clients
        if clients.rejection(Kind.STREAM) is not None:
            self._check_streams(deque(self._opened_at))
        else:
            self._check_streams(deque(() if clients.rejection(Kind.LEADER_STREAM) is None else self._requiring_leader))

    def _check_streams(self, streams: deque[Rpc]) -> None:
        loop = self._node.loop
        if len(streams) > STREAMS_PER_ITERATION:
            self._tick = loop.call_soon(self._check_streams, streams)
        else:
            self._tick = loop.call_later(TICK_SECONDS, self._on_tick) if self._opened_at else None
        for _ in range(min(len(streams), STREAMS_PER_ITERATION)):
            if (rpc := streams.popleft()) in self._opened_at:
                self._end_if_rejected(rpc)

    def _end_if_rejected(self, rpc: Rpc) -> None:
        node = self._node
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            if node.stopping:
                rpc.set_exception(error)
            elif rpc.closing is None and self._opened_at[rpc] <= node.loop.time() - FIRST_REQUEST_SECONDS:
                rpc.close_soon(error)
        elif rpc.requires_leader and (error := node.clients.rejection(Kind.LEADER_STREAM)) is not None:
            rpc.set_exception(error)
