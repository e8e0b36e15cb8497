"""Whenever an archiver reports no problem, its current key restores what it reports. Rule 54 (archives).

The real archiver runs in virtual time against a directory and a real state. Each restore is compared with a ledger.
"""

import asyncio
import random
import re
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import pyrage
import pytest
from tests.property.archive.world import LOG_SECONDS, POLL, World, run

from oarlock.archive.errors import ArchiveError
from oarlock.archive.names import BASE_REQUEST, OWNER, TIME
from oarlock.archive.objects import load_catalog
from oarlock.archive.reading.targets import LATEST
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import StoreError

HOUR = 3600
MISSING_SECONDS, DAMAGE_SECONDS = HOUR + 2 * POLL, 25 * HOUR + 2 * POLL  # the times that the manual states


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
    world.start(ends_encryption=world.identity is None)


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
