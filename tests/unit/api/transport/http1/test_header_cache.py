"""A request with a known head passes the parser by, and nobody can tell."""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio
from tests.support.in_process_member import RunningMember, running_member
from tests.unit.api.http.support import Port
from tests.unit.api.support import issued

from oarlock.api.client_port import ClientApp
from oarlock.api.counters import HttpCounts
from oarlock.api.http.fast_path import FastRequest
from oarlock.api.transport.http1.connection import MAX_CACHE_MISSES
from oarlock.api.transport.http1.response_writer import MAX_BATCHED_BODY_BYTES
from oarlock.runtime.sharing.usage import RequestUsage

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        yield running


class Client:
    """One connection to a port, with a count of what its parser was given."""

    def __init__(self, port: Port) -> None:
        self._port, self.parsed = port, 0
        self.protocol, self.transport = port.connect()
        parse = self.protocol._parse

        def counting(data: bytes) -> None:
            self.parsed += 1
            parse(data)

        self.protocol._parse = counting  # type: ignore[method-assign]

    async def ask(self, *pieces: bytes) -> bytes:
        before = len(self.transport.written)
        for piece in pieces:
            self.protocol.data_received(piece)
        async with asyncio.timeout(10):
            while len(self.transport.written) == before:  # noqa: ASYNC110  # the transport tells nobody
                await asyncio.sleep(0.001)
        await self._port.settle()
        return self.transport.written[before:]


def port_of(member: RunningMember) -> Port:
    port = Port()
    port.app = ClientApp(member.node, member.limits, HttpCounts())  # type: ignore[method-assign, assignment]
    return port


def put(key: str, value: bytes, headers: str = "") -> bytes:
    return f"PUT /v1/kv/{key} HTTP/1.1\r\nHost: x\r\n{headers}Content-Length: {len(value)}\r\n\r\n".encode() + value


def get(key: str) -> bytes:
    return f"GET /v1/kv/{key} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


async def test_requests_that_differ_only_in_key_and_value_skip_the_parser(member: RunningMember) -> None:
    port = port_of(member)
    first, second = Client(port), Client(port)
    assert b" 201 " in await first.ask(put("a", b"1"))
    assert b" 200 " in await first.ask(put("a", b"of another length"))
    assert (await first.ask(get("a"))).endswith(b"\r\n\r\nof another length")
    assert (await first.ask(get("a"))).endswith(b"\r\n\r\nof another length")
    assert b" 404 " in await first.ask(get("b"))
    assert first.parsed == 2
    assert b" 201 " in await second.ask(put("b", b""))
    assert b'"key":"c"' in await second.ask(put("c", b""))
    assert second.parsed == 1, "the first of a connection is parsed, whatever others have sent"


