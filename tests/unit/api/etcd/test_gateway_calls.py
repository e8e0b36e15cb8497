"""Checks the gateway's implementation of `Call` over real connections. Each test acts as the procedure."""

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest
from tests.support.waiting import async_wait_until

from oarlock.api.counters import HttpCounts
from oarlock.api.etcd.gateway import responder
from oarlock.api.etcd.gateway.app import Gateway
from oarlock.api.etcd.gateway.routes import ROUTES
from oarlock.api.http.asgi import ACCOUNT
from oarlock.api.limits import Limits
from oarlock.api.rpc import Call, Code, Method, RpcError
from oarlock.api.server import Servers, bind
from oarlock.etcd_messages import POOL
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.memory import MIN_GRANTS, Grant, MemoryBudget
from oarlock.runtime.sharing.scheduler import STEP_SECONDS, Scheduler

pytestmark = pytest.mark.timeout(60)

LIMITS = Limits(max_body_bytes=30_000, body_seconds=1.0)
UNAVAILABLE = RpcError(Code.UNAVAILABLE, "etcdserver: no leader", ((b"oarlock-outcome", b"not_applied"),))
KEYS = pb.RangeResponse(kvs=[{"key": b"k", "value": bytes(1000)}] * 50).SerializeToString()
EVENTS = pb.WatchResponse(events=[{"kv": {"key": b"k", "value": bytes(1000)}}] * 50).SerializeToString()


class Procedure:
    """Records the events of a call."""

    def __init__(self, call: Call) -> None:
        self.call, call.listener = call, self
        self.events: asyncio.Queue[bytes | str] = asyncio.Queue()

    def on_request(self, message: bytes) -> None:
        self.events.put_nowait(message)

    def on_requests_end(self) -> None:
        self.events.put_nowait("end")

    def on_writable(self) -> None:
        self.events.put_nowait("writable")

    def on_cancel(self) -> None:
        self.events.put_nowait("cancel")

    async def until(self, event: str) -> None:
        while await self.events.get() != event:
            pass

    async def send_parts(self, part: bytes, count: int) -> None:
        self.call.begin_response(len(part) * count)
        for _ in range(count):
            while not self.call.is_writable:
                await self.until("writable")
            self.call.send_part(part)


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def post(self, path: str, body: bytes | None = b"{}", headers: str = "") -> None:
        """Sends a request. If `body` is None, the body stays open for `send_chunk`."""
        framing = "transfer-encoding: chunked" if body is None else f"content-length: {len(body)}"
        self.writer.write(
            f"POST {path} HTTP/1.1\r\nhost: member:1\r\n{headers}{framing}\r\n\r\n".encode() + (body or b"")
        )

    def send_chunk(self, data: bytes) -> None:
        self.writer.write(b"%x\r\n%s\r\n" % (len(data), data))

    async def head(self) -> tuple[int, dict[str, str]]:
        first, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        return int(first.split()[1]), dict(line.split(": ", 1) for line in lines)

    async def chunk(self) -> bytes:
        size = int(await self.reader.readuntil(b"\r\n"), 16)
        return (await self.reader.readexactly(size + 2))[:-2]

    async def chunks(self) -> list[bytes]:
        chunks = []
        while chunk := await self.chunk():
            chunks.append(chunk)
        return chunks

    async def response(self) -> tuple[int, Any]:
        status, headers = await self.head()
        if "content-length" in headers:
            return status, json.loads(await self.reader.readexactly(int(headers["content-length"])))
        return status, json.loads(b"".join(await self.chunks()))


