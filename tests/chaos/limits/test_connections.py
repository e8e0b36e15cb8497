"""Reaches the limits on connections, calls and waiting reads, alone and together.

The load goes to a follower, so that it stays at the limit when the leader is killed.
"""

import asyncio
import ssl
import time
from collections import Counter
from pathlib import Path

import pytest
from tests.chaos.limits.clients import (
    KEEPALIVE,
    PUT,
    RANGE,
    WATCH,
    Http,
    codes,
    create_watch,
    disconnect,
    error_of,
    start_calls,
    statuses,
)
from tests.chaos.limits.limited_cluster import HEADROOM_BYTES, MIB, LimitedCluster, limited_cluster, limited_members
from tests.support import raw_http2
from tests.support.client_certificates import new_ca
from tests.support.grpc_server import serving, until
from tests.support.process_cluster import pause, resume
from tests.support.raw_http2 import RST_STREAM, frame, headers_frame, message

from oarlock.api.rpc import Code
from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.memory_sizes import tuning_for

KEY = pb.RangeRequest(key=b"k").SerializeToString()  # These bytes are also a valid PutRequest.
CALLS = "oarlock_grpc_streams"
CALL_ROW_BYTES = 1 << 30  # the memory that the limits page states for 50,000 calls
NO_CAPACITY = "its limit of 80 MiB for connections, calls and watches"
OTHER_CALLER = "127.0.0.3"


async def connect_many(cluster: LimitedCluster, count: int) -> list[Http]:
    return [await cluster.connect() for _ in range(count)]


@pytest.mark.long
@pytest.mark.limit("Connections on each port")
async def test_4096_connections() -> None:
    async with limited_cluster(shared_errors=["too_many_connections"]) as cluster:
        loaded = cluster.member = cluster.followers[0]
        async with cluster.phase("4,096 connections write together"):
            connections = await connect_many(cluster, 4094)  # The quiet client has one connection, and reopens it.
            for number, connection in enumerate(connections):
                connection.send(f"PUT /v1/kv/{number}")
            assert await statuses(connections) == {201: 4094}
        async with cluster.phase("idle connections are replaced"):
            await asyncio.sleep(1.1)
            for _ in range(3):
                connections.append(await cluster.connect())
                assert (await connections[-1].request("GET /v1/kv/0")).status == 200
            await asyncio.sleep(0.1)
            connections = [connection for connection in connections if not connection.reader.at_eof()]
            assert 4094 <= len(connections) <= 4096
            disconnect(connections[4094:])
            del connections[4094:]
        async with cluster.phase("4,096 connections start watches together"):
            for connection in connections:
                connection.send("GET /v1/watch?key=k")
            assert await statuses(connections) == {200: 4094}
            further = await connect_many(cluster, 3)
            rejected = await further[-1].receive()
            disconnect(further)
            assert error_of(rejected) == (503, "too_many_connections")
            assert "4096 connections" in rejected.problem["detail"]
            await cluster.kill_leader()
            assert (await (await cluster.connect()).request("PUT /v1/kv/k", b"after the election")).status == 201
            for connection in connections:
                await connection.reader.readuntil(b"after the election")
        async with cluster.phase("4,096 connections close"):
            disconnect(connections)
            cluster.member = loaded
            await cluster.until("oarlock_watchers", 0)


@pytest.mark.limit("Idle time of a client connection")
async def test_connection_is_closed_after_61_idle_minutes() -> None:
    """The client port runs in this process, and its periodic check gets a simulated time."""
    async with serving() as server, raw_http2.connect(server.port) as grpc:
        http = Http(*await asyncio.open_connection("127.0.0.1", server.port))
        assert (await http.request("GET /")).status == 200
        server.sweep(61 * 60 - 1)
        await grpc.synchronize()
        assert (await http.request("GET /")).status == 200
        assert (len(server.connections), grpc.goaways) == (2, [])
        server.sweep(61 * 60 + 1)
        await grpc.until_disconnected()
        assert (await http.reader.read(), grpc.goaways) == (b"", [(0, 0)])
        http.writer.close()
        await until(lambda: len(server.connections) < 2)


