"""Tests the life cycle of gRPC calls through real sockets."""

import asyncio
import gzip
import json

import pytest
from ngh2 import ErrorCode
from tests.support.grpc_server import DUPLEX, ECHO, RESPONSES, UNARY, serving, until
from tests.support.raw_http2 import DATA, END_STREAM, RST_STREAM, connect, frame, headers_frame, message

from oarlock.api.rpc import Call, Code, Method, RpcError
from oarlock.api.transport.http2.call import MAX_BACKLOG_BYTES
from oarlock.api.transport.http2.session import STREAM_WINDOW_BYTES


@pytest.mark.parametrize("size", [0, 1, 5000, 2 << 20])
async def test_unary_call_returns_its_response_without_a_task(size: int) -> None:
    async with serving() as server, connect(server.port) as client:
        tasks = asyncio.all_tasks()
        body = message(bytes(range(256)) * (size // 256) + b"x" * (size % 256))
        response = await client.complete(ECHO, body)
        assert (response.code, response.reset, response.body) == (Code.OK, None, body)
        await client.call(UNARY, body)
        await client.synchronize()
        assert len(server.calls) == 1
        assert asyncio.all_tasks() <= tasks


async def test_responses_of_one_loop_iteration_share_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as server, connect(server.port) as client:
        responses = [await client.call(UNARY, message(b"")) for _ in range(50)]
        await client.synchronize()
        transport, writes = server.connections[0].output, []
        write = transport.write
        monkeypatch.setattr(transport, "write", lambda data: (writes.append(data), write(data)))
        for recorded in server.calls:
            recorded.call.reply(b"x")
        await client.until(lambda: all(response.code is Code.OK for response in responses))
        assert len(writes) == 1


async def test_unary_method_starts_only_at_the_end_of_the_input() -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, end=False)
        for byte in message(b"abc"):
            await client.send(response, bytes([byte]))
        await client.synchronize()
        assert not server.calls
        await client.send(response, b"", end=True)
        assert (await server.started()).requests == [b"abc"]


async def test_metadata_holds_the_first_value_of_a_repeated_name() -> None:
    async with serving() as server, connect(server.port) as client:
        fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", DUPLEX.encode()), (b":authority", b"test")]
        client.h2.send_request([*fields, (b"content-type", b"application/grpc+proto"), (b"a", b"1"), (b"a", b"2")])
        await client.write()
        call = (await server.started()).call
        assert (call.metadata[b"a"], call.certificate_name) == (b"1", None)


@pytest.mark.parametrize(
    ("body", "headers", "code", "text"),
    [
        (b"", {}, Code.INTERNAL, "without a complete request"),
        (message(b"abc")[:-1], {}, Code.INTERNAL, "without a complete request"),
        (message(b"a") * 2, {}, Code.INTERNAL, "takes one request"),
        (message(b"a", 2), {}, Code.INTERNAL, "compression flag"),
        (message(b"a", 1), {}, Code.INTERNAL, "no grpc-encoding"),
        (message(b"a", 1), {"grpc_encoding": "zstd"}, Code.UNIMPLEMENTED, "gzip"),
        (message(b"not gzip", 1), {"grpc_encoding": "gzip"}, Code.INTERNAL, "not valid gzip"),
        (message(gzip.compress(b"a", mtime=0)[:-1], 1), {"grpc_encoding": "gzip"}, Code.INTERNAL, "one complete"),
        (message(gzip.compress(b"a", mtime=0) * 2, 1), {"grpc_encoding": "gzip"}, Code.INTERNAL, "one complete"),
        (message(b"a"), {"grpc_timeout": "soon"}, Code.INTERNAL, "grpc-timeout"),
    ],
)
async def test_malformed_call_is_rejected_before_it_starts(body: bytes, headers: dict, code: Code, text: str) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete(UNARY, body, **headers)
        assert (response.code, response.outcome) == (code, "not_applied")
        assert text in response.text
        assert (server.calls, server.rejected_calls) == ([], {"malformed": 1})


async def test_unknown_method_is_unimplemented_and_its_stream_is_closed() -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete("/test.Test/Missing", end=False)
        assert (response.code, response.text) == (Code.UNIMPLEMENTED, "oarlock: unknown method /test.Test/Missing")
        assert response.reset == ErrorCode.NO_ERROR


@pytest.mark.parametrize(
    "headers", [{"method": "GET"}, {"content_type": "application/json"}, {"content_type": "application/grpc-web"}]
)
async def test_grpc_method_rejects_a_request_that_is_not_grpc(headers: dict) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete(UNARY, message(b""), **headers)
        problem = json.loads(response.body)
        assert (response.fields[b":status"], problem["code"]) == (b"415", "not_grpc")
        assert "application/grpc" in problem["detail"]
        head = await client.complete(UNARY, method="HEAD")
        assert (head.fields[b":status"], head.body, head.reset) == (b"415", b"", None)
        assert not server.calls


@pytest.mark.parametrize("code", [Code.DEADLINE_EXCEEDED, Code.CANCELED])
async def test_codes_that_make_clients_repeat_a_write_are_never_sent(code: Code) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, message(b""))
        (await server.started()).call.finish(RpcError(code, "late"))
        assert (await client.closed(response)).code is Code.UNAVAILABLE


