"""Implements a minimal HTTP client for streams: one GET request whose endless response is parsed as it arrives.

Invariants:
* Incoming bytes go from the socket to `on_chunk` within one event loop iteration, without a task in between. When this
  process resumes after a pause, it therefore handles all data that is waiting in the sockets before it acts on an
  expired timer. See safety rule 11 (heartbeats before data).
* The client buffers only the response headers (up to MAX_HEADER_BYTES) and any data that arrived with them.

Streams do not use httpx, because they are on the path of every commit. With httpx, reading a frame takes about 35 µs,
and an asyncio task has to wake up three times. This client needs 5 µs and no task.

Details of safety rule 11 (heartbeats before data):

* Each stage of opening a stream may take one election timeout, and at least one second. A TLS handshake, or a name
  lookup that keeps failing, may take five times as long, or a slow member would repeat it forever.
"""

import asyncio
import ipaddress
import socket
import ssl
from collections.abc import Callable
from enum import Enum, auto
from typing import cast

import httptools

MAX_HEADER_BYTES = 16 * 1024


class DialStage(Enum):
    LOOKUP = auto()
    TCP = auto()
    TLS = auto()  # The host has accepted the connection.
    REQUEST = auto()  # The same, without TLS.


class StreamBroken(Exception):
    """The connection was closed, or the peer did not send valid HTTP."""


class StreamConnection(asyncio.Protocol):
    """One request and its response. Call `read_headers` and then `read`, and always call `close`."""

    def __init__(self, request: bytes) -> None:
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self._request = request
        self._parser = httptools.HttpResponseParser(self)
        self._transport: asyncio.Transport | None = None
        loop = asyncio.get_running_loop()
        self._headers_received: asyncio.Future[None] = loop.create_future()
        self._end: asyncio.Future[None] = loop.create_future()
        self._ended = False
        self._header_bytes = 0
        self._chunks: list[bytes] = []  # parsed body data that has not been passed to `on_chunk` yet
        self._on_chunk: Callable[[bytes], None] | None = None

    async def read_headers(self) -> None:
        """Waits for the status and the headers. Raises StreamBroken."""
        await self._headers_received

    async def read(self, on_chunk: Callable[[bytes], None]) -> None:
        """Passes the body to `on_chunk` as it arrives. Raises StreamBroken, or any exception from `on_chunk`."""
        assert self._transport is not None, "read() follows head()"
        self._on_chunk = on_chunk
        self._deliver_chunks()
        if not self._end.done():
            self._transport.resume_reading()
        await self._end

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        self._finish(StreamBroken("this member closed the connection"))

    # --- asyncio.Protocol -------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports do not subclass it
        self._transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        if self._ended:
            return
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            self._finish(StreamBroken(f"the response is not HTTP: {error}"))
            return
        if self._on_chunk is not None:
            self._deliver_chunks()
        elif not self._headers_received.done():
            self._header_bytes += len(data)
            if self._header_bytes > MAX_HEADER_BYTES:
                self._finish(StreamBroken(f"the response headers exceed {MAX_HEADER_BYTES} bytes"))

    def connection_lost(self, error: Exception | None) -> None:
        why = "the connection was closed" if error is None else f"{type(error).__name__} {error}".rstrip()
        self._finish(StreamBroken(why))

    # --- httptools --------------------------------------------------------------------------------------------------

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()
        if not self._headers_received.done():
            assert self._transport is not None, "headers follow a connection"
            self._transport.pause_reading()  # until read()
            self._headers_received.set_result(None)

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)

    def on_message_complete(self) -> None:
        if self._on_chunk is not None:
            self._deliver_chunks()
        self._finish(None)

    # --- internal ---------------------------------------------------------------------------------------------------

    def _deliver_chunks(self) -> None:
        """Passes the parsed data to `on_chunk`. If that raises, the stream ends and `read` raises the exception."""
        assert self._on_chunk is not None
        chunks, self._chunks = self._chunks, []
        try:
            for chunk in chunks:
                self._on_chunk(chunk)
        except Exception as error:
            self._finish(error)

    def _finish(self, error: Exception | None) -> None:
        self._ended = True
        for future in (self._headers_received, self._end):
            if future.done():
                continue
            if error is None:
                future.set_result(None)
            else:
                future.set_exception(error)
                future.exception()  # avoids the "never retrieved" warning if nothing awaits the future
        if self._transport is not None and not self._transport.is_closing():
            self._transport.abort()


async def connect(
    host: str,
    port: int,
    request: bytes,
    tls: ssl.SSLContext | None,
    server_name: str,
    on_stage: Callable[[DialStage], None],
) -> StreamConnection:
    """Connects and sends `request`. `on_stage` is called at the start of each stage.

    The DNS lookup does not block the event loop. Raises OSError for network, DNS and TLS errors.
    """
    loop, connection = asyncio.get_running_loop(), StreamConnection(request)
    if tls is None:
        await _open_tcp(lambda: connection, host, port, on_stage)
        on_stage(DialStage.REQUEST)
        return connection
    tcp = await _open_tcp(asyncio.Protocol, host, port, on_stage)
    on_stage(DialStage.TLS)
    encrypted = None if tcp.is_closing() else await loop.start_tls(tcp, connection, tls, server_hostname=server_name)
    if encrypted is None or tcp.is_closing():
        raise ConnectionResetError("the peer closed the connection during the TLS handshake")
    connection.connection_made(encrypted)
    return connection


async def _open_tcp(
    protocol: Callable[[], asyncio.Protocol], host: str, port: int, on_stage: Callable[[DialStage], None]
) -> asyncio.Transport:
    """Looks the name up separately, so that the caller can tell a hanging lookup from a silent host."""
    on_stage(DialStage.LOOKUP)
    ips = await _look_up(host, port)
    on_stage(DialStage.TCP)
    failure: OSError | None = None
    for ip in ips:
        try:
            return (await asyncio.get_running_loop().create_connection(protocol, ip, port))[0]
        except OSError as error:
            # A refusal shows that the peer's process is gone only if every address refuses.
            if failure is None or isinstance(failure, ConnectionRefusedError):
                failure = error
    raise failure or OSError(f"{host} has no address")


async def _look_up(host: str, port: int) -> list[str]:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        # A link-local IPv6 address needs its scope.
        return [f"{at[0]}%{at[3]}" if len(at) == 4 and at[3] else str(at[0]) for *_, at in found]
    return [host]  # Hanging lookups can occupy all of the resolver's threads, so an IP address must not need one.
