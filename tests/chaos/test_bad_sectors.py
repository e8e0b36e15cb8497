"""Runs real members on btrfs, which returns EIO for a block that was changed underneath it, as a bad sector does."""

import asyncio
import contextlib
import hashlib
import signal
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import httpx
import pytest
from tests.chaos.disks import disks
from tests.chaos.scenario import ChaosCluster, ChaosMember

pytestmark = pytest.mark.long
SIZES = pytest.mark.parametrize("names", ["a", "abc"])
KEYS = ("in-snapshot", "after-snapshot", "last")
SECONDS = 60


def value_of(key: str) -> bytes:
    return hashlib.shake_128(key.encode()).digest(20_000)


def middle_of(key: str) -> bytes:
    return value_of(key)[10_000:10_016]


async def put(cluster: ChaosCluster, key: str) -> None:
    response = await cluster.http.put(f"{cluster.members['a'].client_url}/v1/kv/{key}", content=value_of(key))
    response.raise_for_status()


@contextlib.asynccontextmanager
async def filled(root: Path, names: str) -> AsyncIterator[tuple[ChaosCluster, ChaosMember]]:
    """Yields the cluster, and the member whose disk the tests damage."""
    with disks(root, "a", kind="btrfs", mebibytes=1024) as on:
        cluster = ChaosCluster(root, (), None, on)
        try:
            await cluster.begin(*names)
            await put(cluster, KEYS[0])
            (await cluster.http.post(f"{cluster.members['a'].peer_url}/admin/snapshot")).raise_for_status()
            for key in KEYS[1:]:
                await put(cluster, key)
            await assert_complete(cluster)
            yield cluster, cluster.members["a"]
        finally:
            await cluster.close()


def damage(cluster: ChaosCluster, pattern: str, key: str) -> Path:
    (path,) = (one for one in cluster.members["a"].directory.glob(pattern) if middle_of(key) in one.read_bytes())
    cluster.disks["a"].make_unreadable(path, path.read_bytes().index(middle_of(key)))
    return path


def logged(member: ChaosMember, event: str, count: int = 1) -> Callable[[object], bool]:
    return lambda _: len(member.log_lines_with(f'"{event}"')) >= count


async def assert_complete(cluster: ChaosCluster) -> None:
    await cluster.ready(*cluster.members, seconds=SECONDS)
    for name, member in cluster.members.items():
        for key in KEYS:
            assert (await cluster.http.get(f"{member.client_url}/v1/kv/{key}")).content == value_of(key)
        storage = (await cluster.status(name))["storage"]
        assert (storage["integrity"], bool(storage.get("repair_alarm"))) == ("intact", False)


@SIZES
@pytest.mark.parametrize("when", ["stopped", "running"])
async def test_unreadable_state_is_repaired(tmp_path: Path, names: str, when: str) -> None:
    async with filled(tmp_path, names) as (cluster, member):
        member.stop()
        if when == "running":  # The stop has committed all values to the file.
            member.start()
            await cluster.ready("a")
        damage(cluster, "state/*.mdb", "after-snapshot")
        if when == "running":
            with pytest.raises(httpx.TransportError):
                await cluster.http.get(f"{member.client_url}/v1/kv/after-snapshot")
            assert await asyncio.to_thread(member.process.wait, SECONDS) == -signal.SIGBUS
        member.start()
        await cluster.until("the state is repaired", logged(member, "state_repaired"), SECONDS)
        await assert_complete(cluster)


@SIZES
async def test_unreadable_state_and_log_need_a_peer(tmp_path: Path, names: str) -> None:
    async with filled(tmp_path, names) as (cluster, member):
        member.stop()
        paths = [damage(cluster, pattern, "after-snapshot") for pattern in ("state/*.mdb", "wal/*.wal")]
        member.start()
        if names == "abc":
            await cluster.until("the state is repaired", logged(member, "state_repaired"), SECONDS)
            await assert_complete(cluster)
        else:
            await cluster.until("the repair fails", logged(member, "state_not_repairable"), SECONDS)
            response = await cluster.http.get(f"{member.client_url}/v1/kv/after-snapshot")
            assert response.json()["code"] == "state_damaged"
            assert all(path.exists() for path in paths)