@pytest.mark.long
@pytest.mark.limit("Time to send a request")
async def test_incomplete_requests_on_all_connections_time_out() -> None:
    head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n"

    async def send_slowly(start: bytes, seconds: float, rest: bytes) -> int:
        http = await cluster.connect(OTHER_CALLER, loaded)
        http.writer.write(start)
        await asyncio.sleep(seconds)
        http.writer.write(rest)
        return (await http.receive()).status

    async def time_out(connections: list[Http], data: bytes, seconds: int) -> Counter[int]:
        sent_at, found = time.monotonic(), Counter[int]()
        for connection in connections:
            connection.writer.write(data)
        for connection in connections:
            response = await connection.receive()
            found[response.status] += 1
            if response.status == 408:
                assert f" {seconds} s" in response.problem["detail"]
                assert time.monotonic() - sent_at >= seconds
        return found

    async with limited_cluster() as cluster, cluster.phase("4,000 incomplete requests time out"):
        loaded = cluster.member = cluster.followers[0]
        connections = await connect_many(cluster, 4000)
        heads, bodies, *slow, _ = await asyncio.gather(
            time_out(connections[:2000], head, 10),
            time_out(connections[2000:], head + b"\r\n" + bytes(16_000), 30),
            send_slowly(head, 9, b"\r\n" + bytes(100_000)),
            send_slowly(head + b"\r\n" + bytes(16 << 10), 29, bytes(100_000 - (16 << 10))),
            cluster.kill_leader(),
        )
        # The bodies that wait for admission are rejected earlier, because the admitted ones stall.
        assert (heads, set(bodies) - {429, 503}, slow) == ({408: 2000}, {408}, [201, 200])


def padded_range(size_bytes: int) -> bytes:
    """Returns a `RangeRequest` of a few MiB, which is filled up with an unknown field."""
    length = size_bytes - len(KEY) - 5
    return KEY + bytes([0xFA, 0x07, length & 127 | 128, length >> 7 & 127 | 128, length >> 14]) + bytes(length)


def canceled_calls(first: int, count: int) -> bytes:
    start = headers_frame(1, RANGE)
    return b"".join(
        start[:5] + stream.to_bytes(4) + start[9:] + frame(RST_STREAM, 0, stream, bytes(4))
        for stream in range(2 * first + 1, 2 * (first + count), 2)
    )


@pytest.mark.limit("Request headers", "gRPC request message", "Canceled calls on one connection")
async def test_largest_requests_and_most_cancellations() -> None:
    padding = 32 * 1024 - len("/v1/kv/k" + "Host: localhost\r\n" + "Content-Length: 0\r\n" + "X: \r\n")
    fields = {f"x{number}": "" for number in range(128 - len(raw_http2.request_fields(RANGE)))}

    async def send_largest() -> None:
        for connection in connections:
            connection.send("GET /v1/kv/k", b"", "X: " + "x" * padding)
        assert await statuses(connections) == {404: 500}
        assert await codes(grpc, await start_calls(grpc, RANGE, [KEY] * 500, **fields)) == {Code.OK: 500}
        assert await codes(grpc, await start_calls(grpc, RANGE, [padded_range(2 * MIB)] * 20)) == {Code.OK: 20}

    async with limited_cluster() as cluster, cluster.phase("the largest requests, and 5,000 cancellations per second"):
        loaded = cluster.member = cluster.followers[0]
        connections, grpc, canceling = await connect_many(cluster, 500), await cluster.grpc(), await cluster.grpc()
        await send_largest()
        rejected = await (await cluster.connect()).request("GET /v1/kv/k", b"", "X: " + "x" * (padding + 1))
        assert (error_of(rejected), "32768 bytes" in rejected.problem["detail"]) == ((431, "headers_too_large"), True)
        assert "128 fields" in (await grpc.complete(RANGE, message(KEY), further="", **fields)).text
        assert "(2097153 vs. 2097152)" in (await grpc.complete(RANGE, message(padded_range(2 * MIB + 1)))).text

        await canceling.write(canceled_calls(0, count := 20_000))
        await canceling.synchronize()
        killing, started_at = asyncio.create_task(cluster.kill_leader()), time.monotonic()
        while not killing.done():
            await asyncio.sleep(0.05)
            due = 20_000 + int(5000 * (time.monotonic() - started_at))
            await canceling.write(canceled_calls(count, due - count))
            count = due
        await killing
        await canceling.synchronize()
        await send_largest()

        flooding = await cluster.grpc(member=loaded)
        await flooding.write(canceled_calls(0, 200_000))
        assert b"5000 canceled calls per second" in await read_to_end(flooding)


