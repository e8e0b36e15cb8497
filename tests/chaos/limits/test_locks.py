"""Reaches the limits of locks and elections, and of the time for which a request may wait."""

import asyncio
from collections import Counter
from functools import partial

import pytest
from tests.chaos.limits.clients import RANGE, codes, error_of, start_calls, statuses
from tests.chaos.limits.limited_cluster import LimitedCluster, limited_cluster
from tests.support import raw_http2
from tests.support.waiting import async_wait_until

from oarlock.api.rpc import Code
from oarlock.client import AsyncClient
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import v3electionpb, v3lockpb
from oarlock.kv.commands import queue_key

LOCK, UNLOCK, GRANT = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock", "/etcdserverpb.Lease/LeaseGrant"
CAMPAIGN = "/v3electionpb.Election/Campaign"
WAITERS = "oarlock_lock_waiters"
NAME_BYTES, OWNER_BYTES, WEEK_SECONDS, KEY_WAIT_SECONDS = 1519, 1024, 7 * 86_400, 300
ON_ONE_LOCK, ON_ONE_MEMBER, STEP = 3000, 3500, 50
NAME = "n" * NAME_BYTES


@pytest.mark.limit("Name of a lock or an election", "`owner` of a lock", "`wait_seconds`")
async def test_longest_name_owner_and_wait() -> None:
    """`tests/simulation/test_longest_waits.py` lets the waits run out."""
    async with limited_cluster() as cluster, cluster.phase("the longest name, owner and wait"):
        follower = cluster.followers[0]
        http, locker, candidate, poller = [await cluster.connect(member=follower) for _ in range(4)]
        grpc, election = await cluster.grpc(member=follower), NAME.upper()
        wait = {"ttl_seconds": 300, "wait_seconds": WEEK_SECONDS}
        lock = wait | {"owner": "o" * OWNER_BYTES}
        held = await http.request(f"POST /v1/locks/{NAME}", lock)
        elected = await http.request(f"POST /v1/elections/{election}", wait)
        assert (held.status, elected.status) == (201, 201)
        locker.send(f"POST /v1/locks/{NAME}", lock)
        candidate.send(f"POST /v1/elections/{election}", wait)
        poller.send(f"GET /v1/kv/awaited?wait_revision=0&wait_seconds={KEY_WAIT_SECONDS}")

        for request, body, limit in (
            (f"POST /v1/locks/{NAME}n", wait, NAME_BYTES),
            (f"POST /v1/elections/{NAME}n", wait, NAME_BYTES),
            ("POST /v1/locks/a", wait | {"owner": "o" * (OWNER_BYTES + 1)}, OWNER_BYTES),
            ("POST /v1/locks/a", wait | {"wait_seconds": WEEK_SECONDS + 1}, WEEK_SECONDS),
            (f"GET /v1/kv/awaited?wait_revision=0&wait_seconds={KEY_WAIT_SECONDS + 1}", b"", KEY_WAIT_SECONDS),
        ):
            rejected = await http.request(request, body)
            assert error_of(rejected) == (400, "invalid_argument")
            assert str(limit) in rejected.problem["detail"]
        for path, kind, letter in ((LOCK, v3lockpb.LockRequest, b"l"), (CAMPAIGN, v3electionpb.CampaignRequest, b"c")):
            names = [kind(name=letter * size).SerializeToString() for size in (NAME_BYTES, NAME_BYTES + 1)]
            longest, longer = await start_calls(grpc, path, names)
            assert await codes(grpc, [longest, longer]) == {Code.OK: 1, Code.INVALID_ARGUMENT: 1}
            assert f"{NAME_BYTES:,}" in longer.text

        await cluster.kill_leader()
        for path, holder in ((f"locks/{NAME}", held), (f"elections/{election}", elected)):
            token = f"If-Match: {holder.headers[b'etag'].decode()}"
            assert (await http.request(f"DELETE /v1/{path}", b"", token)).status == 204
        assert (await http.request("PUT /v1/kv/awaited", b"1")).status == 201
        assert await statuses([locker, candidate, poller]) == {201: 2, 200: 1}
        assert (await http.request(f"GET /v1/locks/{NAME}")).body.count(b"o" * OWNER_BYTES) == 1


async def read_queue(client: raw_http2.Client, name: str, *, count_only: bool = False) -> pb.RangeResponse:
    request = pb.RangeRequest(key=f"{name}/".encode(), range_end=f"{name}0".encode(), count_only=count_only)
    response = await client.complete(RANGE, raw_http2.message(request.SerializeToString()))
    return pb.RangeResponse.FromString(bytes(response.body[5:]))


async def has_entries(client: raw_http2.Client, name: str, size: int) -> bool:
    return (await read_queue(client, name, count_only=True)).count == size


async def queue_of(cluster: LimitedCluster, name: str, size: int) -> dict[int, int]:
    """Waits until a lock's queue has this many entries, and returns their tokens and leases in the order of arrival."""
    client = await cluster.grpc()
    await async_wait_until(partial(has_entries, client, name, size), seconds=60)
    return dict(sorted((entry.create_revision, entry.lease) for entry in (await read_queue(client, name)).kvs))


def urls_of(cluster: LimitedCluster) -> list[str]:
    return [member.client_url for member in (cluster.member, *cluster.followers)]


