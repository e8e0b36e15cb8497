"""The bounds of a connection, on the real protocol class with a transport that only remembers."""

import asyncio

import pytest
from tests.unit.api.http.support import LIMITS, Port

from oarlock.api.http.asgi import UNTIL_CLOSED
from oarlock.api.limits import Limits
from oarlock.api.transport.connections import MIN_IDLE_SECONDS

GET = b"GET /v1/kv/a HTTP/1.1\r\nhost: x\r\n\r\n"


async def test_request_within_the_limits_is_served() -> None:
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nabc" + GET)
    await port.settle()
    assert port.requests == ["/a", "/v1/kv/a"]
    assert transport.written.count(b"HTTP/1.1 200") == 2
    assert sum(port.rejected.values()) == 0
    assert not transport.closed


MALFORMED = {
    "garbage": b"\x00\x01\x02\x03garbage\r\n\r\n",
    "tls hello": bytes.fromhex("16030100c8010000c40303") + b"\x00" * 64,
    "http/2 preface": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    "no version": b"GET /\r\n\r\n",
    "bad version": b"GET / HTTP/9.9\r\n\r\n",
    "two lengths": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\ncontent-length: 4\r\n\r\nabcd",
    "length and chunks": b"PUT /a HTTP/1.1\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
    "length is no number": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 3x\r\n\r\nabc",
    "negative length": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: -1\r\n\r\n",
    "length overflows": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 99999999999999999999999\r\n\r\n",
    "bad chunk": b"PUT /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\nabc\r\n",
    "space in header name": b"GET / HTTP/1.1\r\nho st: x\r\n\r\n",
    "nul in header": b"GET / HTTP/1.1\r\nhost: x\r\na: \x00\r\n\r\n",
    "folded header": b"GET / HTTP/1.1\r\nhost: x\r\n folded\r\n\r\n",
    "raw bytes in the path": b"GET /v1/kv/\xff\xfe HTTP/1.1\r\nhost: x\r\n\r\n",
    "connect": b"CONNECT example.com:443 HTTP/1.1\r\nhost: x\r\n\r\n",
    "bare line feeds": b"GET / HTTP/1.1\nhost: x\n\n",
    "a line feed in the head": b"GET / HTTP/1.1\r\nhost: x\na: b\r\n\r\n",
    "a carriage return in a header": b"GET / HTTP/1.1\r\nhost: x\ra: b\r\n\r\n",
    "space before a colon": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length : 3\r\n\r\nabc",
    "one length twice": b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\ncontent-length: 3\r\n\r\nabc",
    "chunks are not last": b"PUT /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked, identity\r\n\r\n0\r\n\r\n",
    "chunks misspelt": b"PUT /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: xchunked\r\n\r\n0\r\n\r\n",
    "endless chunk": b"PUT /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nffffffffffffffffff\r\n",
    "chunks by line feeds": b"PUT /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n3\nabc\n0\n\n",
    "no host": b"GET / HTTP/1.1\r\n\r\n",
    "two hosts": b"GET / HTTP/1.1\r\nhost: x\r\nhost: y\r\n\r\n",
}


@pytest.mark.parametrize("name", MALFORMED)
async def test_malformed_request_gets_400_closes_the_connection_and_is_counted(name: str) -> None:
    """Smuggling and garbage: 400 (or nothing reaches the store by it), closed, and counted."""
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(MALFORMED[name])
    protocol.data_received(GET)
    await port.settle()
    assert "/v1/kv/a" not in port.requests, "what follows a malformed request is never another request"
    assert transport.closed
    assert port.rejected["malformed"] == 1
    if not transport.written.startswith(b"HTTP/1.1 200"):
        assert transport.status == 400
        assert transport.problem["code"] == "malformed_request"


@pytest.mark.parametrize("protocol", [b"h2c", b"websocket", b"TLS/1.3"])
async def test_upgrade_header_is_ignored_and_the_request_is_served(protocol: bytes) -> None:
    """The offer of a client whose request is complete without it, its body too, however it arrives."""
    offer = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: " + protocol + b"\r\nHTTP2-Settings: AAMAAABk\r\n"
    begin = b"PUT /a HTTP/1.1\r\nhost: x\r\n" + offer
    bodies = (b"content-length: 3\r\n\r\nabc", b"transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n")
    for data in (begin + body + GET for body in bodies):
        for cut in (len(data), len(begin), data.index(b"abc"), data.index(b"abc") + 2, 1):
            port = Port()
            connection, transport = port.connect()
            for start in range(0, len(data), cut):
                connection.data_received(data[start : start + cut])
            await port.settle()
            assert port.requests == ["/a", "/v1/kv/a"]
            assert transport.written.count(b"HTTP/1.1 200") == 2
            assert b"\r\n\r\n3" in transport.written, "the size of the body"
            assert not port.rejected["malformed"]


async def test_thousands_of_pipelined_upgrade_requests_are_served_normally() -> None:
    port = Port()
    connection, transport = port.connect()
    connection.data_received(b"GET /a HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: h2c\r\n\r\n" * 3000 + GET)
    await port.settle()
    assert port.requests == ["/a"] * 3000 + ["/v1/kv/a"]
    assert not transport.closed


