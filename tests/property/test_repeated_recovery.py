"""Backups, restores and recoveries of a real member, several in a row: each must work as the first one does."""

import base64
import hashlib
import random
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from operator import methodcaller
from pathlib import Path

import pytest
from tests.simulation.scripted import running_cluster
from tests.support.in_process_member import RunningMember, running_member, until
from tests.support.state_machine_driver import Driver

from oarlock.api.admin.snapshot_download import CHUNK_BYTES
from oarlock.api.admin.tokens import TokenAdmin
from oarlock.api.limits import Limits
from oarlock.kv import KvMachine, encode_put, list_page
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration
from oarlock.runtime.node import Node
from oarlock.runtime.replica.state_hash_comparison import CHECKPOINT_ENTRIES
from oarlock.runtime.snapshots.transfers import MAX_READERS
from oarlock.wire.auth_models import AuthRequest


def keys_in(path: Path) -> dict[str, bytes]:
    with closing(Driver(path, KvMachine())) as driver, driver.environment.reader() as trees:
        page = list_page(trees)
        found = list(page.items)
        while page.more:
            page = list_page(trees, after=page.after)
            found += page.items
    return {item.key.decode(): item.value for item in found}


async def put(member: RunningMember, key: str, value: bytes) -> int:
    response = await member.client.put(f"/v1/kv/{key}", content=value)
    assert response.is_success, response.text
    revision: int = response.json()["revision"]
    return revision


async def in_parts(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 100_003):
        yield data[start : start + 100_003]


