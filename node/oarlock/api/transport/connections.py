"""Manages the open connections of a port, whichever protocol they use.

* There are no per-request timers. Instead, a periodic check (the sweep) visits every connection of the port once per
  second. Enforcing the time limits therefore costs only a few assignments per request.
* A port at its connection limit makes room for a new connection by closing the connection that has been idle longest.
  A connection with a request in progress is never closed to make room.
"""

import asyncio
from collections.abc import Set
from typing import Final, Protocol

from oarlock.api.transport.output import ConnectionOutput
from oarlock.base.event_logging import log

SWEEP_SECONDS: Final = 1.0
SWEEP_CONNECTIONS: Final = 128  # The number of connections that are checked in one event loop iteration.
MIN_IDLE_SECONDS: Final = 1.0  # A connection is evicted only after this time, because a request may be in transit.
SHUTDOWN_GRACE_SECONDS: Final = 0.25  # At shutdown, a request is still served if it arrives within this time.


class Connection(Protocol):
    """An HTTP/1.1 or HTTP/2 connection."""

    output: ConnectionOutput

    def sweep(self, now: float) -> None:
        """Enforces the time limits. This method is called once per second."""

    def drain(self) -> None:
        """Asks the client to send no more requests. The connection closes when its requests have ended."""

    def evict(self) -> None:
        """Closes the idle connection, and removes it from the port's `IdleConnections`."""


type IdleConnections = dict[Connection, float]
"""The idle connections of a port, each with the time at which it became idle, longest idle first.

The connections add and remove themselves.
"""


def make_room(idle: IdleConnections, now: float, rejected: dict[str, int]) -> bool:
    """Closes the longest-idle connection. Returns False if no connection can be closed without delay."""
    while (connection := _longest_idle(idle, now)) is not None:
        closes_now = not connection.output.unsent_bytes()
        rejected["idle_longest"] += 1
        connection.evict()
        if closes_now:
            return True
    return False


def _longest_idle(idle: IdleConnections, now: float) -> Connection | None:
    for connection, since in idle.items():
        if now - since < MIN_IDLE_SECONDS:
            break
        if connection.output.stalled_since is None:  # Otherwise the client is still reading its last response.
            return connection
    return None


async def sweep_connections(connections: Set[Connection]) -> None:
    """Sweeps the connections of one port once per second, until the task is canceled."""
    loop = asyncio.get_running_loop()
    while True:
        await asyncio.sleep(SWEEP_SECONDS)
        now = loop.time()
        for position, connection in enumerate(list(connections), 1):
            if not position % SWEEP_CONNECTIONS:
                await asyncio.sleep(0)
            if connection not in connections:
                continue
            try:
                connection.sweep(now)
            except Exception:  # A failure on one connection must not stop the checks of the others.
                log.exception("connection_check_failed")
