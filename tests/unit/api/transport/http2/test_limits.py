"""Exceeds each limit of the gRPC transport through real sockets (safety rule 33, bounded resources)."""

import asyncio
import gzip
import socket
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ngh2 import ErrorCode
from tests.support.grpc_server import DUPLEX, ECHO, RESPONSES, UNARY, Server, serving, until
from tests.support.raw_http2 import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    HEADERS,
    PING,
    RST_STREAM,
    SETTINGS,
    Client,
    connect,
    frame,
    headers_frame,
    message,
)

from oarlock.api.rpc import Call, Code, Method
from oarlock.api.transport.http2 import session as http2
from oarlock.api.transport.http2.frames import PREFACE, FrameTracker

MIB = 1 << 20
TOO_MANY = (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests", "not_applied")


def shrink_socket_buffers(server: Server, client: Client) -> None:
    """Ensures that the kernel cannot hold one write of the server, which therefore stalls until the client reads."""
    server.connections[0].output.transport.get_extra_info("socket").setsockopt(
        socket.SOL_SOCKET, socket.SO_SNDBUF, 16384
    )
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)


async def test_oversized_message_is_rejected_at_its_prefix() -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete(UNARY, struct.pack(">BI", 0, 2 * MIB + 1), end=False)
        assert (response.code, response.reset) == (Code.RESOURCE_EXHAUSTED, ErrorCode.NO_ERROR)
        assert response.text == "grpc: received message larger than max (2097153 vs. 2097152)"
        assert server.rejected_calls == {"too_large": 1}


@pytest.mark.parametrize(("size", "code"), [(2 * MIB, Code.OK), (2 * MIB + 1, Code.RESOURCE_EXHAUSTED)])
async def test_size_limit_applies_after_decompression(size: int, code: Code) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete(ECHO, message(gzip.compress(bytes(size)), 1), grpc_encoding="gzip")
        assert response.code is code


async def test_decompression_is_spread_over_loop_iterations() -> None:
    loop, order = asyncio.get_running_loop(), []

    def start(call: Call, request: bytes) -> None:
        order.append("request")
        loop.call_soon(order.append, "other work")
        call.reply(b"")

    async with serving(methods=[Method("/t/M", False, False, start)]) as server, connect(server.port) as client:
        body = message(gzip.compress(bytes(2 * MIB)), 1)
        responses = [await client.call("/t/M", body, grpc_encoding="gzip") for _ in range(8)]
        await client.until(lambda: all(response.code is Code.OK for response in responses))
        assert "request request request" not in " ".join(order)


async def test_incomplete_requests_share_the_limit_on_request_bodies() -> None:
    async with serving(memory_bytes=400_000) as server, connect(server.port) as client:
        body = message(bytes(80_000))
        first = await client.call(ECHO, body[:-1], end=False)
        await client.synchronize()
        second = await client.call(ECHO, body)
        await client.synchronize()  # Otherwise, the next call could take the memory before this body has arrived.
        stream = await client.complete(DUPLEX, body)
        assert (second.code, stream.code) == (None, Code.UNAVAILABLE)
        assert (await client.complete(ECHO, message(b"small"))).code is Code.OK
        await client.send(first, body[-1:], end=True)
        assert (await client.closed(first)).code is Code.OK
        assert (await client.closed(second)).code is Code.OK
        oversized = await client.complete(ECHO, message(bytes(150_000)))
        assert (oversized.code, oversized.text, oversized.outcome) == TOO_MANY
        assert server.rejected_calls == {"too_many_request_bytes": 2}


async def test_large_metadata_counts_as_a_buffered_request() -> None:
    async with serving(memory_bytes=100_000) as server, connect(server.port) as client:
        await client.call(UNARY, message(b""), large="x" * 20_000)
        second = await client.complete(UNARY, message(b""), large="x" * 20_000)
        assert (second.code, second.text, second.outcome) == TOO_MANY
        assert len(server.calls) == 1


async def test_limit_on_streams_covers_all_connections() -> None:
    async with serving(max_streams=2) as server, connect(server.port) as first, connect(server.port) as second:
        for _ in range(2):
            await first.call(DUPLEX, end=False)
        await server.started(2)
        unary, stream = await second.complete(ECHO, message(b"")), await second.complete(DUPLEX, end=False)
        assert (unary.code, unary.text, unary.outcome) == TOO_MANY
        assert stream.code is Code.UNAVAILABLE
        assert (len(server.calls), server.rejected_calls) == (2, {"too_many_streams": 2})
        server.calls[0].call.finish()
        await first.synchronize()
        assert (await second.complete(ECHO, message(b""))).code is Code.OK


