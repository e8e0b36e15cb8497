"""Every connection closes only after its last response, unless the client stops reading."""

import asyncio
import contextlib
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime

import ngh2
import pytest
import uvloop
from tests.support.grpc_server import Server, serving, until
from tests.support.raw_http2 import MAX_WINDOW, PING, frame, request_fields

from oarlock.api.http.asgi import respond
from oarlock.api.transport import acceptor
from oarlock.cli.dev.ca import DevCa
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.tls import Mode

pytestmark = [pytest.mark.slow, pytest.mark.timeout(60)]

# The size of a response and of the server's socket buffer, by the layer in which the end of the response waits.
LAYERS = {"kernel": (100_000, 200_000), "tcp": (60_000, 8192), "output": (200_000, 8192)}
# The peer port and the metrics port are "inner" ports, which have no memory accounts and no protocol detection.
KINDS = ["http1", "http1 tls", "http2", "http2 tls", "inner tls"]


class Client:
    """A client with a small socket buffer. Like a real HTTP/2 client, it keeps sending while it reads."""

    def __init__(self, connection: socket.socket, *, http2: bool) -> None:
        self.socket = connection
        self._h2 = ngh2.Connection(ngh2.Role.CLIENT) if http2 else None

    def request(self, *, last: bool) -> None:
        if self._h2 is None:
            self.socket.sendall(b"GET / HTTP/1.1\r\nhost: member\r\n%s\r\n" % (b"connection: close\r\n" * last))
            return
        self._h2.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: MAX_WINDOW})
        self._h2.set_local_window_size(MAX_WINDOW)
        self._h2.send_request(request_fields("/", method="GET"), end_stream=True)
        self.socket.sendall(self._h2.data_to_send() + frame(7, 0, 0, bytes(8)) * last)  # The frame is a GOAWAY.

    def read_body(self) -> int:
        """Reads until the connection ends, and returns how many bytes of the body have arrived."""
        received_bytes = 0
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            while data := self.socket.recv(1 << 16):
                received_bytes += data.count(0xFE) if self._h2 is None else self._body_bytes(data)
                with contextlib.suppress(ConnectionError, ssl.SSLError):
                    self.socket.sendall(b"\r\n" if self._h2 is None else frame(PING, 0, 0, bytes(8)))
        return received_bytes

    def _body_bytes(self, data: bytes) -> int:
        with contextlib.suppress(ngh2.ConnectionStateError):
            self._h2.receive_data(data)
        return sum(len(event.data) for event in self._h2.events() if isinstance(event, ngh2.DataReceived))


@pytest.fixture(scope="module")
def contexts(tmp_path_factory) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    files = DevCa(tmp_path_factory.mktemp("tls"), datetime.now(UTC)).issue("m1", ["127.0.0.1"])
    return CertificateReloader(files).now.client_port, ssl.create_default_context(cafile=files.authority)


@pytest.fixture(autouse=True)
def short_timers(monkeypatch) -> None:
    monkeypatch.setattr("oarlock.api.transport.tls_layer.TLS_SHUTDOWN_SECONDS", 0.02)
    monkeypatch.setattr("oarlock.api.transport.http1.connection.SHUTDOWN_GRACE_SECONDS", 0)
    monkeypatch.setattr("oarlock.api.transport.http2.connection.ACKNOWLEDGMENT_SECONDS", 0)


@contextlib.asynccontextmanager
async def unread_response(
    contexts, kind: str, layer: str, *, last: bool = True, **limits: float
) -> AsyncIterator[tuple[Server, Client]]:
    """Yields a client that has not read its response. With `last`, it has asked the server to close afterward."""
    (size_bytes, buffer_bytes), responded = LAYERS[layer], asyncio.Event()
    policy = acceptor.TlsPolicy(Mode.PERMISSIVE, lambda: contexts[0])

    async def app(scope, receive, send):
        await respond(send, 200, [], b"\xfe" * size_bytes)
        responded.set()

    async with serving(policy, app=app, inner="inner" in kind, **limits) as server:
        server.listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
        plain = socket.socket()
        with contexts[1].wrap_socket(plain, server_hostname="127.0.0.1") if "tls" in kind else plain as connection:
            connection.settimeout(10)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
            await asyncio.to_thread(connection.connect, ("127.0.0.1", server.port))
            client = Client(connection, http2="http2" in kind)
            client.request(last=last)
            await responded.wait()
            await pause()
            yield server, client


