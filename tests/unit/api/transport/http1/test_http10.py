"""What a client of HTTP/1.0 gets: no chunks and no interim answers, which it does not know (RFC 9112, 6.1)."""

import asyncio

import pytest
from tests.unit.api.http.support import Port, Transport

from oarlock.api.http.asgi import Receive, Scope, Send


class Streaming(Port):
    """Answers with a body in three parts, the last one empty."""

    def __init__(self, *headers: tuple[bytes, bytes]) -> None:
        super().__init__()
        self.headers = headers

    async def app(self, scope: Scope, receive: Receive, send: Send) -> None:  # type: ignore[override]
        await receive()
        await send({"type": "http.response.start", "status": 200, "headers": list(self.headers)})
        for part in (b"one", b"three", b""):
            await send({"type": "http.response.body", "body": part, "more_body": part != b""})

    async def exchange(self, request: bytes) -> Transport:
        protocol, transport = self.connect()
        protocol.data_received(request)
        await self.settle()
        return transport


@pytest.mark.parametrize("connection", [b"", b"connection: keep-alive\r\n"])
async def test_response_of_unknown_length_is_delimited_by_closing_the_connection(connection: bytes) -> None:
    transport = await Streaming().exchange(b"GET / HTTP/1.0\r\n" + connection + b"\r\n")
    head, _, body = transport.written.partition(b"\r\n\r\n")
    assert body == b"onethree"
    assert b"transfer-encoding" not in head
    assert b"connection: close" in head
    assert transport.closed


async def test_response_of_known_length_keeps_its_content_length() -> None:
    transport = await Streaming((b"content-length", b"8")).exchange(b"GET / HTTP/1.0\r\n\r\n")
    assert transport.written.endswith(b"\r\n\r\nonethree")
    assert transport.written.count(b"content-length: 8") == 1


async def test_http11_client_gets_a_chunked_response() -> None:
    transport = await Streaming().exchange(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
    assert transport.written.endswith(b"\r\n\r\n3\r\none\r\n5\r\nthree\r\n0\r\n\r\n")


@pytest.mark.parametrize(("version", "expected"), [(b"1.0", 0), (b"1.1", 1)])
async def test_100_continue_is_sent_only_to_http11_clients(version: bytes, expected: int) -> None:
    """RFC 9110, 10.1.1."""
    head = b"PUT / HTTP/" + version + b"\r\nhost: x\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n"
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(head)
    await asyncio.sleep(0)
    protocol.data_received(b"x")
    await port.settle()
    assert transport.written.count(b"100 Continue") == expected
    assert transport.written.count(b"HTTP/1.1 200") == 1