async def test_each_backup_has_the_writes_before_it(tmp_path: Path) -> None:
    """There are more backups than reader slots, the later ones span several chunks, and some follow no write."""
    rng, wanted = random.Random(0), {}
    async with running_member(tmp_path / "data") as member:
        for number in range(2 * MAX_READERS + 2):
            if number % 3 != 2:
                key = f"key{number % 4}"
                wanted[key] = rng.randbytes(number * CHUNK_BYTES // 8)
                revision = await put(member, key, wanted[key])
            response = await (
                member.client.get("/v1/snapshot?fresh=true") if number % 2 else member.peer.get("/admin/snapshot")
            )
            assert response.status_code == 200, response.text
            digest = base64.b64encode(hashlib.sha256(response.content).digest()).decode()
            assert response.headers["repr-digest"] == f"sha-256=:{digest}:"
            assert number % 2 or response.headers["oarlock-snapshot-revision"] == str(revision)
            (tmp_path / str(number)).write_bytes(response.content)
            assert keys_in(tmp_path / str(number)) == wanted, number
            assert (await member.client.get("/v1/snapshot?fresh=false")).content == response.content


async def test_a_backup_of_a_restored_cluster_is_restored_in_turn(tmp_path: Path) -> None:
    """Each backup is larger than the previous one, and the member writes the later ones to disk in several chunks."""
    backup, wanted, revision, token = b"", {}, 0, 0
    for generation in range(4):
        async with running_member(tmp_path / str(generation), bootstrap=not backup) as member:
            if backup:
                digest = hashlib.sha256(backup).hexdigest()
                length = {"content-length": str(len(backup))}
                sent = await member.peer.put(f"/admin/backups/{digest}", content=in_parts(backup), headers=length)
                assert sent.status_code == 200, sent.text
                request = {"request_id": "same", "cluster_id": "prod", "restore": {"digest": digest}}
                assert (await member.peer.post("/admin/bootstrap", json=request)).json()["restored"][
                    "revision"
                ] > revision
                await until(member.node, lambda member=member: member.node.ready)
                assert (await member.client.get(f"/v1/kv/key0?revision={revision}")).status_code == 410
                assert (await member.client.delete("/v1/locks/job", headers={"if-match": f'"{token}"'})).is_success
            assert [key for key in wanted if (await member.client.get(f"/v1/kv/{key}")).content != wanted[key]] == []
            wanted[f"key{generation}"] = random.Random(generation).randbytes(900_000)
            await put(member, f"key{generation}", wanted[f"key{generation}"])
            await until(member.node, lambda member=member: member.node.status().cluster_version == KvMachine.version)
            token = (await member.client.post("/v1/locks/job", json={"ttl_seconds": 600})).json()["token"]
            backup = (await member.peer.get("/admin/snapshot")).content
            revision = await put(member, "lost", b"after the backup")


@pytest.mark.parametrize("clock_step", [0.0, 3600.0, -3600.0, 1e7])
def test_revisions_grow_over_many_restores_whatever_the_clock_does(tmp_path: Path, clock_step: float) -> None:
    path, wanted = tmp_path / "0", {}
    for generation in range(1, 6):
        with closing(Driver(path, KvMachine())) as driver:
            wanted[f"key{generation}"] = b"value"
            driver.command(encode_put(b"key%d" % generation, b"value"))
            path = tmp_path / str(generation)
            driver.environment.copy_to(path)
            lost = max(result.revision for result in driver.commands(*[encode_put(b"lost", b"")] * 50))
        restored = restore(path, KvMachine(), Configuration(), wall_seconds=1.8e9 + generation * clock_step)
        assert restored.revision > lost
        assert keys_in(path) == wanted


@pytest.mark.parametrize("seed", range(3))
def test_one_member_recovers_its_cluster_eleven_times(seed: int) -> None:
    """Snapshots and power losses come between the recoveries. The eleventh tests the order of two-digit names."""
    with running_cluster(seed, size=1) as cluster:
        (member,) = cluster.members
        clusters, quarantines, keys, revision = [], [], [], 0
        for number in range(11):
            for _ in range(cluster.rng.choice((1, 3, 70))):
                keys.append(f"key{len(keys):04}")
                written = cluster.call(member, "PUT", f"/v1/kv/{keys[-1]}", b"value").json["revision"]
                assert written > revision
                revision = written
            if cluster.rng.random() < 0.4:
                cluster.on(member, Node.take_snapshot)

            async def recover(node: Node, request: str = f"request-{number}") -> None:
                lost = node.cluster_id or ""
                await node.freeze(request, lost)
                await node.freeze(request, lost, node.node_id)
                done = await node.recover_cluster(request, "simulated", 1)
                assert await node.recover_cluster(request, "simulated", 1) == done, "a retry must change nothing"
                assert (node.cluster_id, node.status().recovered_from) == (done.cluster_id, lost)
                clusters.append(done.cluster_id)
                quarantines.append(done.quarantine)

            cluster.on(member, recover)
            if cluster.rng.random() < 0.4:
                member.kill(power=True)
                member.start()
            cluster.until(lambda: member.node is not None and member.node.ready)
            assert [item["key"] for item in cluster.call(member, "GET", "/v1/kv?prefix=key").json["items"]] == keys
        assert member.node is not None
        assert len(set(clusters)) == len(set(quarantines)) == 11
        assert [one.name for one in member.node.directory.quarantines()] == quarantines


async def test_a_recovery_applies_a_log_that_is_longer_than_one_job(tmp_path: Path) -> None:
    entries = CHECKPOINT_ENTRIES + 50
    async with running_member(tmp_path / "data") as member:
        node = member.node
        for recovery in (1, 2):
            for _ in range(entries):
                await node.propose(encode_put(b"key", b""))
            for survivor in (None, node.node_id):
                await node.freeze(f"request-{recovery}", node.cluster_id or "", survivor)
            await node.recover_cluster(f"request-{recovery}", "test", 1)
            await until(node, lambda: node.ready)
            assert (await member.client.get("/v1/kv/key")).headers["oarlock-version"] == str(recovery * entries)


@pytest.mark.parametrize("survivors", [(0, 0, 0), (1, 2, 1)])
def test_three_members_are_recovered_three_times(survivors: tuple[int, ...]) -> None:
    """The other members are reset and join again. A lock and an access token outlast all recoveries."""
    with running_cluster(0) as cluster:
        token = cluster.call(cluster.leader, "POST", "/v1/locks/job", {"ttl_seconds": 600}).json["token"]
        admin = cluster.on(
            cluster.leader, lambda node: TokenAdmin(node, Limits()).switch_auth(AuthRequest(enabled=True))
        )
        call = partial(cluster.call, authorization=f"Bearer {admin.token}")
        cluster.sleep(0.3)
        for number, survivor in enumerate(cluster.members[at] for at in survivors):
            assert call(survivor, "PUT", f"/v1/kv/key{number}", b"value").status == 201
            cluster.sleep(0.5)
            assert survivor.node is not None
            request, lost, chosen = f"request-{number}", survivor.node.cluster_id or "", survivor.node.node_id
            for member in cluster.members * 2:
                cluster.on(member, methodcaller("freeze", request, lost, chosen))
            recovered = cluster.on(survivor, methodcaller("recover_cluster", request, "simulated", 1)).cluster_id
            for member in cluster.members:
                if member is not survivor and member.node is not None:
                    cluster.on(member, methodcaller("reset", request, member.node.node_id, recovered))
            cluster.assemble()
            for member in cluster.members:
                assert member.node is not None
                assert (member.node.cluster_id, len(member.node.directory.quarantines())) == (recovered, number + 1)
                assert call(member, "GET", "/v1/kv?prefix=key&count_only=true").json["count"] == number + 1
                assert call(member, "POST", "/v1/locks/job/keepalive", {"token": token}).status == 200
                assert cluster.call(member, "GET", "/v1/kv/key0").status == 401
