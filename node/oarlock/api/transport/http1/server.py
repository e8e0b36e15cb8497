"""Adapts uvicorn's server to one port of a member.

uvicorn's signal handling is disabled, because the program that runs the member decides how to handle signals.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, cast
from wsgiref.handlers import format_date_time

import uvicorn

from oarlock.api.http.asgi import App
from oarlock.api.limits import Limits
from oarlock.api.transport.acceptor import Acceptor, TlsPolicy
from oarlock.api.transport.connections import Connection
from oarlock.api.transport.http1.connection import BoundedProtocol, SharedInput, protocol_for

DATE_SECONDS = 1.0  # the resolution of the Date header
GRACE_SECONDS = 2  # At shutdown, a response in progress has this long to finish.

type Detector = Callable[[Callable[[], BoundedProtocol]], asyncio.Protocol]
"""Creates the first protocol of a connection to a port that also serves HTTP/2, given the factory for HTTP/1.1."""


class PortServer(uvicorn.Server):
    def __init__(
        self,
        config: uvicorn.Config,
        tls_policy: TlsPolicy | None,
        limits: Limits,
        rejected: dict[str, int],
        detector: Detector | None = None,
    ) -> None:
        super().__init__(config)
        self.connections = cast(set[Connection], self.server_state.connections)
        self._stopping = asyncio.Event()
        self._tls_policy, self._limits, self._rejected, self._detector = tls_policy, limits, rejected, detector

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        assert sockets, "the port must be bound before the server starts"
        await self.lifespan.startup()
        protocol: Any = self.config.http_protocol_class
        make_protocol = partial(protocol, self.config, self.server_state, self.lifespan.state)
        if self._detector is not None:
            make_protocol = partial(self._detector, make_protocol)
        self.acceptor = Acceptor(
            sockets[0],
            self._tls_policy,
            make_protocol,
            self._count_tls_rejection,
            self._count_free_slots,
            self._limits.head_seconds,
        )
        self.servers = [self.acceptor]  # type: ignore[list-item]  # it is only closed
        self.started = True

    async def main_loop(self) -> None:
        """Serves until `stop` is called. The inherited method would poll for that ten times a second."""
        self._update_date()
        try:
            await self._stopping.wait()
        finally:
            self._date_timer.cancel()

    def _update_date(self) -> None:
        self.server_state.default_headers = [(b"date", format_date_time(None).encode())]
        self._date_timer = asyncio.get_running_loop().call_later(DATE_SECONDS, self._update_date)

    def stop(self) -> None:
        self._stopping.set()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Shuts the server down.

        uvicorn closes only the connections that it tracks. This method therefore first waits until each newly accepted
        connection has been either handed to uvicorn or dropped.
        """
        for acceptor in self.servers:
            acceptor.close()
            await acceptor.wait_closed()
        await super().shutdown(sockets)
        for connection in list(self.connections):
            if connection.output.closed:  # Its client has not read the last response within the grace period.
                connection.output.abort()

    def _count_free_slots(self) -> int:
        return self._limits.max_connections - len(self.connections)

    def _count_tls_rejection(self) -> None:
        self._rejected["no_tls"] += 1

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


Config = uvicorn.Config


class EmbeddedConfig(Config):
    def configure_logging(self) -> None:
        """Does nothing. The inherited method would disable the access log of every uvicorn server in the process."""


def configuration(
    app: App,
    limits: Limits,
    rejected: dict[str, int],
    kind: type[uvicorn.Config] = uvicorn.Config,
    shared: SharedInput | None = None,
) -> uvicorn.Config:
    """Returns the uvicorn configuration that every port uses."""
    return kind(
        app,
        http=protocol_for(limits, rejected, shared),
        ws="none",
        lifespan="off",
        interface="asgi3",
        access_log=False,
        log_config=None,
        server_header=False,
        proxy_headers=False,
        timeout_keep_alive=int(limits.idle_seconds),
        timeout_graceful_shutdown=GRACE_SECONDS,
    )