@pytest.mark.limit("Waiters for locks and elections")
@pytest.mark.parametrize("count", [300, pytest.param(ON_ONE_LOCK, marks=pytest.mark.long)])
async def test_python_waiters_are_served_in_order(count: int) -> None:
    """All waiters share one client with the default options, so they wait on the leader."""
    async with limited_cluster() as cluster, AsyncClient(urls_of(cluster)) as store, asyncio.TaskGroup() as workers:
        served = []

        async def work() -> None:
            async with store.lock("job") as lock:
                served.append(lock.token)

        async with cluster.phase(f"{count} Python waiters"), store.lock("job", ttl=300):
            for _ in range(count):
                workers.create_task(work())
                await asyncio.sleep(0.002)
            queue = await queue_of(cluster, "job", 1 + count)
            await cluster.kill_leader()
        async with cluster.phase("one after the other"):
            await async_wait_until(lambda: len(served) == count, lambda: f"{len(served)} served", seconds=240)
        assert served == list(queue)[1:]


async def start_locks(client: raw_http2.Client, name: bytes, leases: range) -> dict[int, raw_http2.Response]:
    requests = [v3lockpb.LockRequest(name=name, lease=lease).SerializeToString() for lease in leases]
    return dict(zip(leases, await start_calls(client, LOCK, requests), strict=True))


async def grant(client: raw_http2.Client, leases: range) -> None:
    requests = [pb.LeaseGrantRequest(ID=lease, TTL=3600).SerializeToString() for lease in leases]
    assert await codes(client, await start_calls(client, GRANT, requests)) == {Code.OK: len(leases)}


@pytest.mark.limit("Waiters for locks and elections")
@pytest.mark.parametrize("count", [300, pytest.param(ON_ONE_LOCK, marks=pytest.mark.long)])
async def test_etcd_waiters_are_served_in_order(count: int) -> None:
    """Every second waiter loses its call with the leader, and keeps its position by calling again with its lease."""
    async with limited_cluster() as cluster, AsyncClient(urls_of(cluster)) as store:
        on_leader, client = await cluster.grpc(), await cluster.grpc(member=cluster.followers[0])
        even, odd = range(2, count + 1, 2), range(1, count + 1, 2)
        async with cluster.phase(f"{count} etcd waiters"), store.lock("job", ttl=300):
            await grant(client, range(1, count + 1))
            calls = {}
            for start in range(0, len(odd), 50):
                await start_locks(on_leader, b"job", even[start : start + 50])
                calls |= await start_locks(client, b"job", odd[start : start + 50])
                await asyncio.gather(on_leader.synchronize(), client.synchronize())
            queue = await queue_of(cluster, "job", 1 + count)
            await cluster.kill_leader()
            calls |= await start_locks(client, b"job", even)
            await async_wait_until(lambda: has_waiters(cluster, count), seconds=30)
        async with cluster.phase("one after the other"):
            finished = Counter[bool]()
            for lease in list(queue.values())[1:]:
                assert (await client.closed(calls.pop(lease))).code is Code.OK
                finished.update(call.closed for call in calls.values())
                request = v3lockpb.UnlockRequest(key=queue_key(b"job", lease)).SerializeToString()
                assert (await client.complete(UNLOCK, raw_http2.message(request))).code is Code.OK
            assert not finished[True], "Two waiters held the lock."


async def has_waiters(cluster: LimitedCluster, count: int) -> bool:
    return sum([await cluster.metric(WAITERS, member) for member in (cluster.member, *cluster.followers)]) == count


@pytest.mark.limit("Waiters for locks and elections")
async def test_member_rejects_further_waiters() -> None:
    """Each member is at its limit with the longest name. The leader and one follower have a connection per waiter."""
    async with limited_cluster() as cluster, AsyncClient(urls_of(cluster)) as store:
        request = f"POST /v1/locks/{NAME}", {"ttl_seconds": 300, "wait_seconds": 600, "owner": "o" * OWNER_BYTES}
        with_grpc, with_http = cluster.followers
        client = await cluster.grpc(member=with_grpc)
        async with cluster.phase(f"{ON_ONE_MEMBER} waiters on each member"):
            async with store.lock(NAME, ttl=300, wait=0):
                first = await cluster.connect(member=with_http)
                first.send(*request)
                await queue_of(cluster, NAME, 2)
                for end in range(STEP, ON_ONE_MEMBER + 1, STEP):  # A burst of all these writes would be an overload.
                    leases = range(end - STEP + 1, end + 1)
                    await grant(client, leases)
                    await start_locks(client, NAME.encode(), leases)
                    for member in (cluster.member,) * STEP + (with_http,) * (STEP - (end == STEP)):
                        (await cluster.connect(member=member)).send(*request)
                    await async_wait_until(partial(has_entries, client, NAME, 1 + 3 * end), interval=0.02)
                assert await has_waiters(cluster, 3 * ON_ONE_MEMBER)

                await grant(client, range(ON_ONE_MEMBER + 1, ON_ONE_MEMBER + 2))
                async with asyncio.timeout(5):  # A request that is accepted would wait for the lock.
                    rejected = await (await cluster.connect(member=with_http)).request(*request)
                    (call,) = (await start_locks(client, b"job", range(ON_ONE_MEMBER + 1, ON_ONE_MEMBER + 2))).values()
                    assert error_of(rejected) == (429, "overloaded")
                    assert (await client.closed(call)).code is Code.RESOURCE_EXHAUSTED
                assert f"{ON_ONE_MEMBER:,} waiters" in rejected.problem["detail"]
                assert f"{ON_ONE_MEMBER:,} waiters" in call.text

                other_caller = await cluster.connect("127.0.0.3", with_http)
                assert (await other_caller.request("POST /v1/locks/free", request[1])).status == 201
                await cluster.kill_leader()
                assert await has_waiters(cluster, 2 * ON_ONE_MEMBER)
            assert (await first.receive()).status == 201
