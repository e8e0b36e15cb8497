"""Tests calls whose `:authority` is a URL, as etcd 3.4's client sends them."""

import pytest
from tests.support.grpc_server import UNARY, serving
from tests.support.raw_http2 import DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS, connect, frame, message

from oarlock.api.transport.http2.frames import PREFACE, FrameTracker
from oarlock.api.transport.http2.url_authority import without_url_authority

# These Huffman-coded strings are www.example.com with each scheme, and without one.
HTTPS = bytes.fromhex("9d29ad171863c78f0b97c8e9ae82ae43d3")
HTTP = bytes.fromhex("9d29aee30c78f1e172f91d35d055c87a7f")
HOST = bytes.fromhex("f1e3c2e5f23a6ba0ab90f4ff")


def request(authority: bytes) -> bytes:
    block = b"\x83\x86\x45%c%s\x41%c%s" % (len(UNARY), UNARY.encode(), 0x80 | len(authority), authority)
    return frame(HEADERS, END_HEADERS, 1, block + b"\x5f\x10application/grpc")


@pytest.mark.parametrize(("authority", "prefix"), [(HTTP, b"http:.."), (HTTPS, b"https:.."), (HOST, b"")])
async def test_call_with_a_url_as_its_authority_is_served(authority: bytes, prefix: bytes) -> None:
    async with serving() as server, connect(server.port) as client:
        await client.write(request(authority) + frame(DATA, END_STREAM, 1, message(b"a")))
        assert (await server.started()).call.metadata[b":authority"] == prefix + b"www.example.com"


def test_only_the_authority_changes_wherever_the_input_is_split() -> None:
    before, headers, after = PREFACE + frame(SETTINGS, 0, 0), request(HTTP), frame(DATA, 0, 1, request(HTTP))
    sent, repaired = before + headers + after, before + without_url_authority(headers, 0) + after
    assert sent != repaired
    for cut in range(len(sent)):
        frames, received = FrameTracker(), b""
        for part in (sent[:cut], sent[cut:]):
            received += part if frames.next_frame is None else without_url_authority(part, frames.next_frame)
            frames.feed(part)
        assert received in ((repaired,) if cut in (0, len(PREFACE), len(before)) else (sent, repaired))
