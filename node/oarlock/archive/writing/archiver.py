"""Runs the three tasks of an archiver: following the log, uploading its chunks, and maintaining the archive.

Details of safety rule 54 (archives):

* An archiver reports no problem only if a base and an unbroken log for its current key lead to its last upload. It
  cannot decrypt, so it first stores a receipt with each encrypted object's size, digest and key fingerprint.
* An archiver without a key exits if a listing has any encrypted name, unless it is told to end the encryption. It never
  takes a key from the store, where a writer could replace it.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from pathlib import Path

from oarlock.archive.catalog import Catalog
from oarlock.archive.errors import EncryptionRequired
from oarlock.archive.names import DIGEST_CHARACTERS, OWNER, ChunkName, Receipt
from oarlock.archive.objects import create_object
from oarlock.archive.writing.backlog import Backlog
from oarlock.archive.writing.follower import Follower
from oarlock.archive.writing.maintenance import Maintenance
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.ownership import NotOwner, claim
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.spool import Spool
from oarlock.archive.writing.state import ArchiverState
from oarlock.base.event_logging import log
from oarlock.object_store.interface import BackupStore, StoreError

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
        """Archives until `stop` is set, and then uploads the remaining entries for at most STOP_SECONDS.

        `scratch` is the directory for temporary files. It may be shared, and may be deleted at any time. The entries
        that could not be uploaded stay there for the next archiver. Raises EncryptionRequired.
        """
        spool, backlog = Spool(scratch, self._settings, self.state), Backlog(scratch, self._settings, self.state)
        try:
            async with asyncio.TaskGroup() as tasks:
                work = tasks.create_task(self._run_as_owner(spool, backlog, scratch, stop))
                await stop.wait()
                await asyncio.wait([work], timeout=STOP_SECONDS)
                work.cancel()
        except* EncryptionRequired:
            raise EncryptionRequired(self._store.location) from None
        finally:
            spool.abandon()
            backlog.abandon()

    async def _run_as_owner(self, spool: Spool, backlog: Backlog, scratch: Path, stop: asyncio.Event) -> None:
        await spool.adopt()
        await backlog.adopt()
        while not stop.is_set():
            try:
                await self._archive(spool, backlog, scratch, stop)
            except* NotOwner as errors:
                self.state.resolve("StorageFailed")
                self.state.report("NotOwner", str(errors.exceptions[0]))
                await backlog.clear()
            await self._pause(stop)

    async def _pause(self, stop: asyncio.Event) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), 5 * self._settings.poll_seconds)

    async def _archive(self, spool: Spool, backlog: Backlog, scratch: Path, stop: asyncio.Event) -> None:
        """Raises NotOwner or EncryptionRequired."""
        log_source, base_source = Members(self._urls, self._read_token), Members(self._urls, self._read_token)
        maintenance = Maintenance(self._store, base_source, scratch, self._settings, self.state)
        async with aclosing(log_source), aclosing(base_source):
            if (catalog := await self._wait_for_store(maintenance, backlog, log_source, stop)) is None:
                return
            follower = Follower(log_source, catalog, spool, self._settings, self.state)
            del catalog  # It can take tens of megabytes.
            log.info("archive_started", location=self._store.location)
            async with asyncio.TaskGroup() as tasks:
                background = tasks.create_task(self._upload(spool, maintenance)), tasks.create_task(maintenance.run())
                await follower.add_backlog(backlog)
                await backlog.clear()
                await follower.run(stop)
                await spool.empty.wait()
                for task in background:
                    task.cancel()

    async def _wait_for_store(
        self, maintenance: Maintenance, backlog: Backlog, members: Members, stop: asyncio.Event
    ) -> Catalog | None:
        """Claims and lists the archive, and fills the backlog while that fails. Returns None after `stop` is set."""
        collector, catalog = None, None
        async with asyncio.TaskGroup() as tasks:
            while catalog is None and not stop.is_set():
                try:
                    async with asyncio.timeout(UPLOAD_SECONDS):  # A frozen store would hold a request for minutes.
                        await self._store.size(OWNER)
                    await claim(self._store, self._settings.owner)
                    catalog = await maintenance.open()
                except (StoreError, TimeoutError) as error:
                    self.state.report("StorageFailed", str(error) or f"a request to {self._store.location} timed out")
                    collector = collector or tasks.create_task(backlog.collect(members))
                    await self._pause(stop)
                else:
                    self.state.resolve("NotOwner")
                    self.state.resolve("StorageFailed")
            if collector is not None:
                collector.cancel()
        return catalog

    async def _upload(self, spool: Spool, maintenance: Maintenance) -> None:
        """Uploads the chunks in order, so that a killed archiver leaves no gap."""
        while True:
            timeline, name, key, data = await spool.oldest()
            try:
                async with asyncio.timeout(UPLOAD_SECONDS + len(data) / UPLOAD_BYTES_PER_SECOND):
                    await store_chunk(self._store, timeline, name, data, key)
            except (StoreError, TimeoutError) as error:
                self.state.report("StorageFailed", str(error) or f"an upload to {self._store.location} timed out")
                maintenance.on_rejected(timeline, name)
                await asyncio.sleep(self._settings.poll_seconds)
            else:
                self.state.resolve("StorageFailed")
                maintenance.on_uploaded(timeline, name)
                await spool.remove_oldest()
            del data  # The next chunk may be a long time away.


async def store_chunk(store: BackupStore, timeline: str, name: ChunkName, data: bytes, key: str) -> None:
    """The receipt is stored first, so that no encrypted chunk lacks one. Raises StoreError."""
    if name.encrypted:
        digest = (await asyncio.to_thread(hashlib.sha256, data)).hexdigest()[:DIGEST_CHARACTERS]
        await create_object(store, f"{timeline}/{Receipt(name.size, digest, key).path_for(name)}", b"")
    await create_object(store, f"{timeline}/{name.path}", data)
