"""Blocks the event loop of real members with a frozen file system (safety rule 58, impaired members)."""

import asyncio
import contextlib
import signal
import urllib.parse

import httpx
from tests.chaos.disks import Disk
from tests.chaos.scenario import ChaosCluster
from tests.chaos.syscalls import injected
from tests.support.waiting import async_wait_until

from oarlock.api.transport.http2.frames import PREFACE
from oarlock.client import AsyncClient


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