class Server:
    def __init__(self) -> None:
        self.listener, self.counts = bind("127.0.0.1", 0), HttpCounts()
        self.started: asyncio.Queue[Procedure] = asyncio.Queue()
        self.connections: list[Connection] = []
        self.gateway = Gateway(
            {r.method_path: self._method(r.method_path) for r in ROUTES.values()},
            LIMITS,
            self.counts,
            Scheduler(asyncio.get_running_loop(), itertools.count(step=STEP_SECONDS).__next__, Counters()),
        )
        self.memory = MemoryBudget(512 << 20)

    async def __call__(self, scope, receive, send) -> None:
        scope[ACCOUNT] = self.memory.account("client")
        await self.gateway(scope, receive, send)

    def _method(self, path: str) -> Method:
        method = POOL.FindMethodByName(path[1:].replace("/", "."))
        return Method(path, method.client_streaming, method.server_streaming, self._start)

    def _start(self, call: Call, request: bytes) -> None:
        self.started.put_nowait(Procedure(call))

    async def connect(self) -> Connection:
        self.connections.append(Connection(*await asyncio.open_connection(*self.listener.getsockname())))
        return self.connections[-1]

    async def call(self, path: str, body: bytes | None = b"{}", headers: str = "") -> tuple[Connection, Procedure]:
        connection = await self.connect()
        connection.post(path, body, headers)
        return connection, await self.started.get()


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    made = Server()
    servers = await Servers.start_embedded(made, made.listener)
    yield made
    for connection in made.connections:
        connection.writer.transport.abort()
    await servers.stop()
    assert made.counts.reading_bytes == made.memory.used_bytes == 0


until = partial(async_wait_until, seconds=300, interval=0.005)


async def test_a_call_gets_its_metadata_and_its_error_sets_the_status(server: Server) -> None:
    headers = "Authorization: a\r\nGrpc-Metadata-HasLeader: true\r\nCookie: b\r\nOrigin: https://member:1\r\n"
    connection, procedure = await server.call("/v3beta/kv/put", headers=headers)
    assert procedure.call.metadata == {b"authorization": b"a", b"hasleader": b"true"}
    procedure.call.finish(UNAVAILABLE)
    status, response_headers = await connection.head()
    assert (status, response_headers["oarlock-outcome"]) == (503, "not_applied")
    assert not any(name.startswith("access-control") for name in response_headers)
    assert server.counts.requests == {("POST /v3/kv/put", 503): 1}


@pytest.mark.parametrize(
    ("path", "headers", "status", "cause"),
    [
        ("/v3/kv/put", "origin: http://other.example\r\n", 403, "other origins"),
        ("/v3beta/kv/put", "origin: http://member:2\r\n", 403, "other origins"),
        ("/v3/watch", "origin: null\r\n", 403, "other origins"),
        ("/v3/watch", "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: a\r\n", 501, "WebSocket"),
        ("/v3/kv/unknown", "", 404, "no such route"),
    ],
)
async def test_a_rejected_request_starts_no_call(
    server: Server, path: str, headers: str, status: int, cause: str
) -> None:
    connection = await server.connect()
    connection.post(path, b"{}", headers)
    got, body = await asyncio.wait_for(connection.response(), 10)
    assert (got, cause in body["message"], server.started.qsize()) == (status, True, 0)
    assert {route for route, _ in server.counts.requests} <= {"POST /v3/kv/put", "POST /v3/watch", "other"}


@pytest.mark.parametrize("path", ["/v3/kv/put", "/v3/watch"])
@pytest.mark.parametrize("chunked", [False, True])
async def test_an_oversized_request_is_rejected(server: Server, path: str, chunked: bool) -> None:
    connection, body = await server.connect(), b'{"key":"' + b"A" * 120_000 + b'"}'
    connection.post(path, None if chunked else body)
    if chunked:
        connection.send_chunk(body)
    status, error = await connection.response()
    assert (status, "etcdserver: request is too large" in str(error)) == (400, True)


@pytest.mark.slow
async def test_incomplete_requests_of_streams_share_a_budget_and_time_out(server: Server) -> None:
    server.memory.limit_bytes = 450_000
    first, _ = await server.call("/v3/lease/keepalive", None)
    second, _ = await server.call("/v3/lease/keepalive", None)
    for connection in (first, second):
        connection.send_chunk(b'{"x":"' + b"A" * 100_000)
    responses = dict([await first.response(), await second.response()])
    assert "not complete after 1 s" in responses[400]["error"]["message"]
    assert responses[429]["error"]["message"] == "etcdserver: too many requests"


