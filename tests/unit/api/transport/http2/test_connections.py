"""Tests how gRPC shares the client port with HTTP/1.1, and how its connections end."""

import asyncio

import pytest
from ngh2 import ErrorCode
from tests.support.grpc_server import DUPLEX, ECHO, UNARY, serving, until
from tests.support.raw_http2 import DATA, END_STREAM, PING, connect, frame, headers_frame, message

from oarlock.api.rpc import Code
from oarlock.api.transport.connections import MIN_IDLE_SECONDS
from oarlock.api.transport.http1.connection import BoundedProtocol
from oarlock.api.transport.http2.connection import GrpcConnection
from oarlock.api.transport.http2.frames import PREFACE

POST = b"POST / HTTP/1.1\r\nhost: test\r\ncontent-length: 0\r\n\r\n"
ANY_STREAM = (1 << 31) - 1


@pytest.mark.parametrize(("data", "protocol"), [(POST, BoundedProtocol), (PREFACE, GrpcConnection)])
async def test_protocol_is_detected_from_single_bytes_and_then_called_directly(data: bytes, protocol: type) -> None:
    async with serving() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        for byte in data:
            writer.write(bytes([byte]))
            await asyncio.sleep(0.001)
        assert (await reader.read(1000)).startswith(b"HTTP/1.1 200") == (protocol is BoundedProtocol)
        (connection,) = server.connections
        assert isinstance(connection, protocol)
        assert connection.output.transport.get_protocol() is connection
        writer.close()


@pytest.mark.parametrize("data", [b"", PREFACE[:10], PREFACE], ids=len)
async def test_incomplete_preface_times_out(data: bytes) -> None:
    async with serving() as server:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(data)
        await (reader.read(1) if data == PREFACE else until(lambda: server.connections))
        server.sweep(0, 11)
        await until(lambda: not server.connections)
        assert server.rejected_connections == {"slow_head": 1}
        writer.close()


async def test_full_port_evicts_an_idle_grpc_connection_but_not_a_busy_one() -> None:
    async with serving(max_connections=2) as server, connect(server.port) as busy, connect(server.port) as idle:
        await busy.call(DUPLEX, end=False)
        await idle.complete(ECHO, message(b""))
        for connection in server.connections:
            if connection in connection._idle_connections:
                connection._idle_connections[connection] -= MIN_IDLE_SECONDS
        async with connect(server.port) as new:
            await idle.until_disconnected()
            assert idle.goaways == [(1, ErrorCode.NO_ERROR)]
            await new.call(DUPLEX, end=False)
            await server.started(2)
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            assert (await reader.read()).startswith(b"HTTP/1.1 503")
            writer.close()
            assert server.rejected_connections == {"idle_longest": 1, "too_many_connections": 1}
            assert not any(recorded.call.ended for recorded in server.calls)


async def test_idle_timeout_closes_only_a_connection_without_streams() -> None:
    async with serving(idle_seconds=100) as server, connect(server.port) as watching, connect(server.port) as idle:
        await watching.call(DUPLEX, end=False)
        await server.started()
        for _ in range(1100):  # This exceeds the limit on unacknowledged pings, which must not apply here.
            watching.h2.ping()
            expected = watching.pings_acknowledged + 1
            await watching.until(lambda: watching.pings_acknowledged == expected)  # noqa: B023
        server.sweep(50)
        await idle.synchronize()
        server.sweep(101)
        await idle.until_disconnected()
        await watching.synchronize()
        assert (idle.goaways, watching.goaways, server.rejected_connections) == ([(0, ErrorCode.NO_ERROR)], [], {})
        server.sweep(102)  # The idle client has not closed its side of the connection.
        await until(lambda: len(server.connections) == 1)


async def test_shutdown_serves_requests_in_transit_and_ends_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.api.transport.http2.connection.SHUTDOWN_GRACE_SECONDS", 60)
    monkeypatch.setattr("oarlock.api.transport.http2.connection.SHUTDOWN_SECONDS", 60)
    async with serving() as server, connect(server.port) as client:
        stream = await client.call(DUPLEX, end=False)
        await server.started()
        server.connections[0].shutdown()
        in_transit = await client.call(UNARY, message(b""))
        await client.until(lambda: len(client.goaways) == 2 and stream.closed)
        assert client.goaways == [(ANY_STREAM, ErrorCode.NO_ERROR), (in_transit.stream, ErrorCode.NO_ERROR)]
        assert (stream.code, stream.text) == (Code.UNAVAILABLE, "etcdserver: server stopped")
        server.calls[1].call.reply(b"done")
        await client.until_disconnected()
        assert (in_transit.code, server.rejected_connections) == (Code.OK, {})


async def test_request_above_the_last_stream_id_never_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """The late request arrives after the server has chosen the last stream ID, but before it has sent the GOAWAY."""
    monkeypatch.setattr("oarlock.api.transport.http2.connection.SHUTDOWN_GRACE_SECONDS", 60)
    async with serving() as server, connect(server.port) as client:
        await client.call(UNARY, message(b""))
        await server.started()
        server.connections[0].shutdown()
        late_request = headers_frame(3, UNARY) + frame(DATA, END_STREAM, 3, message(b""))
        await client.write(frame(PING, 1, 0, b"shutdown") + late_request)
        await client.until(lambda: len(client.goaways) == 2)
        assert (client.goaways[-1][0], len(server.calls)) == (1, 1)


async def test_shutdown_does_not_wait_for_an_unresponsive_client(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.api.transport.http2.connection.SHUTDOWN_SECONDS", 0.4)
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, message(b""))
        recorded = await server.started()
        server.connections[0].shutdown()
        await until(lambda: not server.connections)
        await client.until_disconnected()
        assert (client.goaways[-1][0], response.reset, recorded.events) == (1, None, ["cancel"])
