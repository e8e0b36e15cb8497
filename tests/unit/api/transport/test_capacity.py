"""Tests the memory that connections, calls and their unsent output count for."""

import asyncio
from contextlib import AsyncExitStack

from tests.support.grpc_server import DUPLEX, ECHO, RESPONSES, serving, until
from tests.support.raw_http2 import connect, message

from oarlock.api.rpc import Code
from oarlock.api.transport.http2.session import PIECE_BYTES
from oarlock.runtime.sharing.capacity import CONNECTION_BYTES, HTTP2_BYTES, OPEN_CALL_BYTES

MIB = 1 << 20


async def get(port: int, stack: AsyncExitStack, header: bytes = b"") -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    stack.callback(writer.close)
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nX: %s\r\n\r\n" % header)
    return await reader.read(4096)


async def test_partly_sent_message_is_charged_for_all_that_it_keeps() -> None:
    async with serving() as server, connect(server.port, window=MIB - 100) as client:
        response = await client.call(RESPONSES, message(b""))
        (await server.started()).call.send(bytes(MIB))
        await client.until(lambda: len(response.body) == MIB - 100)
        assert server.memory.used_bytes == 105 + PIECE_BYTES
        await client.open_window(response)
        await client.until(lambda: len(response.body) == MIB + 5)
        assert server.memory.used_bytes == 0


async def test_unread_stream_is_reset_when_many_callers_have_filled_the_budget() -> None:
    async with serving(memory_bytes=MIB) as server, connect(server.port, window=100) as client:
        response = await client.call(RESPONSES, message(b""))
        (await server.started()).call.send(bytes(10_000))
        await client.synchronize()
        server.sweep(0, 2)
        await client.synchronize()
        assert not response.closed
        (others := server.memory.account("others")).add(MIB)
        server.sweep(4)
        await client.closed(response)
        others.add(-MIB)


async def test_caller_that_uses_up_the_capacity_leaves_calls_for_others() -> None:
    async with serving(capacity_bytes=2 * MIB) as server, connect(server.port) as noisy:
        streams = [await noisy.call(DUPLEX, end=False) for _ in range(250)]
        await noisy.synchronize()
        assert len(server.calls) == (2 * MIB - CONNECTION_BYTES - HTTP2_BYTES) // OPEN_CALL_BYTES
        assert "2 MiB for connections, calls and watches" in streams[-1].text
        async with connect(server.port) as light, connect(server.port, source="127.0.0.2") as quiet:
            streams = [await light.call(DUPLEX, end=False) for _ in range(16)]
            await light.synchronize()
            assert (streams[0].closed, streams[-1].code) == (False, Code.UNAVAILABLE)
            assert (await quiet.complete(ECHO, message(b""))).code is Code.OK
        for recorded in server.calls:
            recorded.call.finish()
        await noisy.synchronize()
        await until(lambda: len(server.connections) == 1)
        server.sweep(0)
        assert server.capacity.used_bytes == CONNECTION_BYTES + HTTP2_BYTES


async def test_large_head_counts_and_an_idle_connection_makes_room() -> None:
    async with serving(capacity_bytes=5 * CONNECTION_BYTES) as server, AsyncExitStack() as stack:
        assert b" 200 " in await get(server.port, stack, b"x" * 30_000)
        assert b" 503 " in await get(server.port, stack, b"x" * 30_000)
        await until(lambda: len(server.connections) == 1)
        (idle,) = server.connections
        idle.idle_connections[idle] -= 2
        assert b" 200 " in await get(server.port, stack, b"x" * 30_000)
        assert server.rejected_connections == {"too_many_connections": 1, "idle_longest": 1}