@pytest.mark.parametrize(
    "head",
    [
        b"GET /" + b"k" * 2000 + b" HTTP/1.1\r\nhost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"".join(b"h%d: v\r\n" % i for i in range(200)) + b"\r\n",
        b"GET / HTTP/1.1\r\nhost: " + b"v" * 2000,
    ],
    ids=["long path", "many headers", "a header without end"],
)
async def test_oversized_request_head_is_rejected_with_431(head: bytes) -> None:
    port = Port()
    protocol, transport = port.connect()
    for start in range(0, len(head), 100):
        protocol.data_received(head[start : start + 100])
    await port.settle()
    assert transport.status == 431
    assert transport.problem["code"] == "headers_too_large"
    assert transport.closed
    assert port.requests == []
    assert port.rejected["head_too_large"] == 1


async def test_slow_request_head_times_out_with_408() -> None:
    """Slowloris: a head that dribbles in, or never begins, holds a connection for ten seconds at most."""
    for first in (b"", b"GET / HT"):
        port = Port()
        protocol, transport = port.connect()
        if first:
            protocol.data_received(first)
        now = asyncio.get_running_loop().time()
        protocol.sweep(now + 9)
        assert not transport.closed
        protocol.sweep(now + 11)
        assert (transport.status, transport.closed) == (408, True)
        assert port.rejected["slow_head"] == 1


async def test_slow_request_body_times_out_with_a_single_408() -> None:
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 10\r\n\r\nabc")
    await asyncio.sleep(0)
    now = asyncio.get_running_loop().time()
    protocol.sweep(now + 29)
    assert not transport.closed
    protocol.sweep(now + 31)
    assert (transport.status, transport.closed) == (408, True)
    await port.settle()
    assert transport.written.count(b"HTTP/1.1") == 1
    assert port.rejected["slow_body"] == 1


async def test_connection_is_aborted_if_the_client_does_not_read_the_response() -> None:
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(GET)
    await port.settle()
    protocol.pause_writing()
    now = asyncio.get_running_loop().time()
    protocol.sweep(now + 29)
    assert not transport.aborted
    protocol.sweep(now + 31)
    assert transport.aborted
    assert port.rejected["stalled_answer"] == 1


async def test_connection_is_not_aborted_if_the_client_resumes_reading() -> None:
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(GET)
    await port.settle()
    protocol.pause_writing()
    protocol.resume_writing()
    protocol.sweep(asyncio.get_running_loop().time() + 60)
    assert not transport.aborted


async def test_an_idle_connection_is_kept_for_a_while_and_then_closed() -> None:
    """Between requests neither the head's time-out nor the body's counts; the idle one does, anew after each answer."""
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(GET)
    await port.settle()
    idle = Limits().idle_seconds
    protocol.sweep(asyncio.get_running_loop().time() + idle - 1)
    assert not transport.closed
    protocol.data_received(GET[:10])  # the next one begins: now it is the head that counts
    assert protocol not in protocol.idle_connections
    protocol.data_received(GET[10:])
    await port.settle()
    assert transport.written.count(b"HTTP/1.1 200") == 2
    protocol.sweep(asyncio.get_running_loop().time() + idle + 1)
    assert transport.closed


async def test_idle_timeout_is_longer_than_that_of_common_proxies() -> None:
    """Envoy keeps a connection for an hour, Google's balancers for 600 s, and a request to a closed one is a 502."""
    assert Limits().idle_seconds > 3600


GET_WITH_BODY = b"GET /early HTTP/1.1\r\nhost: x\r\ncontent-length: 4\r\n\r\n"


async def test_connection_becomes_idle_after_a_late_body_or_a_trailing_newline() -> None:
    """An answer that did not wait for the body, and a line end that some clients send after a body."""
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(GET_WITH_BODY + b"ab")
    await port.settle()
    assert transport.written.count(b"HTTP/1.1 200") == 1
    assert protocol not in protocol.idle_connections, "its body is still coming"
    protocol.data_received(b"cd")
    assert protocol in protocol.idle_connections
    protocol.data_received(b"\r\n")
    assert protocol in protocol.idle_connections
    protocol.sweep(asyncio.get_running_loop().time() + Limits().idle_seconds + 1)
    assert transport.closed


async def test_a_full_port_closes_the_connection_that_was_idle_longest() -> None:
    port = Port()
    (first, closed), (second, kept) = port.connect(), port.connect()
    for protocol in (second, first):
        protocol.data_received(GET)
        await port.settle()
    second.data_received(GET)  # so the first has been idle longest
    await port.settle()
    for protocol in (first, second):
        assert protocol in protocol.idle_connections
        protocol.idle_connections[protocol] -= MIN_IDLE_SECONDS
    _, new = port.connect()
    assert (closed.closed, kept.closed, new.closed) == (True, False, False)
    assert port.rejected["idle_longest"] == 1
    first.data_received(GET)  # it came too late
    await port.settle()
    assert closed.written.count(b"HTTP/1.1 200") == 1


