"""Reaches the limits of leases, and of keys with a TTL."""

import asyncio
import json
import time
from collections.abc import Callable

import pytest
from tests.chaos.limits.clients import KEEPALIVE, TXN, codes, error_of, start_calls
from tests.chaos.limits.limited_cluster import LimitedCluster, limited_cluster
from tests.support.raw_http2 import message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.leases.lessor import CHECKPOINT_SECONDS

pytestmark = pytest.mark.timeout(2400)

LEASES = range(1, 100_001)
TTL_KEYS = 1_000_000
LONGEST_TTL, LONGEST_ETCD_TTL = 366 * 86_400, 9_000_000_000
GRANT, TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseTimeToLive"


def grant(lease: int, ttl_seconds: int) -> bytes:
    return pb.LeaseGrantRequest(ID=lease, TTL=ttl_seconds).SerializeToString()


async def count_listed_leases(cluster: LimitedCluster) -> int:
    listed = await (await cluster.grpc()).complete("/etcdserverpb.Lease/LeaseLeases", message(b""))
    assert listed.code is Code.OK, listed.text
    return len({lease.ID for lease in pb.LeaseLeasesResponse.FromString(bytes(listed.body[5:])).leases})


async def count_keys(cluster: LimitedCluster, prefix: str) -> int:
    response = await (await cluster.connect()).request(f"GET /v1/kv?prefix={prefix}&count_only=true")
    return json.loads(response.body)["count"]