@SIZES
async def test_unreadable_log_before_the_checkpoint_is_replaced_by_a_snapshot(tmp_path: Path, names: str) -> None:
    async with filled(tmp_path, names) as (cluster, member):
        member.stop()
        snapshots = len(member.log_lines_with('"snapshot_taken"'))
        damage(cluster, "wal/*.wal", "after-snapshot")
        member.start()
        await cluster.until("a snapshot covers the damage", logged(member, "snapshot_taken", snapshots + 1), SECONDS)
        assert member.log_lines_with("log_damaged")
        await assert_complete(cluster)


@SIZES
async def test_unreadable_end_of_the_log_makes_the_member_corrupt(tmp_path: Path, names: str) -> None:
    async with filled(tmp_path, names) as (cluster, member):
        member.kill()
        (path,) = (one for one in member.directory.glob("wal/*.wal") if middle_of("last") in one.read_bytes())
        cluster.disks["a"].make_unreadable(path, len(path.read_bytes().rstrip(b"\0")) - 1)
        sizes = {one: one.stat().st_size for one in (path, *member.directory.rglob("*.mdb"))}
        member.start()
        await cluster.until("a is Corrupt", lambda found: found.get("a", {}).get("state") == "Corrupt", SECONDS)
        assert {one: one.stat().st_size for one in sizes} == sizes
        if names == "abc":  # These are the steps of a replacement.
            request = {"request_id": "reset", "node_id": (await cluster.status("a"))["node_id"]}
            (await cluster.http.post(f"{member.peer_url}/admin/reset", json=request)).raise_for_status()
            await cluster.reconfigure(*names)
            await assert_complete(cluster)


@SIZES
async def test_unreadable_snapshot_is_replaced(tmp_path: Path, names: str) -> None:
    async with filled(tmp_path, names) as (cluster, member):
        snapshots, url = len(member.log_lines_with('"snapshot_taken"')), f"{member.client_url}/v1/snapshot?fresh=false"
        damage(cluster, "snapshots/*/state.mdb", "in-snapshot")
        with pytest.raises(httpx.TransportError):
            await cluster.http.get(url)
        await cluster.until("the snapshot is replaced", logged(member, "snapshot_taken", snapshots + 1), SECONDS)
        assert middle_of("in-snapshot") in (await cluster.http.get(url)).content
        await assert_complete(cluster)


async def test_volumes_that_fail_during_the_starts_of_all_members_lose_nothing(tmp_path: Path) -> None:
    """The devices fail while the file systems stay mounted, and still have their directories in memory."""
    with disks(tmp_path, *"abc", kind="xfs") as on:  # ext4 can report a shrunken device as ENOMEM.
        cluster = ChaosCluster(tmp_path, (), None, on)
        try:
            await cluster.begin(*"abc")
            for key in KEYS:
                await put(cluster, key)
            for member in cluster.members.values():
                (await cluster.http.post(f"{member.peer_url}/admin/snapshot")).raise_for_status()
                member.kill()
            for (name, member), pattern in zip(cluster.members.items(), ("*.wal", "checkpoint-?", "meta"), strict=True):
                on[name].detach(list(member.directory.rglob(pattern)))
                member.start()
            for name, member in cluster.members.items():
                assert await asyncio.to_thread(member.process.wait, SECONDS) != 0
                assert member.log_lines_with("Input/output error")
                on[name].attach()
                member.start()
            await assert_complete(cluster)
            for member in cluster.members.values():
                assert not member.log_lines_with("damaged")
                assert not list(member.directory.rglob("damaged-*"))
        finally:
            await cluster.close()
