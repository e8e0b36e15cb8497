"""Fills the memory for requests and responses with clients that do not read their responses."""

import asyncio
import json
import socket
import time
from base64 import b64encode
from itertools import cycle, islice

import pytest
from tests.chaos.limits import quiet_client
from tests.chaos.limits.clients import RANGE, TXN, nest, put_txn, start_calls
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster
from tests.support import raw_http2
from tests.support.process_cluster import MemberProcess
from tests.support.raw_http2 import message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

USED, LIMIT = "oarlock_request_memory_bytes", "oarlock_request_memory_limit_bytes"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
KEYS, VALUE_BYTES = 120, 100_000
ALL = {"key": b"big/", "range_end": b"big0"}
LIST = pb.RangeRequest(**ALL).SerializeToString()
KEPT_LIST = pb.RangeRequest(**ALL, limit=40).SerializeToString()
NESTED_LIST = nest(pb.TxnRequest(success=[{"request_range": ALL}]).SerializeToString())
GRPC_READS = {
    "Range": (RANGE, LIST),
    "page": (RANGE, KEPT_LIST),
    "RangeStream": (RANGE_STREAM, LIST),
    "Txn": (TXN, NESTED_LIST),
}
GATEWAY_LIST = json.dumps({name: b64encode(key).decode() for name, key in ALL.items()})
HTTP_READS = {
    "gateway": f"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {len(GATEWAY_LIST)}\r\n\r\n{GATEWAY_LIST}",
    "lines": "GET /v1/kv?prefix=big/ HTTP/1.1\r\nHost: a\r\nAccept: application/x-ndjson\r\n\r\n",
}
KINDS = (*GRPC_READS, *HTTP_READS, "lines over HTTP/2")
WITH_LIST = f"{__name__}:use_store_and_list"


def use_store_and_list(session: quiet_client.Session, number: int) -> None:
    quiet_client.use_store(session, number)
    with session.call("list"):
        quiet_client.checked(session.http.get("/v1/kv?prefix=big/"))


async def fill(cluster: LimitedCluster) -> None:
    grpc = await cluster.grpc()
    for start in range(0, KEYS, 10):
        txn = b"".join(put_txn(b"big/%03d" % number, b"x" * VALUE_BYTES) for number in range(start, start + 10))
        assert (await grpc.complete(TXN, message(txn))).code is Code.OK


async def connect_slowly(cluster: LimitedCluster, member: MemberProcess, source: str = "") -> raw_http2.Client:
    return await cluster.connections.enter_async_context(raw_http2.connect(member.ports[0], 1024, source))


async def start_reader(cluster: LimitedCluster, member: MemberProcess, kind: str, source: str) -> None:
    """Returns when the response has started. The client reads nothing after that."""
    if kind in HTTP_READS:
        loop, connection = asyncio.get_running_loop(), cluster.connections.enter_context(socket.socket())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        connection.bind((source, 0))
        connection.setblocking(False)
        await loop.sock_connect(connection, ("127.0.0.1", member.ports[0]))
        await loop.sock_sendall(connection, HTTP_READS[kind].encode())
        assert await loop.sock_recv(connection, 12) == b"HTTP/1.1 200", kind
        return
    client = await connect_slowly(cluster, member, source)
    if kind in GRPC_READS:
        response = await client.call(GRPC_READS[kind][0], message(GRPC_READS[kind][1]))
    else:
        response = await client.request("GET", "/v1/kv?prefix=big/", accept="application/x-ndjson")
    await client.until(lambda: response.status)
    assert (response.status, response.code) == (200, None), kind


@pytest.mark.limit("Memory for requests and responses")
async def test_slow_readers_hold_only_their_buffers() -> None:
    """The readers use every API. Half of them share the quiet client's address."""
    async with limited_cluster(quiet_round=WITH_LIST) as cluster, cluster.phase("42 slow readers"):
        await fill(cluster)
        member = cluster.followers[0]
        for number, kind in enumerate(islice(cycle(KINDS), 42)):
            await start_reader(cluster, member, kind, quiet_client.ADDRESS if number % 2 else f"127.0.1.{number + 1}")
        await cluster.kill_leader()
        cluster.member = member
        await cluster.until(USED, 42 * MIB // 16, 42 * MIB * 3 // 4, seconds=5)
        assert await cluster.metric(LIMIT) == 256 * MIB // 3


@pytest.mark.long
@pytest.mark.limit("Memory for requests and responses", "Time that a client may stop reading a response")
@pytest.mark.parametrize("callers", [1, 250])
async def test_unread_responses_fill_the_budget(callers: int) -> None:
    """Each call that does not fit is rejected within the request timeout, or displaces a client that does not read."""

    async def read(client: raw_http2.Client) -> float:
        started_at = time.monotonic()
        (response,) = await start_calls(client, RANGE, [KEPT_LIST])
        await client.until(lambda: response.status or response.closed)
        assert response.code is None or (response.code, response.outcome) == (Code.RESOURCE_EXHAUSTED, "not_applied")
        return time.monotonic() - started_at

    async with limited_cluster(quiet_round=WITH_LIST) as cluster, cluster.phase(f"500 readers of {callers} callers"):
        await fill(cluster)
        member, used_bytes = cluster.followers[0], []
        for start in range(0, 500, 20):
            sources = [f"127.0.1.{number % callers + 1}" for number in range(start, start + 20)]
            clients = [await connect_slowly(cluster, member, source) for source in sources]
            assert max(await asyncio.gather(*map(read, clients))) < 8
            used_bytes.append(await cluster.metric(USED, member))
            if start == 400:
                await cluster.kill_leader()
        limit_bytes = await cluster.metric(LIMIT, member)
        assert 0.7 * limit_bytes < max(used_bytes) <= limit_bytes
        assert await cluster.metric('oarlock_grpc_calls_rejected_total{reason="too_many_response_bytes"}', member) > 0


@pytest.mark.long
@pytest.mark.limit("Time that a client may stop reading a response")
async def test_a_client_may_stop_reading_for_30_seconds() -> None:
    """The 30 minutes of a `RangeStream` are tested in tests/integration/etcd/test_response_streams.py."""
    async with limited_cluster(quiet_round=WITH_LIST) as cluster, cluster.phase("readers that pause"):
        await fill(cluster)
        member = cluster.followers[0]
        client, connections = (
            await connect_slowly(cluster, member),
            [await cluster.connect(member=member) for _ in "ab"],
        )
        started_at = time.monotonic()
        in_time, late, stream = [await client.call(path, message(LIST)) for path in (RANGE, RANGE, RANGE_STREAM)]
        for http in connections:
            http.send("GET /v1/kv?prefix=big/", b"", "Accept: application/x-ndjson", "Connection: close")
        await client.until(lambda: in_time.status and late.status and stream.status)
        await cluster.kill_leader()

        await asyncio.sleep(started_at + 29 - time.monotonic())
        await client.open_window(in_time)
        assert (await connections[0].reader.read()).endswith(b"\r\n0\r\n\r\n")
        assert len(pb.RangeResponse.FromString(bytes((await client.closed(in_time)).body[5:])).kvs) == KEYS

        assert (await client.closed(late)).reset is not None
        assert 30 <= time.monotonic() - started_at < 36
        await asyncio.sleep(started_at + 36 - time.monotonic())
        stalled = 'oarlock_http_connections_rejected_total{port="client",reason="stalled_answer"}'
        assert await cluster.metric(stalled, member) == 1
        await client.open_window(stream)
        assert ((await client.closed(stream)).code, len(stream.body) > KEYS * VALUE_BYTES) == (Code.OK, True)