@pytest.mark.parametrize(
    "under_way", ["a head", "a body", "an answer", "an answer that is being taken", "the way here"]
)
async def test_full_port_closes_no_connection_with_a_request_in_progress(under_way: str) -> None:
    port = Port()
    connections = [port.connect() for _ in range(LIMITS.max_connections)]
    for protocol, _ in connections:
        if under_way == "a head":
            protocol.data_received(GET[:9])
        elif under_way == "a body":
            protocol.data_received(GET_WITH_BODY)
        else:
            protocol.data_received(GET)
        if under_way not in ("an answer", "a body"):
            await port.settle()
        if under_way == "an answer that is being taken":
            protocol.pause_writing()
        if protocol in protocol.idle_connections and under_way != "the way here":
            protocol.idle_connections[protocol] -= 60
    _, new = port.connect()
    assert (new.status, new.problem["code"]) == (503, "too_many_connections")
    assert not any(transport.closed for _, transport in connections)


async def test_pipelined_requests_are_dropped_when_the_connection_is_lost() -> None:
    """The one that is worked on writes nothing to a closed transport, and the ones behind it never begin."""
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(b"PUT /a HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\nx" + GET + GET)
    protocol.connection_lost(None)
    await port.settle()
    assert port.requests == ["/a"]
    assert transport.written == b""


PUT = b"PUT /put HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nabc"


@pytest.mark.parametrize("requests", [GET, PUT, PUT + GET, GET + PUT + GET], ids=["get", "put", "two", "three"])
@pytest.mark.parametrize("rest", [b"", GET[:20], PUT[:-1]], ids=["nothing", "half a head", "half a body"])
async def test_half_closed_client_gets_responses_to_its_complete_requests(requests: bytes, rest: bytes) -> None:
    """Half-closed (`nc -N`, socat, proxies): what was asked for whole is answered, and then the connection closes."""
    port = Port()
    protocol, transport = port.connect()
    protocol.data_received(requests + rest)
    assert protocol.eof_received(), "the transport is to stay open for the answers"
    await port.settle()
    count = requests.count(b"HTTP/1.1")
    assert (transport.written.count(b"HTTP/1.1 200"), len(port.requests)) == (count, count)
    assert transport.written.count(b"HTTP/1.1") == count
    assert transport.written.count(b"connection: close") == 1
    assert transport.closed


@pytest.mark.parametrize("rest", [GET[:20], PUT[:-1]], ids=["half a head", "half a body"])
@pytest.mark.parametrize("before", [b"", GET], ids=["alone", "after another"])
async def test_truncated_request_is_rejected_with_400(before: bytes, rest: bytes) -> None:
    port = Port()
    protocol, transport = port.connect()
    if before:
        protocol.data_received(before)
        await port.settle()
    transport.written = b""
    protocol.data_received(rest)
    assert not protocol.eof_received()
    await port.settle()
    assert (transport.status, transport.problem["code"], transport.closed) == (400, "malformed_request", True)
    assert port.rejected["cut_short"] == 1


async def test_connection_without_a_request_closes_without_a_response() -> None:
    """Probes of a port, and kept-alive connections."""
    port = Port()
    for before in (b"", GET):
        protocol, transport = port.connect()
        protocol.data_received(before)
        await port.settle()
        transport.written = b""
        assert not protocol.eof_received()
        assert transport.written == b""
        protocol.connection_lost(None)
    assert sum(port.rejected.values()) == 0


async def test_streaming_response_ends_when_the_client_half_closes() -> None:
    port = Port()
    protocol, _ = port.connect()
    protocol.data_received(GET)
    assert protocol.active is not None
    protocol.active.scope[UNTIL_CLOSED] = True  # type: ignore[literal-required]
    assert not protocol.eof_received()
    protocol.connection_lost(None)
    await port.settle()


async def test_connection_over_the_limit_is_rejected_with_503() -> None:
    """Rule 33: the bound is reached, answered and counted, and a place that is given back is given out."""
    port = Port()
    first, _ = port.connect()
    port.connect()
    third, transport = port.connect()
    assert (transport.status, transport.closed) == (503, True)
    assert transport.problem["code"] == "too_many_connections"
    assert port.rejected["too_many_connections"] == 1
    third.data_received(GET)
    await port.settle()
    assert port.requests == []
    third.connection_lost(None)
    first.connection_lost(None)
    _, again = port.connect()
    assert not again.closed


async def test_request_that_arrives_during_shutdown_gets_a_response(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cut off, a write would have an unknown outcome. The answer is the last one there; an idle connection ends."""
    monkeypatch.setattr("oarlock.api.transport.http1.connection.SHUTDOWN_GRACE_SECONDS", 0)
    port = Port()
    busy, responded = port.connect()
    idle, silent = port.connect()
    busy.data_received(GET)
    await port.settle()
    busy.shutdown()
    idle.shutdown()
    busy.data_received(GET)
    assert not silent.closed
    await port.settle()
    assert responded.written.count(b"HTTP/1.1 200") == 2
    assert responded.written.count(b"connection: close") == 1
    assert responded.closed
    await asyncio.sleep(0.001)
    assert (silent.closed, silent.written) == (True, b"")
