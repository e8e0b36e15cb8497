"""Runs the HTTP servers of the client port, the peer port and the metrics port in one event loop.

* The client port also serves gRPC (see `oarlock.api.transport.http2`).
* The sockets are bound before the member starts, so a port conflict is detected immediately. Binding early also lets
  the startup probe succeed while the log is still being replayed.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from oarlock.api.client_connections import ClientConnections
from oarlock.api.client_port import ClientApp
from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import App
from oarlock.api.limits import Limits
from oarlock.api.ops_port import OpsApp
from oarlock.api.peer_port import PeerApp
from oarlock.api.stand_in import StandIn
from oarlock.api.transport.acceptor import TlsPolicy
from oarlock.api.transport.connections import sweep_connections
from oarlock.api.transport.http1.connection import SharedInput
from oarlock.api.transport.http1.server import Config, Detector, EmbeddedConfig, PortServer, configuration
from oarlock.api.transport.http2.detection import ProtocolDetector
from oarlock.api.transport.http2.port import GrpcPort
from oarlock.base import system
from oarlock.runtime.node import Node
from oarlock.tls import ClientCa, Credentials, Mode

BACKLOG = 2048
# Accepted connections inherit TCP keepalive from their listener. A vanished client is detected after two minutes.
KEEPALIVE = {"idle_seconds": 60, "interval_seconds": 15, "probes": 4}


@dataclass(frozen=True, slots=True)
class Listeners:
    """The listening sockets of the three ports. `bind` creates them, and `Servers` closes them."""

    client: socket.socket
    peer: socket.socket
    ops: socket.socket

    def close(self) -> None:
        for listener in (self.client, self.peer, self.ops):
            listener.close()


def bind(host: str, port: int) -> socket.socket:
    """Returns a listening TCP socket. An empty `host` means all addresses. On failure, raises an OSError that names the
    address."""
    wildcard_host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(
            host or wildcard_host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        listener = socket.socket(family, kind, protocol)
    except OSError as e:
        raise OSError(e.errno, f"cannot listen on {host}:{port}: {e.strerror or e}") from None
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        for level, option, value in system.keepalive_options(**KEEPALIVE):
            listener.setsockopt(level, option, value)
        if not host and family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind(address)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError as e:
        listener.close()
        raise OSError(e.errno, f"cannot listen on {host}:{port}: {e.strerror or e}") from None
    return listener


@dataclass(frozen=True, slots=True)
class TlsPolicies:
    """The TLS policy of each port. None means plaintext HTTP."""

    client: TlsPolicy | None = None
    peer: TlsPolicy | None = None
    ops: TlsPolicy | None = None
    has_client_ca: bool = False  # Whether clients need a certificate while authentication is disabled.

    @classmethod
    def of(cls, modes: Sequence[Mode], current: Callable[[], Credentials]) -> TlsPolicies:
        """Builds the TLS policies from `modes`, which holds the TLS modes of the client, peer and metrics ports.

        `current` is a function that returns the most recently loaded certificates.
        """

        def client_ca() -> ClientCa:
            ca = current().client_ca
            assert ca is not None, "a reload never removes the client CA"
            return ca

        client = TlsPolicy(modes[0], lambda: current().client_port)
        if current().client_ca is not None:
            client = TlsPolicy(modes[0], lambda: client_ca().context, lambda: client_ca().trusted)
        peer, ops = (
            TlsPolicy(modes[1], lambda: current().peer_port),
            TlsPolicy(modes[2], lambda: current().metrics_port),
        )
        used = [None if policy.mode is Mode.OFF else policy for policy in (client, peer, ops)]
        return cls(used[0], used[1], used[2], current().client_ca is not None and bool(client_ca().authorities))


class Servers:
    """The servers of the three ports. `stop` waits briefly for any responses in progress, then closes the servers."""

    def __init__(
        self, servers: list[tuple[PortServer, socket.socket]], clients: ClientConnections | None = None
    ) -> None:
        """If `clients` is given, the first server is that of the client port."""
        self._servers, self._clients = servers, clients
        self._tasks: list[asyncio.Task[None]] = []
        self._stand_in: StandIn | None = None

    @classmethod
    async def start(
        cls,
        node: Node,
        listeners: Listeners,
        limits: Limits | None = None,
        tls_policies: TlsPolicies | None = None,
        config_class: type[Config] = Config,
        *,
        has_stand_in: bool = False,
    ) -> Servers:
        """Starts the servers, and returns when all three ports accept requests. A `StandIn` needs Linux."""
        limits = limits or Limits()
        counts = HttpCounts()
        inner = replace(limits, idle_seconds=limits.inner_idle_seconds)
        peer = replace(inner, max_connections=limits.max_peer_connections)
        ops = replace(inner, max_connections=limits.max_ops_connections)
        tls_policies = tls_policies or TlsPolicies()
        node.auth.has_client_ca = tls_policies.has_client_ca
        certified = tls_policies.peer is not None and tls_policies.peer.mode is Mode.REQUIRED
        client = ClientApp(node, limits, counts)
        grpc_port = GrpcPort(client.etcd.methods, limits, counts, counts.port("client"), node.scheduler)
        detector = partial(ProtocolDetector, port=grpc_port, gate=node.clients)
        peer_app = PeerApp(node, limits, counts, certified=certified)

        def server(
            name: str, app: App, port_limits: Limits, tls: TlsPolicy | None, detector: Detector | None = None
        ) -> PortServer:
            rejected = counts.port(name)
            shared = SharedInput(node.memory, node.scheduler, node.capacity) if app is client else None
            config = configuration(app, port_limits, rejected, config_class, shared)
            return PortServer(config, tls, port_limits, rejected, detector)

        servers = [
            (server("client", client, limits, tls_policies.client, detector), listeners.client),
            (server("peer", peer_app, peer, tls_policies.peer), listeners.peer),
            (server("ops", OpsApp(node, limits, counts), ops, tls_policies.ops), listeners.ops),
        ]

        async def serve_copies(peer_app: App, ops_app: App) -> Callable[[], Awaitable[None]]:
            ports = (peer_app, peer, tls_policies.peer, listeners.peer), (ops_app, ops, tls_policies.ops, listeners.ops)
            copies = [(_plain_server(app, port_limits, tls), one.dup()) for app, port_limits, tls, one in ports]
            return (await cls(copies)._serve()).stop

        connections = servers[0][0].connections
        started = await cls(servers, ClientConnections(node, connections, limits.drain_seconds))._serve()
        if has_stand_in and (cpu_clock := system.thread_cpu_clock()) is not None:
            started._stand_in = StandIn(node, listeners.client, connections, serve_copies, cpu_clock)
        return started

    @classmethod
    async def start_embedded(cls, app: App, listener: socket.socket) -> Servers:
        """Starts the peer port of an embedded member, without changing the host program's logging configuration."""
        limits = Limits()
        limits = replace(limits, idle_seconds=limits.inner_idle_seconds, max_connections=limits.max_peer_connections)
        return await cls([(_plain_server(app, limits, None), listener)])._serve()

    async def _serve(self) -> Servers:
        for server, listener in self._servers:
            self._tasks.append(asyncio.create_task(server.serve(sockets=[listener])))
            self._tasks.append(asyncio.create_task(sweep_connections(server.connections)))
        while not all(server.started for server, _ in self._servers):
            for task in self._tasks:
                if task.done():
                    task.result()
            await asyncio.sleep(0.005)
        return self

    async def close_client_port(self) -> None:
        """Refuses new clients, sends the connected clients away, and waits until their calls have ended."""
        assert self._clients is not None, "an embedded member has no client port"
        await self._servers[0][0].acceptor.close_listener()
        await self._clients.drain_permanently()

    async def stop(self) -> None:
        if self._stand_in is not None:
            self._stand_in.close()
        if self._clients is not None:
            self._clients.close()
            self._clients = None
        for server, _ in self._servers:
            server.stop()
        serving = self._tasks[::2]
        await asyncio.gather(*serving, return_exceptions=True)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


def _plain_server(app: App, limits: Limits, tls: TlsPolicy | None) -> PortServer:
    """Returns a server that has no metrics, and leaves the logging configuration unchanged."""
    rejected = HttpCounts().port("peer")
    return PortServer(configuration(app, limits, rejected, EmbeddedConfig), tls, limits, rejected)
