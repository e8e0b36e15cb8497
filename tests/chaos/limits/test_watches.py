"""Reaches the limits of watches, and lets many watchers lag behind large values."""

import asyncio
import base64
import json
import socket
import time

import pytest
from tests.chaos.limits.clients import WATCH, Http, create_watch
from tests.chaos.limits.limited_cluster import HEADROOM_BYTES, LimitedCluster, limited_cluster
from tests.support import raw_http2

from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.etcd_messages import etcdserverpb as pb


def address(number: int) -> str:
    return f"127.1.{number // 250}.{1 + number % 250}"


def responses(stream: raw_http2.Response) -> list[pb.WatchResponse]:
    found, start, body = [], 0, bytes(stream.body)
    while start + 5 <= len(body) and (end := start + 5 + int.from_bytes(body[start + 1 : start + 5])) <= len(body):
        found.append(pb.WatchResponse.FromString(body[start + 5 : end]))
        start = end
    return found


async def lagging_http(cluster: LimitedCluster, source: str, request: str, body: object = b"") -> Http:
    """Starts a watch, and then reads nothing more from a small socket buffer."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.bind((source, 0))
    connection.connect(("127.0.0.1", cluster.member.ports[0]))
    http = Http(*await asyncio.open_connection(sock=connection))
    cluster.connections.callback(http.writer.close)
    assert (await http.request(request, body)).status == 200
    http.writer.transport.pause_reading()  # type: ignore[attr-defined]
    return http


async def lag(cluster: LimitedCluster, protocol: str, source: str, window_bytes: int) -> None:
    if protocol == "v1":
        await lagging_http(cluster, source, "GET /v1/watch?key=k")
    elif protocol == "gateway":
        await lagging_http(
            cluster, source, "POST /v3/watch", {"create_request": {"key": base64.b64encode(b"k").decode()}}
        )
    else:
        connecting = raw_http2.connect(cluster.member.ports[0], window_bytes, source)
        client = await cluster.connections.enter_async_context(connecting)
        for _ in range(300 if protocol == "streams" else 1):
            await client.call(WATCH, create_watch(b"k", prev_kv=protocol == "previous"), end=False)


@pytest.mark.parametrize(
    ("protocol", "connections", "value_bytes", "window_bytes", "has_one_caller"),
    [
        pytest.param("grpc", 600, 1_000_000, 990_000, True, id="almost sent"),
        pytest.param("grpc", 1500, 200_000, 65_535, False, id="many callers"),
        pytest.param("previous", 600, 1_000_000, 65_535, True, id="previous values"),
        pytest.param("streams", 20, 30_000, 65_535, True, id="many streams"),
        pytest.param("gateway", 2000, 200_000, 0, True, id="gateway"),
        pytest.param("v1", 4000, 200_000, 0, False, id="v1"),
    ],
)
@pytest.mark.ci_cases("almost sent")
async def test_lagging_watchers(
    protocol: str, connections: int, value_bytes: int, window_bytes: int, has_one_caller: bool
) -> None:
    async with limited_cluster() as cluster, cluster.phase(f"{connections} connections lag"):
        loaded = cluster.member = cluster.followers[0]
        for start in range(0, connections, 100):
            numbers = range(start, min(start + 100, connections))
            await asyncio.gather(
                *(lag(cluster, protocol, address(0 if has_one_caller else n), window_bytes) for n in numbers)
            )
        count = connections * (300 if protocol == "streams" else 1)
        await cluster.until("oarlock_watchers", count, count + 1)
        writer, reader = await cluster.connect("127.0.0.3", cluster.followers[0]), await cluster.grpc("127.0.0.4")
        stream = await reader.call(WATCH, create_watch(b"k"), end=False)
        await reader.until(lambda: stream.body)
        reading = asyncio.create_task(reader.until(lambda: len(stream.body) > 20 * value_bytes or stream.closed))
        for _ in range(20):
            assert (await writer.request("PUT /v1/kv/k", bytes([120]) * value_bytes)).status in (200, 201)
        await cluster.kill_leader()
        await reading
        assert not stream.closed, stream.text
        assert cluster.peak_bytes[loaded.name] < MIN_MEMORY_LIMIT_BYTES - HEADROOM_BYTES


@pytest.mark.long
@pytest.mark.limit("Watches on one member")
async def test_100000_watches() -> None:
    async with limited_cluster() as cluster, cluster.phase("100,000 watches"):
        loaded = cluster.member = cluster.followers[0]
        client, streams = await cluster.grpc(), []
        while not streams or not responses(streams[-1])[-1].canceled:
            requests = b"".join(create_watch(b"%d/%d" % (len(streams), number)) for number in range(2000))
            streams.append(await client.call(WATCH, requests, end=False))
            await client.until(lambda: len(streams[-1].body) > 20_000 and len(responses(streams[-1])) == 2000)
        assert "too many requests" in responses(streams[-1])[-1].cancel_reason
        assert 99_999 <= await cluster.metric("oarlock_watchers") <= 100_001
        rejected = await client.fetch("GET", "/v1/watch?key=k")
        assert (rejected.status, "100,000 watches" in json.loads(rejected.body)["detail"]) == (429, True)
        await cluster.kill_leader()
        size = len(streams[0].body)
        assert (await (await cluster.connect(member=loaded)).request("PUT /v1/kv/0/7", b"v")).status == 201
        await client.until(lambda: len(streams[0].body) > size)
        assert [(one.watch_id, one.events[0].kv.value) for one in responses(streams[0])[2000:]] == [(7, b"v")]
        assert cluster.peak_bytes[loaded.name] < MIN_MEMORY_LIMIT_BYTES - HEADROOM_BYTES


@pytest.mark.long
@pytest.mark.limit("Time that a `/v1` watch may go unread")
async def test_unread_watch() -> None:
    async with limited_cluster() as cluster, cluster.phase("watches go unread for 9 and 11 s"):
        loaded = cluster.member = cluster.followers[0]
        writer = await cluster.connect()
        patient, late = [await lagging_http(cluster, "127.0.0.1", "GET /v1/watch?key=k") for _ in range(2)]
        started_at = time.monotonic()
        for _ in range(20):  # Each message fits into one write, so the stream can end with an error message.
            await writer.request("PUT /v1/kv/k", b"x" * 30_000)
        await writer.request("PUT /v1/kv/k", b"the last value")
        await cluster.until("oarlock_watchers_stalled", 2)
        killing = asyncio.create_task(cluster.kill_leader())

        async def read_until(http: Http, text: bytes) -> None:
            http.writer.transport.resume_reading()  # type: ignore[attr-defined]
            while text not in (line := await http.reader.readline()):
                assert line, "The watch has ended."

        await asyncio.sleep(started_at + 9 - time.monotonic())
        await read_until(patient, b"the last value")
        await killing
        cluster.member = loaded
        await cluster.until("oarlock_watchers_cut_off_total", 1, seconds=5)
        assert time.monotonic() - started_at > 10
        await read_until(late, b"the client read nothing for 10 s")
