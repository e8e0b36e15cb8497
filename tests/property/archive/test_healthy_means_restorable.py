"""Whenever an archiver reports no problem, its current key restores what it reports. Rule 54 (archives).

The real archiver runs in virtual time against a directory and a real state. Each restore is compared with a ledger.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
import re
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pyrage
import pytest
from tests.property.archive.clock_history import run_inline
from tests.support.state_machine_driver import WALL_MS, Driver
from tests.support.virtual_time import run_in_virtual_time

from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import BASE_REQUEST, OWNER, TIME
from oarlock.archive.objects import load_catalog
from oarlock.archive.reading.extract import extract
from oarlock.archive.reading.reader import Reporter, open_archive
from oarlock.archive.reading.targets import LATEST, Target
from oarlock.archive.writing import archiver, follower, maintenance, state
from oarlock.archive.writing.members import Download, Members
from oarlock.archive.writing.pack_base import pack_base
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.base import system
from oarlock.base.times import unix_ms
from oarlock.kv import KvMachine, encode_put
from oarlock.machine import Command
from oarlock.peers.log_page import EntryId, LogPage
from oarlock.stores.folder import Folder
from oarlock.stores.interface import StoreError

POLL, HOUR = 1200, 3600
MISSING_SECONDS, DAMAGE_SECONDS = HOUR + 2 * POLL, 25 * HOUR + 2 * POLL  # the times that the manual states
LOG_SECONDS = 10 * POLL  # how long the member keeps an entry


class Settings(ArchiverSettings):
    poll_seconds = idle_seconds = POLL


class World(Members):
    """A member, an archiver and its store. Each write creates one key, so revision N has N keys."""

    def __init__(self, root: Path, driver: Driver, seed: int, *, encrypts: bool) -> None:
        super().__init__(["member"], str)
        self.now, self.root, self.driver, self.rng = 0.0, root, driver, random.Random(seed)
        self.directory, self.store = root / "mount/archive", Folder(root / "mount/archive", "archive")
        self.identity = pyrage.x25519.Identity.generate() if encrypts else None
        self.key_since_ms, self.written_ms, self.removed = 0, [], set()
        driver.version(KvMachine.version)

    @property
    def now_ms(self) -> int:
        return WALL_MS + int(self.now * 1000)

    async def page(self, url, after=None):
        entries, applied = self.driver.entries, self.driver.environment
        after = len(entries) if after is None else after
        is_kept = after == len(entries) or entries[after].time_ms > (self.now - LOG_SECONDS) * 1000
        head = "main", False, False, self.now_ms, True, EntryId.of(entries[-1]), applied.revision, applied.state_hash
        return LogPage(*head, EntryId.of(entries[after - 1]) if after else None, entries[after:] if is_kept else None)

    async def download(self, url, timeline, path):
        self.driver.environment.copy_to(path)
        return Download(self.now_ms, hashlib.sha256(path.read_bytes()).hexdigest())

    async def write(self, count: int = 2) -> None:
        for _ in range(count):
            await asyncio.sleep(POLL + 7)
            self.driver.time_ms = self.now_ms - WALL_MS + 1000
            self.driver.commands(Command(encode_put(b"%d" % len(self.written_ms), b"value")), wall_ms=self.now_ms)
            self.written_ms.append(self.now_ms)
        await asyncio.sleep(2 * POLL)

    def start(self, owner: str = "prod") -> None:
        recipients = (str(self.identity.to_public()),) if self.identity else ()
        settings = Settings(POLL, keep_seconds=30 * 86_400, recipients=recipients, owner=owner, spool_memory_bytes=400)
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


async def restart(world: World) -> None:
    await world.kill()
    await world.write()
    world.start()


async def stay_down(world: World) -> None:
    await world.kill()
    await world.write(1)
    await asyncio.sleep(LOG_SECONDS)
    world.start()


async def change_key(world: World) -> None:
    await world.kill()
    if world.identity is not None:  # Any key reads what is not encrypted.
        world.key_since_ms = world.now_ms
    world.identity = None if world.identity and world.rng.random() < 0.3 else pyrage.x25519.Identity.generate()
    world.start()


async def outage(world: World, *, restarts: bool = False) -> None:
    gaps, mount = world.status.gaps, world.root / "mount"
    mount.rename(world.root / "away")
    mount.touch()
    if restarts:
        await world.kill()
        world.start()
    await world.write(3)
    shutil.rmtree(world.root / "tmp", ignore_errors=True)
    await asyncio.sleep(LOG_SECONDS)
    assert world.status.problem in ("StorageFailed", "SpoolFull")
    assert (world.status.lag_seconds is None) if restarts else (world.status.lag_seconds > LOG_SECONDS)
    mount.unlink()
    (world.root / "away").rename(mount)
    await asyncio.sleep(7 * POLL)
    assert (world.status.problem, world.status.gaps) == ("", gaps)


async def restart_during_outage(world: World) -> None:
    await outage(world, restarts=True)


async def delete_scratch_space(world: World) -> None:
    shutil.rmtree(world.root / "tmp", ignore_errors=True)
    (timeline,) = (await load_catalog(world.store)).timelines
    await world.store.replace(BASE_REQUEST, timeline.newest_base_path.encode())
    await asyncio.sleep(4 * POLL)
    assert (await load_catalog(world.store)).timelines[0].newest_base_path != timeline.newest_base_path


async def apply_lifecycle_rule(world: World) -> None:
    """Deletes the oldest part of the objects by their time, and the owner's record."""
    dated = sorted((re.search(TIME, path.name)[0], path) for path in world.directory.glob("*/**/*Z-*"))
    for _, path in dated[: int(len(dated) * world.rng.choice((0.3, 0.9, 1)))]:
        world.remove(path)
    (world.directory / OWNER).unlink()
    await asyncio.sleep(MISSING_SECONDS)
    assert (world.directory / OWNER).read_text() == "prod\n"