@pytest.mark.parametrize(("text", "sent"), [(" 100%\r\n\0é ", " 100%\r\n\0é "), ("€" * 100_000, "€" * 682)], ids=len)
async def test_status_message_is_escaped_and_limited(text: str, sent: str) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, message(b""))
        (await server.started()).call.finish(RpcError(Code.ABORTED, text, ((b"extra", b"1"),)))
        await client.closed(response)
        assert (response.code, response.text, response.fields[b"extra"]) == (Code.ABORTED, sent, b"1")


@pytest.mark.parametrize("disconnect", [False, True])
async def test_canceled_call_notifies_its_listener_once_and_ignores_output(disconnect: bool) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(DUPLEX, end=False)
        recorded = await server.started()
        if disconnect:
            client.socket.close()
        else:
            client.h2.reset_stream(response.stream)
            await client.write()
        await until(lambda: recorded.call.ended)
        recorded.call.send(b"x")
        recorded.call.reply(b"x")
        recorded.call.finish()
    assert recorded.events == ["cancel"]


async def test_call_that_is_canceled_in_the_same_packet_never_starts() -> None:
    async with serving() as server, connect(server.port) as client:
        request = headers_frame(1, DUPLEX) + frame(DATA, END_STREAM, 1, message(b""))
        await client.write(request + frame(RST_STREAM, 0, 1, bytes(4)))
        await client.synchronize()
        assert not server.calls


async def test_stream_delivers_its_requests_in_order_across_frames() -> None:
    async with serving() as server, connect(server.port) as client:
        body = message(b"a") + message(gzip.compress(b"b" * 99), 1) + message(b"") + message(b"c" * 40_000)
        response = await client.call(DUPLEX, body, grpc_encoding="gzip")
        recorded = await server.started()
        await until(lambda: recorded.events)
        assert (recorded.requests, recorded.events) == ([b"a", b"b" * 99, b"", b"c" * 40_000], ["end"])
        recorded.call.send(b"1")
        recorded.call.reply(b"2")
        await client.closed(response)
        assert (response.code, response.body) == (Code.OK, message(b"1") + message(b"2"))


async def test_stream_that_ends_within_a_request_fails() -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.complete(DUPLEX, message(b"a") + message(b"b")[:3])
        assert (response.code, response.outcome) == (Code.INTERNAL, "unknown")
        assert (server.calls[0].requests, server.calls[0].events) == ([b"a"], ["cancel"])


async def test_paused_streams_hold_back_their_client_but_not_its_other_calls() -> None:
    async with serving() as server, connect(server.port) as client:
        responses = [await client.call(DUPLEX, end=False) for _ in range(5)]
        await server.started(5)
        for recorded, response in zip(server.calls, responses, strict=True):
            recorded.call.pause_requests()
            await client.send(response, message(bytes(10_000)) * 300, end=True)
        await client.synchronize()
        assert server.counts.reading_bytes == 5 * STREAM_WINDOW_BYTES
        assert (await client.complete(ECHO, message(b"x"))).code is Code.OK
        server.sweep(0, 1000)
        for recorded in server.calls:
            recorded.call.resume_requests()
            assert (recorded.requests, recorded.events) == ([], [])
        await client.synchronize()
        assert [(len(recorded.requests), recorded.events) for recorded in server.calls] == [(300, ["end"])] * 5


async def test_sender_is_notified_when_its_stream_has_room_again() -> None:
    async with serving() as server, connect(server.port, window=0) as client:
        response = await client.call(RESPONSES, message(b""))
        recorded = await server.started()
        recorded.call.send(bytes(MAX_BACKLOG_BYTES))
        assert not recorded.call.is_writable
        await client.synchronize()
        assert recorded.events == []
        await client.open_window(response)
        await client.synchronize()
        assert (recorded.events, recorded.call.is_writable) == (["writable"], True)


async def test_status_that_waits_for_the_window_is_not_replaced_by_the_reset() -> None:
    async with serving() as server, connect(server.port, window=len(message(b"x"))) as client:
        response = await client.call(DUPLEX, end=False)
        call = (await server.started()).call
        call.send(b"x")
        await client.synchronize()
        call.finish(RpcError(Code.ABORTED, "done"))
        await client.synchronize()
        assert not response.closed
        await client.open_window(response)
        await client.closed(response)
        assert (response.code, response.reset) == (Code.ABORTED, ErrorCode.NO_ERROR)


@pytest.mark.parametrize(
    ("parts", "code"),
    [([b"ab", b"", b"cd"], Code.OK), ([b"ab"], Code.UNAVAILABLE), ([b"ab", b"cde"], Code.UNAVAILABLE)],
)
async def test_response_in_parts_succeeds_only_with_the_announced_size(parts: list[bytes], code: Code) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(UNARY, message(b""))
        call = (await server.started()).call
        call.begin_response(4)
        for part in parts:
            call.send_part(part)
        call.finish()
        await client.closed(response)
        assert (response.code, response.body == message(b"abcd")) == (code, code is Code.OK)


async def test_exception_in_a_method_fails_only_its_call() -> None:
    def broken(call: Call, request: bytes) -> None:
        raise ValueError

    async with serving(methods=[Method("/t/Broken", False, False, broken)]) as server, connect(server.port) as client:
        response = await client.complete("/t/Broken", message(b""))
        assert (response.code, response.outcome) == (Code.INTERNAL, "unknown")
        assert (await client.complete(ECHO, message(b""))).code is Code.OK