async def test_rejections_do_not_accumulate_for_a_client_that_does_not_read() -> None:
    async with serving(max_streams=1) as server, connect(server.port) as client:
        shrink_socket_buffers(server, client)
        first = await client.call(UNARY, message(b""))
        (await server.started()).call.reply(bytes(MIB // 2))
        connection = server.connections[0]
        await until(lambda: connection.output.stalled_since)
        second = await client.call(ECHO, message(b""))
        await until(lambda: server.rejected_calls)
        assert not connection.output.transport.is_reading()
        await client.until(lambda: first.closed and second.closed)
        assert (await client.complete(ECHO, message(b""))).code is Code.OK


async def test_client_that_ignores_the_limit_of_its_connection_is_disconnected() -> None:
    async with serving(max_connection_streams=2) as server, connect(server.port) as client:
        await client.write(b"".join(headers_frame(stream, DUPLEX) for stream in (1, 3, 5)))
        await client.until_disconnected()
        assert client.goaways == [(3, ErrorCode.PROTOCOL_ERROR)]
        assert (len(server.calls), server.rejected_connections) == (2, {"malformed": 1})


@pytest.mark.parametrize("headers", [{"large": "x" * 32768}, {f"h{n}": "" for n in range(128)}], ids=["size", "count"])
async def test_oversized_headers_fail_only_their_stream(headers: dict) -> None:
    async with serving() as server, connect(server.port) as client:
        running = await client.call(UNARY, message(b""))
        call = await client.complete(UNARY, message(b""), **headers, indexed="in the header table")
        assert (call.code, call.outcome) == (Code.RESOURCE_EXHAUSTED, "not_applied")
        request = await client.fetch("GET", "/", **headers)
        assert (request.status, b"headers_too_large" in request.body) == (431, True)
        await client.call(UNARY, message(b""), indexed="in the header table")
        assert (await server.started(2)).call.metadata[b"indexed"] == b"in the header table"
        server.calls[0].call.reply(b"")
        assert (await client.closed(running)).code is Code.OK
        assert (len(server.calls), server.rejected_calls, server.rejected_connections) == (2, {"head_too_large": 2}, {})


@pytest.mark.parametrize("headers", [{"large": "x" * 4096}, {f"h{n}": "" for n in range(512)}], ids=["size", "count"])
async def test_headers_far_above_the_limit_close_the_connection(headers: dict) -> None:
    async with serving(max_head_bytes=1024 if "large" in headers else 32768) as server, connect(server.port) as client:
        await client.call(UNARY, message(b""), **headers)
        await client.until_disconnected()
        assert (server.calls, server.rejected_connections) == ([], {"head_too_large": 1})


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        pytest.param(frame(HEADERS, 0, 1) + frame(CONTINUATION, 0, 1) * 9, "head_too_large", id="continuations"),
        pytest.param(frame(PING, 0, 0, bytes(8)) * 1100, "flood", id="pings"),
        pytest.param(frame(SETTINGS, 0, 0) * 1100, "flood", id="settings"),
        pytest.param(headers_frame(1, UNARY) + frame(DATA, 0, 1) * 20_000, "flood", id="empty data"),
        pytest.param(frame(HEADERS, END_HEADERS, 1, b"\x3f\xe2\x1f"), "malformed", id="header table of 4097 bytes"),
        pytest.param(frame(DATA, 0, 0, b"x"), "malformed", id="data without a stream"),
    ],
)
async def test_invalid_frames_close_only_their_connection(frames: bytes, reason: str) -> None:
    async with serving() as server, connect(server.port) as client, connect(server.port) as other:
        await client.write(frames)
        await client.until_disconnected()
        assert server.rejected_connections == {reason: 1}
        assert (await other.complete(ECHO, message(b""))).code is Code.OK


async def test_many_cancellations_are_allowed_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    def canceled_calls(first: int, count: int) -> bytes:
        streams = range(2 * first + 1, 2 * (first + count), 2)
        return b"".join(headers_frame(stream, UNARY) + frame(RST_STREAM, 0, stream, bytes(4)) for stream in streams)

    monkeypatch.setattr(http2, "RESETS_PER_SECOND", 0)
    async with serving() as server, connect(server.port) as client:
        await client.write(canceled_calls(0, 20_000))
        await client.synchronize()
        assert (client.goaways, server.rejected_connections) == ([], {})
        await client.write(canceled_calls(20_000, 1))
        await client.until_disconnected()
        assert ([code for _, code in client.goaways], server.rejected_connections) == ([11], {"flood": 1})


