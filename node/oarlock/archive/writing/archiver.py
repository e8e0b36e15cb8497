"""Runs the three tasks of an archiver: following the log, uploading its chunks, and maintaining the archive."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from oarlock.archive.objects import create_object, load_catalog
from oarlock.archive.writing.follower import Follower
from oarlock.archive.writing.maintenance import Maintenance
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.ownership import NotOwner, claim
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.spool import Spool
from oarlock.archive.writing.state import ArchiverState
from oarlock.base.event_logging import log
from oarlock.stores.interface import BackupStore, StoreError

STOP_SECONDS = 20.0  # less than the grace period of a Pod
UPLOAD_SECONDS = 10.0
UPLOAD_BYTES_PER_SECOND = 128 << 10  # A slower upload counts as stalled, and is repeated.


class Archiver:
    def __init__(
        self, store: BackupStore, urls: Sequence[str], read_token: Callable[[], str], settings: ArchiverSettings
    ) -> None:
        self._store, self._urls, self._read_token, self._settings = store, urls, read_token, settings
        self.state = ArchiverState()

    async def run(self, scratch: Path, stop: asyncio.Event) -> None:
        """Archives until `stop` is set, and then uploads the remaining entries for at most STOP_SECONDS."""
        async with asyncio.TaskGroup() as tasks:
            work = tasks.create_task(self._run_as_owner(scratch, stop))
            await stop.wait()
            await asyncio.wait([work], timeout=STOP_SECONDS)
            work.cancel()

    async def _run_as_owner(self, scratch: Path, stop: asyncio.Event) -> None:
        spool = Spool(scratch, self._settings, self.state)
        while not stop.is_set():
            try:
                await claim(self._store, self._settings.owner)
                self.state.resolve("NotOwner")
                await self._archive(spool, scratch, stop)
            except* NotOwner as errors:
                self.state.report("NotOwner", str(errors.exceptions[0]))
            except* StoreError as errors:
                self.state.report("StorageFailed", str(errors.exceptions[0]))
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), 5 * self._settings.poll_seconds)

    async def _archive(self, spool: Spool, scratch: Path, stop: asyncio.Event) -> None:
        catalog = await load_catalog(self._store)
        self.state.resolve("StorageFailed")
        log_source, base_source = Members(self._urls, self._read_token), Members(self._urls, self._read_token)
        follower = Follower(log_source, catalog, spool, self._settings, self.state)
        maintenance = Maintenance(self._store, base_source, scratch, self._settings, self.state)
        if catalog.timelines:
            maintenance.observe(catalog.timelines[-1])
        del catalog  # It can take tens of megabytes.
        log.info("archive_started", location=self._store.location)
        try:
            async with asyncio.TaskGroup() as tasks:
                background = tasks.create_task(self._upload(spool, maintenance)), tasks.create_task(maintenance.run())
                await follower.run(stop)
                await spool.empty.wait()
                for task in background:
                    task.cancel()
        finally:
            await log_source.close()
            await base_source.close()

    async def _upload(self, spool: Spool, maintenance: Maintenance) -> None:
        """Uploads the chunks in order, so that a killed archiver leaves no gap."""
        while True:
            timeline, name, data = await spool.oldest()
            try:
                async with asyncio.timeout(UPLOAD_SECONDS + len(data) / UPLOAD_BYTES_PER_SECOND):
                    await create_object(self._store, f"{timeline}/{name.path}", data)
            except (StoreError, TimeoutError) as error:
                self.state.report("StorageFailed", str(error) or f"an upload to {self._store.location} timed out")
                maintenance.on_rejected(timeline, name)
                await asyncio.sleep(self._settings.poll_seconds)
            else:
                self.state.resolve("StorageFailed")
                maintenance.on_uploaded(timeline, name)
                await spool.remove_oldest()