@pytest.mark.limit("TTL of a lease")
async def test_shortest_and_longest_ttl() -> None:
    async with limited_cluster() as cluster, cluster.phase("leases of 1 second, 366 days and 285 years"):
        http, grpc = await cluster.connect(), await cluster.grpc()
        for ttl_seconds in (0.999, LONGEST_TTL + 1):
            rejected = await http.request("POST /v1/leases", {"ttl_seconds": ttl_seconds})
            assert error_of(rejected) == (400, "invalid_argument")
            assert f"from 1 to {LONGEST_TTL}" in rejected.problem["detail"]
        rejected = await grpc.complete(GRANT, message(grant(1, LONGEST_ETCD_TTL + 1)))
        assert (rejected.code, rejected.text) == (Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
        assert (await grpc.complete(GRANT, message(grant(1, LONGEST_ETCD_TTL)))).code is Code.OK
        assert (await http.request(f"PUT /v1/kv/ttl/long?ttl_seconds={LONGEST_TTL}")).status == 201
        assert (await http.request("PUT /v1/kv/ttl/short?ttl_seconds=1")).status == 201

        await cluster.kill_leader()
        await asyncio.sleep(2)
        assert await count_keys(cluster, "ttl/") == 1
        request = message(pb.LeaseTimeToLiveRequest(ID=1).SerializeToString())
        left = await (await cluster.grpc()).complete(TIME_TO_LIVE, request)
        assert LONGEST_ETCD_TTL - 60 < pb.LeaseTimeToLiveResponse.FromString(bytes(left.body[5:])).TTL


async def grant_all_leases(cluster: LimitedCluster, ttl_seconds: int) -> None:
    async with cluster.phase("100,000 leases are granted and listed"):
        grpc, missing = await cluster.grpc(), list(LEASES)
        while missing:  # The quiet client's lock can occupy the last lease for a moment.
            chunk, missing = missing[:2000], missing[2000:]
            calls = await start_calls(grpc, GRANT, [grant(lease, ttl_seconds) for lease in chunk])
            assert (await codes(grpc, calls)).keys() <= {Code.OK, *(() if missing else (Code.RESOURCE_EXHAUSTED,))}
            missing += [lease for lease, call in zip(chunk, calls, strict=True) if call.code is not Code.OK]
        await check_lease_limit(cluster)
        assert await count_listed_leases(cluster) == len(LEASES)


async def check_lease_limit(cluster: LimitedCluster) -> None:
    rejected = await (await cluster.grpc()).complete(GRANT, message(grant(0, 60)))
    assert (rejected.code, "100,000 leases" in rejected.text) == (Code.RESOURCE_EXHAUSTED, True)
    http = await cluster.connect()
    assert error_of(await http.request("POST /v1/leases", {"ttl_seconds": 60})) == (429, "too_many_leases")
    assert (await http.request("PUT /v1/kv/session?ttl_seconds=60")).status == 201
    assert (await http.request("DELETE /v1/kv/session")).status == 204


@pytest.mark.long
@pytest.mark.limit("Leases in a cluster")
async def test_100000_leases_expire_together_after_a_leader_change() -> None:
    async with limited_cluster(shared_errors=["too_many_leases"]) as cluster:
        await grant_all_leases(cluster, 60)
        async with cluster.phase("a new leader restarts every TTL"):
            await cluster.kill_leader()
            await check_lease_limit(cluster)
        async with cluster.phase("each lease gets a key"):
            grpc = await cluster.grpc()
            for start in LEASES[::100]:
                puts = [{"request_put": {"key": b"l/%d" % n, "lease": n}} for n in range(start, start + 100)]
                txn = pb.TxnRequest(success=puts).SerializeToString()
                assert (await grpc.complete(TXN, message(txn))).code is Code.OK
        await asyncio.sleep(cluster.elections[0][0] + 59 - time.monotonic())
        assert await cluster.metric("oarlock_leases") == len(LEASES)
        async with cluster.phase("100,000 leases expire"):
            await cluster.until("oarlock_leases", 0, seconds=90)
        assert await count_keys(cluster, "l/") == 0


@pytest.mark.long
@pytest.mark.limit("Leases in a cluster")
async def test_100000_checkpointed_leases_are_renewed_together() -> None:
    """Each of these keepalives has to wait until the checkpoint of its lease has been cleared."""
    requests = [message(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()) for lease in LEASES]
    async with limited_cluster(shared_errors=["too_many_leases"]) as cluster:
        checkpointed_at = time.monotonic() + CHECKPOINT_SECONDS + 12  # A round of checkpoints takes 100 ticks.
        await grant_all_leases(cluster, 3600)
        async with cluster.phase("100,000 leases are checkpointed"):
            await asyncio.sleep(checkpointed_at - time.monotonic())
            await cluster.kill_leader()
        async with cluster.phase("100,000 leases are renewed on 16 streams"):
            grpc = await cluster.grpc()
            streams = [await grpc.call(KEEPALIVE, b"".join(requests[start::16])) for start in range(16)]
            assert await codes(grpc, streams) == {Code.OK: 16}
        full_ttl = pb.LeaseKeepAliveResponse(TTL=3600).SerializeToString()
        assert sum(stream.body.count(full_ttl) for stream in streams) >= len(LEASES)


async def write_ttl_keys(cluster: LimitedCluster, numbers: range, ttl_seconds: Callable[[], float]) -> None:
    """Writes 100 keys in each transaction, on four connections."""
    starts = iter(numbers[::100])

    async def write() -> None:
        http = await cluster.connect()
        for start in starts:
            ttl = ttl_seconds()
            puts = [{"put": f"s/{n:07}", "value": "x", "ttl_seconds": ttl} for n in range(start, start + 100)]
            response = await http.request("POST /v1/txn", {"then": puts})
            assert response.status == 200, response.body

    await asyncio.gather(*(write() for _ in range(4)))


async def check_ttl_key_limit(cluster: LimitedCluster) -> None:
    http = await cluster.connect()
    rejected = await http.request("PUT /v1/kv/s/new?ttl_seconds=3600")
    assert error_of(rejected) == (429, "too_many_leases")
    assert "1,000,000 keys with a TTL" in rejected.problem["detail"]
    assert (await http.request("PUT /v1/kv/s/0000000?ttl_seconds=3600")).status == 200


@pytest.mark.long
@pytest.mark.limit("Keys with a TTL in a cluster")
async def test_1000000_ttl_keys_expire_together_after_a_leader_change() -> None:
    """The first keys show how long all of them take, which decides when they expire."""
    async with limited_cluster() as cluster:
        async with cluster.phase("1,000,000 keys with a TTL are written and listed"):
            started_at = time.monotonic()
            await write_ttl_keys(cluster, range(TTL_KEYS // 10), lambda: 3600)
            expires_at = time.monotonic() + 15 * (time.monotonic() - started_at) + 30
            await write_ttl_keys(cluster, range(TTL_KEYS), lambda: expires_at - time.monotonic())
            await check_ttl_key_limit(cluster)
            assert await count_listed_leases(cluster) >= TTL_KEYS
        async with cluster.phase("the leader is killed"):
            await cluster.kill_leader()
            await check_ttl_key_limit(cluster)
            await asyncio.sleep(expires_at - 1 - time.monotonic())
            assert await cluster.metric("oarlock_leases") >= TTL_KEYS
        async with cluster.phase("1,000,000 keys expire"):
            await cluster.until("oarlock_leases", 0, TTL_KEYS - 1000, seconds=90)
            started_at = time.monotonic()
            await cluster.until("oarlock_leases", 1, seconds=1200)
            p99_seconds = cluster.quiet_seconds(0.99, started_at)
            print(f"they took {time.monotonic() - started_at:.0f} s, with a quiet p99 of {p99_seconds * 1000:.0f} ms")
        assert await count_keys(cluster, "s/") == 1
        assert p99_seconds < 1  # The target of 0.1 s depends on the host's speed.