@pytest.mark.parametrize("rest", [frame(HEADERS, 0, 1, b"\x82"), headers_frame(1, UNARY)[:-1], b"\0"], ids=len)
async def test_incomplete_header_block_closes_the_connection(rest: bytes) -> None:
    async with serving() as server, connect(server.port) as client:
        await client.write(frame(PING, 0, 0, bytes(8)) + rest)
        acknowledged = client.pings_acknowledged
        await client.until(lambda: client.pings_acknowledged > acknowledged)
        server.sweep(0, 9)
        assert server.rejected_connections == {}
        server.sweep(11)
        await client.until_disconnected()
        assert server.rejected_connections == {"slow_head": 1}


async def test_busy_connection_is_not_mistaken_for_a_slow_one() -> None:
    ping = frame(PING, 0, 0, bytes(8))
    async with serving() as server, connect(server.port) as client:
        await client.write(ping[:3])
        for second in (0, 11, 22):
            acknowledged = client.pings_acknowledged
            await client.write(ping[3:] + ping[:3])
            await client.until(lambda: client.pings_acknowledged > acknowledged)  # noqa: B023
            server.sweep(second)
        assert server.rejected_connections == {}


@given(st.lists(st.tuples(st.integers(0, 2), st.binary(max_size=12)), max_size=6), st.data())
def test_frame_tracker_finds_the_units_in_any_split_of_the_input(units: list, data: st.DataObject) -> None:
    stream = PREFACE + frame(SETTINGS, 0, 0)
    ends = [len(stream)]
    for kind, payload in units:
        block = frame(HEADERS, 0, 1, payload) + frame(CONTINUATION, END_HEADERS, 1, payload)
        stream += (frame(DATA, 0, 1, payload), frame(HEADERS, END_HEADERS, 1, payload), block)[kind]
        ends.append(len(stream))
    tracker, position = FrameTracker(), 0
    for cut in sorted({*data.draw(st.lists(st.integers(1, len(stream)))), len(stream)}):
        tracker.feed(stream[position:cut])
        position = cut
        assert (tracker.complete_units, tracker.within_unit) == (sum(end <= cut for end in ends), cut not in ends)


@pytest.mark.parametrize(("path", "body"), [(UNARY, b""), (UNARY, message(b"a")), (DUPLEX, message(b"a")[:-1])])
async def test_incomplete_request_times_out(path: str, body: bytes) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(path, body, end=False)
        await client.synchronize()
        server.sweep(0, 29)
        assert server.rejected_calls == {}
        server.sweep(31)
        assert (await client.closed(response)).code is Code.UNAVAILABLE
        assert server.rejected_calls == {"slow_body": 1}


async def test_call_that_outlives_its_deadline_is_unavailable() -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, message(b""), grpc_timeout="5000m")
        recorded = await server.started()
        server.sweep(0, 4)
        assert not recorded.call.ended
        server.sweep(6)
        await client.closed(response)
        assert (response.code, response.outcome, recorded.events) == (Code.UNAVAILABLE, "unknown", ["cancel"])


async def test_unary_response_is_discarded_if_the_window_stays_shut() -> None:
    async with serving() as server, connect(server.port, window=0) as client:
        response = await client.call(ECHO, message(bytes(100_000)))
        await client.synchronize()
        server.sweep(0, 29)
        await client.open_window(response, 20_000)
        await client.synchronize()
        server.sweep(31, 60)
        assert server.rejected_calls == {}
        server.sweep(62)
        assert (await client.closed(response)).reset == ErrorCode.INTERNAL_ERROR
        assert (server.rejected_calls, server.counts.grpc_transport.queued_bytes) == ({"stalled_answer": 1}, 0)


async def test_end_of_a_response_stream_waits_for_a_slow_client_but_not_forever() -> None:
    async with serving() as server, connect(server.port, window=0) as client:
        slow, stopped = [await client.call(RESPONSES, message(b"")) for _ in range(2)]
        await server.started(2)
        for recorded in server.calls:
            recorded.call.reply(bytes(100_000))
        await client.synchronize()
        server.sweep(0, 1790)
        await client.open_window(slow)
        assert (await client.closed(slow)).code is Code.OK
        server.sweep(1810)
        assert (await client.closed(stopped)).reset == ErrorCode.INTERNAL_ERROR
        assert server.counts.grpc_transport.queued_bytes == 0