async def delete_an_object(world: World) -> None:
    world.remove(world.pick())
    await asyncio.sleep(MISSING_SECONDS)


async def empty_an_object(world: World) -> None:
    world.pick().write_bytes(b"")
    await asyncio.sleep(MISSING_SECONDS)


async def truncate_an_object(world: World) -> None:
    (path := world.pick()).write_bytes(path.read_bytes()[: -world.rng.choice((1, 20))])
    await asyncio.sleep(DAMAGE_SECONDS)


async def flip_a_bit(world: World) -> None:
    if data := bytearray((path := world.pick()).read_bytes()):
        data[world.rng.randrange(len(data))] ^= 4
        path.write_bytes(data)
    await asyncio.sleep(DAMAGE_SECONDS)


async def truncate_the_newest_chunk_and_restart(world: World) -> None:
    await world.write(1)
    await world.kill()
    path = max(path for path in world.directory.glob("*/log/*") if path.name[:16] <= path.name[17:33])
    path.write_bytes(path.read_bytes()[:-5])
    world.start()


FAULTS = (
    *(restart, stay_down, change_key, outage, restart_during_outage, delete_scratch_space, apply_lifecycle_rule),
    *(delete_an_object, empty_an_object, truncate_an_object, flip_a_bit, truncate_the_newest_chunk_and_restart),
)


def run(root: Path, seed: int, scenario, *, encrypts: bool) -> None:
    async def prepare_base(url, path, time_ms, recipients):
        return pack_base(path, time_ms, recipients)

    async def main() -> None:
        world.start()
        await world.write()
        await scenario(world)
        await world.kill()

    with ExitStack() as stack:
        driver = stack.enter_context(closing(Driver(root / "state.mdb", KvMachine())))
        world = World(root, driver, seed, encrypts=encrypts)
        clocks = SimpleNamespace(time_ns=lambda: world.now_ms * 10**6, monotonic=lambda: world.now)
        for module in (state, follower, maintenance):
            stack.enter_context(patch.object(module, "time", clocks))
        stack.enter_context(patch.object(asyncio, "to_thread", run_inline))
        stack.enter_context(patch.multiple(system, sync=id, sync_directory=id))
        stack.enter_context(patch.multiple(maintenance, prepare_base=prepare_base, LOG_WAIT_SECONDS=3 * POLL))
        stack.enter_context(patch.object(archiver, "Members", lambda *_: world))
        run_in_virtual_time(world, main())