async def test_large_requests_wait_for_their_turn(server: Server) -> None:
    server.memory.limit_bytes = 1 << 20
    connections = [await server.connect() for _ in range(12)]
    for connection in connections:
        connection.post("/v3/kv/put", b'{"value":"' + b"A" * 36_000 + b'"}')
    await until(lambda: len(server.memory.waiting) + server.started.qsize() == 12)
    assert server.started.qsize() <= 3
    for _ in connections:
        (await server.started.get()).call.reply(b"")
    assert [(await connection.response())[0] for connection in connections] == [200] * 12


async def test_a_stream_delivers_requests_while_its_body_is_open_and_can_pause_them(server: Server) -> None:
    connection, procedure = await server.call("/v3/lease/keepalive", None)
    connection.send_chunk(b'{"ID":1}{"I')
    assert await procedure.events.get() == b"\x08\x01"
    procedure.call.pause_requests()
    connection.send_chunk(b'D":2}')
    connection.send_chunk(b"")
    procedure.call.send(b"\x10\x01")
    procedure.call.send(b"")
    assert (await connection.head())[0] == 200
    assert [await connection.chunk(), await connection.chunk()] == [b'{"result":{"ID":"1"}}\n', b'{"result":{}}\n']
    assert procedure.events.empty()
    procedure.call.resume_requests()
    assert [await procedure.events.get(), await procedure.events.get()] == [b"\x08\x02", "end"]
    procedure.call.finish()
    assert await connection.chunks() == []
    connection.post("/v3/kv/put")  # The connection can be used again.
    (await server.started.get()).call.reply(b"")
    assert await connection.response() == (200, {})


async def test_an_idle_stream_gets_headers_and_later_an_error_document(server: Server) -> None:
    connection, procedure = await server.call("/v3/election/observe")
    assert (await connection.head())[0] == 200
    procedure.call.finish(UNAVAILABLE)
    (document,) = await connection.chunks()
    assert json.loads(document)["error"].items() >= {"code": 14, "grpc_code": 14, "http_code": 503}.items()


@pytest.mark.parametrize("path", ["/v3/watch", "/v3/election/observe", "/v3/lock/lock", "/v3/election/campaign"])
async def test_a_waiting_call_is_canceled_when_its_client_closes_the_connection(server: Server, path: str) -> None:
    connection, procedure = await server.call(path)
    connection.writer.write_eof()
    await asyncio.wait_for(procedure.until("cancel"), 10)
    assert procedure.call.ended
    await until(lambda: server.counts.requests)


@pytest.mark.slow
async def test_a_large_response_waits_for_its_client(server: Server) -> None:
    connection, procedure = await server.call("/v3/kv/range")
    sender = asyncio.create_task(procedure.send_parts(KEYS, 400))
    sender.add_done_callback(lambda _: procedure.call.finish())
    assert not (await asyncio.wait([sender], timeout=1))[0]
    status, body = await connection.response()
    assert (status, len(body["kvs"])) == (200, 20_000)


async def test_a_disconnect_cancels_a_call_that_waits_for_its_client(server: Server) -> None:
    connection, procedure = await server.call("/v3/kv/range")
    procedure.call.begin_response(len(KEYS) * 1000)
    procedure.call.send_part(KEYS * 400)
    await connection.head()
    connection.writer.transport.abort()
    await procedure.until("cancel")


async def test_a_stream_ends_if_its_output_exceeds_the_memory_budget(server: Server) -> None:
    server.memory.limit_bytes = len(EVENTS) * 15
    (_, first), (connection, second) = await server.call("/v3/watch"), await server.call("/v3/watch")
    for procedure in (first, second):
        procedure.call.send(EVENTS * 10)
    assert (first.call.ended, second.call.ended) == (False, True)
    await second.until("cancel")
    assert "memory" in (await connection.response())[1]["error"]["message"]


