"""Adds TLS to an accepted socket, and limits how much the TLS layer reads at once.

The TLS layer has two input buffers, which grow to the size of the largest read and never shrink. The socket's receive
buffer cannot keep reads small, because a client may send its whole initial TCP window at once. Event loops have no
option for the size of a read, so this module creates the loop's TLS protocol itself, and wraps it to limit each read.
"""

import asyncio
import socket
import ssl
from importlib import import_module
from typing import Final

NARROW_BYTES: Final = 16 << 10  # the size of a read or a write with narrow TLS buffers, which is one TLS record
TLS_SHUTDOWN_SECONDS: Final = 1.0  # How long to wait for the client to complete a TLS shutdown.


class _NarrowReads(asyncio.BufferedProtocol):
    """Passes every event to the TLS protocol, but offers only the beginning of its buffer for a read."""

    def __init__(self, tls: asyncio.BufferedProtocol) -> None:
        self._tls = tls

    def get_buffer(self, sizehint: int) -> memoryview:
        return memoryview(self._tls.get_buffer(NARROW_BYTES))[:NARROW_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        self._tls.buffer_updated(nbytes)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._tls.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._tls.connection_lost(exc)

    def eof_received(self) -> bool | None:
        return self._tls.eof_received()

    def pause_writing(self) -> None:
        self._tls.pause_writing()

    def resume_writing(self) -> None:
        self._tls.resume_writing()


async def accept_tls(
    connection: socket.socket, context: ssl.SSLContext, protocol: asyncio.Protocol
) -> asyncio.Transport:
    """Completes the handshake, and returns the transport of `protocol`. Raises OSError.

    The reads stay narrow only if `protocol` lowers the transport's read buffer limit to `NARROW_BYTES` in
    `connection_made`. They start narrow, because the last read of the handshake can already contain a large request.
    """
    loop = asyncio.get_running_loop()
    module = import_module("asyncio.sslproto" if isinstance(loop, asyncio.BaseEventLoop) else "uvloop.loop")
    handshake: asyncio.Future[None] = loop.create_future()
    tls = module.SSLProtocol(
        loop, protocol, context, handshake, server_side=True, ssl_shutdown_timeout=TLS_SHUTDOWN_SECONDS
    )
    transport: asyncio.Transport = tls._get_app_transport()
    try:
        tcp, _ = await loop.connect_accepted_socket(lambda: _NarrowReads(tls), connection)
        await handshake
    except BaseException:
        handshake.cancel()
        transport.close()
        raise
    if not transport.is_closing() and transport.get_read_buffer_limits()[1] > NARROW_BYTES:  # type: ignore[attr-defined]
        tcp.set_protocol(tls)
    return transport