async def pause() -> None:
    """Waits for longer than the TLS shutdown timeout."""
    for _ in range(3):  # The server's timers start first, so that they also expire first on a busy host.
        await asyncio.sleep(0.015)


async def read_after_pause(server: Server, client: Client) -> int:
    await pause()
    server.sweep(5)  # This exceeds the time for which a connection lingers.
    await pause()
    return await asyncio.to_thread(client.read_body)


@pytest.mark.parametrize("layer", LAYERS)
@pytest.mark.parametrize(
    ("kind", "run"),
    [pytest.param(kind, uvloop.run, id=kind) for kind in KINDS]
    + [pytest.param("http2 tls", asyncio.run, id="http2 tls asyncio")],
)
def test_a_slow_client_receives_the_whole_last_response(contexts, kind, run, layer):
    async def received_bytes() -> int:
        async with unread_response(contexts, kind, layer) as (server, client):
            return await read_after_pause(server, client)

    assert run(received_bytes()) == LAYERS[layer][0]


@pytest.mark.parametrize("kind", ["http1 tls", "http2 tls"])
def test_a_drain_waits_for_a_slow_client(contexts, kind):
    async def received_bytes() -> int:
        async with unread_response(contexts, kind, "tcp", last=False) as (server, client):
            server.connections[0].drain()
            return await read_after_pause(server, client)

    assert uvloop.run(received_bytes()) == LAYERS["tcp"][0]


@pytest.mark.parametrize("kind", ["http1 tls", "http2 tls"])
def test_a_full_port_does_not_truncate_a_response_to_make_room(contexts, kind, monkeypatch):
    monkeypatch.setattr("oarlock.api.transport.connections.MIN_IDLE_SECONDS", 0)

    async def check() -> None:
        async with unread_response(contexts, kind, "tcp", last=False, max_connections=1) as (server, client):
            _, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(b"GET / HTTP/1.1\r\n")
            await until(lambda: server.rejected_connections)
            assert await read_after_pause(server, client) == LAYERS["tcp"][0]
            assert server.rejected_connections == {"idle_longest": 1, "too_many_connections": 1}
            writer.close()

    uvloop.run(check())


@pytest.mark.parametrize("layer", LAYERS)
@pytest.mark.parametrize("kind", KINDS)
def test_a_client_that_never_reads_is_disconnected(contexts, kind, layer):
    async def check() -> None:
        async with unread_response(contexts, kind, layer) as (server, _):
            server.sweep(20)
            assert server.rejected_connections == {}
            server.sweep(31)
            assert server.rejected_connections == {"stalled_answer": 1}
            await until(lambda: not server.connections)

    uvloop.run(check())


@pytest.mark.skipif(sys.platform != "linux", reason="needs the kernel's count of unsent bytes")
@pytest.mark.parametrize("kind", ["http1", "http2 tls"])
def test_a_client_that_keeps_reading_is_not_disconnected(contexts, kind, monkeypatch):
    """The client reads too little to make the server's socket writable again."""
    monkeypatch.setitem(LAYERS, "large", (2_000_000, 200_000))

    async def check() -> None:
        async with unread_response(contexts, kind, "large") as (server, client):
            server.sweep(1)
            received_bytes = 0
            while received_bytes < 64_000:  # The client's buffer may already hold 16 KiB of these bytes.
                received_bytes += len(await asyncio.to_thread(client.socket.recv, 4096))
            server.sweep(20, 40)
            assert server.rejected_connections == {}
            server.sweep(51)
            assert server.rejected_connections == {"stalled_answer": 1}

    uvloop.run(check())


@pytest.mark.parametrize("kind", ["http1", "http2"])
def test_a_client_that_half_closes_and_never_reads_is_disconnected(contexts, kind):
    async def check() -> None:
        async with unread_response(contexts, kind, "tcp", last=False) as (server, client):
            client.socket.shutdown(socket.SHUT_WR)
            await until(lambda: server.sweep(0, 31) or not server.connections)
            assert server.rejected_connections == {"stalled_answer": 1}

    uvloop.run(check())


@pytest.mark.parametrize("kind", ["http1 tls", "http2 tls"])
def test_a_client_that_never_reads_does_not_outlast_the_grace_period(contexts, kind):
    async def check() -> None:
        async with unread_response(contexts, kind, "tcp") as (server, _):
            server.uvicorn.config.timeout_graceful_shutdown = 0.1
            async with asyncio.timeout(10):
                await server.uvicorn.shutdown()
            await pause()
            assert not server.connections

    uvloop.run(check())
