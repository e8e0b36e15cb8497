"""Rule 53 (fair sharing): one admission for the large requests of gRPC, of HTTP/2 and of HTTP/1.1."""

import asyncio
import gzip
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import ngh2
import pytest
from tests.support.grpc_server import ECHO, serving, until
from tests.support.raw_http2 import DATA, Client, Response, connect, frame, message

from oarlock.api.http.asgi import reject_body, respond, usage_of
from oarlock.api.http.errors import BodyRejected
from oarlock.api.http.request_body import read_body
from oarlock.api.rpc import Call, Code, Method
from oarlock.api.transport.http2 import upload_credit
from oarlock.runtime.errors import no_leader, stopping
from oarlock.runtime.sharing import uploads
from oarlock.runtime.sharing.memory import MIN_BUDGET_BYTES, REQUEST_COPIES
from oarlock.service.long_operations import Disconnected

MIB = 1 << 20
BUDGET = MIN_BUDGET_BYTES
SHARE = 2  # One connection may have this many requests of 1 MiB in progress.
PUT = "/test.Test/Put"


class Store:
    """Serves puts through one protocol. Like a member, it holds the memory of a put until that has finished."""

    def __init__(self, protocol: str) -> None:
        self.protocol, self.started, self.peak_bytes = protocol, [], 0
        self.finishing, self.tasks = asyncio.Event(), set()
        self.method = Method(PUT, False, False, self._start, lambda metadata, _: metadata.get(b"token", b"").decode())

    def _start(self, call: Call, request: bytes) -> None:
        async def finish() -> None:
            await self._work(call.account)
            call.account.add(-REQUEST_COPIES * len(request))
            call.reply(b"")

        call.account.add(REQUEST_COPIES * len(request))
        self.tasks.add(asyncio.create_task(finish()))

    async def app(self, scope, receive, send) -> None:
        usage, token = usage_of(scope), dict(scope["headers"]).get(b"token", b"").decode()
        try:
            await read_body(scope, receive, MIB, usage, self.server.counts, token)
            await self._work(usage.account)
            await respond(send, 200, [], b"")
        except BodyRejected as error:
            await reject_body(scope, receive, send, error, [])
        except Disconnected:
            pass
        finally:
            usage.release()

    async def _work(self, account) -> None:
        self.started.append(account.caller.name)
        self.peak_bytes = max(self.peak_bytes, account.budget.used_bytes)
        await self.finishing.wait()

    async def put(self, client: Client, size: int = MIB, *, missing: int = 0, **headers: str) -> Response:
        if self.protocol == "grpc":
            return await client.call(PUT, message(bytes(size))[: -missing or None], end=not missing, **headers)
        body = bytes(size - missing)
        return await client.request("PUT", "/", body, end=not missing, content_length=str(size), **headers)

    @property
    def waiting(self) -> int:
        return sum(map(len, self.server.memory.waiting.values()))

    async def finish(self, client: Client, responses: list[Response]) -> set[str]:
        self.finishing.set()
        await client.until(lambda: all(response.closed for response in responses))
        return set(map(result, responses))


def result(response: Response) -> str:
    if response.status == 200 and response.code in (None, Code.OK):
        return "ok"
    assert b"not_applied" in response.body or response.outcome == "not_applied"
    return "overloaded" if response.status == 429 or response.code is Code.RESOURCE_EXHAUSTED else "not applied"


async def exchange_until(client: Client, condition) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await client.synchronize()


@asynccontextmanager
async def running(protocol: str) -> AsyncIterator[Store]:
    store = Store(protocol)
    async with serving(methods=[store.method], app=store.app, memory_bytes=BUDGET) as store.server:
        try:
            yield store
        finally:
            store.finishing.set()
            await asyncio.gather(*store.tasks)


@pytest.fixture(autouse=True)
def timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "TURN_SECONDS", 600)
    monkeypatch.setattr(uploads, "STALL_SECONDS", 600)
    monkeypatch.setattr(upload_credit, "PING_SECONDS", 0.005)


@pytest.fixture(params=["grpc", "http"])
async def store(request) -> AsyncIterator[Store]:
    async with running(request.param) as store:
        yield store


@pytest.fixture
async def client(store: Store) -> AsyncIterator[Client]:
    async with connect(store.server.port) as client:
        yield client


