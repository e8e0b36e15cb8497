"""A TLS echo server for the tests of certificates."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from oarlock.api.transport.acceptor import Acceptor, TlsPolicy
from oarlock.cli.serve.cert_reload import CertificateReloader
from oarlock.tls import Mode, TlsFiles


class Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)  # type: ignore[attr-defined]


@asynccontextmanager
async def listening(
    files: TlsFiles, mode: Mode, seconds: float = 10, *, to_openers: bool = False
) -> AsyncIterator[tuple[int, list[int]]]:
    """Its port, and who got no connection. `peer_port`: as the peer port does."""
    certificates, refused = CertificateReloader(files), []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        policy = TlsPolicy(mode, lambda: certificates.now.peer_port if to_openers else certificates.now.client_port)
        acceptor = Acceptor(listener, policy, Echo, lambda: refused.append(1), lambda: 1000, seconds)
        try:
            yield listener.getsockname()[1], refused
        finally:
            acceptor.close()
            await acceptor.wait_closed()
