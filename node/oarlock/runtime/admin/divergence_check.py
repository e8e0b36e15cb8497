"""Finds out whether damage has made a member's state diverge, and if so, lets the member repair that state.

Before cluster version 5, some records have no checksum, so a flipped bit can change the state hash before any read
notices it. The member becomes Corrupt first (safety rule 26, state hash comparison), and stays Corrupt unless a scrub
proves the damage. See safety rule 51 (damage never spreads).
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateOutOfSpace
from oarlock.machine.integrity.scrub import Scrub
from oarlock.runtime.admin.reset import restart_participating, stop_participating
from oarlock.runtime.clients.client_lifecycle import STREAM_END_SECONDS
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.sharing.scheduler import SCRUBBING
from oarlock.runtime.state.result_check import DIVERGED, raise_alarm
from oarlock.runtime.state.scrubber import STEP_BYTES, store_record
from oarlock.storage.integrity_record import IntegrityRecord

if TYPE_CHECKING:
    from oarlock.runtime.node import Node


async def repair_if_damaged(node: Node, driver: Driver) -> None:
    """Scrubs the state of the halted `driver`. If it is damaged, restarts the member without that state."""
    await driver.state.applier.close()  # This ends any job or swap that the halt has interrupted.
    scrub = Scrub(driver.environment)
    while True:
        async with node.admin.lifecycle:
            if node.driver is not driver or node.stopping:
                return
            if driver.state.integrity.damaged:
                await _restart_without_state(node, driver)
                return
            try:
                with suppress(DamagedState):
                    if scrub.step(STEP_BYTES, FaultBudget(node.host).check):
                        return
            except StateOutOfSpace:
                return
        await node.scheduler.turn(SCRUBBING)


async def _restart_without_state(node: Node, driver: Driver) -> None:
    record = IntegrityRecord(driver.environment.path.name, driver.state.integrity.damaged, is_diverged=True)
    disabled = node.participation.disabled
    await asyncio.sleep(STREAM_END_SECONDS)  # An open watch could be ahead of the repaired state, and skip events.
    await stop_participating(node)
    try:
        await asyncio.to_thread(raise_alarm, node.directory, DIVERGED)
        await asyncio.to_thread(store_record, node.directory, record)  # One of the two marks is always durable.
        await node.identity_writer.write(diverged=None)
        disabled = None
    except (OSError, RuntimeError) as error:
        log.warning("state_repair_failed", why=str(error))
    restart_participating(node, disabled)