async def burst(store: Store, client: Client, count: int, *, missing: int = 0, **headers: str) -> list[Response]:
    """Fills the connection's share and narrows its windows, and then sends the remaining puts."""
    responses = [await store.put(client, missing=missing, **headers) for _ in range(SHARE + 1)]
    await exchange_until(client, lambda: store.waiting)
    await client.synchronize()
    responses += [await store.put(client, missing=missing, **headers) for _ in range(count - SHARE - 1)]
    await client.synchronize()
    return responses


async def test_a_large_request_needs_no_further_credit_before_or_after_a_burst(store: Store, client: Client) -> None:
    for _ in range(2):
        response = await store.put(client)
        assert client.h2.queued_body_size() == 0
        assert await store.finish(client, [response]) == {"ok"}
        store.finishing.clear()
        assert await store.finish(client, await burst(store, client, 5)) == {"ok"}
        store.server.sweep(0)
        await client.synchronize()


async def test_one_of_many_connections_gets_wide_windows_with_its_first_upload(store: Store, client: Client) -> None:
    port = store.server.port
    async with connect(port), connect(port), connect(port) as late:
        for needs_credit in (True, False):
            response = await store.put(late)
            assert bool(late.h2.queued_body_size()) == needs_credit
            assert await store.finish(late, [response]) == {"ok"}


@pytest.mark.parametrize(("count", "size"), [(60, MIB), (120, 300_000)])
async def test_a_burst_that_exceeds_the_budget_completes(store: Store, client: Client, count: int, size: int) -> None:
    responses = await burst(store, client, SHARE + 1) + [await store.put(client, size) for _ in range(count)]
    await client.synchronize()
    assert await store.finish(client, responses) == {"ok"}
    assert store.peak_bytes < BUDGET


async def test_a_waiting_burst_stays_with_its_client_and_delays_nobody(store: Store, client: Client) -> None:
    await burst(store, client, 40, token="noisy")
    assert client.h2.queued_body_size() > 34 * MIB
    assert (await client.complete(ECHO, message(b"small"))).code is Code.OK
    async with connect(store.server.port) as other:
        await store.put(other, token="noisy")
        await exchange_until(other, lambda: len(store.started) == SHARE + 1)
    await store.put(client, token="quiet")
    await exchange_until(client, lambda: "quiet" in store.started)
    assert store.server.memory.callers["noisy"].used_bytes > SHARE * REQUEST_COPIES * MIB
    assert store.started == ["noisy"] * (SHARE + 1) + ["quiet"]


async def test_a_request_that_is_canceled_while_it_waits_never_starts(store: Store, client: Client) -> None:
    *others, canceled, last = await burst(store, client, SHARE + 3)
    await exchange_until(client, lambda: store.waiting == 3)
    client.h2.reset_stream(canceled.stream)
    await exchange_until(client, lambda: store.waiting == 2)
    store.server.sweep(0, 100, 200)  # The time limit for a body does not apply, because the member causes the delay.
    assert await store.finish(client, [*others, last]) == {"ok"}
    assert len(store.started) == SHARE + 2


async def test_a_peer_that_couples_its_streams_gets_credit_and_rejections(store: Store, client: Client) -> None:
    responses = await burst(store, client, 40, missing=1)  # The admitted requests stall, but pings are acknowledged.
    await exchange_until(client, lambda: not client.h2.queued_body_size())
    assert store.server.memory.used_bytes < 0.7 * BUDGET
    assert not any(response.code for response in responses)
    quiet = await store.put(client, token="quiet")
    await exchange_until(client, lambda: store.started == ["quiet"])
    for response in responses:
        await client.send(response, b"\0", end=True)
    assert (await store.finish(client, [quiet, *responses]), result(quiet)) == ({"ok", "overloaded"}, "ok")
    assert len(store.started) == 1 + [*map(result, responses)].count("ok")


async def test_a_client_that_pauses_is_not_taken_for_such_a_peer(store: Store, client: Client) -> None:
    responses = await burst(store, client, 50)
    store.finishing.set()
    await asyncio.sleep(20 * upload_credit.PING_SECONDS)
    assert await store.finish(client, responses) == {"ok"}
    assert client.pings_received


