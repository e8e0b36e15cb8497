"""Shares a port between HTTP/1.1 and HTTP/2. The first bytes of a connection, after TLS if any, select the protocol.

* Until the protocol is known, the connection has the same limits as an HTTP/1.1 connection that has not sent a request.
* Afterward, the transport calls the selected protocol directly, so the detection adds no cost to a request.
* A gRPC client sends no calls until it has received the server's settings. A starting member withholds the settings, so
  a client with several endpoints keeps using the other members.
* Browsers, probes and proxies send a request without waiting for the settings. Such a connection is served in every
  phase, as with HTTP/1.1, so that the status stays available (safety rule 43, client lifecycle).
"""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from oarlock.api.transport.connections import SHUTDOWN_GRACE_SECONDS
from oarlock.api.transport.http1.connection import BoundedProtocol
from oarlock.api.transport.http2.connection import GrpcConnection
from oarlock.api.transport.http2.frames import MAX_OPENING_BYTES, PREFACE, REFUSAL, has_request
from oarlock.api.transport.http2.port import GrpcPort
from oarlock.runtime.lifecycle.client_gate import ClientGate
from oarlock.runtime.lifecycle.client_lifecycle import REJECT, SERVE, Action, Kind
from oarlock.runtime.sharing.capacity import HTTP2_BYTES

WAIT_SECONDS: Final = 20.0  # gRPC's libraries give a connection attempt up after this time.


class ProtocolDetector(asyncio.Protocol):
    """Handles a new connection until its first bytes show whether it starts with the HTTP/2 connection preface."""

    def __init__(self, make_http: Callable[[], BoundedProtocol], port: GrpcPort, gate: ClientGate | None) -> None:
        self._http, self._port, self._gate = make_http(), port, gate
        self._waiting: asyncio.Task[None] | None = None
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._http.connection_made(cast(asyncio.Transport, transport))
        self._output = self._http.output

    def connection_lost(self, exc: Exception | None) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        self._http.connection_lost(exc)

    def eof_received(self) -> bool:
        if self._waiting is not None:
            return False
        self._http.data_received(self._received)
        return self._http.eof_received()

    def data_received(self, data: bytes) -> None:
        http = self._http
        if self._output.closed:
            return
        data = self._received = self._received + data
        if not PREFACE.startswith(data[: len(PREFACE)]):
            if self._action() is REJECT:
                http.shutting_down = True  # The client gets one response.
            self._output.transport.set_protocol(http)
            http.data_received(data)
        elif len(data) >= len(PREFACE):
            self._open_http2()

    def _open_http2(self) -> None:
        is_draining = self._http.shutting_down  # The drain would not wait for a connection that starts now.
        if not is_draining and (self._action() is SERVE or has_request(self._received)):
            if self._waiting is not None:
                self._waiting.cancel()
            self._serve_http2()
        elif has_request(self._received):
            self._output.write(REFUSAL)
            self._output.close()
        elif self._gate is None or len(self._received) > MAX_OPENING_BYTES:
            self._output.close()
        elif self._waiting is None:
            self._waiting = self._port.loop.create_task(self._serve_when_ready(self._gate))

    def _action(self) -> Action:
        return SERVE if self._gate is None or self._gate.is_open else self._gate.action(Kind.CONNECTION)

    async def _serve_when_ready(self, gate: ClientGate) -> None:
        self._http.head_since = None  # The client has sent its preface, so it is not the cause of the delay.
        await gate.wait(Kind.CONNECTION, WAIT_SECONDS)
        if self._action() is SERVE and not self._http.shutting_down and not self._output.is_closing():
            self._serve_http2()
        else:
            await asyncio.sleep(SHUTDOWN_GRACE_SECONDS)  # A request may be in transit.
            self._output.close()

    def _serve_http2(self) -> None:
        http = self._http
        assert http.allotment is not None, "only the client port serves HTTP/2"
        http.idle_connections.pop(http, None)  # It must not make room by closing itself.
        if not http.allot(HTTP2_BYTES):
            self._port.rejected["too_many_connections"] += 1
            self._output.write(REFUSAL)
            self._output.close()
            return
        connection = GrpcConnection(self._port, http.idle_connections, self._output, http.hand_over(), http.allotment)
        self._output.transport.set_protocol(connection)
        connection.connection_made(self._output.transport)
        connection.data_received(self._received)
        if self._action() is REJECT:
            connection.drain()
