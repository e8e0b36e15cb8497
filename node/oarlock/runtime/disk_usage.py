"""Measures a member's disk space, notices deleted files, and frees space by deleting expendable quarantines."""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import out_of_space
from oarlock.runtime.driver import Driver
from oarlock.storage import integrity_record
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import DirectoryInUse
from oarlock.storage.quarantine import Quarantine
from oarlock.storage.wal import LogLoss


class _Losses(NamedTuple):
    """The files that are missing. See safety rule 51 (damage never spreads)."""

    log: LogLoss
    checkpoint_record: bool
    integrity_record: bool
    snapshots: bool
    state: bool


def _find_losses(driver: Driver) -> _Losses:
    """Blocks. Raises OSError."""
    directory, checkpoints = driver.context.directory, driver.state.checkpoints
    return _Losses(
        log=driver.data.log_tail.find_loss(),
        checkpoint_record=checkpoints.is_record_lost(),
        integrity_record=not directory.files.exists(directory.state / integrity_record.NAME),
        snapshots=driver.data.snapshots.inventory.may_have_lost_files(),
        state=checkpoints.is_file_lost(),
    )


def _handle_losses(driver: Driver, environment: Environment, losses: _Losses) -> None:
    driver.state.note_lost(environment, is_lost=losses.state)
    driver.data.log_tail.note_loss(losses.log)
    if losses.checkpoint_record and not losses.state:  # A new state file gets a new record.
        driver.state.checkpoints.rewrite_record()
    if losses.integrity_record:
        driver.data.scrubber.note_lost_record()
    if losses.snapshots:
        driver.data.snapshots.replace_lost()


class DiskUsage:
    """The disk usage that was last measured."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self.free_bytes = directory.free_bytes()
        self.wal_bytes = 0
        self.quarantines: tuple[Quarantine, ...] = ()
        # The operator reads this before the first housekeeping round, to decide whether the volume has ever held data.
        self.quarantines_known = not directory.has_quarantines()

    async def measure(self, driver: Driver | None) -> None:
        """Measures the free disk space, minus the space saved by snapshot compression, and looks for deleted files.

        The saved space is reserved for the next snapshot, under safety rule 19 (snapshot retention). The result is
        negative if other files have used part of the reserved space. All checks share one call of a thread, which is
        most of their cost on an idle member.
        """
        directory = self._directory
        environment = driver.environment if driver is not None else None
        losses: _Losses | None = None

        def measure() -> int:
            nonlocal losses
            if driver is not None:
                losses = _find_losses(driver)
            try:
                directory.restore_files()
                if losses is not None and (losses.state or directory.has_lost_identity()):
                    directory.restore_identity()
            except OSError as error:
                if not out_of_space(error):  # A full disk must still be measured.
                    raise
            return directory.free_bytes()

        try:
            free = await asyncio.to_thread(measure)
            self.free_bytes = free - (driver.data.snapshots.compressor.saved_bytes if driver is not None else 0)
        except DirectoryInUse as error:  # Another process has taken the deleted lock.
            if driver is not None:
                driver.context.fail(error)
            raise
        finally:  # The measurement fails if the whole data directory is gone.
            if driver is not None and environment is not None and losses is not None and not driver.halted:
                _handle_losses(driver, environment, losses)

    async def discard_quarantines(self, driver: Driver | None, wanted_bytes: int) -> None:
        """Deletes quarantines, oldest first, until `wanted_bytes` are free.

        Only the quarantines that may be deleted automatically are considered (see storage/quarantine.py).
        """
        directory = self._directory
        quarantines = await asyncio.to_thread(directory.quarantines, self.quarantines)
        for new in [quarantine for quarantine in quarantines if quarantine not in self.quarantines]:
            why = new.reason.why if new.reason is not None else "unknown"
            log.warning("quarantine_found", name=new.name, bytes=new.size_bytes, why=why, expendable=new.expendable)
        self.quarantines, self.quarantines_known = quarantines, True
        for quarantine in [quarantine for quarantine in quarantines if quarantine.expendable]:
            if self.free_bytes >= wanted_bytes:
                return
            await asyncio.to_thread(directory.discard_quarantine, quarantine.name)
            log.warning(
                "quarantine_deleted",
                name=quarantine.name,
                bytes=quarantine.size_bytes,
                why="the disk is low on space, and the quarantined data is not needed",
            )
            self.quarantines = tuple(kept for kept in self.quarantines if kept is not quarantine)
            await self.measure(driver)