def suffering(*faults):
    async def scenario(world: World) -> None:
        for fault in faults:
            before = set(world.directory.glob("*/*/*Z-*"))
            await fault(world)
            await asyncio.sleep(1)
            await world.check()
            await world.write()
            await asyncio.sleep(5 * POLL)
            assert world.status.problem == "", f"The archive has not healed after {fault.__name__}."
            await world.check()
            assert {path for path in before if not path.exists()} <= world.removed

    return scenario


@pytest.mark.parametrize("encrypts", [False, True])
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_archive_is_restorable_or_has_a_problem_after_each_fault(tmp_path: Path, fault, encrypts: bool) -> None:
    run(tmp_path, 0, suffering(fault), encrypts=encrypts)


@pytest.mark.ci_cases(*map(str, range(4)))
@pytest.mark.parametrize("seed", range(100))
def test_archive_is_restorable_or_has_a_problem_after_any_faults(tmp_path: Path, seed: int) -> None:
    run(tmp_path, seed, suffering(*random.Random(seed).choices(FAULTS, k=5)), encrypts=seed % 2 == 1)


@pytest.mark.parametrize("encrypts", [False, True])
def test_damage_stays_listed_as_a_gap_until_the_object_is_put_right(tmp_path: Path, encrypts: bool) -> None:
    async def scenario(world: World) -> None:
        path = max(path for path in world.directory.glob("*/log/*") if path.name[:16] <= path.name[17:33])
        await world.write()
        intact = path.read_bytes()
        path.write_bytes(intact[:-9] + bytes(9))
        await asyncio.sleep(DAMAGE_SECONDS)
        await restart(world)
        await world.write(1)
        assert (world.status.problem, world.status.gaps) == ("", 1)
        path.write_bytes(intact)
        await asyncio.sleep(DAMAGE_SECONDS)
        assert (world.status.problem, world.status.gaps) == ("", 0)
        await world.check()

    run(tmp_path, 0, scenario, encrypts=encrypts)


def test_latest_point_is_refused_if_its_chunk_is_empty(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        await world.write(1)
        await world.kill()
        newest = max(path for path in world.directory.glob("*/log/*") if path.name[:16] <= path.name[17:33])
        for path in world.directory.glob("*/log/*"):
            path.unlink() if path > newest else None
        newest.write_bytes(b"")
        with ThreadPoolExecutor(1) as thread, pytest.raises(ArchiveError, match=r"is damaged\. The nearest"):
            thread.submit(world.restored_keys, LATEST).result()
        world.start()

    run(tmp_path, 0, scenario, encrypts=False)


def test_an_object_that_cannot_be_read_is_a_problem(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        def read(store, name, size):
            if "/base/" in name:
                raise StoreError("InvalidObjectState")
            return original(store, name, size)

        original = Folder.read
        with patch.object(Folder, "read", read):
            await asyncio.sleep(DAMAGE_SECONDS)
            assert (world.status.problem, "InvalidObjectState" in world.status.message) == ("ReadBackFailed", True)
        await asyncio.sleep(POLL)
        assert world.status.problem == ""

    run(tmp_path, 0, scenario, encrypts=False)


def test_a_day_reads_each_object_once(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        await asyncio.sleep(DAMAGE_SECONDS)
        stored = [str(path.relative_to(world.directory)) for path in world.directory.glob("*/*/*Z-*")]
        with patch.object(Folder, "read", autospec=True, side_effect=Folder.read) as read:
            await asyncio.sleep(24 * HOUR)
        counts = Counter(call.args[1] for call in read.call_args_list)
        assert {counts[path] for path in stored} == {1}

    run(tmp_path, 0, scenario, encrypts=False)
