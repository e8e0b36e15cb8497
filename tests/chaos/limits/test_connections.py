"""Reaches the limits on connections, calls and waiting reads, and then ends all of them together."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

import pytest
from tests.chaos.limits.clients import KEEPALIVE, PUT, RANGE, codes, disconnect, error_of, start_calls, statuses
from tests.chaos.limits.support import OTHER_CALLER, observed
from tests.support.process_cluster import pause, resume
from tests.support.raw_http2 import headers_frame, message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

KEY = pb.RangeRequest(key=b"k").SerializeToString()  # These bytes are also a valid PutRequest.
CALLS = "oarlock_grpc_streams"
# With these options, the leader keeps its requests waiting while its only follower is paused.
PATIENT = ("--election-timeout-ms", "30000", "--request-timeout-ms", "15000")


@pytest.mark.long
async def test_4096_connections(tmp_path: Path) -> None:
    async with observed(tmp_path) as members:
        async with members.phase("4,096 connections write together"):
            connections = [await members.http() for _ in range(4095)]  # The other caller has the last connection.
            for number, connection in enumerate(connections):
                connection.send(f"PUT /v1/kv/{number}")
            assert await statuses(connections) == {201: 4095}
        async with members.phase("an idle connection is replaced"):
            await asyncio.sleep(1.1)
            connections.append(await members.http())
            assert (await connections[-1].request("GET /v1/kv/0")).status == 200
            connections = [connection for connection in connections if not connection.reader.at_eof()]
            assert len(connections) == 4095
        async with members.phase("4,096 connections start watches together"):
            for connection in connections:
                connection.send("GET /v1/watch?key=k")
            assert await statuses(connections) == {200: 4095}
            assert error_of(await (await members.http()).receive()) == (503, "too_many_connections")
        async with members.phase("4,096 connections close"):
            disconnect(connections)
            await members.until("oarlock_watchers", 0)


@pytest.mark.long
async def test_incomplete_requests_on_all_connections_time_out(tmp_path: Path) -> None:
    head = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n"
    async with observed(tmp_path) as members:
        for part, data, seconds in (("headers", head, 10), ("bodies", head + b"\r\n" + bytes(16_000), 30)):
            async with members.phase(f"4,095 incomplete {part} time out"):
                connections = [await members.http() for _ in range(4095)]
                sent_at = time.monotonic()
                for connection in connections:
                    connection.writer.write(data)
                # The bodies that wait for admission are rejected earlier, because the admitted ones stall.
                assert set(await statuses(connections)) == ({408} if part == "headers" else {408, 429})
                assert time.monotonic() - sent_at >= seconds
                disconnect(connections)


@pytest.mark.long
@pytest.mark.parametrize("path", [KEEPALIVE, "/etcdserverpb.Watch/Watch"], ids=["keepalive", "watch"])
async def test_50000_streams_that_disconnect(tmp_path: Path, path: str) -> None:
    async with observed(tmp_path) as members:
        async with members.phase("50,000 streams open"):
            clients = [await members.grpc() for _ in range(5)]
            for client in clients:
                await start_calls(client, path, [None] * 10_000)
            await members.until(CALLS, 50_000)
            assert (await (await members.grpc(OTHER_CALLER)).complete(PUT, message(KEY))).code is Code.OK
        async with members.phase("3,125 more streams open on connections with few calls"):
            for count in [16] * 195 + [5]:
                clients.append(await members.grpc())
                await start_calls(clients[-1], path, [None] * count)
                assert (await clients[-1].complete(RANGE, message(KEY))).code is Code.RESOURCE_EXHAUSTED
            assert (await clients[-1].complete(path, end=False)).code is Code.UNAVAILABLE
            await members.until(CALLS, 53_125)
        async with members.phase("a connection exceeds 10,000 streams, and the others close"):
            await clients[0].write(headers_frame(20_001, path))
            await clients[0].until_disconnected()
            for client in clients:
                client.socket.close()
            await members.until(CALLS, 0)
            await members.until("oarlock_request_memory_bytes", 0)


@pytest.mark.long
async def test_50000_streams_that_reach_their_deadline(tmp_path: Path) -> None:
    async with observed(tmp_path) as members, members.phase("50,000 streams reach their deadline"):
        calls, deadline = {}, time.monotonic() + 20
        for client in [await members.grpc() for _ in range(5)]:
            timeout = f"{int((deadline - time.monotonic()) * 1000)}m"
            calls[client] = await start_calls(client, KEEPALIVE, [None] * 10_000, grpc_timeout=timeout)
            await members.until(CALLS, 10_000 * len(calls))
        assert await asyncio.gather(*map(codes, calls, calls.values())) == [{Code.UNAVAILABLE: 10_000}] * 5


@pytest.mark.long
@pytest.mark.parametrize("path", [RANGE, PUT], ids=["reads", "writes"])
async def test_50000_calls_that_time_out(tmp_path: Path, path: str) -> None:
    async with observed(tmp_path, *PATIENT, size=2) as members:
        await (await members.grpc()).complete(PUT, message(KEY))  # Calls to a new store wait for its first revision.
        async with members.phase("50,000 calls wait for a quorum and time out", available=False):
            pause(members.processes.members["b"])
            clients = [await members.grpc() for _ in range(5)]
            calls = [await start_calls(client, path, [KEY] * 10_000) for client in clients]
            await members.until(CALLS, 50_000)
            seen = set().union(*await asyncio.gather(*map(codes, clients, calls)))
            assert seen == ({Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED} if path == PUT else {Code.UNAVAILABLE})
        async with members.phase("the quorum returns"):
            resume(members.processes.members["b"])
            assert (await clients[0].complete(path, message(KEY))).code is Code.OK


@pytest.mark.long
async def test_65536_waiting_reads(tmp_path: Path) -> None:
    """This limit is above that on calls, but a read still counts after its client has disconnected."""
    options = ("--election-timeout-ms", "30000", "--request-timeout-ms", "60000")  # No read may time out.
    async with observed(tmp_path, *options, size=2) as members:
        async with members.phase("65,536 reads wait for a quorum", available=False):
            pause(members.processes.members["b"])
            for total in (7768, 15_536):
                client = await members.grpc()
                await start_calls(client, RANGE, [KEY] * 7768)
                await members.until("oarlock_reads_waiting", total)
                client.socket.close()
            await members.until(CALLS, 0)
            clients = [await members.grpc() for _ in range(5)]
            calls = [await start_calls(client, RANGE, [KEY] * 10_000) for client in clients]
            await members.until("oarlock_reads_waiting", 65_536)
            assert error_of(await (await members.http()).request("GET /v1/kv/k")) == (429, "overloaded")
        async with members.phase("65,536 reads are confirmed together"):
            resume(members.processes.members["b"])
            assert await asyncio.gather(*map(codes, clients, calls)) == [{Code.OK: 10_000}] * 5
