"""A restart of the archiver neither loses the waiting log nor ends the encryption. Rule 54 (archives)."""

import asyncio
import os
from pathlib import Path

import pyrage
import pytest
from tests.property.archive.world import LOG_SECONDS, POLL, World, run

from oarlock.archive.errors import EncryptionRequired
from oarlock.archive.writing.ownership import record_owner
from oarlock.archive.writing.stash import Stash


def stop_store(world: World) -> None:
    (world.root / "mount").rename(world.root / "away")
    (world.root / "mount").touch()


async def start_store(world: World) -> None:
    (world.root / "mount").unlink()
    (world.root / "away").rename(world.root / "mount")
    await asyncio.sleep(9 * POLL)


async def write_and_let_the_member_forget(world: World) -> None:
    await world.write(3)
    await asyncio.sleep(LOG_SECONDS)


def plain_objects(world: World) -> set[Path]:
    return set(world.directory.glob("*/*/*.zst"))


@pytest.mark.parametrize("encrypts", [False, True])
@pytest.mark.parametrize("restarts", [1, 3])
def test_restarts_during_an_outage_of_the_store_leave_no_gap(tmp_path: Path, restarts: int, encrypts: bool) -> None:
    async def scenario(world: World) -> None:
        stop_store(world)
        for _ in range(restarts):
            await write_and_let_the_member_forget(world)
            await world.kill()
            world.start()
        await write_and_let_the_member_forget(world)
        await start_store(world)
        assert (world.status.problem, world.status.gaps) == ("", 0)
        await world.check()
        assert not list((tmp_path / "tmp").iterdir())

    run(tmp_path, 0, scenario, encrypts=encrypts)


def test_the_waiting_log_is_encrypted_if_the_next_archiver_has_a_key(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        before = plain_objects(world)
        stop_store(world)
        await write_and_let_the_member_forget(world)
        await world.kill()
        world.identity = pyrage.x25519.Identity.generate()
        world.start()
        await start_store(world)
        assert (world.status.problem, world.status.gaps, plain_objects(world)) == ("", 0, before)
        await world.check()

    run(tmp_path, 0, scenario, encrypts=False)


def test_another_owner_does_not_upload_the_waiting_log(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        stop_store(world)
        await write_and_let_the_member_forget(world)
        await world.kill()
        world.start("other")
        await asyncio.sleep(1)
        assert world.archiver.state.spool_bytes == 0
        assert list((tmp_path / "tmp").glob("*-spool-*"))

    run(tmp_path, 0, scenario, encrypts=False)


def test_a_stash_adopts_only_the_intact_pieces_of_an_archiver_that_has_ended(tmp_path: Path) -> None:
    first = Stash(tmp_path, "name")
    for label in "abc":
        first.put(label, label.encode() * 100)
    (path,) = tmp_path.iterdir()
    assert path.stat().st_mode & 0o777 == 0o600
    assert Stash(tmp_path, "name").adopt() == []
    first.abandon()
    path.write_bytes(path.read_bytes()[:-10] + bytes(50))
    os.mkfifo(pipe := path.with_name(path.name + "-pipe"))
    (link := path.with_name(path.name + "-link")).symlink_to(path)
    assert Stash(tmp_path, "other").adopt() == []
    pieces = (second := Stash(tmp_path, "name")).adopt()
    assert [(piece.label, piece.read()) for piece in pieces] == [("a", b"a" * 100), ("b", b"b" * 100)]
    second.release(*pieces)
    assert set(tmp_path.iterdir()) == {pipe, link}


async def take_over(world: World) -> str:
    await record_owner(world.store, "new")
    return "new"


async def delete_receipts(world: World) -> str:
    """Release 0.4.0 wrote none."""
    for path in world.directory.glob("*/receipt/*/*"):
        path.unlink()
    return "prod"


async def add_a_plain_timeline(world: World) -> str:
    """Its chunk is the newest object of the archive."""
    (directory := world.directory / "later/log").mkdir(parents=True)
    (directory / f"1-1-1.0-1-20990101T000000.000Z-{'0' * 32}.zst").write_bytes(bytes(100))
    return "prod"


async def expire_the_log(world: World) -> str:
    for path in (*world.directory.glob("*/log/*"), *world.directory.glob("*/receipt/log/*")):
        path.unlink()
    return "prod"


@pytest.mark.parametrize("change", [take_over, delete_receipts, add_a_plain_timeline, expire_the_log])
def test_an_archiver_without_a_key_refuses_an_encrypted_archive(tmp_path: Path, change) -> None:
    async def scenario(world: World) -> None:
        await world.kill()
        owner, identity, world.identity = await change(world), world.identity, None
        before = set(world.directory.rglob("*"))
        world.start(owner)
        with pytest.raises(EncryptionRequired, match="--encrypt-to"):
            await asyncio.wait_for(world.task, 10 * POLL)
        assert set(world.directory.rglob("*")) == before
        world.identity = identity
        world.start(owner)

    run(tmp_path, 0, scenario, encrypts=True)


def test_a_running_archiver_without_a_key_ends_when_a_second_one_encrypts(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        plain, world.identity = world.task, pyrage.x25519.Identity.generate()
        world.start()
        with pytest.raises(EncryptionRequired):
            await asyncio.wait_for(plain, 3600 + 2 * POLL)

    run(tmp_path, 0, scenario, encrypts=False)


def test_the_encryption_ends_on_request(tmp_path: Path) -> None:
    async def scenario(world: World) -> None:
        await world.kill()
        world.identity, world.key_since_ms = None, world.now_ms
        world.start(ends_encryption=True)
        await world.write(4)
        assert (world.status.problem, bool(plain_objects(world))) == ("", True)
        await world.check()

    run(tmp_path, 0, scenario, encrypts=True)
