"""Finds out whether damage has made a member's state diverge, and if so, lets the member repair that state.

Before cluster version 5, some records have no checksum, so a flipped bit can change the state hash before any read
notices it. The member becomes Corrupt first (safety rule 26, state hash comparison), and stays Corrupt unless a scrub
proves the damage. See safety rule 51 (damage never spreads).
"""

import asyncio
from contextlib import suppress

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateOutOfSpace
from oarlock.machine.integrity.scrub import Scrub
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.participation import Stage
from oarlock.runtime.settings import STREAM_END_SECONDS
from oarlock.runtime.sharing.scheduler import SCRUBBING
from oarlock.runtime.state.result_check import DIVERGED, raise_alarm
from oarlock.runtime.state.scrubber import STEP_BYTES, store_record
from oarlock.storage.integrity_record import IntegrityRecord


async def repair_if_damaged(lifecycle: Lifecycle, driver: Driver) -> None:
    """Scrubs the state of the halted `driver`. If it is damaged, restarts the member without that state."""
    await driver.state.applier.close()  # This ends any job or swap that the halt has interrupted.
    scrub = Scrub(driver.environment)
    while True:
        async with lifecycle.exclusive:
            if lifecycle.driver is not driver or lifecycle.participation.stage is not Stage.DISABLED:
                return
            if driver.state.integrity.damaged:
                await _restart_without_state(lifecycle, driver)
                return
            try:
                with suppress(DamagedState):
                    if scrub.step(STEP_BYTES, FaultBudget(lifecycle.parts.host).check):
                        return
            except StateOutOfSpace:
                return
        await lifecycle.parts.scheduler.turn(SCRUBBING)


async def _restart_without_state(lifecycle: Lifecycle, driver: Driver) -> None:
    parts = lifecycle.parts
    record = IntegrityRecord(driver.environment.path.name, driver.state.integrity.damaged, is_diverged=True)
    await asyncio.sleep(STREAM_END_SECONDS)  # An open watch could be ahead of the repaired state, and skip events.
    try:
        async with lifecycle.restarting("to repair the state"):
            await asyncio.to_thread(raise_alarm, parts.directory, DIVERGED)
            await asyncio.to_thread(store_record, parts.directory, record)  # One of the two marks is always durable.
            await parts.identity_writer.write(diverged=None)
    except (OSError, RuntimeError, RequestError) as error:
        log.warning("state_repair_failed", why=str(error))
