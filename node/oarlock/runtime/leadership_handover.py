"""Leadership is handed over before a member stops.

Two rules: it goes to the follower that is furthest, so that clients wait for a round trip and not for an election; it
is a courtesy with an end, a stop never waits longer than its patience.
"""

from __future__ import annotations

import asyncio

from oarlock.event_logging import log
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY
from oarlock.runtime.driver import Driver

POLL_SECONDS = 0.01  # once in a member's life


async def hand_over(driver: Driver, patience_seconds: float) -> None:
    """Then what is under way here is seen to its end, as far as patience reaches."""
    end = driver.host.monotonic() + patience_seconds
    await _transfer(driver, end)
    while driver.replica.writes.in_flight_bytes and driver.host.monotonic() < end and not driver.halted:  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)


async def _transfer(driver: Driver, end: float) -> None:
    core = driver.core
    if core.role is not Role.LEADER or driver.halted:
        return
    peers = core.peers
    others = [m.id for m in core.placed.configuration.voters if m.id in peers and m.id != core.node_id]
    heard = [v for v in others if peers[v].contact_at is not None]
    if not heard:
        return
    try:
        core.transfer(max(heard, key=lambda v: peers[v].match), driver.host.monotonic())
    except Exception as e:
        log.warning("leadership_not_transferred", why=str(e))
        return
    driver.wake()
    while (core.role is Role.LEADER or core.leader == NOBODY) and driver.host.monotonic() < end and not driver.halted:  # noqa: ASYNC110
        await asyncio.sleep(POLL_SECONDS)
