"""Members of the previous release and of this one form one cluster under either leader, and share a disk format.

See rule 34 (mixed versions). `test_skipped_release.py` and `test_recorded_data.py` cover the older releases.
"""

import asyncio
import contextlib
import pathlib
import sys
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from tests.support.etcd_client import EtcdClient
from tests.support.load.generator import Load
from tests.support.process_cluster import ProcessCluster, cluster
from tests.support.releases import NEWEST, RELEASED, V0_2_0, V0_3_0, python
from tests.support.waiting import async_wait_until

from oarlock.client import AsyncClient
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.kv import KvMachine
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.wal import Wal


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command that runs Python with the sources of the previous release."""
    return python(NEWEST, tmp_path_factory.mktemp("released"))


@contextlib.asynccontextmanager
async def calls_that_never_fail(running: ProcessCluster) -> AsyncIterator[None]:
    """Runs Python clients that write, read, and count under a lock. Any error fails the test."""
    is_over, counted = asyncio.Event(), Counter()

    async def use(name: str) -> None:
        async with AsyncClient([member.client_url for member in running.members.values()]) as client:
            while not is_over.is_set():
                await client.put(f"client/{name}", str(counted[name]), ttl=600)
                assert (await client.get(f"client/{name}")).value == str(counted[name]).encode()
                async with client.lock("counter") as lock:
                    total = await client.get("counter")
                    assert int(total.value if total else 0) == counted.total()
                    await client.put("counter", str(counted.total() + 1), fence=lock)
                    counted[name] += 1
                await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as group:
        for name in ("first", "second"):
            group.create_task(use(name))
        yield
        is_over.set()
    assert min(counted["first"], counted["second"]) > 10


async def change(running: ProcessCluster, name: str, python: list[str]) -> None:
    """Stop it cleanly, as an update does, and start the other version on its disk."""
    await asyncio.to_thread(restart, running, name, python)
    await running.participating(name)


def restart(running: ProcessCluster, name: str, python: list[str]) -> None:
    member = running.members[name]
    assert member.stop() == 0
    member.python = python
    member.start()


async def lead(running: ProcessCluster, name: str) -> None:
    target = (await running.status(name))["node_id"]
    leader = running.members[await running.leader()]
    response = await running.http.post(f"{leader.peer_url}/admin/transfer", json={"target": target})
    assert response.status_code == 200, response.text


async def etcd(running: ProcessCluster, name: str, method: str, **fields: Any) -> Any:
    with EtcdClient(running.members[name].client_url) as client:
        return await asyncio.to_thread(client.call, method, **fields)


async def check_etcd_is_available(running: ProcessCluster) -> None:
    """Member a is upgraded, but c is not. Each of them reads a key that was written through the other."""
    for writer, reader in ("ac", "ca"):
        put = await etcd(running, writer, "Put", key=b"shared", value=writer.encode())
        (found,) = (await etcd(running, reader, "Range", key=b"shared")).kvs
        assert (found.value, found.mod_revision) == (writer.encode(), put.header.revision)


async def check_etcd_serves_old_data(running: ProcessCluster, written: dict[str, httpx.Response]) -> None:
    """Reads and deletes the keys that the release wrote, through different members."""
    old = {key.encode(): first.json()["revision"] for key, first in written.items() if key.startswith("old-")}
    wanted = [(key, key, revision) for key, revision in sorted(old.items())]
    for name in running.members:
        found = await etcd(running, name, "Range", key=b"old-", range_end=b"old.")
        assert [(item.key, item.value, item.mod_revision) for item in found.kvs] == wanted
    deleted = await etcd(running, "c", "DeleteRange", key=b"old-", range_end=b"old.", prev_kv=True)
    assert [(item.key, item.value, item.mod_revision) for item in deleted.prev_kvs] == wanted
    assert (await running.http.get(f"{running.members['a'].client_url}/v1/kv/old-a-a")).status_code == 404


@pytest.mark.alone
@pytest.mark.slow
async def test_rolling_upgrade_and_downgrade_under_load_lose_no_writes(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    """Member by member, back, and forth again; each version leads beside the other. A repeat under an Idempotency-Key
    is known across the versions."""
    names = ("a", "b", "c")
    written: dict[str, httpx.Response] = {}

    async def write(key: str, through: str) -> httpx.Response:
        url = f"{running.members[through].client_url}/v1/kv/{key}"
        return await running.http.put(url, content=key, headers={"idempotency-key": key})

    async def each(when: str) -> None:
        """Through each member, and with each as the leader."""
        for leader in names:
            await lead(running, leader)
            for name in names:
                key = f"{when}-{leader}-{name}"
                written[key] = await write(key, name)
                assert written[key].status_code == 201, written[key].text

    async with cluster(tmp_path, *names, python=released) as running:
        urls = {name: member.client_url for name, member in running.members.items()}
        load = Load(list(urls.values()), members=urls, rate=120.0)
        async with load.running(), calls_that_never_fail(running):
            await each("old")
            for name in ("a", "b"):
                async with load.disturb(f"{name} is updated"):
                    await change(running, name, [sys.executable])
            await each("mixed")
            await check_etcd_is_available(running)
            for key, first in written.items():
                again = await write(key, "b")
                assert (again.status_code, again.json()) == (201, first.json()), key
            for name in names:
                response = await running.http.post(f"{running.members[name].peer_url}/admin/snapshot")
                assert response.status_code == 200, response.text
            for name in ("a", "b"):
                async with load.disturb(f"{name} goes back"):
                    await change(running, name, released)
            await each("back")
            for name in names:
                async with load.disturb(f"{name} is updated again"):
                    await change(running, name, [sys.executable])
            await each("new")
        verdict = load.check_history(await load.final_reads())
        verdict.check()
        for key in written:
            response = await running.http.get(f"{running.members['c'].client_url}/v1/kv/{key}")
            assert response.text == key
        await check_etcd_serves_old_data(running, written)
        assert {(await running.status(name))["cluster_version"] for name in names} == {KvMachine.version}
        hashes = {(s["applied_index"], s["state_hash"]) for s in [await running.status(name) for name in names]}
        assert len(hashes) == len({index for index, _ in hashes}), "equal places, equal states"
        assert running.complaints() == []


@pytest.mark.slow
async def test_member_downgraded_too_far_reports_outdated_and_keeps_its_data(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    """A release cannot read a log with a newer cluster version. The operator rolls such an update back."""
    async with cluster(tmp_path, "a") as running:
        restart(running, "a", released)
        status = await running.answering("a")
        assert (status["state"], "run a newer version" in status["reason"]) == ("Outdated", True), status
        await change(running, "a", [sys.executable])
        assert (await running.status("a"))["node_id"] == status["node_id"]


@pytest.mark.long
async def test_no_release_before_0_4_touches_the_state_of_a_log_with_format_2(tmp_path: pathlib.Path) -> None:
    """Rule 47 (snapshot policy): the state file may be the member's only copy of its data."""
    async with cluster(tmp_path, "a") as running:
        member = running.members["a"]
        assert member.stop() == 0
        wal, _ = Wal.open(member.directory / "wal", RealFiles())
        wal.raise_format()
        wal.close()
        before = {path: path.read_bytes() for path in (member.directory / "state").iterdir()}
        for release in (RELEASED[0], V0_2_0, V0_3_0):
            member.python = python(release, tmp_path / release)
            member.start()
            status = await running.answering("a")
            assert (status["state"], "format version 2" in status["reason"]) == ("Outdated", True), status
            assert member.stop() == 0
            assert {path: path.read_bytes() for path in (member.directory / "state").iterdir()} == before
        member.python = [sys.executable]
        member.start()
        await running.participating("a")


