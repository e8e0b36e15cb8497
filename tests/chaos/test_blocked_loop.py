"""Blocks the event loop of real members with a frozen file system (safety rule 58, impaired members)."""

import asyncio
import contextlib
import signal
import urllib.parse

import httpx
import pytest
from tests.chaos.disks import Disk
from tests.chaos.scenario import ChaosCluster
from tests.chaos.syscalls import injected
from tests.operator import lasting_faults
from tests.operator.fake.cluster import FakeMembers
from tests.support.waiting import async_wait_until

from oarlock.api.transport.http2.frames import PREFACE
from oarlock.cli.process import token_reload
from oarlock.client import AsyncClient
from oarlock.cluster.token import token_id
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.facts import facts_of
from oarlock.wire.voters import Standing, assess_voters
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.resources.admin_secret import TOKEN, tokens_in
from oarlock_operator.state.observed import Endpoint


@contextlib.asynccontextmanager
async def cluster_on_disks(root):
    with contextlib.ExitStack() as stack:
        disks = {name: stack.enter_context(Disk(root, name)) for name in "abc"}
        cluster = ChaosCluster(root, (), None, disks)
        try:
            await cluster.begin(*disks)
            yield cluster, disks
        finally:
            for disk in disks.values():
                disk.thaw()
            await cluster.close()


async def put(cluster, name, seconds=10) -> None:
    (await cluster.http.put(f"{cluster.members[name].client_url}/v1/kv/k", timeout=seconds)).raise_for_status()


