"""Applies a member's phase to the connections of its client port (safety rule 43, client lifecycle).

* When the member stops accepting gRPC connections, it also asks the clients of all open connections to leave. It does
  so before any stream ends, so that a client reopens the stream on another member.
* A connection that is still open after the drain timeout is closed. Uploads stop waiting for admission well before
  that, and also without a leader, so that their clients learn that they had no effect.
"""

import asyncio
from collections.abc import Set
from typing import Final

from oarlock.api.transport.connections import Connection
from oarlock.base.event_logging import log
from oarlock.runtime.errors import RequestError, no_leader, stopping
from oarlock.runtime.lifecycle.client_lifecycle import REJECT, Kind, Phase
from oarlock.runtime.node import Node

POLL_SECONDS: Final = 0.01


class ClientConnections:
    """`connections` is the port's set of open connections, which the connections themselves keep up to date."""

    def __init__(self, node: Node, connections: Set[Connection], timeout_seconds: float) -> None:
        self._node, self._connections, self._timeout_seconds = node, connections, timeout_seconds
        self._draining: asyncio.Task[None] | None = None
        self._drain_started_at = 0.0
        node.clients.on_change.append(self._follow_phase)
        node.memory.outage = self._outage

    async def drain_permanently(self) -> None:
        """Sends all clients away, and waits until they have left. The port must not accept connections any more."""
        self._cancel()  # An earlier drain does not cover the HTTP connections that were opened after it started.
        self._node.drain.start_permanently()
        await (self._draining or self._start())

    def close(self) -> None:
        self._node.clients.on_change.remove(self._follow_phase)
        self._cancel()

    def _follow_phase(self) -> None:
        if self._node.clients.action(Kind.CONNECTION) is not REJECT:
            self._cancel()
        elif self._draining is None:
            self._start()
        elif self._draining.done():
            self._node.drain.finish()

    def _outage(self) -> RequestError | None:
        if self._draining is not None and self._node.loop.time() - self._drain_started_at > self._timeout_seconds / 2:
            return stopping()
        return no_leader() if self._node.clients.phase() in (Phase.ALONE, Phase.NO_LEADER) else None

    def _start(self) -> asyncio.Task[None]:
        self._drain_started_at = self._node.loop.time()
        connections = set(self._connections)
        for connection in connections:
            connection.drain()
        self._draining = self._node.loop.create_task(self._wait_until_closed(connections))
        return self._draining

    def _cancel(self) -> None:
        if self._draining is not None:
            self._draining.cancel()
            self._draining = None

    async def _wait_until_closed(self, connections: set[Connection]) -> None:
        loop = self._node.loop
        deadline = loop.time() + self._timeout_seconds
        while (connections := connections & self._connections) and loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        if connections:
            effect = "their requests fail; raise --drain-timeout-ms if requests need more time"
            log.warning("drain_timed_out", connections=len(connections), effect=effect)
        for connection in connections:
            connection.output.abort()
        self._node.drain.finish()