async def test_a_proxy_gets_credit_for_one_upload_even_if_none_is_admitted(store: Store, client: Client) -> None:
    client.h2.update_settings({ngh2.Setting.MAX_CONCURRENT_STREAMS: 100})
    await burst(store, client, SHARE + 2)
    await exchange_until(client, lambda: not client.h2.queued_body_size())
    assert len(store.started) == SHARE


@pytest.mark.parametrize("missing", [MIB - 10, 0], ids=["stalled senders", "long calls"])
@pytest.mark.parametrize("token", ["slow{}", "quiet"])
async def test_a_request_waits_only_for_a_turn(
    store: Store, client: Client, missing: int, token: str, monkeypatch
) -> None:
    monkeypatch.setattr(uploads, "TURN_SECONDS", 0.05)
    for number in range(6):
        await store.put(client, missing=missing, token=token.format(number))
    await store.put(client, token="quiet")
    await exchange_until(client, lambda: len(store.started) == (1 if missing else 7))


async def test_a_request_waits_only_while_its_callers_uploads_move(store: Store, client: Client, monkeypatch) -> None:
    *admitted, waiting = await burst(store, client, SHARE + 1)
    monkeypatch.setattr(uploads, "STALL_SECONDS", 0)
    assert result(await client.closed(waiting)) == "overloaded"
    assert await store.finish(client, admitted) == {"ok"}


async def test_a_wait_for_free_memory_ends_while_other_uploads_continue(
    store: Store, client: Client, monkeypatch
) -> None:
    monkeypatch.setattr(uploads, "TURN_SECONDS", 600)
    await store.put(client, token="other")
    await exchange_until(client, lambda: store.started)
    store.server.memory.wait_seconds = 0.02
    readers = store.server.memory.account("readers")
    readers.add(BUDGET - 5 * MIB)
    assert result(await client.closed(await store.put(client))) == "overloaded"
    readers.add(-readers.used_bytes)


async def test_only_a_request_without_progress_times_out(store: Store, client: Client) -> None:
    step = uploads.PROGRESS_BYTES

    async def send_slowly(response: Response, size: int, first_second: int) -> None:
        for number in range(1, 5):
            await client.send(response, bytes(size), end=number == 4)
            await client.synchronize()
            store.server.sweep(first_second + 20 * number)

    steady, queued, stalled = [await store.put(client, 4 * step, missing=4 * step) for _ in range(3)]
    await exchange_until(client, lambda: store.server.memory.turn_bytes == 3 * REQUEST_COPIES * 4 * step)
    await send_slowly(steady, step, 0)
    await send_slowly(queued, step, 80)
    later = await store.put(client, 4 * step, missing=4 * step)
    await exchange_until(client, lambda: store.server.memory.turn_bytes == 4 * REQUEST_COPIES * 4 * step)
    await send_slowly(later, step, 160)
    assert await store.finish(client, [steady, queued, later]) == {"ok"}
    assert result(stalled) == "not applied"


async def test_a_compressed_request_waits_with_its_real_size() -> None:
    body = message(gzip.compress(bytes(MIB)), compressed=1)
    async with running("grpc") as store, connect(store.server.port) as client:
        responses = [await client.call(PUT, body, grpc_encoding="gzip") for _ in range(20)]
        await exchange_until(client, lambda: store.waiting == 20 - SHARE)
        assert await store.finish(client, responses) == {"ok"}


async def test_a_body_without_a_length_stays_bounded_while_its_rejection_cannot_be_sent(monkeypatch) -> None:
    async with running("http") as store, connect(store.server.port) as client:
        monkeypatch.setitem(globals(), "reject_body", lambda *_: store.finishing.wait())
        response = await client.request("PUT", "/", bytes(10 * MIB))
        await exchange_until(client, lambda: not client.h2.queued_body_size())
        assert len(store.server.connections[0]._calls[response.stream]._body) <= store.server.memory.used_bytes


async def test_the_windows_of_httpx_never_shrink() -> None:
    async with running("http") as store, connect(store.server.port) as client:
        client.h2.update_settings({ngh2.Setting.MAX_CONCURRENT_STREAMS: 100, ngh2.Setting.MAX_HEADER_LIST_SIZE: 65536})
        await burst(store, client, SHARE + 2)
        assert client.h2.remote_settings[ngh2.Setting.INITIAL_WINDOW_SIZE] > MIB