async def test_other_tasks_run_while_a_large_response_is_converted(server: Server) -> None:
    connection, procedure = await server.call("/v3/watch")
    procedure.call.send(EVENTS * 40)
    head, iterations = asyncio.create_task(connection.head()), 0
    while not head.done():
        iterations += 1
        await asyncio.sleep(0)
    assert iterations >= len(EVENTS) * 40 // responder.SLICE_BYTES


@pytest.mark.parametrize("announced_parts", [5, 6])
async def test_a_failure_after_the_start_of_a_document_aborts_the_connection(
    server: Server, announced_parts: int
) -> None:
    connection, procedure = await server.call("/v3/kv/range")
    procedure.call.begin_response(len(KEYS) * announced_parts)
    procedure.call.send_part(KEYS * 5)
    procedure.call.finish(UNAVAILABLE)
    with pytest.raises(asyncio.IncompleteReadError):
        await connection.response()


async def test_an_incomplete_response_that_was_not_written_becomes_an_error(server: Server) -> None:
    connection, procedure = await server.call("/v3/kv/range")
    procedure.call.begin_response(len(KEYS) * 2)
    procedure.call.send_part(KEYS)
    procedure.call.finish()
    status, body = await connection.response()
    assert (status, body["code"]) == (503, Code.UNAVAILABLE)


@pytest.mark.slow
@pytest.mark.parametrize(("parts", "one_chunk"), [(1, True), (40, True), (100, False)])
async def test_a_document_is_one_chunk_up_to_the_size_limit(server: Server, parts: int, one_chunk: bool) -> None:
    connection, procedure = await server.call("/v3/watch")
    sender = asyncio.create_task(procedure.send_parts(EVENTS, parts))
    sender.add_done_callback(lambda _: procedure.call.finish())
    await connection.head()
    chunks = await connection.chunks()
    assert (len(chunks) == 1, len(json.loads(b"".join(chunks))["result"]["events"])) == (one_chunk, 50 * parts)


@pytest.mark.slow
async def test_a_large_document_spans_chunks_only_while_all_slots_are_taken(server: Server) -> None:
    stalled = [(await server.call("/v3/watch"))[1] for _ in range(responder.LARGE_DOCUMENTS)]
    for procedure in stalled:
        procedure.call.begin_response(1 << 20)

    async def count_chunks() -> int:
        connection, procedure = await server.call("/v3/watch")
        procedure.call.reply(EVENTS * 5)
        await connection.head()
        return len(await connection.chunks())

    assert await count_chunks() > 1
    stalled[0].call.finish()
    assert await count_chunks() == 1


async def test_a_document_waits_for_memory_only_for_a_limited_time(server: Server) -> None:
    server.memory.wait_seconds, account = 0.02, server.memory.account("client")
    account.add(server.memory.limit_bytes - (1 << 20))
    grants = [Grant(account, 1 << 20) for _ in range(MIN_GRANTS)]
    account.add(400_000)
    connection, procedure = await server.call("/v3/watch")
    procedure.call.send(EVENTS)
    await procedure.until("cancel")
    assert (procedure.call.error.code, "memory" in procedure.call.error.message) == (Code.UNAVAILABLE, True)
    assert (await connection.response())[1]["error"]["message"] == procedure.call.error.message
    for grant in grants:
        grant.release()
    account.add(-account.used_bytes)


async def test_a_stream_holds_no_grant_while_its_client_does_not_read(server: Server) -> None:
    _, procedure = await server.call("/v3/watch")
    call = procedure.call
    with contextlib.suppress(TimeoutError):
        while True:  # This ends when the buffers of the sockets are full.
            call.send(EVENTS)
            while not call.is_writable:
                await asyncio.wait_for(procedure.until("writable"), 0.3)
    assert call.account.caller.grants == 0
    assert len(EVENTS) < server.memory.used_bytes < 6 * len(EVENTS)