async def read_to_end(client: raw_http2.Client) -> bytes:
    received = b""
    while b"in a burst" not in received and (data := await asyncio.get_running_loop().sock_recv(client.socket, MIB)):
        received += data
    return received


async def open_streams(client: raw_http2.Client, count: int) -> list[raw_http2.Response]:
    """Opens watch streams in small batches, so that later streams do not take the capacity of earlier watches."""
    streams: list[raw_http2.Response] = []
    for start in range(0, count, 50):
        streams += [await client.call(WATCH, create_watch(b"k"), end=False) for _ in range(min(50, count - start))]
        await client.until(lambda: all(stream.body or stream.closed for stream in streams[-50:]))  # noqa: B023
    return streams


@pytest.mark.limit("Concurrent gRPC calls and HTTP/2 requests", "Memory for connections, calls and watches")
async def test_calls_that_fit_into_the_smallest_member() -> None:
    async with limited_cluster() as cluster, cluster.phase("one application uses up the calls"):
        loaded = cluster.member = cluster.followers[0]
        client, further = await cluster.grpc(), [await cluster.grpc() for _ in range(60)]
        streams = await open_streams(client, 7700)
        assert (streams[-1].code, NO_CAPACITY in streams[-1].text) == (Code.UNAVAILABLE, True)
        assert await cluster.metric("oarlock_connection_memory_limit_bytes") == 80 * MIB
        assert await cluster.metric("oarlock_connection_memory_bytes") > 79 * MIB
        assert (await client.complete(RANGE, message(KEY))).code is Code.RESOURCE_EXHAUSTED
        last = [(await open_streams(light, 16))[-1] for light in further]
        assert not last[0].closed
        assert NO_CAPACITY in last[-1].text
        assert NO_CAPACITY in (await (await cluster.connect()).receive()).problem["detail"]
        await cluster.kill_leader()
        assert (await (await cluster.grpc(OTHER_CALLER, loaded)).complete(PUT, message(KEY))).code is Code.OK
        watching = [stream for stream in streams if not stream.closed and b"too many requests" not in stream.body]
        assert len(watching) > 7000
        for stream in watching:
            await client.until(lambda: b"\n\x01k" in stream.body)  # noqa: B023