@pytest.mark.parametrize(
    "pieces",
    [
        [put("a", b"v", "If-None-Match: *\r\n")],
        [put("a?ttl_seconds=x", b"v")],
        [put("%61", b"v")],
        [put("a", b"v")[:30], put("a", b"v")[30:]],
        [b"\r\n" + put("a", b"v")],
        [b"GET /v1/kv/a HTTP/1.0\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"],
        [b"PUT /v1/leases/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"],
        [b"POST /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"],
        [b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\nv"],
        [b"PUT /v1/kv/a HTTP/1.1\r\nHost: x\r\nHost: x\r\nContent-Length: 1\r\n\r\nv"],
    ],
)
async def test_request_that_does_not_match_the_cache_is_parsed_normally(
    member: RunningMember, pieces: list[bytes]
) -> None:
    """And says what it says to a client that has sent nothing before."""
    port = port_of(member)
    known = Client(port)
    await known.ask(put("a", b"v"))
    await known.ask(put("a", b"v"))
    assert known.parsed == 1
    response = await known.ask(*pieces)
    assert known.parsed > 1
    numbers = re.compile(rb"[0-9a-f]*[0-9][0-9a-f]*")
    assert numbers.sub(b"", response) == numbers.sub(b"", await Client(port_of(member)).ask(*pieces))


async def test_cache_distinguishes_keepalive_from_a_similar_lease_path(member: RunningMember) -> None:
    """A keepalive is served directly, and what has the same lines beside it is no keepalive."""
    client = Client(port_of(member))
    ask = "POST /v1/leases/12/{} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n"
    for _ in range(2):
        assert b'"lease_not_found"' in await client.ask(ask.format("keepalive").encode())
        assert b'"no_such_route"' in await client.ask(ask.format("keep").encode())


async def test_connection_close_header_is_honored_on_each_connection(member: RunningMember) -> None:
    port, last = port_of(member), "Connection: close\r\n"
    closing, staying = Client(port), Client(port)
    assert b"connection: close" in await closing.ask(put("a", b"v", last))
    await staying.ask(put("a", b"v"))
    assert b"connection: close" in await staying.ask(put("a", b"v", last))
    assert staying.transport.closed


async def test_cached_request_gets_the_current_date_header(member: RunningMember) -> None:
    port = port_of(member)
    client = Client(port)
    await client.ask(put("a", b"v"))
    port.state.default_headers = [(b"date", b"tomorrow")]
    assert b"date: tomorrow" in await client.ask(put("a", b"v"))
    assert client.parsed == 1


async def test_two_requests_in_one_read_go_through_the_parser(member: RunningMember) -> None:
    client = Client(port_of(member))
    await client.ask(put("a", b"v"))
    client.protocol.data_received(put("a", b"v") + put("b", b"w"))
    async with asyncio.timeout(10):
        while client.transport.written.count(b"HTTP/1.1 ") < 3:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
    assert client.parsed == 2


async def test_cache_is_disabled_if_the_headers_change_with_every_request(member: RunningMember) -> None:
    port = port_of(member)
    client = Client(port)
    for number in range(MAX_CACHE_MISSES + 2):
        assert b" 20" in await client.ask(put("a", b"v", f"Idempotency-Key: {number}\r\n"))
    assert not client.protocol.header_cache._scopes
    assert client.protocol.cache_misses == MAX_CACHE_MISSES


async def test_late_result_after_a_timeout_sends_no_second_response(member: RunningMember) -> None:
    """The timeout of one request, and its result a moment later."""
    statuses: list[int] = []

    def respond(status: int, *_: Any) -> bool:
        statuses.append(status)
        return True

    waiter = FastRequest(ClientApp(member.node, member.limits, HttpCounts())._raw_app, respond, RequestUsage())
    waiter.cancel()
    waiter.set_exception(RuntimeError())
    assert statuses == [504]


async def test_cached_request_in_flight_handles_shutdown_and_disconnect(member: RunningMember) -> None:
    """While a request with a known head is under way: it counts as one."""
    port = port_of(member)
    closing, leaving = clients = [Client(port), Client(port)]
    for client in clients:
        await client.ask(put("a", b"v"))
    for client in clients:
        client.protocol.data_received(put("a", b"v"))
        assert client.parsed == 1
        assert client.protocol not in client.protocol.idle_connections
    closing.protocol.shutdown()
    leaving.protocol.connection_lost(None)
    assert not closing.transport.closed, "the request is answered first"
    async with asyncio.timeout(10):
        while not closing.transport.closed:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
    assert [client.transport.written.count(b"HTTP/1.1 ") for client in clients] == [2, 1]


async def test_cached_request_is_authenticated_every_time(member: RunningMember) -> None:
    """With the same lines as before, whatever has become of the token meanwhile."""
    await member.peer.post("/admin/access", json={"enabled": True})
    token = await issued(member, "web", write=["web/"])
    lines, client = f"Authorization: Bearer {token}\r\n", Client(port_of(member))
    assert b" 201 " in await client.ask(put("web/a", b"", lines))
    assert b'"forbidden"' in await client.ask(put("a", b"", lines))
    assert b'"forbidden"' in await client.ask(put("a", b"", lines))
    assert client.parsed == 1
    await member.peer.delete("/admin/tokens/web")
    assert b'"unauthenticated"' in await client.ask(put("web/a", b"", lines))
    assert client.parsed == 2, "it may be known in a moment: somebody has to wait for that"
    token = await issued(member, "other", write=["web/"])
    lines = f"Authorization: Bearer {token}\r\n"
    for _ in range(2):
        assert b'"forbidden"' in await client.ask(put("a", b"", lines))
    await member.peer.post("/admin/access", json={"enabled": False})
    assert b"HTTP/1.1 20" in await client.ask(put("a", b"", lines)), (
        "the cached headers must not keep the earlier caller"
    )


async def test_batched_response_handles_disconnect_half_close_and_pipelining(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.unit.api.http.support.LIMITS", member.limits)  # for more than two connections
    port = port_of(member)
    leaving, closing, piping, large = clients = [Client(port) for _ in range(4)]
    values = {"first": b"<1>", "second": b"<2>", "large": b"x" * (MAX_BATCHED_BODY_BYTES + 1)}
    for key, value in values.items():
        await leaving.ask(put(key, value))
    for client in clients:
        await client.ask(get("first"))
        client.transport.written = b""
    burst = leaving.protocol.response_batch
    flush, due = burst._flush, asyncio.Event()
    burst._flush = due.set
    for client in clients:
        client.protocol.data_received(get("large" if client is large else "first"))
    await asyncio.wait_for(due.wait(), 10)
    assert [client for client in clients if client.transport.written] == [large]

    leaving.protocol.connection_lost(None)
    assert closing.protocol.eof_received()
    piping.protocol.data_received(get("second"))
    await member.node.read()
    assert not piping.transport.written, "the second answer must not overtake the first"
    flush()
    assert not leaving.transport.written
    assert closing.transport.written.endswith(b"connection: close\r\n\r\n<1>")
    assert closing.transport.closed
    await piping.ask()
    assert re.findall(rb"<\d>", piping.transport.written) == [b"<1>", b"<2>"]
