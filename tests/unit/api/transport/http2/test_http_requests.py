"""Tests the limits and the flow control of ordinary HTTP requests over HTTP/2. `serving` checks for leaked memory."""

import asyncio
import json

import pytest
from ngh2 import ErrorCode
from tests.support.grpc_server import ECHO, serving, until
from tests.support.raw_http2 import DATA, END_STREAM, connect, frame, message

from oarlock.api.http.asgi import NO_BODY_TIMEOUT, respond
from oarlock.api.transport.http2.http_request import REQUEST_BYTES
from oarlock.api.transport.http2.http_response import MAX_QUEUED_BYTES
from oarlock.api.transport.http2.session import STREAM_WINDOW_BYTES

PART, PARTS = bytes(range(256)) * 128, 40


class Echo:
    """Responds with the request's body. The path `/held` reads nothing until the test allows it."""

    def __init__(self) -> None:
        self.may_read = asyncio.Event()
        self.started = self.disconnected = self.completed = 0

    async def __call__(self, scope, receive, send) -> None:
        self.started += 1
        if scope["path"] == "/held":
            await self.may_read.wait()
        if scope["path"] == "/endless":
            scope[NO_BODY_TIMEOUT] = True
        body = b""
        while (event := await receive())["type"] == "http.request":
            body += event["body"]
            if not event["more_body"]:
                self.completed += 1
                await respond(send, 200, [(b"connection", b"close")], body)
                return
        self.disconnected += 1


async def download(scope, receive, send) -> None:
    if scope["path"] == "/bug":
        raise KeyError
    await send({"type": "http.response.start", "status": 200})
    for _ in range(PARTS):
        await send({"type": "http.response.body", "body": PART, "more_body": True})
    if scope["path"] != "/incomplete":
        await send({"type": "http.response.body"})


async def test_unread_upload_pauses_only_its_own_stream() -> None:
    async with serving(app=(app := Echo())) as server, connect(server.port) as client:
        upload = await client.request("PUT", "/held", PART * 100)
        await client.synchronize()
        assert 0 < server.counts.reading_bytes <= 2 * STREAM_WINDOW_BYTES
        assert (await client.complete(ECHO, message(b"a"))).body == message(b"a")
        app.may_read.set()
        assert (await client.closed(upload)).body == PART * 100


async def test_download_waits_for_its_client_and_ends_after_a_stall() -> None:
    async with serving(app=download) as server, connect(server.port, window=0) as client:
        slow, stalled = await client.request("GET", "/"), await client.request("GET", "/")
        await client.until(lambda: slow.status and stalled.status)
        assert server.memory.used_bytes > server.counts.grpc_transport.queued_bytes == 2 * MAX_QUEUED_BYTES
        await client.open_window(slow)
        assert (await client.closed(slow)).body == PART * PARTS
        server.sweep(0, 29)
        assert not server.rejected_calls
        server.sweep(31)
        assert (await client.closed(stalled)).reset == ErrorCode.INTERNAL_ERROR
        assert server.rejected_calls == {"stalled_answer": 1}


async def test_failed_application_never_looks_successful() -> None:
    async with serving(app=download) as server, connect(server.port) as client:
        assert (await client.fetch("GET", "/incomplete")).reset == ErrorCode.INTERNAL_ERROR
        failed = await client.fetch("PUT", "/bug")
        assert (failed.status, json.loads(failed.body)["outcome"]) == (500, "unknown")


async def test_slow_body_times_out_unless_it_is_a_stream() -> None:
    async with serving(app=(app := Echo())) as server, connect(server.port) as client:
        slow, endless = [await client.request("PUT", path, b"a", end=False) for path in ("/", "/endless")]
        await until(lambda: app.started == 2)
        server.sweep(0, 31)
        await client.until(lambda: slow.body)
        server.sweep(32, 35)
        assert ((await client.closed(slow)).status, slow.reset, app.disconnected) == (408, ErrorCode.NO_ERROR, 1)
        await client.send(endless, b"b", end=True)
        assert (await client.closed(endless)).body == b"ab"


async def test_body_that_is_shorter_than_announced_is_never_complete() -> None:
    async with serving(app=(app := Echo())) as server, connect(server.port) as client:
        response = await client.request("PUT", "/", end=False, content_length="5", expect="100-continue")
        await client.until(lambda: response.status == 100)
        await client.write(frame(DATA, END_STREAM, response.stream, b"abc"))
        await until(lambda: app.disconnected or app.completed)
        assert not app.completed


@pytest.mark.parametrize(
    ("method", "path", "headers"),
    [("INVENTED", "/", {}), ("GET", "/é", {}), ("PUT", "/", {"host": "other"}), ("PUT", "/", {"content_range": "x"})],
)
async def test_invalid_request_does_not_reach_the_application(method: str, path: str, headers: dict) -> None:
    async with serving(app=(app := Echo())) as server, connect(server.port) as client:
        assert ((await client.fetch(method, path, **headers)).status, app.started) == (400, 0)


async def test_request_above_the_limit_of_streams_is_rejected_and_closed() -> None:
    async with serving(app=Echo(), max_streams=1) as server, connect(server.port) as client:
        await client.request("PUT", "/", end=False)
        rejected = await client.closed(await client.request("PUT", "/", end=False))
        assert (rejected.status, json.loads(rejected.body)["retryable"], server.counts.failed) == (429, True, 1)
        async with connect(server.port, window=0) as unread:
            assert (await unread.fetch("GET", "/")).reset == ErrorCode.INTERNAL_ERROR


async def test_bodies_and_the_tasks_of_reset_requests_count_toward_the_memory_budget(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("oarlock.api.transport.http2.session.DEFAULT_WINDOW_BYTES", STREAM_WINDOW_BYTES)
    async with serving(app=(app := Echo()), memory_bytes=20 * REQUEST_BYTES) as server, connect(server.port) as client:
        assert (await client.fetch("PUT", "/held", PART * 10)).status == 429
        for _ in range(20):
            started, response = app.started, await client.request("GET", "/held")
            await until(lambda: app.started > started or server.counts.failed > 1)  # noqa: B023
            if app.started == started:
                break
            client.h2.reset_stream(response.stream)
        app.may_read.set()
        assert server.rejected_calls == {"too_many_request_bytes": 2}
        assert (await client.closed(response)).status == 429


async def test_requests_start_in_steps_of_the_scheduler() -> None:
    async def app(scope, receive, send) -> None:
        await respond(send, 200 if server.scheduler.has_time() else 500, [], b"")

    async with serving(app=app) as server, connect(server.port) as client:
        server.scheduler.clock = lambda: 0.0  # A step never runs out of time.
        assert (await client.fetch("GET", "/")).status == 200
