"""Overloads members that have the smallest supported memory limit, which must survive and recover."""

import asyncio
import os
from collections.abc import Awaitable, Iterator
from contextlib import closing, suppress

import pytest
from tests.chaos.limits.clients import TXN, codes, disconnect, put_txn, start_calls
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_members
from tests.support.process_cluster import pause, resume
from tests.support.waiting import async_wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

VALUE = os.urandom(500_000)
FLOOD = 80  # This many writers on one member exceed its budget for requests.
PATIENCE_SECONDS = 300
PATIENT = ("--election-timeout-ms=5000", "--request-timeout-ms=60000")


async def survive(cluster: LimitedCluster, phase: str, *loads: Awaitable[object]) -> None:
    """Runs the loads together, and fails as soon as the kernel kills a member or one of its child processes."""
    cluster.http.timeout = PATIENCE_SECONDS
    cluster.peak_bytes.clear()
    work = asyncio.gather(*loads)
    try:
        while not work.done():
            await asyncio.wait([work], timeout=0.1)
            cluster.check_survival()
        work.result()
    finally:
        work.cancel()
        print(f"{phase}: {max(cluster.peak_bytes.values(), default=0) // MIB} MiB", flush=True)


async def write(cluster: LimitedCluster, names: str, writers: int, count: int) -> None:
    """Puts `count` keys, with `writers` connections to each named member. Failed puts are retried."""
    keys = iter(range(count))
    await asyncio.gather(*(put_all(cluster, name, keys) for name in names * writers))


async def flood(cluster: LimitedCluster, names: str, writers: int, seconds: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(write(cluster, names, writers, 1000), seconds)


async def put_all(cluster: LimitedCluster, name: str, keys: Iterator[int]) -> None:
    key, member = next(keys, None), cluster.members[name]
    while key is not None:
        with suppress(ConnectionError, EOFError), closing((http := await cluster.connect(member=member)).writer):
            while (await http.request(f"PUT /v1/kv/k{key}", VALUE)).status in (200, 201):
                if (key := next(keys, None)) is None:
                    return
        await asyncio.sleep(1)


async def burst(cluster: LimitedCluster, name: str) -> None:
    client = await cluster.grpc(member=cluster.members[name])
    client.patience_seconds = PATIENCE_SECONDS
    await codes(client, await start_calls(client, TXN, [put_txn(b"k", 3 * VALUE)] * 30))


async def caught_up(cluster: LimitedCluster, name: str) -> None:
    index = max(status["commit_index"] for status in (await cluster.statuses()).values())

    async def has_applied() -> bool:
        return (await cluster.answering(name, PATIENCE_SECONDS))["applied_index"] >= index

    await async_wait_until(has_applied, seconds=PATIENCE_SECONDS, interval=0.3)


@pytest.mark.parametrize(("writers", "larger"), [(16, ""), (FLOOD, "bc")], ids=["few writers", "larger followers"])
async def test_retried_writes_while_commits_are_delayed(writers: int, larger: str) -> None:
    """A write that has timed out no longer counts toward the budget, but stays in the member's memory."""
    async with limited_members("--election-timeout-ms=60000", "--request-timeout-ms=2000", larger=larger) as cluster:

        async def delay_commits() -> None:
            for name in "bc":
                pause(cluster.members[name])
            await flood(cluster, "abc", writers, 30)
            for name in "bc":
                resume(cluster.members[name])
            await flood(cluster, "abc", writers, 10)

        await survive(cluster, "writes", write(cluster, "a", 2, 40))
        await survive(cluster, "delayed commits", delay_commits())
        await survive(cluster, "recovery", write(cluster, "abc", 1, 3))


@pytest.mark.parametrize("larger", ["", "a"], ids=["equal limits", "larger leader"])
async def test_watchers_and_catch_up_with_a_full_budget(larger: str) -> None:
    async with limited_members(*PATIENT, larger=larger) as cluster:
        follower = cluster.members["c"]
        watchers = [await cluster.connect(member=cluster.members[name]) for name in "abc" * 20]
        for watcher in watchers:
            watcher.send("GET /v1/watch?prefix=k")
            assert (await watcher.receive()).status == 200
        bursts = [burst(cluster, name) for name in "abc"]
        await survive(cluster, "slow watchers", write(cluster, "abc", FLOOD, 240), *bursts)
        disconnect(watchers)

        pause(follower)
        await survive(cluster, "paused follower", write(cluster, "ab", 8, 300))
        resume(follower)
        await survive(cluster, "catch-up", write(cluster, "abc", FLOOD, 240), caught_up(cluster, "c"))


async def test_snapshot_transfer_and_restart_with_a_full_budget() -> None:
    async with limited_members(*PATIENT) as cluster:
        await survive(cluster, "writes", write(cluster, "a", 16, 160))
        (await cluster.http.post(f"{cluster.members['a'].peer_url}/admin/snapshot")).raise_for_status()
        follower = cluster.members["c"]
        follower.kill()
        follower.wipe()
        follower.start()
        joining = cluster.reconfigure(*"abc", seconds=PATIENCE_SECONDS)
        await survive(cluster, "snapshot transfer", joining, flood(cluster, "ab", FLOOD, 20))
        assert await cluster.metric("oarlock_snapshot_installed_total", follower) >= 1

        for member in cluster.members.values():
            member.kill()
            member.start()
        restart = cluster.ready(*"abc", seconds=PATIENCE_SECONDS)
        await survive(cluster, "restart", restart, write(cluster, "abc", FLOOD, 240))
