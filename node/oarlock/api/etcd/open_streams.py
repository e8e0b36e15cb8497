"""Ends the open streams of etcd's API when the lifecycle table rejects them (`runtime/client_lifecycle.py`).

Without this module, an idle stream would not notice that the member is stopping or has no leader. Examples of idle
streams are a watch stream without watchers, and a keepalive stream between two requests.
"""

from __future__ import annotations

import asyncio
from typing import Final

from oarlock.api.etcd.request import Rpc
from oarlock.runtime.client_lifecycle import Kind
from oarlock.runtime.node import Node

TICK_SECONDS: Final = 0.1
FIRST_REQUEST_SECONDS: Final = 0.2  # A new stream is not closed for this long, because its request may be in transit.


class OpenStreams:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._opened_at: dict[Rpc, float] = {}
        self._tick: asyncio.TimerHandle | None = None

    def add(self, rpc: Rpc) -> None:
        self._opened_at[rpc] = self._node.loop.time()
        if self._tick is None:
            self._tick = self._node.loop.call_later(TICK_SECONDS, self._on_tick)

    def discard(self, rpc: Rpc) -> None:
        self._opened_at.pop(rpc, None)

    def _on_tick(self) -> None:
        node = self._node
        self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick) if self._opened_at else None
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            opened_before = node.loop.time() - FIRST_REQUEST_SECONDS
            for rpc, opened_at in self._opened_at.items():
                if node.stopping:
                    rpc.set_exception(error)
                elif rpc.closing is None and opened_at <= opened_before:
                    rpc.close_soon(error)
        elif (error := node.clients.rejection(Kind.LEADER_STREAM)) is not None:
            for rpc in self._opened_at:
                if rpc.requires_leader:
                    rpc.set_exception(error)
