"""Runs the client port's server on loopback in the test's event loop, with small gRPC methods instead of a member."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

from tests.support.waiting import async_wait_until

from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import App, Receive, Scope, Send, respond
from oarlock.api.limits import Limits
from oarlock.api.rpc import Call, Method
from oarlock.api.server import bind
from oarlock.api.transport.acceptor import TlsPolicy
from oarlock.api.transport.http1.connection import SharedInput
from oarlock.api.transport.http1.server import EmbeddedConfig, PortServer, configuration
from oarlock.api.transport.http2.detection import ProtocolDetector
from oarlock.api.transport.http2.port import GrpcPort
from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.capacity import Capacity, CapacitySizes
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler

ECHO = "/test.Test/Echo"  # This method replies with its request.
UNARY = "/test.Test/Unary"  # This method and the next two leave their calls to the test, in `Server.calls`.
RESPONSES = "/test.Test/Responses"
DUPLEX = "/test.Test/Duplex"


@dataclass
class Recorded:
    """A call that has started. It records its events."""

    call: Call
    requests: list[bytes]
    events: list[str] = field(default_factory=list)

    def on_request(self, message: bytes) -> None:
        self.requests.append(message)

    def on_requests_end(self) -> None:
        self.events.append("end")

    def on_writable(self) -> None:
        self.events.append("writable")

    def on_cancel(self) -> None:
        self.events.append("cancel")


class Server:
    """The server has no periodic sweep. A test calls `sweep` instead, and so never has to wait for a time limit."""

    def __init__(
        self,
        limits: Limits,
        policy: TlsPolicy | None,
        methods: Iterable[Method],
        memory_bytes: int,
        app: App,
        inner: bool,
        capacity_bytes: int,
    ) -> None:
        self.memory = MemoryBudget(memory_bytes)
        self.capacity = Capacity(self.memory, CapacitySizes(capacity_bytes))
        self.scheduler = Scheduler(asyncio.get_running_loop(), time.perf_counter, Counters())
        self.calls: list[Recorded] = []
        self.counts = HttpCounts()
        self.listener = bind("127.0.0.1", 0)
        self.port = self.listener.getsockname()[1]
        own = [
            Method(ECHO, False, False, lambda call, request: call.reply(request)),
            Method(UNARY, False, False, self._record),
            Method(RESPONSES, False, True, self._record),
            Method(DUPLEX, True, True, lambda call, _: self._record(call)),
        ]
        rejected = self.counts.port("client")
        self.grpc = GrpcPort(
            {method.path: method for method in (*own, *methods)}, limits, self.counts, rejected, self.scheduler
        )
        shared = None if inner else SharedInput(self.memory, self.scheduler, self.capacity)
        config = configuration(app, limits, rejected, EmbeddedConfig, shared)
        detector = None if inner else partial(ProtocolDetector, port=self.grpc, gate=None)
        self.uvicorn = PortServer(config, policy, limits, rejected, detector)

    def _record(self, call: Call, *requests: bytes) -> None:
        call.listener = recorded = Recorded(call, list(requests))
        self.calls.append(recorded)

    @property
    def connections(self) -> list:
        return list(self.uvicorn.server_state.connections)

    @property
    def rejected_calls(self) -> dict[str, int]:
        return {reason: count for reason, count in self.counts.grpc_transport.rejected.items() if count}

    @property
    def rejected_connections(self) -> dict[str, int]:
        return {reason: count for reason, count in self.counts.port("client").items() if count}

    async def started(self, count: int = 1) -> Recorded:
        """Waits until `count` calls have started, and returns the last of them."""
        await until(lambda: len(self.calls) >= count)
        return self.calls[count - 1]

    def sweep(self, *offsets_seconds: float) -> None:
        """Runs one sweep for each offset from the current time."""
        now = asyncio.get_running_loop().time()
        for offset in offsets_seconds:
            for connection in self.connections:
                connection.sweep(now + offset)


async def _hello(scope: Scope, receive: Receive, send: Send) -> None:
    await respond(send, 200, [], b"hello")


until = partial(async_wait_until, seconds=30, interval=0.002)


@asynccontextmanager
async def serving(
    policy: TlsPolicy | None = None,
    methods: Iterable[Method] = (),
    memory_bytes: int = 512 << 20,
    app: App = _hello,
    inner: bool = False,
    capacity_bytes: int = 1 << 40,
    **limits: float,
) -> AsyncIterator[Server]:
    """Runs a server with the given changes to `Limits`. At the end, checks that it has released all resources.

    With `inner`, the server works like that of the peer port or the metrics port.
    """
    server = Server(Limits(**limits), policy, methods, memory_bytes, app, inner, capacity_bytes)
    uvicorn = server.uvicorn
    uvicorn.config.load()
    uvicorn.lifespan = uvicorn.config.lifespan_class(uvicorn.config)
    await uvicorn.startup([server.listener])
    try:
        yield server
    finally:
        for acceptor in uvicorn.servers:
            acceptor.close()
            await acceptor.wait_closed()
        server.listener.close()
        for connection in server.connections:
            connection.output.abort()
        await until(lambda: not server.connections and not uvicorn.server_state.tasks)
    counts = server.counts.grpc_transport
    await until(lambda: not counts.streams)  # Many streams close in steps of the scheduler.
    assert (counts.connections, counts.streams, counts.queued_bytes, server.counts.reading_bytes) == (0, 0, 0, 0)
    assert server.capacity.used_bytes == 0
    assert all(recorded.call.ended for recorded in server.calls)
    assert (server.memory.used_bytes, server.memory.turn_bytes, server.memory.waiting_upload_bytes) == (0, 0, 0)
