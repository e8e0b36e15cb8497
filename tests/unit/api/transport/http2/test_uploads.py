"""Rule 53 (fair sharing): large requests wait at their client until the member has memory for them."""

import asyncio

import pytest
from tests.support.grpc_server import ECHO, UNARY, serving, until
from tests.support.raw_http2 import connect, message

from oarlock.api.rpc import Call, Code, Method
from oarlock.runtime.sharing import uploads

MIB = 1 << 20
BUDGET = 8 * MIB
LARGE = message(bytes(MIB // 4))


@pytest.fixture(autouse=True)
def long_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "TURN_SECONDS", 600)


@pytest.mark.parametrize("size", [MIB // 4, 20_000])
async def test_interleaved_requests_that_exceed_the_budget_all_complete(size: int) -> None:
    used = []

    def start(call: Call, request: bytes) -> None:
        used.append(call.account.budget.used_bytes)
        call.reply(b"%d" % len(request))

    methods, count = [Method("/t/M", False, False, start)], min(BUDGET // size, 200)
    async with serving(methods=methods, memory_bytes=BUDGET) as server, connect(server.port) as client:
        responses = [await client.call("/t/M", end=False) for _ in range(count)]
        for response in responses:  # No request is complete before all of them have sent what they may.
            await client.send(response, message(bytes(size))[:-1])
        await client.synchronize()
        for response in responses:
            await client.send(response, b"\0", end=True)
        await client.until(lambda: all(response.closed for response in responses))
        assert [bytes(response.body) for response in responses] == [message(b"%d" % size)] * count
        assert (max(used) < BUDGET, server.memory.upload_bytes) == (True, 0)


async def test_a_waiting_burst_delays_neither_small_calls_nor_other_connections() -> None:
    async with serving(memory_bytes=BUDGET) as server, connect(server.port) as noisy, connect(server.port) as quiet:
        for _ in range(40):
            await noisy.call(UNARY, LARGE)
        await noisy.synchronize()
        assert (len(server.calls), server.rejected_calls) == (2, {})
        assert noisy.h2.queued_body_size() > 8 * MIB
        assert (await noisy.complete(ECHO, message(b"small"))).code is Code.OK
        assert (await quiet.complete(ECHO, LARGE)).body == LARGE


async def test_a_request_that_ends_while_it_waits_never_starts() -> None:
    async with serving(memory_bytes=BUDGET) as server, connect(server.port) as client:
        for _ in range(2):
            await client.call(UNARY, LARGE)
        canceled, expired = await client.call(UNARY, LARGE), await client.call(UNARY, LARGE, grpc_timeout="50S")
        last = await client.call(ECHO, LARGE)
        await client.synchronize()
        client.h2.reset_stream(canceled.stream)
        await client.synchronize()
        server.sweep(0, 51)  # The time limit for a body does not apply, because the member causes the delay.
        assert ((await client.closed(expired)).code, expired.outcome) == (Code.UNAVAILABLE, "not_applied")
        server.calls[0].call.reply(b"")
        assert (await client.closed(last)).code is Code.OK
        assert (len(server.calls), server.rejected_calls) == (2, {"deadline": 1})
    await until(lambda: not server.memory.waiting)
    assert server.memory.upload_bytes == 0


@pytest.mark.parametrize("body", [LARGE[:10], LARGE], ids=["stalled sender", "long call"])
async def test_a_request_keeps_others_waiting_only_for_its_turn(body: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "TURN_SECONDS", 0.05)
    async with serving(memory_bytes=BUDGET) as server, connect(server.port) as client:
        started_at = asyncio.get_running_loop().time()
        for _ in range(2):
            await client.call(UNARY, body, end=body == LARGE)
        assert (await client.complete(ECHO, LARGE)).code is Code.OK
        assert asyncio.get_running_loop().time() - started_at > 0.045


async def test_waiting_requests_are_refused_before_they_take_the_memory_that_a_turn_needs() -> None:
    async with serving(memory_bytes=BUDGET) as server, connect(server.port) as client:
        responses = [await client.call(UNARY, LARGE) for _ in range(600)]
        await client.synchronize()
        assert server.memory.used_bytes < 0.7 * BUDGET
        assert (responses[-1].code, responses[-1].outcome) == (Code.RESOURCE_EXHAUSTED, "not_applied")
        server.calls[0].call.reply(b"")
        await client.until(lambda: responses[0].closed)
        await until(lambda: server.memory.upload_bytes == MIB // 4)
        await client.synchronize()
        assert len(server.calls) == 3
        server.connections[0].output.abort()
        await until(lambda: not server.memory.used_bytes and not server.counts.grpc_transport.streams)