async def test_slow_watcher_outlasts_every_time_limit() -> None:
    async with serving() as server, connect(server.port, window=0) as client:
        response = await client.call(DUPLEX, message(b"watch"), end=False)
        call = (await server.started()).call
        call.send(bytes(MIB))
        await client.synchronize()
        server.sweep(0, 100_000, 200_000)
        await client.open_window(response)
        await client.until(lambda: len(response.body) == MIB + 5)
        assert (call.ended, client.goaways) == (False, [])


async def test_connection_is_closed_if_its_socket_is_not_read() -> None:
    async with serving() as server, connect(server.port) as client:
        shrink_socket_buffers(server, client)
        await client.call(RESPONSES, message(b""))
        recorded = await server.started()
        recorded.call.send(bytes(4 * MIB))
        connection = server.connections[0]
        await until(lambda: connection.output.stalled_since)
        assert connection.output.transport.get_write_buffer_size() < MIB
        server.sweep(0, 10)
        assert not recorded.call.ended
        server.sweep(31)
        assert (server.rejected_connections, recorded.events) == ({"stalled_answer": 1}, ["cancel"])


async def test_stalled_streams_are_reset_until_memory_is_no_longer_scarce() -> None:
    async with (
        serving(memory_bytes=7 * MIB // 2) as server,
        connect(server.port, window=0) as slow,
        connect(server.port) as fast,
    ):
        stalled = [await slow.call(RESPONSES, message(b"")) for _ in range(5)]
        waiting = await server.started(5)
        await fast.call(RESPONSES, message(b""))
        unaffected = await server.started(6)
        for recorded in server.calls[:4]:
            recorded.call.send(bytes(MIB - 5))
        assert (waiting.call.is_writable, unaffected.call.is_writable) == (False, True)
        server.sweep(0, 1, 2)
        await slow.synchronize()
        assert [response.reset for response in stalled] == [ErrorCode.INTERNAL_ERROR] * 2 + [None] * 3
        assert [recorded.events for recorded in server.calls] == [["cancel"], ["cancel"], [], [], ["writable"], []]
        assert server.rejected_calls == {"too_many_response_bytes": 2}


async def test_a_sender_that_does_not_wait_fails_when_the_budget_is_exhausted() -> None:
    async with serving(memory_bytes=2 * MIB) as server, connect(server.port, window=0) as client:
        await client.call(RESPONSES, message(b""))
        call = (await server.started()).call
        for _ in range(5):
            call.send(bytes(MIB))
        assert call.ended
        assert server.memory.used_bytes < 3 * MIB


async def test_a_connection_with_few_calls_is_served_at_the_limit_on_calls() -> None:
    async with serving(max_streams=32) as server, connect(server.port) as noisy, connect(server.port) as quiet:
        for _ in range(32):
            await noisy.call(DUPLEX, end=False)
        await server.started(32)
        assert (await noisy.complete(ECHO, message(b""))).code is Code.RESOURCE_EXHAUSTED
        assert (await quiet.complete(ECHO, message(b""))).code is Code.OK


async def test_a_later_response_does_not_wait_for_a_large_one() -> None:
    async with serving() as server, connect(server.port) as client:
        large, later = [await client.call(UNARY, message(b"")) for _ in range(2)]
        await server.started(2)
        server.calls[0].call.reply(bytes(32 * MIB))
        server.calls[1].call.reply(bytes(100_000))
        await client.closed(later)
        assert server.counts.grpc_transport.queued_bytes > 16 * MIB
        assert (await client.closed(large)).code is Code.OK


async def test_unread_socket_is_closed_early_while_response_memory_is_scarce() -> None:
    async with serving(memory_bytes=MIB) as server, connect(server.port) as client:
        shrink_socket_buffers(server, client)
        await client.call(UNARY, message(b""))
        (await server.started()).call.reply(bytes(4 * MIB))
        await until(lambda: server.connections[0].output.stalled_since)
        server.sweep(1)
        assert (server.rejected_connections, server.counts.grpc_transport.queued_bytes) == ({"stalled_answer": 1}, 0)
