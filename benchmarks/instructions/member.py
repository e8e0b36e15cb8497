"""Runs one real member on the simulation's event loop, and connects clients to it without sockets.

The member's clocks are virtual and it has no threads, so the same requests always cause the same work.
"""

import asyncio
import math
import tempfile
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from tests.simulation.infrastructure.disk import log_thread_of
from tests.simulation.infrastructure.scheduler import Loop, World
from uvicorn.server import ServerState

from oarlock.api.client_port import ClientApp
from oarlock.api.counters import HttpCounts
from oarlock.api.limits import Limits
from oarlock.api.transport.http1.connection import SharedInput
from oarlock.api.transport.http1.server import EmbeddedConfig, configuration
from oarlock.api.transport.http2.detection import ProtocolDetector
from oarlock.api.transport.http2.port import GrpcPort
from oarlock.kv import KvMachine
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.host.verifier import verify_in_thread
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning
from oarlock.runtime.sharing import load

WRITE_SECONDS = 0.0005  # the duration of a write to the log
MAX_EVENTS, MAX_SECONDS = 1_000_000, 10.0


class Wire(asyncio.Transport):
    """The member's end of a connection. It collects the output, which never has to wait."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": ("127.0.0.1", 50000), "sockname": ("127.0.0.1", 2379)})
        self.protocol = protocol
        self.output: list[bytes] = []
        self.write = self.output.append

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def is_closing(self) -> bool:
        return False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing, because nothing is buffered."""

    def pause_reading(self) -> None:
        """Does nothing, because a client sends nothing more before it has a response."""

    resume_reading = pause_reading


class Member:
    def __init__(self, directory: Path) -> None:
        self._world = world = World(seed=0)
        self._loop = Loop(world, "member")
        world.now = self._loop.time()
        self._loop = loop = Loop(world, "member")  # The clock of this loop is equal to that of the world.
        loop.time = clock = partial(getattr, world, "now")  # This is about as cheap as reading a real clock.
        disk = SimpleNamespace(write_seconds=lambda: WRITE_SECONDS, defer_if_hung=lambda _: False, sync_delay=0)
        host = Host(
            monotonic=clock,
            work_clock=clock,
            major_faults=lambda: 0,
            wall_ms=world.wall_ms,
            rng=world.rng,
            election_rng=world.rng,
            log_thread=log_thread_of(disk),
            throttled_seconds=None,
            verify=verify_in_thread,
            trace_faults=nullcontext,
            run_threads=lambda: None,
        )
        settings = NodeSettings(
            name="member",
            data_dir=directory,
            peer_url="http://127.0.0.1:1",
            client_url="http://127.0.0.1:2",
            token="counted",
            tuning=Tuning(segment_bytes=8 << 20, ballast_bytes=0, low_space_bytes=0),
        )
        self.node = node = self.complete(Node.start(settings, KvMachine(), _fail, host))
        self.run_until(lambda: node.status().state != "Replaying")
        self.complete(node.bootstrap("counted", "counted", 1))
        self.run_until(lambda: node.status().cluster_version == KvMachine.version)
        self._make_protocol = self.complete(self._open_client_port())

    async def _open_client_port(self) -> Callable[[], asyncio.Protocol]:
        node, limits, counts = self.node, Limits(), HttpCounts()
        app, rejected = ClientApp(node, limits, counts), counts.port("client")
        shared = SharedInput(node.memory, node.scheduler, node.capacity)
        config = configuration(app, limits, rejected, EmbeddedConfig, shared)
        config.load()
        port = GrpcPort(app.etcd.methods, limits, counts, rejected, node.scheduler)
        make_http = partial(config.http_protocol_class, config, ServerState(), {})
        return partial(ProtocolDetector, make_http, port, node.clients)

    def connect(self) -> Wire:
        async def accept() -> Wire:
            wire = Wire(self._make_protocol())
            wire.protocol.connection_made(wire)
            return wire

        return self.complete(accept())

    def receive(self, wire: Wire, data: bytes) -> None:
        """Queues one read from a connection."""
        self._loop.call_soon(wire.protocol.data_received, data)

    def run_until(self, condition: Callable[[], Any]) -> None:
        if not self._world.run(MAX_EVENTS, MAX_SECONDS, condition):
            _fail(f"nothing happened within {MAX_SECONDS:g} s of virtual time")

    def run_for(self, seconds: float) -> None:
        self._world.run(MAX_EVENTS, seconds)

    def complete[T](self, work: Coroutine[Any, Any, T]) -> T:
        task = self._loop.create_task(work)
        self.run_until(task.done)
        return task.result()


def _fail(reason: str) -> None:
    raise RuntimeError(f"the member has failed: {reason}")


@contextmanager
def running_member() -> Iterator[Member]:
    # Slow requests are found with the real clock, by which every instrumented request is slow.
    with tempfile.TemporaryDirectory() as directory, patch.object(load, "SLOW_SECONDS", math.inf):
        member = Member(Path(directory))
        try:
            yield member
        finally:
            member.complete(member.node.stop())