async def watching(member):
    """Opens a watch, and returns a task that ends with its connection."""

    async def until_closed():
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            await reader.read()

    address = urllib.parse.urlsplit(member.client_url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    writer.write(b"GET /v1/watch?key=k HTTP/1.1\r\nhost: member\r\n\r\n")
    assert b" 200 " in await reader.readline()
    return asyncio.create_task(until_closed())


async def connecting(member):
    """Starts a connection as gRPC does, and returns a task that ends with the server's first byte or with a close."""

    async def first_byte():
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            return await reader.read(1)
        return b""

    address = urllib.parse.urlsplit(member.client_url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    writer.write(PREFACE)
    return asyncio.create_task(first_byte())


async def block(cluster, disk) -> None:
    """Freezes the disk, and blocks its member in a commit of the state file. A read must not block it before that."""
    await asyncio.sleep(0.3)  # The shared transaction ends.
    await asyncio.to_thread(disk.freeze)
    url = cluster.members[disk.name].client_url
    await cluster.http.get(f"{url}/v1/kv/k?consistency=stale", timeout=2)
    for _ in range(3):  # These values fill the shared transaction, so its commit cannot be postponed.
        with contextlib.suppress(httpx.TimeoutException):
            await cluster.http.put(f"{url}/v1/kv/large", content=bytes(1 << 20), timeout=0.3)
    await asyncio.sleep(0.2)
    assert cluster.members[disk.name].kernel_state() == "D"


async def logged(cluster, name) -> list[bool]:
    lines = cluster.members[name].log_lines()
    return [line["moves_clients"] for line in lines if line.get("cause") == "disk_hung" and "frozen" in line["why"]]


async def test_blocked_member_names_the_cause_and_disconnects_its_clients_once(tmp_path) -> None:
    async with cluster_on_disks(tmp_path) as (cluster, disks):
        name = await cluster.leader()
        member = cluster.members[name]
        await put(cluster, name)
        watch = await watching(member)
        await block(cluster, disks[name])
        await asyncio.wait_for(watch, 10)

        async with httpx.AsyncClient(trust_env=False) as fresh:  # A pooled connection belongs to the blocked loop.
            live, ready = [await fresh.get(f"{member.ops_url}/healthz/{probe}") for probe in ("live", "ready")]
            assert (live.status_code, ready.status_code, "frozen" in ready.text) == (200, 503, True)
            assert (await fresh.get(f"{member.peer_url}/admin/status")).status_code == 401
            status = (await fresh.get(f"{member.peer_url}/admin/status", headers=cluster.http.headers)).json()
        assert (status["state"], status["impairment"], status["role"]) == ("Lagging", "disk_hung", "follower")
        assert await asyncio.wait_for(await connecting(member), 5) == b""
        urls = [member.client_url, *(other.client_url for other in cluster.members.values() if other is not member)]
        async with AsyncClient(urls) as client:
            await client.put("moved", b"once")
            assert (await client.get("moved")).version == 1
        await asyncio.sleep(1)
        assert await logged(cluster, name) == [False, True]

        disks[name].thaw()
        await cluster.participating(name)
        await put(cluster, name)
        assert await asyncio.wait_for(await connecting(member), 5) != b""
        assert cluster.complaints() == []


async def test_clients_stay_connected_until_the_others_commit(tmp_path) -> None:
    async with cluster_on_disks(tmp_path) as (cluster, disks):
        leader = await cluster.leader()
        blocked, stalled = (name for name in disks if name != leader)
        await put(cluster, leader)
        watch = await watching(cluster.members[blocked])
        await block(cluster, disks[blocked])
        async with injected(cluster.members[stalled].pid, tmp_path, "delay_enter=60000000"):
            with contextlib.suppress(httpx.TimeoutException):
                await put(cluster, leader, 0.2)
            await async_wait_until(lambda: logged(cluster, blocked), seconds=15, interval=0.2)
            connection = await connecting(cluster.members[blocked])
            assert not (await asyncio.wait([watch, connection], timeout=2))[0]
        await asyncio.wait_for(asyncio.gather(watch, connection), 10)


async def test_pause_is_no_block(tmp_path) -> None:
    async with cluster_on_disks(tmp_path) as (cluster, _):
        member = cluster.members[name := await cluster.leader()]
        watch = await watching(member)
        member.process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(4)
        member.process.send_signal(signal.SIGCONT)
        await cluster.participating(name)
        assert (watch.done(), await logged(cluster, name)) == (False, [])
        watch.cancel()


def describe_blocked(status, leader, old_token):
    """Returns everything in the two statuses that the operator's decisions about a blocked member depend on."""
    facts, old_release = facts_of(status), facts_of(status.model_copy(update={"facts": None}))
    statuses = {one.node_id: one for one in (status, leader)}
    fields = {"state", "reason", "impairment", "role", "leader", "peers", "drain", "drain_owners", "peer_errors"}
    return {
        **status.model_dump(include=fields),
        "facts": facts.model_copy(update={"loop_blocked_seconds": 0.0}),
        "facts of release 0.7.0": old_release,
        "reports the duration": facts.loop_blocked_seconds > 3,
        "has only the old token": status.tokens == [token_id(old_token)],
        "is heard": leader.peers[status.node_id].contact_age_seconds < 2,
        "standing": assess_voters(leader.configuration, statuses, leader.node_id, 2).members[status.node_id].standing,
    }


async def rotate_beside_fake_member():
    sim, name = await lasting_faults.healthy_cluster(3), lasting_faults.SICK
    members, secret = FakeMembers(sim), ("Secret", names.admin_secret(lasting_faults.NAME))
    old = Endpoint(sim.address(name), tokens_in(sim.objects[secret])[TOKEN])
    reconcile = await lasting_faults.fall_sick(sim, lasting_faults.freeze_disk)
    sim.annotate(names.ROTATE_ANNOTATION, "now")
    assert await lasting_faults.come_to_rest(sim, reconcile)
    token = tokens_in(sim.objects[secret])[TOKEN]
    with pytest.raises(MemberError) as barrier:
        await members.barrier(old)
    with pytest.raises(MemberError) as with_new_token:
        await members.status(Endpoint(old.ip, token))
    leader = await members.status(Endpoint(sim.address(names.member_name(sim.group().leader)), token))
    responses = barrier.value.status, barrier.value.code, with_new_token.value.status, sim.is_ready(name)
    return describe_blocked(await members.status(old), leader, old.token), responses


async def test_blocked_member_misses_a_rotation_as_in_the_fake_and_rejoins(tmp_path) -> None:
    async def status_of(name):
        response = await cluster.http.get(f"{cluster.members[name].peer_url}/admin/status")
        return StatusResponse.model_validate_json(response.content) if response.is_success else None

    async def has_new_token(*members) -> bool:
        return all([await status_of(one) for one in members])

    async def works() -> bool:
        await put(cluster, leader)
        peer = (await status_of(leader)).peers[status.node_id]
        return peer.match_index > committed_index and await has_new_token(name)

    async with (
        cluster_on_disks(tmp_path) as (cluster, disks),
        httpx.AsyncClient(trust_env=False, headers=cluster.http.headers) as old,
    ):
        leader = await cluster.leader()
        name, other = (name for name in disks if name != leader)
        member = cluster.members[name]
        await put(cluster, leader)
        await block(cluster, disks[name])
        cluster.token_file.write_text(token := "n" * 32)
        cluster.http.headers["Authorization"] = f"Bearer {token}"
        await async_wait_until(lambda: has_new_token(leader, other), seconds=15, interval=0.2)
        await asyncio.sleep(token_reload.EVERY_SECONDS)  # A working member would have loaded the file by now.

        status = StatusResponse.model_validate_json((await old.get(f"{member.peer_url}/admin/status")).content)
        barrier = await old.get(f"{member.peer_url}/admin/barrier")
        with_new_token = await old.get(f"{member.peer_url}/admin/status", headers=cluster.http.headers)
        is_ready = (await old.get(f"{member.ops_url}/healthz/ready")).is_success
        real = describe_blocked(status, await status_of(leader), cluster.token)
        responses = barrier.status_code, barrier.json()["code"], with_new_token.status_code, is_ready
        assert (real["standing"], real["has only the old token"]) == (Standing.BLOCKED, True)
        assert real["facts"] == real["facts of release 0.7.0"]

        committed_index = (await status_of(leader)).commit_index
        disks[name].thaw()
        await async_wait_until(works, seconds=30, interval=0.5)
        assert (await status_of(name)).node_id == status.node_id
    assert await rotate_beside_fake_member() == (real, responses)
