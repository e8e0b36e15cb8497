"""Measures a member's disk space, notices deleted files, and frees space by deleting expendable quarantines.

Details of safety rule 51 (damage never spreads):

* Every second and at a stop, the member checks that its open state file still has its name. Otherwise, it copies the
  file, because a checkpoint of a deleted file is worthless. The same holds for the open log segment, which has the vote
  and the watermark. A deleted closed segment is a storage failure until a checkpoint covers it, and the log up to it is
  released. Deleted snapshots, records and the lock are replaced.
* A deleted log directory is a lasting storage failure. The identity file is rewritten before any data, so that a wiped
  member starts as `Corrupt` and can be replaced.
"""

import asyncio
from typing import NamedTuple, Protocol

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import out_of_space
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import DirectoryInUse
from oarlock.storage.quarantine import Quarantine
from oarlock.storage.wal import LogLoss


class Losses(NamedTuple):
    """The files that were missing while `environment` was in use. See safety rule 51 (damage never spreads)."""

    environment: Environment
    log: LogLoss
    checkpoint_record: bool
    integrity_record: bool
    snapshots: bool
    state: bool


class OpenData(Protocol):
    """The files of a participating member. `LocalData` implements this protocol."""

    @property
    def reserved_bytes(self) -> int: ...
    def find_losses(self) -> Losses: ...
    def handle_losses(self, losses: Losses) -> None: ...
    def fail(self, error: BaseException) -> None: ...


class DiskUsage:
    """The disk usage that was last measured."""

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self.free_bytes = directory.free_bytes()
        self.wal_bytes = 0
        self.quarantines: tuple[Quarantine, ...] = ()
        # The operator reads this before the first housekeeping round, to decide whether the volume has ever held data.
        self.quarantines_known = not directory.has_quarantines()

    async def measure(self, data: OpenData | None) -> None:
        """Measures the free disk space, minus the space saved by snapshot compression, and looks for deleted files.

        The saved space is reserved for the next snapshot, under safety rule 19 (snapshot retention). The result is
        negative if other files have used part of the reserved space. All checks share one call of a thread, which is
        most of their cost on an idle member.
        """
        directory = self._directory
        losses: Losses | None = None

        def measure() -> int:
            nonlocal losses
            if data is not None:
                losses = data.find_losses()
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
            self.free_bytes = free - (data.reserved_bytes if data is not None else 0)
        except DirectoryInUse as error:  # Another process has taken the deleted lock.
            if data is not None:
                data.fail(error)
            raise
        finally:  # The measurement fails if the whole data directory is gone.
            if data is not None and losses is not None:
                data.handle_losses(losses)

    async def discard_quarantines(self, data: OpenData | None, wanted_bytes: int) -> None:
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
            await self.measure(data)
