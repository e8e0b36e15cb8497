"""A waiter with a short TTL keeps its place in a lock's queue when members hang or restart, also beside 0.7.0."""

import asyncio
from pathlib import Path

import httpx
import pytest
from tests.support import releases
from tests.support.metrics import metric
from tests.support.process_cluster import ProcessCluster, cluster, pause, resume
from tests.support.waiting import async_wait_until

from oarlock.client import AsyncClient, uuid7
from oarlock.service.kv.locks import MIN_ENTRY_TTL_SECONDS


async def request_lock(running: ProcessCluster, name: str, key: str) -> httpx.Response:
    async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
        url, headers = running.members[name].client_url, {"idempotency-key": key, "oarlock-heartbeat": "1"}
        return await http.post(f"{url}/v1/locks/job", json={"ttl_seconds": 1, "wait_seconds": 60}, headers=headers)


async def acquire(client: AsyncClient) -> str:
    async with client.lock("job", ttl=3) as lock:
        return lock.id


@pytest.mark.slow
async def test_many_waiters_of_one_client_keep_their_places_when_their_follower_hangs(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        leader = running.members[await running.leader()]
        followers = [member for member in running.members.values() if member is not leader]
        urls = [member.client_url for member in followers]
        async with AsyncClient(leader.client_url) as holder, AsyncClient(*urls) as client, holder.lock("job", ttl=600):
            waiters = [asyncio.create_task(acquire(client)) for _ in range(200)]

            async def are_queued() -> bool:
                return len(await holder.list("job/")) == 1 + len(waiters)

            await async_wait_until(are_queued)
            queue = await holder.list("job/")
            await asyncio.sleep(2)  # Every waiter has resumed with its longer heartbeat.
            counts = [
                metric((await running.http.get(f"{member.ops_url}/metrics")).text, "oarlock_lock_waiters")
                for member in followers
            ]
            pause(hung := followers[counts.index(max(counts))])
            try:
                await asyncio.sleep(MIN_ENTRY_TTL_SECONDS + 2)
                assert await holder.list("job/") == queue
            finally:
                resume(hung)
                for waiter in waiters:
                    waiter.cancel()
                await asyncio.wait(waiters)


@pytest.mark.slow
async def test_waiter_keeps_its_place_while_members_of_two_releases_restart(tmp_path: Path) -> None:
    async with cluster(tmp_path, "new", "other", options=["--hold-cluster-version"]) as running:
        running.python = releases.python(releases.V0_7_0, tmp_path / "release")
        running.add("old")
        await running.answering("old")
        await running.reconfigure("new", "other", "old")
        await running.ready("old")
        urls = [running.members[name].client_url for name in ("new", "old")]
        async with AsyncClient(running.members["other"].client_url) as holder, AsyncClient(*urls) as client:
            async with holder.lock("job", ttl=600):
                waiting = asyncio.create_task(acquire(client))
                while len(queue := await holder.list("job/")) < 2:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

                for first, second in (("new", "old"), ("old", "new")):  # A retry has the same fingerprint everywhere.
                    key = uuid7()
                    responses = [await request_lock(running, name, key) for name in (first, second)]
                    assert [response.status_code for response in responses] == [202, 202]
                    assert responses[0].json() == responses[1].json()

                for name in ("new", "old"):
                    running.members[name].kill()
                    await asyncio.sleep(MIN_ENTRY_TTL_SECONDS + 1)
                    running.members[name].start()
                    await running.participating(name)
                assert set(queue) <= set(await holder.list("job/"))
            assert await waiting in [item.lease for item in queue]
