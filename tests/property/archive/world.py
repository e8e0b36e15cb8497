"""Runs the real archiver in virtual time, against a directory and a real state."""

import asyncio
import hashlib
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pyrage
from tests.property.archive.clock_history import run_inline
from tests.support.state_machine_driver import WALL_MS, Driver
from tests.support.virtual_time import run_in_virtual_time

from oarlock.archive.objects import load_catalog
from oarlock.archive.reading.extract import extract
from oarlock.archive.reading.reader import Reporter, open_archive
from oarlock.archive.reading.targets import Target
from oarlock.archive.writing import archiver, follower, maintenance, state
from oarlock.archive.writing.members import Download, Members
from oarlock.archive.writing.pack_base import pack_base
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.base import system
from oarlock.base.times import unix_ms
from oarlock.kv import KvMachine, encode_put
from oarlock.machine import Command
from oarlock.object_store.folder import Folder
from oarlock.peers.log_page import EntryId, LogPage

POLL = 1200
LOG_SECONDS = 10 * POLL  # how long the member keeps an entry


class Settings(ArchiverSettings):
    poll_seconds = idle_seconds = POLL


class World(Members):
    """A member, an archiver and its store. Each write creates one key, so revision N has N keys."""

    def __init__(self, root: Path, seed: int, *, encrypts: bool) -> None:
        super().__init__(["member"], str)
        driver = Driver(root / "state.mdb", KvMachine())
        self.now, self.root, self.driver, self.rng = 0.0, root, driver, random.Random(seed)
        self.directory, self.store = root / "mount/archive", Folder(root / "mount/archive", "archive")
        self.identity = pyrage.x25519.Identity.generate() if encrypts else None
        self.key_since_ms, self.written_ms, self.removed = 0, [], set()
        self.ends_encryption = False  # Later archivers keep the option.
        driver.version(KvMachine.version)

    @property
    def now_ms(self) -> int:
        return WALL_MS + int(self.now * 1000)

    async def page(self, url, after=None):
        entries, applied = self.driver.entries, self.driver.environment
        after = len(entries) if after is None else after
        head = "main", False, False, self.now_ms, True, EntryId.of(entries[-1]), applied.revision, applied.state_hash
        if after > len(entries):
            return LogPage(*head, None, None)
        is_kept = after == len(entries) or entries[after].time_ms > (self.now - LOG_SECONDS) * 1000
        return LogPage(*head, EntryId.of(entries[after - 1]) if after else None, entries[after:] if is_kept else None)

    async def download(self, url, timeline, path):
        self.driver.environment.copy_to(path)
        return Download(self.now_ms, hashlib.sha256(path.read_bytes()).hexdigest())

    def put(self) -> None:
        """Creates a key whose value is the time."""
        self.driver.time_ms = self.now_ms - WALL_MS + 1000
        command = Command(encode_put(b"%d" % len(self.written_ms), b"%d" % self.now_ms))
        self.driver.commands(command, wall_ms=self.now_ms)
        self.written_ms.append(self.now_ms)

    async def write(self, count: int = 2) -> None:
        for _ in range(count):
            await asyncio.sleep(POLL + 7)
            self.put()
        await asyncio.sleep(2 * POLL)

    def start(self, owner: str = "prod", *, ends_encryption: bool | None = None) -> None:
        recipients = (str(self.identity.to_public()),) if self.identity else ()
        self.ends_encryption = self.ends_encryption if ends_encryption is None else ends_encryption
        options = {"recipients": recipients, "ends_encryption": self.ends_encryption, "owner": owner}
        settings = Settings(POLL, keep_seconds=30 * 86_400, spool_memory_bytes=400, **options)
        self.archiver = archiver.Archiver(self.store, self.urls, str, settings)
        self.task = asyncio.create_task(self.archiver.run(self.root / "tmp", asyncio.Event()))

    async def kill(self) -> None:
        assert not self.task.done(), self.task.exception()
        self.task.cancel()
        await asyncio.wait([self.task])

    @property
    def status(self):
        return self.archiver.state.status()

    def pick(self) -> Path:
        """Prefers the objects that a restore cannot do without."""
        chunks = sorted(path for path in self.directory.glob("*/log/*") if path.name[:16] <= path.name[17:33])
        bases = sorted(self.directory.glob("*/base/*"))
        return self.rng.choice([chunks[-1], self.rng.choice(chunks), bases[-1], self.rng.choice(bases)])

    def remove(self, path: Path) -> None:
        path.unlink()
        self.removed.add(path)

    def restored_keys(self, target: Target) -> int:
        (self.root / "restored").unlink(missing_ok=True)
        with open_archive(self.store, [self.identity] if self.identity else [], Reporter()) as reader:
            return extract(reader, target, None, self.root / "restored").keys

    async def check(self) -> None:
        """The event loop stands still meanwhile, because nothing here suspends."""
        if (status := self.status).problem:
            return
        (timeline,) = (await load_catalog(self.store)).timelines
        latest_ms, earliest_ms = (
            unix_ms(datetime.fromisoformat(t)) for t in (status.latest_time, status.earliest_time)
        )
        assert (status.gaps, earliest_ms) == (len(timeline.gaps), timeline.ranges[0].start.time_ms)
        assert status.lag_seconds < 3 * POLL
        first = next(base for one in timeline.ranges for base in one.bases if base.time_ms >= self.key_since_ms)
        last = sum(time_ms <= latest_ms for time_ms in self.written_ms)
        lost = {revision for start, end in timeline.gaps for revision in range(start.revision + 1, end.revision)}
        revisions = sorted(set(range(first.revision, last + 1)) - lost)
        expected = {Target(revision=one): one for one in self.rng.sample(revisions, min(4, len(revisions)))}
        expected |= {Target(time_ms=latest_ms): last}
        for revision in revisions[1:][-3:] if not timeline.gaps else ():
            expected[Target(time_ms=self.written_ms[revision - 1] + 1)] = revision
        with ThreadPoolExecutor(1) as thread:  # A reader runs its own event loop.
            assert dict(zip(expected, thread.map(self.restored_keys, expected), strict=True)) == expected


def run_world(world: World, main, to_thread=run_inline) -> None:
    """Runs the coroutine `main` with the world's clock and member, and closes the world's state."""

    async def prepare_base(url, path, time_ms, recipients):
        return await to_thread(pack_base, path, time_ms, recipients)

    with ExitStack() as stack:
        stack.callback(lambda: world.driver.close())
        clocks = SimpleNamespace(time_ns=lambda: world.now_ms * 10**6, monotonic=lambda: world.now)
        for module in (state, follower, maintenance):
            stack.enter_context(patch.object(module, "time", clocks))
        stack.enter_context(patch.object(asyncio, "to_thread", to_thread))
        stack.enter_context(patch.multiple(system, sync=id, sync_directory=id))
        stack.enter_context(patch.multiple(maintenance, prepare_base=prepare_base, LOG_WAIT_SECONDS=3 * POLL))
        stack.enter_context(patch.object(archiver, "Members", lambda *_: world))
        run_in_virtual_time(world, main)


def run(root: Path, seed: int, scenario, *, encrypts: bool) -> None:
    async def main() -> None:
        world.start()
        await world.write()
        await scenario(world)
        await world.kill()

    world = World(root, seed, encrypts=encrypts)
    run_world(world, main())