@pytest.mark.long
@pytest.mark.limit("Memory for connections, calls and watches")
async def test_limits_that_are_reached_together(tmp_path: Path) -> None:
    """Streams, watches, large headers and TLS connections use up the capacity, and then the request memory.

    This load has the highest peak of all.
    """
    files = new_ca(tmp_path / "ca").issue("member", ["127.0.0.1"])
    options = ["--tls-cert", files.certificate, "--tls-key", files.key, "--tls-ca", files.authority]
    options += ["--tls-client", "permissive", "--tls-peer", "off"]
    context = ssl.create_default_context(cafile=files.authority)
    async with limited_cluster(*map(str, options)) as cluster, cluster.phase("all limits together"):
        loaded = cluster.member = cluster.followers[0]
        lagging = await cluster.connections.enter_async_context(raw_http2.connect(loaded.ports[0], 65_535))
        await open_streams(lagging, 1500)
        watching = await cluster.grpc()
        await watching.call(WATCH, b"".join(create_watch(b"%d" % number) for number in range(10_000)), end=False)
        await cluster.until("oarlock_watchers", 11_500, 11_501)
        for connection in await connect_many(cluster, 100):
            assert (await connection.request("GET /v1/watch?key=k", b"", "X: " + "x" * 30_000)).status == 200
        encrypted: list[Http] = []
        while True:
            http = Http(*await asyncio.open_connection("127.0.0.1", loaded.ports[0], ssl=context))
            cluster.connections.callback(http.writer.close)
            if (response := await http.request("GET /v1/kv/k")).status != 404:
                assert NO_CAPACITY in response.problem["detail"]
                break
            http.writer.write(b"PUT")  # An idle connection would be replaced.
            encrypted.append(http)
        assert len(encrypted) > 250
        for connection in encrypted:
            connection.writer.write(b" /v1/kv/k HTTP/1.1\r\nHost: a\r\nContent-Length: 500000\r\n\r\n" + bytes(500_000))
        assert {200} <= set(await statuses(encrypted)) <= {200, 201, 429}
        await cluster.kill_leader()
        assert cluster.peak_bytes[loaded.name] < MIN_MEMORY_LIMIT_BYTES - HEADROOM_BYTES


@pytest.mark.long
@pytest.mark.limit("Concurrent gRPC calls and HTTP/2 requests")
@pytest.mark.parametrize("path", [KEEPALIVE, WATCH], ids=["keepalive", "watch"])
async def test_50000_streams_that_disconnect(path: str) -> None:
    async with limited_cluster(memory_bytes=CALL_ROW_BYTES) as cluster:
        loaded = cluster.member = cluster.followers[0]
        async with cluster.phase("50,000 streams open"):
            clients = [await cluster.grpc() for _ in range(5)]
            for client in clients:
                await (open_streams(client, 10_000) if path == WATCH else start_calls(client, path, [None] * 10_000))
            await cluster.until(CALLS, 50_000)
            assert path != WATCH or await cluster.metric("oarlock_watchers") >= 50_000
        async with cluster.phase("1,568 more streams open for callers with few calls"):
            for number in range(98):
                clients.append(await cluster.grpc(f"127.0.1.{number + 1}"))
                await start_calls(clients[-1], path, [None] * 16)
                assert (await clients[-1].complete(RANGE, message(KEY))).code is Code.RESOURCE_EXHAUSTED
            rejected = await (await cluster.grpc()).complete(path, end=False)
            assert (rejected.code, "50,000 concurrent calls" in rejected.text) == (Code.UNAVAILABLE, True)
            await cluster.until(CALLS, 51_568)
            await cluster.kill_leader()
            cluster.member = loaded
            assert (await (await cluster.grpc(OTHER_CALLER)).complete(PUT, message(KEY))).code is Code.OK
            await cluster.until(CALLS, 51_568)
        async with cluster.phase("a connection exceeds 10,000 streams, and the others close"):
            await clients[0].write(headers_frame(20_001, path))
            await clients[0].until_disconnected()
            for client in clients:
                client.socket.close()
            await cluster.until(CALLS, 0)
            await cluster.until("oarlock_request_memory_bytes", 0)


@pytest.mark.long
async def test_50000_streams_that_reach_their_deadline() -> None:
    async with limited_cluster(memory_bytes=CALL_ROW_BYTES) as cluster, cluster.phase("50,000 streams expire"):
        cluster.member = cluster.followers[0]
        calls, deadline = {}, time.monotonic() + 30
        for client in [await cluster.grpc() for _ in range(5)]:
            timeout = f"{int((deadline - time.monotonic()) * 1000)}m"
            calls[client] = await start_calls(client, KEEPALIVE, [None] * 10_000, grpc_timeout=timeout)
            await cluster.until(CALLS, 10_000 * len(calls))
        await cluster.kill_leader()
        assert (
            await asyncio.gather(*map(codes, calls, calls.values(), strict=False)) == [{Code.UNAVAILABLE: 10_000}] * 5
        )


