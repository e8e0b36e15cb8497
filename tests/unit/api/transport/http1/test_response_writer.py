"""A whole answer in one write is byte for byte what uvicorn writes for the same answer, and ends the request alike."""

import pytest
from tests.unit.api.http.support import Port, Transport

from oarlock.api.http.asgi import WRITER_KEY, Receive, Scope, Send, respond
from oarlock.api.http.header_bytes import encode_headers

HEADERS = [(b"etag", b'"7"'), (b"content-type", b"application/json")]


class Answering(Port):
    """Answers every request with `status` and `body`, in one write or through ASGI."""

    def __init__(self, status: int, body: bytes, *, single_write: bool) -> None:
        super().__init__()
        self.status, self.body, self.single_write = status, body, single_write
        self.state.default_headers = [(b"date", b"Mon, 01 Jan 2024 00:00:00 GMT")]

    async def app(self, scope: Scope, receive: Receive, send: Send) -> None:  # type: ignore[override]
        await receive()
        head = scope["method"] == "HEAD"
        if self.single_write:
            assert scope[WRITER_KEY](self.status, encode_headers(HEADERS), self.body, head)
        else:
            await respond(send, self.status, list(HEADERS), self.body, head=head)

    async def exchange(self, request: bytes) -> Transport:
        protocol, transport = self.connect()
        protocol.data_received(request)
        await self.settle()
        protocol.connection_lost(None)
        return transport


@pytest.mark.parametrize(("status", "body"), [(200, b"value"), (200, b""), (201, b"{}"), (204, b""), (304, b"")])
@pytest.mark.parametrize("method", [b"GET", b"HEAD", b"DELETE"])
@pytest.mark.parametrize("version", [b"1.1", b"1.0"])
@pytest.mark.parametrize("connection", [b"", b"connection: close\r\n", b"connection: keep-alive\r\n"])
async def test_single_write_response_is_identical_to_the_uvicorn_response(
    status: int, body: bytes, method: bytes, version: bytes, connection: bytes
) -> None:
    request = method + b" /a HTTP/" + version + b"\r\nhost: x\r\n" + connection + b"\r\n"
    single_write = await Answering(status, body, single_write=True).exchange(request)
    usual = await Answering(status, body, single_write=False).exchange(request)
    assert single_write.written == usual.written
    assert single_write.closed == usual.closed


async def test_pipelined_requests_each_get_a_single_write_response() -> None:
    transport = await Answering(200, b"v", single_write=True).exchange(b"GET /a HTTP/1.1\r\nhost: x\r\n\r\n" * 3)
    assert transport.written.count(b"HTTP/1.1 200 OK\r\n") == 3


async def test_single_write_response_is_declined_while_writing_is_paused() -> None:
    """Back-pressure is ASGI's: the usual way waits, this one must not buffer."""
    port = Answering(200, b"v", single_write=True)
    protocol, transport = port.connect()
    protocol.data_received(b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\n")
    protocol.pause_writing()
    assert protocol.active is not None
    writer = protocol.active.scope[WRITER_KEY]  # type: ignore[literal-required]
    assert not writer(200, b"", b"v", False)
    assert transport.written == b""
    protocol.resume_writing()
    protocol.data_received(b"x")
    await port.settle()
    assert transport.status == 200


async def test_single_write_response_to_a_closed_connection_is_dropped() -> None:
    port = Answering(200, b"v", single_write=True)
    protocol, transport = port.connect()
    protocol.data_received(b"GET /a HTTP/1.1\r\nhost: x\r\n\r\n")
    protocol.connection_lost(None)
    await port.settle()
    assert transport.written == b""
