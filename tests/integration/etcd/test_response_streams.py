"""Tests RangeStream and the health service's Watch."""

from asyncio import Runner, SelectorEventLoop, to_thread

import pytest
from tests.integration.support.served_cluster import eventually, served_pair
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.raw_http2 import connect, message

from oarlock.api.etcd import kv_output
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages.healthpb import HealthCheckRequest, HealthCheckResponse
from oarlock.runtime.clients import pins

ALL = {"key": b"k", "range_end": b"l"}
VARIANTS = [
    *({}, {"limit": 1}, {"limit": 250}, {"limit": 599}, {"limit": 600}, {"revision": 3}, {"serializable": True}),
    *({"count_only": True}, {"keys_only": True}, {"sort_order": "DESCEND", "limit": 300}, {"min_mod_revision": 4}),
    *({"range_end": b""}, {"key": b"k007", "range_end": b""}),
]


def fill(client: EtcdClient) -> None:
    for start in range(0, 600, 100):
        puts = [{"key": b"k%03d" % number, "value": b"v" * 3000} for number in range(start, start + 100)]
        client.call("Txn", success=[{"request_put": put} for put in puts])


def chunks_of(client: EtcdClient, **fields) -> list[pb.RangeResponse]:
    stream = client.stream("RangeStream")
    stream.send(**{**ALL, **fields})
    stream.end_requests()
    return [response.range_response for response in iter(stream.receive, None)]


async def test_merged_range_stream_equals_range(tmp_path) -> None:
    def check(client: EtcdClient) -> None:
        fill(client)
        assert len(chunks_of(client)) > 2
        for fields in VARIANTS:
            chunks, merged = chunks_of(client, **fields), pb.RangeResponse()
            for chunk in chunks:
                merged.MergeFrom(chunk)
            assert merged == client.call("Range", **{**ALL, **fields}), fields
            assert all(chunk == pb.RangeResponse(kvs=chunk.kvs) for chunk in chunks[:-1])
            assert len(chunks) == 1 or all(chunk.kvs for chunk in chunks)
        client.call("Compact", revision=4)
        for fields in ({"revision": 2}, {"revision": 99}, {"key": b""}):
            assert status_of(chunks_of, client, **fields) == status_of(client.call, "Range", **{**ALL, **fields})

    async with served_pair(tmp_path) as (_, member):
        with EtcdClient(member.url) as client:
            await to_thread(check, client)


async def test_slow_range_stream_keeps_its_revision_and_a_stalled_one_ends(tmp_path, monkeypatch) -> None:
    request = "/etcdserverpb.KV/RangeStream", message(pb.RangeRequest(**ALL).SerializeToString())
    async with served_pair(tmp_path) as (member, _), connect(member.ports[0], window=0) as slow:
        with EtcdClient(member.url) as client:
            await to_thread(fill, client)
            monkeypatch.setattr(kv_output, "PAUSED_STREAM_SECONDS", 0)
            stalled = await slow.call(*request)
            await slow.until(lambda: stalled.status)
            await eventually(lambda: member.node.memory.used_bytes < 1 << 20)
            await slow.open_window(stalled)
            assert (await slow.closed(stalled)).code is Code.UNAVAILABLE
            monkeypatch.undo()

            response = await slow.call(*request)
            await slow.until(lambda: response.status)
            deleted = await to_thread(client.call, "DeleteRange", **ALL)
            await to_thread(client.call, "Compact", revision=deleted.header.revision)
            await slow.open_window(response)
            assert ((await slow.closed(response)).code, response.body.count(b"v" * 3000)) == (Code.OK, 600)


@pytest.mark.parametrize("fields", [{}, {"sort_order": "DESCEND"}, {"min_mod_revision": 1}], ids=str)
async def test_paused_range_stream_frees_its_memory_and_lasts_until_a_compaction(tmp_path, monkeypatch, fields) -> None:
    monkeypatch.setattr(pins, "MAX_PIN_SECONDS", 0)
    request = "/etcdserverpb.KV/RangeStream", message(pb.RangeRequest(**ALL, **fields).SerializeToString())
    async with served_pair(tmp_path) as (member, _), connect(member.ports[0], window=0) as slow:
        with EtcdClient(member.url) as client:
            await to_thread(fill, client)
            complete, compacted = await slow.call(*request), await slow.call(*request)
            await slow.until(lambda: complete.status and compacted.status)
            await eventually(lambda: member.node.memory.used_bytes < 3 << 20)
            deleted = await to_thread(client.call, "DeleteRange", **ALL)
            await slow.open_window(complete)
            assert ((await slow.closed(complete)).code, complete.body.count(b"v" * 3000)) == (Code.OK, 600)

            await to_thread(client.call, "Compact", revision=deleted.header.revision, physical=True)
            await slow.open_window(compacted)
            assert (await slow.closed(compacted)).code is Code.OUT_OF_RANGE
            assert compacted.text == "etcdserver: mvcc: required revision has been compacted"
            await eventually(lambda: member.node.memory.used_bytes < 100_000)


class SkippingLoop(SelectorEventLoop):
    skipped_seconds = 0

    def time(self) -> float:
        return super().time() + self.skipped_seconds


@pytest.mark.limit("Time that a client may stop reading a response")
def test_range_stream_may_pause_for_30_minutes(tmp_path) -> None:
    async def check(loop: SkippingLoop) -> None:
        request = "/etcdserverpb.KV/RangeStream", message(pb.RangeRequest(**ALL).SerializeToString())
        async with served_pair(tmp_path) as (member, _), connect(member.ports[0], window=0) as slow:
            with EtcdClient(member.url) as client:
                await to_thread(fill, client)
            in_time, late = await slow.call(*request), await slow.call(*request)
            await slow.until(lambda: in_time.status and late.status)
            await eventually(lambda: not any(caller.grants for caller in member.node.memory.callers.values()))
            loop.skipped_seconds += 30 * 60 - 20
            await slow.open_window(in_time)
            assert ((await slow.closed(in_time)).code, in_time.body.count(b"v" * 3000)) == (Code.OK, 600)
            assert not late.closed
            loop.skipped_seconds += 20
            await slow.synchronize()
            await slow.open_window(late)
            assert (await slow.closed(late)).reset is not None or "1800 s" in late.text

    with Runner(loop_factory=SkippingLoop) as runner:
        runner.run(check(runner.get_loop()))


async def test_health_watch_follows_readiness_and_ends_in_a_drain(tmp_path) -> None:
    up, down, unknown = (
        message(HealthCheckResponse(status=status).SerializeToString())
        for status in ("SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
    )
    async with served_pair(tmp_path) as (_, member), connect(member.ports[0]) as client:
        watch, other = [
            await client.call("/grpc.health.v1.Health/Watch", message(request.SerializeToString()))
            for request in (HealthCheckRequest(), HealthCheckRequest(service="other"))
        ]
        await client.until(lambda: watch.body == up)
        await member.drain(delay_seconds=600)
        await client.until(lambda: watch.body == up + down)
        await member.drain(ttl_seconds=0)
        await client.until(lambda: watch.body == up + down + up)
        await member.drain()
        assert ((await client.closed(watch)).code, watch.body) == (Code.UNAVAILABLE, (up + down) * 2)
        assert ((await client.closed(other)).code, other.body) == (Code.UNAVAILABLE, unknown)
