"""Writes complete responses and response streams directly to the transport, bypassing ASGI messages.

uvicorn writes the headers and the body of a response with separate system calls. It also scans every header for invalid
characters, although Oarlock's headers cannot contain any. Oarlock's HTTP server therefore puts a `ResponseWriter` into
the ASGI scope. This writer sends the headers and the body in one write. The response is sent through ASGI instead if
the writer declines it, or if the scope has no writer (in tests, or under another ASGI server).

Use a writer only if Oarlock generated all headers of the response, and no part of the response has been sent yet.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import cast

from uvicorn.protocols.http.httptools_impl import STATUS_LINE, RequestResponseCycle

from oarlock.api.http.asgi import ResponseStream, Scope
from oarlock.api.http.errors import Headers
from oarlock.api.http.header_bytes import HeaderBytes, encode_headers
from oarlock.api.transport.output import ConnectionOutput
from oarlock.base import system
from oarlock.base.event_logging import log

STREAM_BUFFER_BYTES = 16 << 10
KERNEL_BUFFER_BYTES = 64 << 10
"""The sizes of a stream's two buffers: its write buffer in this process, and the socket's send buffer in the kernel. If
a client stops reading, the stream pauses once these buffers are full."""

MAX_BATCHED_BODY_BYTES = 4 << 10
"""A response above this size is sent immediately instead of being batched, so that a `ResponseBatch` holds little data
for each connection. See safety rule 33 (bounded resources)."""


class ResponseWriter:
    """Writes the response for a single request."""

    __slots__ = ("_cycle", "_date", "_is_reused")

    def __init__(self, cycle: RequestResponseCycle) -> None:
        self._cycle = cycle
        self._date = encode_headers(cycle.default_headers)
        self._is_reused = False

    @property
    def scope(self) -> Scope:
        """The ASGI scope of the request."""
        return self._cycle.scope  # type: ignore[return-value]  # a TypedDict is a dictionary

    def reset(self, default_headers: Headers) -> RequestResponseCycle:
        """Resets the writer for the next request on this connection. The previous response must be complete."""
        cycle = self._cycle
        cycle.response_started = cycle.response_complete = False
        self._is_reused = True
        if default_headers is not cycle.default_headers:  # uvicorn replaces the list every second to update the date.
            cycle.default_headers, self._date = default_headers, encode_headers(default_headers)
        return cycle

    def __call__(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Writes the headers and the whole body at once.

        This replaces two calls of uvicorn's `RequestResponseCycle.send`.
        """
        cycle = self._cycle
        if cycle.response_started or cycle.flow.write_paused:
            return False
        if not cycle.disconnected:
            cycle.transport.write(self._begin(status, lines, body, head))
            self._finish()
        return True

    def _begin(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bytes:
        """Returns the encoded response. The caller must write it in this loop iteration, and then call `_finish`."""
        cycle = self._cycle
        cycle.response_started = cycle.response_complete = True
        cycle.waiting_for_100_continue = False
        head_end = b"\r\n" if cycle.keep_alive else b"connection: close\r\n\r\n"
        if status in (204, 304):
            length = body = b""
        else:
            length = b"content-length: %d\r\n" % len(body)
        return b"".join((STATUS_LINE[status], self._date, lines, length, head_end, b"" if head else body))

    def _finish(self) -> None:
        cycle = self._cycle
        if not self._is_reused:  # In a reused cycle, the event is already set.
            cycle.message_event.set()
        if not cycle.keep_alive:
            cycle.transport.close()
        cycle.on_response()

    def write(self, data: bytes) -> bool:
        """Writes one chunk of a chunked response whose headers were sent through ASGI.

        Returns False if it wrote nothing, for example because the client is not reading. The caller must then pass the
        chunk to ASGI's `send`, which waits for the client.
        """
        cycle = self._cycle
        if not cycle.chunked_encoding or cycle.response_complete or cycle.disconnected or cycle.flow.write_paused:
            return False
        cycle.transport.write(b"%x\r\n%s\r\n" % (len(data), data))
        return True

    def stream(self) -> ResponseStream:
        return _Stream(self._cycle)


class ResponseBatch:
    """Collects the small responses of one event loop iteration, and writes them consecutively in the next iteration.

    If Python code alternates with system calls, Python and the kernel keep evicting each other's data from the CPU
    caches. A member therefore serves about a sixth more reads if it builds all responses first and then makes all
    system calls. A connection with a queued response counts as having a request in progress.
    """

    def __init__(self) -> None:
        self._queued: list[tuple[ResponseWriter, int, HeaderBytes, bytes]] = []

    def add(self, writer: ResponseWriter, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Queues a response. `writer` is the request's `ResponseWriter`, which sends it in the next loop iteration.

        No other code may respond to the same request.
        """
        if head or len(body) > MAX_BATCHED_BODY_BYTES:
            return writer(status, lines, body, head)
        if not self._queued:
            asyncio.get_running_loop().call_soon(self._flush)
        self._queued.append((writer, status, lines, body))
        return True

    def _flush(self) -> None:
        queued, self._queued = self._queued, []
        encoded = [
            (writer, writer._begin(status, lines, body, False))
            for writer, status, lines, body in queued
            if not writer._cycle.disconnected
        ]
        for writer, data in encoded:
            if not writer._cycle.transport.is_closing():
                writer._cycle.transport.write(data)
        for writer, _ in encoded:
            try:
                writer._finish()
            except Exception:  # A failure on one connection must not affect the others.
                log.exception("request_failed")


class _Stream:
    __slots__ = ("_chunked", "_cycle", "on_drained")

    def __init__(self, cycle: RequestResponseCycle) -> None:
        self._cycle = cycle
        self._chunked = cycle.scope["http_version"] != "1.0"
        self.on_drained: Callable[[], None] = _do_nothing

    @property
    def paused(self) -> bool:
        return self._cycle.flow.write_paused

    def begin(self, headers: Headers) -> None:
        cycle = self._cycle
        if cycle.disconnected:
            cycle.response_started = True
            return
        if self._chunked:
            headers.append((b"transfer-encoding", b"chunked"))
        else:
            cycle.keep_alive = False  # Without chunks, closing the connection marks the end of the response.
        transport = cast(ConnectionOutput, cycle.transport).transport
        transport.set_write_buffer_limits(high=STREAM_BUFFER_BYTES)
        # By default, the kernel would buffer megabytes for a client that is not reading.
        if (connection := transport.get_extra_info("socket")) is not None:
            system.try_socket_option(connection, socket.SOL_SOCKET, socket.SO_SNDBUF, KERNEL_BUFFER_BYTES)
        protocol = transport.get_protocol()
        protocol.on_drained = self._drained  # type: ignore[attr-defined]  # the protocol is a BoundedProtocol
        cycle.response_started = True
        cycle.waiting_for_100_continue = False
        lines = encode_headers([*cycle.default_headers, *headers])
        head_end = b"\r\n" if cycle.keep_alive else b"connection: close\r\n\r\n"
        cycle.transport.write(b"".join((STATUS_LINE[200], lines, head_end)))

    def write(self, data: bytes) -> None:
        cycle = self._cycle
        if not cycle.disconnected and not cycle.response_complete:
            cycle.transport.write(b"%x\r\n%s\r\n" % (len(data), data) if self._chunked else data)

    def end(self, *, complete: bool = True) -> None:
        cycle = self._cycle
        if cycle.disconnected or cycle.response_complete:
            return
        if complete and self._chunked:
            cycle.transport.write(b"0\r\n\r\n")
        cycle.response_complete = True
        cycle.message_event.set()
        cycle.transport.close()

    def _drained(self) -> None:
        self.on_drained()


def _do_nothing() -> None:
    """The default `on_drained` callback."""
