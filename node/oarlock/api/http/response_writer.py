"""Answers past ASGI's messages: a whole one in one write, and one without end that others write to.

uvicorn writes the head and the body of an answer each with a system call of its own, and searches every header for what
no header of ours can hold. The protocol leaves an object in the scope that does both at once; where there is none
(tests, another server), or it says no, the answer goes the usual way.

Rule: only for answers whose headers are made by this program alone, and nothing before them.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Protocol, TypeAlias

from uvicorn.protocols.http.httptools_impl import STATUS_LINE, RequestResponseCycle

from oarlock import system
from oarlock.api.http.asgi import Scope
from oarlock.api.http.errors import Headers
from oarlock.api.http.header_bytes import HeaderBytes, encode_headers
from oarlock.event_logging import log

SCOPE_KEY = "oarlock.answer"
STREAM_KEY = "oarlock.stream"
"""Where the application leaves `ResponseWriter.stream` for a handler that wants it."""

STREAM_BUFFER_BYTES = 16 << 10
KERNEL_BUFFER_BYTES = 64 << 10
"""What a stream keeps for a client that does not read, before it counts as paused; and what the kernel does."""

BURST_BODY_BYTES = 4 << 10
"""A larger answer goes out at once, so that a `ResponseBatch` holds little for each connection (rule 33)."""

WriteResponse: TypeAlias = Callable[[int, HeaderBytes, bytes, bool], bool]
"""(status, headers, body, head only) -> written. False: nothing has been done."""


class ResponseStream(Protocol):
    """An answer without end. It is written to from anywhere on the loop, and never waits."""

    on_drained: Callable[[], None]  # called when a paused client goes on

    @property
    def paused(self) -> bool:
        """The client does not take what is there: write no more than a last word."""

    def begin(self, headers: Headers) -> None: ...
    def write(self, data: bytes) -> None: ...
    def end(self, *, whole: bool = True) -> None:
        """`whole`: the last message was complete; else the client sees that the answer broke off."""


class ResponseWriter:
    """For one request."""

    __slots__ = ("_cycle", "_date", "_repeated")

    def __init__(self, cycle: RequestResponseCycle) -> None:
        self._cycle = cycle
        self._date = encode_headers(cycle.default_headers)
        self._repeated = False

    @property
    def scope(self) -> Scope:
        """The request's."""
        return self._cycle.scope  # type: ignore[return-value]  # a TypedDict is a dictionary

    def again(self, default_headers: Headers) -> RequestResponseCycle:
        """For the next request on this connection, once this one is answered."""
        cycle = self._cycle
        cycle.response_started = cycle.response_complete = False
        self._repeated = True
        if default_headers is not cycle.default_headers:  # uvicorn makes a new list once a second, with the date
            cycle.default_headers, self._date = default_headers, encode_headers(default_headers)
        return cycle

    def __call__(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Does what `RequestResponseCycle.send` does for a start and a last body."""
        cycle = self._cycle
        if cycle.response_started or cycle.flow.write_paused:
            return False
        if not cycle.disconnected:
            cycle.transport.write(self._begin(status, lines, body, head))
            self._finish()
        return True

    def _begin(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bytes:
        """The answer's bytes. The caller writes them in this turn of the loop, and calls `_finish`."""
        cycle = self._cycle
        cycle.response_started = cycle.response_complete = True
        cycle.waiting_for_100_continue = False
        last = b"\r\n" if cycle.keep_alive else b"connection: close\r\n\r\n"
        if status in (204, 304):
            length = body = b""
        else:
            length = b"content-length: %d\r\n" % len(body)
        return b"".join((STATUS_LINE[status], self._date, lines, length, last, b"" if head else body))

    def _finish(self) -> None:
        cycle = self._cycle
        if not self._repeated:  # else it is set already
            cycle.message_event.set()
        if not cycle.keep_alive:
            cycle.transport.close()
        cycle.on_response()

    def write(self, data: bytes) -> bool:
        """Writes a part of a chunked body, whose answer `RequestResponseCycle.send` has begun. False: nothing has been
        done; `send` waits until the client takes more."""
        cycle = self._cycle
        if not cycle.chunked_encoding or cycle.response_complete or cycle.disconnected or cycle.flow.write_paused:
            return False
        cycle.transport.write(b"%x\r\n%s\r\n" % (len(data), data))
        return True

    def stream(self) -> ResponseStream:
        return _Stream(self._cycle)


class ResponseBatch:
    """Small answers of one turn of the loop, to several connections. The next turn writes them back to back.

    Python and the kernel push each other out of the processor's caches. So a member serves about a sixth more reads if
    it makes all answers first, and all system calls then. To its connection, a queued answer is still under way."""

    def __init__(self) -> None:
        self._queued: list[tuple[ResponseWriter, int, HeaderBytes, bytes]] = []

    def add(self, answering: ResponseWriter, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Like calling `answering`, for a request that nothing else answers."""
        if head or len(body) > BURST_BODY_BYTES:
            return answering(status, lines, body, head)
        if not self._queued:
            asyncio.get_running_loop().call_soon(self._flush)
        self._queued.append((answering, status, lines, body))
        return True

    def _flush(self) -> None:
        queued, self._queued = self._queued, []
        begun = [
            (answering, answering._begin(status, lines, body, False))
            for answering, status, lines, body in queued
            if not answering._cycle.disconnected
        ]
        for answering, data in begun:
            if not answering._cycle.transport.is_closing():
                answering._cycle.transport.write(data)
        for answering, _ in begun:
            try:
                answering._finish()
            except Exception:  # of one connection: the others go on
                log.exception("request_failed")


class _Stream:
    __slots__ = ("_chunked", "_cycle", "on_drained")

    def __init__(self, cycle: RequestResponseCycle) -> None:
        self._cycle = cycle
        self._chunked = cycle.scope["http_version"] != "1.0"
        self.on_drained: Callable[[], None] = _nothing

    @property
    def paused(self) -> bool:
        return self._cycle.flow.write_paused

    def begin(self, headers: Headers) -> None:
        cycle = self._cycle
        if self._chunked:
            headers.append((b"transfer-encoding", b"chunked"))
        else:
            cycle.keep_alive = False  # it ends with the connection
        cycle.transport.set_write_buffer_limits(high=STREAM_BUFFER_BYTES)
        if (connection := cycle.transport.get_extra_info("socket")) is not None:  # else the kernel keeps megabytes
            system.try_socket_option(connection, socket.SOL_SOCKET, socket.SO_SNDBUF, KERNEL_BUFFER_BYTES)
        protocol = cycle.transport.get_protocol()
        protocol.on_drained = self._drained  # type: ignore[attr-defined]  # of api/http/connection.py
        cycle.response_started = True
        cycle.waiting_for_100_continue = False
        lines = encode_headers([*cycle.default_headers, *headers])
        last = b"\r\n" if cycle.keep_alive else b"connection: close\r\n\r\n"
        cycle.transport.write(b"".join((STATUS_LINE[200], lines, last)))

    def write(self, data: bytes) -> None:
        cycle = self._cycle
        if not cycle.disconnected and not cycle.response_complete:
            cycle.transport.write(b"%x\r\n%s\r\n" % (len(data), data) if self._chunked else data)

    def end(self, *, whole: bool = True) -> None:
        cycle = self._cycle
        if cycle.disconnected or cycle.response_complete:
            return
        if whole and self._chunked:
            cycle.transport.write(b"0\r\n\r\n")
        cycle.response_complete = True
        cycle.message_event.set()
        cycle.transport.close()

    def _drained(self) -> None:
        self.on_drained()


def _nothing() -> None:
    """Nobody waits for more room."""
