"""Rule 53: bursts of connections and requests are spread over iterations, and unread TLS output is counted."""

import asyncio
import contextlib
import itertools
import random
import socket
import ssl
from collections import Counter
from datetime import UTC, datetime

import pytest
import uvloop
from tests.support.grpc_server import serving, until

from oarlock.api.http.asgi import respond
from oarlock.api.transport.acceptor import HANDSHAKE, HANDSHAKES_PER_ITERATION, TlsPolicy
from oarlock.api.transport.http1 import connection
from oarlock.cli.dev.ca import DevCa
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.tls import Mode

MIB = 1 << 20
REQUEST = b"GET / HTTP/1.1\r\nhost: member\r\n\r\n"


@pytest.fixture
def files(tmp_path):
    return DevCa(tmp_path, datetime.now(UTC)).issue("m1", ["127.0.0.1"])


async def most_per_iteration(port: int, data: bytes, events: list, count: int) -> int:
    """Sends `data` on many connections at once, and returns the most events that one iteration has added."""
    iterations = Counter()
    with contextlib.ExitStack() as sockets:
        for _ in range(count):
            sockets.enter_context(socket.create_connection(("127.0.0.1", port))).sendall(data)
        for iteration in itertools.count():
            await asyncio.sleep(0)
            iterations[iteration] = len(events) - iterations.total()
            if len(events) == count:
                break
    return max(iterations.values())


async def test_an_iteration_starts_few_handshakes(files):
    context, handshakes = CertificateReloader(files).now.client_port, []
    async with serving(TlsPolicy(Mode.REQUIRED, lambda: handshakes.append(None) or context)) as server:
        assert await most_per_iteration(server.port, bytes([HANDSHAKE]), handshakes, 40) <= HANDSHAKES_PER_ITERATION


async def test_a_burst_of_requests_is_parsed_in_steps(monkeypatch):
    requests = []

    async def record(scope, receive, send):
        requests.append(scope)
        await respond(send, 200, [], b"")

    monkeypatch.setattr(connection, "MAX_READS", 4)
    async with serving(app=record) as server:
        server.scheduler.clock = itertools.count().__next__
        assert await most_per_iteration(server.port, REQUEST, requests, 40) <= 5


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
def test_a_partly_read_tls_response_counts_and_arrives_intact(files, run):
    body, context = random.Random(0).randbytes(8 * MIB), CertificateReloader(files).now.client_port

    async def read_slowly():
        async with serving(
            TlsPolicy(Mode.REQUIRED, lambda: context), app=lambda _, __, send: respond(send, 200, [], body)
        ) as server:
            server.listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
            trust = ssl.create_default_context(cafile=files.authority)
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=trust)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
            writer.write(REQUEST)
            await reader.readuntil(b"\r\n\r\n")
            start = await reader.readexactly(2 * MIB)
            assert 3 * MIB < server.memory.used_bytes <= 6 * MIB
            is_intact = start + await reader.readexactly(6 * MIB) == body
            assert is_intact
            await until(lambda: not server.memory.used_bytes)
            writer.transport.abort()

    run(read_slowly())