@pytest.mark.long
@pytest.mark.parametrize("path", [RANGE, PUT], ids=["reads", "writes"])
async def test_50000_calls_that_time_out(path: str) -> None:
    """The leader keeps its requests waiting while its followers are paused, so there is no quiet client."""
    options = ("--election-timeout-ms", "30000", "--request-timeout-ms", "15000")
    async with limited_members(*options, memory_bytes=CALL_ROW_BYTES) as cluster:
        await (await cluster.grpc()).complete(PUT, message(KEY))  # Calls to a new store wait for its first revision.
        for follower in cluster.followers:
            pause(follower)
        clients = [await cluster.grpc() for _ in range(5)]
        calls = [await start_calls(client, path, [KEY] * 10_000) for client in clients]
        await cluster.until(CALLS, 50_000)
        seen = set().union(*await asyncio.gather(*map(codes, clients, calls, strict=False)))
        assert seen == ({Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED} if path == PUT else {Code.UNAVAILABLE})
        for follower in cluster.followers:
            resume(follower)
        assert (await clients[0].complete(path, message(KEY))).code is Code.OK


@pytest.mark.long
@pytest.mark.limit("Linearizable reads that wait for the leader")
@pytest.mark.parametrize("memory_bytes", [MIN_MEMORY_LIMIT_BYTES, CALL_ROW_BYTES], ids=["256 MiB", "1 GiB"])
async def test_most_waiting_reads(memory_bytes: int) -> None:
    """This limit is above that on calls, but a read still counts after its client has disconnected.

    Reads wait only while the leader hangs, so the quiet client may fail from then on. The hung leader is killed.
    """
    limit = tuning_for(memory_bytes).waiting_reads
    connected, abandoned = limit * 3 // 4 // 5, limit - limit * 3 // 4 // 5 * 5
    options = ("--election-timeout-ms", "10000", "--request-timeout-ms", "60000")  # No read may time out.
    async with limited_cluster(*options, memory_bytes=memory_bytes) as cluster, cluster.phase(f"{limit:,} reads wait"):
        leader, loaded = cluster.member, cluster.followers[0]
        cluster.member = loaded
        clients = [await cluster.grpc() for _ in range(7)]
        assert (await clients[0].complete(PUT, message(KEY))).code is Code.OK
        paused_at = time.monotonic()
        pause(leader)
        for before, after in ((0, abandoned // 2), (abandoned // 2, abandoned)):
            client = clients.pop()
            await start_calls(client, RANGE, [KEY] * (after - before))
            await cluster.until("oarlock_reads_waiting", after, limit)  # A call is open before its read starts.
            client.socket.close()
            await cluster.until(CALLS, 0)
        calls = [await start_calls(client, RANGE, [KEY] * connected) for client in clients]
        await cluster.until("oarlock_reads_waiting", limit)
        rejected = await (await cluster.connect()).request("GET /v1/kv/k")
        assert (error_of(rejected), f"{limit:,}" in rejected.problem["detail"]) == ((429, "overloaded"), True)
        cluster.killed_at[leader.client_url] = paused_at
        leader.kill()
        results = sum(await asyncio.gather(*map(codes, clients, calls, strict=False)), Counter())
        print(results)
        successor = await cluster.leader(40, other_than=leader.name)
        await cluster.ready(loaded.name, *(one.name for one in cluster.followers))
        cluster.elections.append((paused_at, time.monotonic()))
        cluster.term = (await cluster.status(successor))["term"]
        assert set(results) <= {Code.OK, Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED}
        assert await codes(clients[0], await start_calls(clients[0], RANGE, [KEY] * connected)) == {Code.OK: connected}
