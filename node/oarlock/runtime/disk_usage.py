"""Measures a member's disk space, and frees space by deleting expendable quarantines."""

from __future__ import annotations

import asyncio

from oarlock.base.event_logging import log
from oarlock.runtime.driver import Driver
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.storage.directory import DataDirectory
from oarlock.storage.quarantine import Quarantine


class DiskUsage:
    """The disk usage that was last measured."""

    def __init__(self, directory: DataDirectory, identity_writer: IdentityWriter) -> None:
        self._directory, self._identity_writer = directory, identity_writer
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
        if driver is None:
            self.free_bytes = await asyncio.to_thread(self._directory.free_bytes)
            return
        directory, state, environment = self._directory, driver.state, driver.environment

        def measure() -> tuple[int, bool, bool, bool]:
            has_log = directory.files.exists(directory.wal)
            return directory.free_bytes(), state.checkpoints.is_file_lost(), has_log, directory.has_lost_identity()

        free, is_lost, has_log, has_lost_identity = await asyncio.to_thread(measure)
        self.free_bytes = free - driver.data.snapshots.compressor.saved_bytes
        if not driver.halted:
            state.note_lost(environment, is_lost=is_lost)
            driver.data.log_tail.is_lost = not has_log
            if has_lost_identity:
                await self._identity_writer.rewrite_if_lost()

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