@pytest.mark.slow
async def test_a_held_upgrade_can_be_undone_and_then_made_final(tmp_path: pathlib.Path, released: list[str]) -> None:
    previous, written, old_version, held_version = released, {}, OLDEST_SERVED_VERSION, KvMachine.version

    async def versions_are(active: int, held: int) -> bool:
        statuses = (await running.statuses()).values()
        return {(one["cluster_version"], one.get("held_cluster_version", 0)) for one in statuses} == {(active, held)}

    async def write_and_read_all(key: str) -> None:
        written[key] = key.encode() * 10_000
        url = running.members[await running.leader()].client_url
        (await running.http.put(f"{url}/v1/kv/{key}", content=written[key])).raise_for_status()
        for member in running.members.values():
            assert {k: (await running.http.get(f"{member.client_url}/v1/kv/{k}")).content for k in written} == written

    async with cluster(tmp_path, "a", "b", "c", python=previous) as running:
        await async_wait_until(lambda: versions_are(old_version, 0))
        await write_and_read_all("old")
        for name, member in running.members.items():
            member.options = [*member.options, "--hold-cluster-version"]
            await change(running, name, [sys.executable])
        await async_wait_until(lambda: versions_are(old_version, held_version))
        await write_and_read_all("held")
        assert "held back by" in (await running.status(await running.leader()))["reason"]
        (await running.http.post(f"{running.members['a'].peer_url}/admin/snapshot")).raise_for_status()
        for member in running.members.values():
            member.kill()
        for member in running.members.values():
            member.python, member.options = previous, member.options[:-1]
            member.start()
        for name in running.members:
            await running.participating(name)
        await write_and_read_all("back")
        for name in running.members:
            await change(running, name, [sys.executable])
        await async_wait_until(lambda: versions_are(KvMachine.version, 0))
        await write_and_read_all("final")
