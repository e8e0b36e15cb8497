"""Reaches the limits of the history, and of a read's protection from compaction."""

import asyncio
import json
import os
import signal
import time
from pathlib import Path

import pytest
from tests.chaos.limits import limited_cluster as harness
from tests.chaos.limits.clients import PUT, Http, codes, error_of, start_calls
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster
from tests.support import raw_http2
from tests.support.waiting import async_wait_until

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.retention import SAMPLE_MS

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

HISTORY_SECONDS, HISTORY_REVISIONS, HISTORY_MIB = 300, 10_000, 156
PROTECTED_SECONDS = 60


async def put(http: Http, key: str, value: bytes = b"") -> int:
    response = await http.request(f"PUT /v1/kv/{key}", value)
    assert response.status in (200, 201)
    return int(json.loads(response.body)["revision"])


async def skip_time(cluster: LimitedCluster, seconds: float) -> None:
    (request := cluster.root / "skipped-seconds").write_text(str(seconds))
    cluster.member.signal(signal.SIGUSR1)
    await async_wait_until(lambda: not request.exists())


async def age_history(cluster: LimitedCluster, http: Http) -> None:
    """Makes all revisions older than 5 minutes. The store knows their age only from the sample of a later write."""
    await skip_time(cluster, SAMPLE_MS / 1000)
    await put(http, "mark")
    await skip_time(cluster, HISTORY_SECONDS)


async def compacted(http: Http, revision: int) -> int:
    """Waits until the leader has compacted `revision`, and returns the oldest available revision."""

    async def is_rejected() -> bool:
        return (await http.request(f"GET /v1/kv/mark?revision={revision}")).status != 200

    await async_wait_until(is_rejected, f"Revision {revision} is still readable.", seconds=300, interval=0.2)
    rejected = await http.request(f"GET /v1/kv/mark?revision={revision}")
    assert error_of(rejected) == (410, "compacted")
    assert f"the oldest available revision is {rejected.problem['compact_revision']}" in rejected.problem["detail"]
    return int(rejected.problem["compact_revision"])


async def replayed_events(cluster: LimitedCluster, first: int, last: int) -> int:
    """Returns the number of changes of the keys `small/` between the two revisions."""
    url, lines = f"{cluster.member.client_url}/v1/watch", {"Accept": "application/x-ndjson"}
    count = 0
    async with cluster.http.stream("GET", url, params={"prefix": "small/", "from": first}, headers=lines) as stream:
        async for line in stream.raise_for_status().aiter_lines():
            events = json.loads(line).get("events", [])
            count += len(events)
            if events and events[-1]["key"] == "small/last":
                return count - 1
    raise AssertionError(f"The watch ended after {count} events, before revision {last}.")


@pytest.mark.limit("History")
async def test_longest_history(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster time is simulated. The quiet client keeps adding revisions, so the oldest revision keeps moving."""
    monkeypatch.setattr(harness, "LOOP_TIMER", Path(__file__).with_name("cluster_time.py"))
    async with limited_cluster() as cluster:
        http, grpc, started_at = await cluster.connect(), await cluster.grpc(), time.monotonic()
        async with cluster.phase("12,000 revisions of 15 KB are kept for 5 minutes"):
            first = await put(http, "mark")
            puts = [pb.PutRequest(key=b"small/%d" % n, value=b"v" * 15_000).SerializeToString() for n in range(100)]
            for _ in range(120):
                assert await codes(grpc, await start_calls(grpc, PUT, puts)) == {Code.OK: 100}
            last = await put(http, "small/last")
            await skip_time(cluster, started_at + HISTORY_SECONDS - 8 - time.monotonic())
            await asyncio.sleep(3)  # The leader looks for a due compaction once a second.
            assert (await http.request(f"GET /v1/kv/mark?revision={first}")).status == 200
        async with cluster.phase("the last 10,000 revisions are kept"):
            await age_history(cluster, http)
            oldest = await compacted(http, last - HISTORY_REVISIONS - 200)
            assert oldest <= await put(http, "mark") - HISTORY_REVISIONS
            await cluster.kill_leader()
            http = await cluster.connect()
            start = await put(http, "mark") - HISTORY_REVISIONS + 200  # The margin is for the quiet client's writes.
            assert await replayed_events(cluster, start, last) > 0.8 * HISTORY_REVISIONS
        async with cluster.phase("fewer revisions are kept above the size limit"):
            value = os.urandom(MIB)
            large = [await put(http, "large", value) for _ in range(HISTORY_MIB + 30)]
            await age_history(cluster, http)
            await compacted(http, large[10])
            assert (await http.request(f"GET /v1/kv/large?revision={large[10 - HISTORY_MIB]}")).body == value


@pytest.mark.limit("Protection of a running read from compaction")
async def test_longest_protected_read() -> None:
    """This test takes real time. The late read gets etcd's error, by which kube-apiserver recognizes a compaction."""
    value, keys = b"v" * 100_000, 200
    request = raw_http2.message(pb.RangeRequest(key=b"k/", range_end=b"k0").SerializeToString())
    async with limited_cluster() as cluster, cluster.phase("two reads of 20 MB outlast a compaction"):
        http, follower = await cluster.connect(), cluster.followers[0]
        for number in range(keys):
            await put(http, f"k/{number}", value)
        paused = await cluster.connections.enter_async_context(raw_http2.connect(follower.ports[0], window=0))
        started_at = time.monotonic()
        timely, late = [await paused.call("/etcdserverpb.KV/RangeStream", request) for _ in range(2)]
        await paused.until(lambda: timely.status and late.status)
        all_started_at = time.monotonic()
        for number in range(keys):
            revision = await put(http, f"k/{number}")
        compaction = {"revision": revision}
        assert (await http.request("POST /v1/compact", compaction, "Content-Type: application/json")).status == 200
        await cluster.kill_leader()

        await asyncio.sleep(started_at + PROTECTED_SECONDS - 4 - time.monotonic())
        await paused.open_window(timely)
        assert ((await paused.closed(timely)).code, timely.body.count(value)) == (Code.OK, keys)
        await asyncio.sleep(all_started_at + PROTECTED_SECONDS + 0.5 - time.monotonic())
        await paused.open_window(late)
        assert (await paused.closed(late)).code is Code.OUT_OF_RANGE
        assert late.text == "etcdserver: mvcc: required revision has been compacted"