async def test_a_frame_may_follow_the_acknowledgment_of_a_narrower_window(store: Store, client: Client) -> None:
    """Go's net/http sends such frames."""
    for _ in range(SHARE):
        await store.put(client)
    await client.synchronize()
    waiting = await store.put(client, missing=MIB // 2)
    await exchange_until(client, lambda: client.h2.remote_settings[ngh2.Setting.INITIAL_WINDOW_SIZE] < MIB)
    await client.write(frame(DATA, 0, waiting.stream, bytes(16384)))
    await client.synchronize()
    assert (client.goaways, waiting.closed) == ([], False)


async def test_a_window_may_narrow_while_its_update_is_unsent(store: Store, client: Client) -> None:
    for _ in range(SHARE):
        await store.put(client)
    await client.synchronize()
    (connection,) = store.server.connections
    connection.output.stalled_since = 0.0
    body = message(bytes(3 * MIB // 2))
    waiting = await client.call(PUT, body[:-1], end=False)
    await until(lambda: store.server.memory.waiting_upload_bytes == len(body) - 1)
    client.h2.receive_data(connection.session.take_output(15))  # Only the SETTINGS frame gets through.
    await client.write()
    await until(lambda: not connection.session.is_changing_window)
    connection.output.stalled_since = None
    await client.send(waiting, body[-1:], end=True)
    assert await store.finish(client, [waiting]) == {"ok"}


@pytest.mark.parametrize("outage", [no_leader, stopping])
async def test_an_outage_ends_the_wait(store: Store, client: Client, outage) -> None:
    responses = await burst(store, client, SHARE + 3)
    store.server.memory.outage = outage
    await client.until(lambda: all(response.closed for response in responses[SHARE:]))
    assert {response.code or response.status for response in responses[SHARE:]} <= {Code.UNAVAILABLE, 503}
    assert (await store.finish(client, responses), len(store.started)) == ({"ok", "not applied"}, SHARE)


@asynccontextmanager
async def http1_put(store: Store, framing: bytes) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    reader, writer = await asyncio.open_connection("127.0.0.1", store.server.port)
    try:
        writer.write(b"PUT / HTTP/1.1\r\nhost: test\r\n%s\r\n\r\n" % framing)
        yield reader, writer
    finally:
        writer.transport.abort()


@pytest.mark.parametrize("chunked", [False, True])
async def test_a_burst_of_http_1_requests_waits(chunked: bool) -> None:
    async def put() -> bytes:
        framing = b"transfer-encoding: chunked" if chunked else b"content-length: %d" % MIB
        async with http1_put(store, framing) as (reader, writer):
            writer.write(b"%x\r\n%s\r\n0\r\n\r\n" % (MIB, bytes(MIB)) if chunked else bytes(MIB))
            return await reader.readline()

    async with running("http") as store:
        puts = asyncio.gather(*(put() for _ in range(35)))
        await until(lambda: store.waiting + len(store.started) == 35)
        store.server.sweep(100)
        store.finishing.set()
        assert (set(await puts), store.peak_bytes < BUDGET) == ({b"HTTP/1.1 200 OK\r\n"}, True)


async def test_an_http_1_request_stops_waiting_when_its_client_leaves() -> None:
    async with running("http") as store, connect(store.server.port) as first, connect(store.server.port) as second:
        await burst(store, first, SHARE + 1)
        await store.put(second)
        await exchange_until(second, lambda: len(store.started) == SHARE + 1)
        async with http1_put(store, b"content-length: 20000") as (reader, writer):
            writer.write(bytes(20_000))
            writer.write_eof()
            assert b" 429 " in await reader.readline()


@pytest.mark.parametrize(("step", "rejected"), [(uploads.PROGRESS_BYTES, {}), (1, {"slow_body": 1})])
async def test_progress_restarts_the_time_limit_in_http_1(step: int, rejected: dict[str, int]) -> None:
    async with running("http") as store, http1_put(store, b"content-length: %d" % MIB) as (_, writer):
        await until(lambda: store.server.memory.turn_bytes)
        store.server.connections[0].body_since -= 100
        writer.write(bytes(step))
        await until(lambda: store.server.counts.reading_bytes == step)
        store.server.sweep(0)
        assert store.server.rejected_connections == rejected
