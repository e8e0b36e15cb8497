"""A TLS connection closes only after its response, unless the client stops reading."""

import asyncio
import contextlib
import socket
import ssl
from datetime import UTC, datetime

import pytest
import uvloop
from tests.support.grpc_server import serving

from oarlock.api.http import acceptor
from oarlock.api.http.asgi import respond
from oarlock.cli.commands.dev_ca import DevCa
from oarlock.cli.process.cert_reload import CertificateReloader
from oarlock.tls import Mode

# The TCP transport hides all of the smaller response.
pytestmark = pytest.mark.parametrize("size_bytes", [60_000, 300_000])
on_both_loops = pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])


async def read_after_pause(directory, size_bytes: int, stall_seconds: float) -> int:
    """Returns how many bytes of the body arrive at a client that pauses before it reads them."""
    files = DevCa(directory, datetime.now(UTC)).issue("m1", ["127.0.0.1"])
    context, responded = CertificateReloader(files).now.client_port, asyncio.Event()
    policy = acceptor.TlsPolicy(Mode.REQUIRED, lambda: context)

    async def app(scope, receive, send):
        await respond(send, 200, [], bytes(size_bytes))
        responded.set()

    async with serving(policy, app=app, stalled_write_seconds=stall_seconds) as server:
        server.listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
        trust = ssl.create_default_context(cafile=files.authority)
        with trust.wrap_socket(socket.socket(), server_hostname="127.0.0.1") as client:
            client.settimeout(10)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
            await asyncio.to_thread(client.connect, ("127.0.0.1", server.port))
            client.sendall(b"GET / HTTP/1.1\r\nhost: member\r\nconnection: close\r\n\r\n")
            await responded.wait()
            await asyncio.sleep(0)  # Start the server's timer first, so that it also expires first on a busy host.
            await asyncio.sleep(0.2)
            received_bytes = 0
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                while data := await asyncio.to_thread(client.recv, size_bytes):
                    received_bytes += data.count(0)
            return received_bytes


@pytest.mark.slow
@on_both_loops
def test_a_slow_client_receives_the_whole_last_response(tmp_path, monkeypatch, run, size_bytes):
    monkeypatch.setattr(acceptor, "TLS_SHUTDOWN_SECONDS", 0.05)
    assert run(read_after_pause(tmp_path, size_bytes, stall_seconds=30)) == size_bytes


@pytest.mark.slow
@on_both_loops
def test_a_stalled_client_cannot_keep_a_closing_connection_open(tmp_path, run, size_bytes):
    assert run(read_after_pause(tmp_path, size_bytes, stall_seconds=0.01)) < size_bytes
