"""Tests that TLS connections need no more memory than they count for."""

import asyncio
import gc
import socket
import ssl
import weakref
from datetime import UTC, datetime

import pytest
import uvloop
from tests.support.grpc_server import serving, until
from tests.support.raw_http2 import frame

from oarlock.api.transport.acceptor import TlsPolicy
from oarlock.api.transport.http2.frames import PREFACE
from oarlock.api.transport.tls_layer import NARROW_BYTES, accept_tls
from oarlock.cli.dev.ca import DevCa
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.tls import Mode

UPLOAD = bytes(range(256)) * 400


@pytest.fixture(scope="module")
def contexts(tmp_path_factory) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    files = DevCa(tmp_path_factory.mktemp("tls"), datetime.now(UTC)).issue("m1", ["127.0.0.1"])
    return CertificateReloader(files).now.client_port, ssl.create_default_context(cafile=files.authority)


class Receiver(asyncio.Protocol):
    def __init__(self, *, is_narrow: bool) -> None:
        self.is_narrow, self.reads = is_narrow, []

    def connection_made(self, transport) -> None:
        if self.is_narrow:
            transport.set_read_buffer_limits(high=NARROW_BYTES)

    def data_received(self, data: bytes) -> None:
        self.reads.append(data)


@pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("is_narrow", [True, False])
def test_reads_stay_narrow_only_on_request(contexts, run, is_narrow):
    async def largest_read() -> int:
        receiver, (own, other) = Receiver(is_narrow=is_narrow), socket.socketpair()
        own.setblocking(False)
        other.settimeout(10)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * len(UPLOAD))
        transport, client = await asyncio.gather(
            accept_tls(own, contexts[0], receiver),
            asyncio.to_thread(contexts[1].wrap_socket, other, server_hostname="127.0.0.1"),
        )
        with client:
            client.sendall(UPLOAD)  # It blocks the loop, so that the whole upload waits in the socket.
            await until(lambda: b"".join(receiver.reads) == UPLOAD)
            transport.abort()
            await asyncio.sleep(0)
        return max(map(len, receiver.reads))

    assert (run(largest_read()) < 2 * NARROW_BYTES) == is_narrow  # A read can complete the previous record.


@pytest.mark.parametrize(
    "opening", [b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", PREFACE + frame(4, 0, 0, b"")], ids=["http1", "http2"]
)
def test_a_closed_connection_frees_its_buffers_without_a_garbage_collection(contexts, opening):
    async def check() -> None:
        async with serving(TlsPolicy(Mode.REQUIRED, lambda: contexts[0])) as server:
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=contexts[1])
            writer.write(opening)
            assert await reader.read(1)
            state = weakref.ref(server.connections[0].output.transport.get_extra_info("ssl_object"))
            writer.close()
            await until(lambda: state() is None, seconds=5)

    gc.disable()
    try:
        uvloop.run(check())
    finally:
        gc.enable()
