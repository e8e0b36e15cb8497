"""Transfers the leadership and finishes the pending writes of a member that is about to stop."""

import asyncio
from collections.abc import Callable

from oarlock.base.event_logging import log
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.cluster.transfer_target import choose_transfer_target
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY
from oarlock.runtime.driver import Driver

HANDOVER_SECONDS = 2.0
HANDOVER_POLL_SECONDS = 0.01  # Polling is acceptable because it happens only once, at shutdown.


async def transfer_leadership(driver: Driver, timeout_seconds: float) -> None:
    """Transfers leadership if this member is the leader. Writes that arrive meanwhile go to the next leader.

    The target is the most up-to-date follower. With a transfer, clients wait for one round trip instead of an election
    timeout. The transfer is best effort, and never delays the shutdown beyond its timeout.
    """
    core, settings, now = driver.core, driver.context.settings, driver.now()
    if core.role is not Role.LEADER or driver.halted:
        return
    voters = {member.id for member in core.placed.configuration.voters}
    peers = [
        (peer.id, peer.match, None if peer.contact_at is None else now - peer.contact_at, peer.is_impaired)
        for peer in core.peers.values()
    ]
    target = choose_transfer_target(peers, voters)
    if target is None:
        return
    try:
        core.transfer(target, now, TransferReason.SHUTDOWN)
    except Exception as e:
        log.warning("leadership_not_transferred", why=str(e))
        return
    driver.wake()
    await _wait(driver, lambda: not core.transferring and core.leader != NOBODY, timeout_seconds)
    if core.role is not Role.LEADER:
        # A follower forwards writes to this member until it learns of the new leader, and needs them to be returned.
        await asyncio.sleep(min(2 * settings.heartbeat_seconds, now + timeout_seconds - driver.now()))


async def finish_writes(driver: Driver, timeout_seconds: float) -> None:
    """Rejects new writes, and waits for the writes in flight."""
    writes = driver.replica.writes
    deadline = driver.now() + timeout_seconds
    await _wait(driver, lambda: not driver.admission.waiting, timeout_seconds / 2)
    writes.draining = True
    await _wait(driver, lambda: not writes.in_flight_bytes, deadline - driver.now())


async def _wait(driver: Driver, is_done: Callable[[], bool], timeout_seconds: float) -> None:
    deadline = driver.now() + timeout_seconds
    while not is_done() and driver.now() < deadline and not driver.halted:  # noqa: ASYNC110
        await asyncio.sleep(HANDOVER_POLL_SECONDS)
