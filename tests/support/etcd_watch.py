"""Runs Watch streams against a member in the test's process, with exact control over backpressure."""

import asyncio
from collections.abc import Callable
from typing import Any

from oarlock.api.counters import HttpCounts
from oarlock.api.etcd.adapter import EtcdAdapter
from oarlock.api.limits import Limits
from oarlock.api.rpc import RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.node import Node
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing.usage import NO_CONNECTION
from oarlock.service.consensus import Consensus
from oarlock.service.store import Store


def adapter_of(node: Node) -> EtcdAdapter:
    consensus = Consensus(node, 20.0)
    return EtcdAdapter(consensus, Store(consensus), Limits(), HttpCounts())


async def iterations(count: int = 50) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def idle(node: Node) -> None:
    """Waits until the member has done all long work that needs neither a timer nor a client."""
    await iterations()
    for _ in range(1000):
        if not node.scheduler.is_busy:
            return
        await iterations()
    raise AssertionError("the member keeps working")


class WatchCall:
    """Implements `api.rpc.Call`. The client accepts `window` more bytes, and misuse is recorded in `violations`."""

    certificate_name = None
    account, client = NO_CONNECTION, NO_CLIENT

    def __init__(self, adapter: EtcdAdapter, **metadata: str) -> None:
        self.metadata = {name.encode(): value.encode() for name, value in metadata.items()}
        self._node = adapter.node
        self.listener: Any = None
        self.ended = False
        self.error: RpcError | None = None
        self.window = float("inf")
        self.responses: list[pb.WatchResponse] = []
        self.on_response: Callable[[pb.WatchResponse], None] = self.responses.append
        self.violations: list[str] = []
        self.parts = 0
        self.missing_bytes = 0  # of the response that is being sent in parts
        self._partial = b""
        adapter.methods["/etcdserverpb.Watch/Watch"].start(self, b"")

    # -- for the test -----------------------------------------------------------------------------------------------

    def request(self, **fields: Any) -> None:
        self.listener.on_request(pb.WatchRequest(**fields).SerializeToString())

    async def exchange(self, **fields: Any) -> list[pb.WatchResponse]:
        """Sends a request, and returns the responses that have not been returned yet."""
        self.request(**fields)
        return await self.take()

    async def take(self) -> list[pb.WatchResponse]:
        await idle(self._node)
        assert self.violations == []
        taken = self.responses.copy()
        self.responses.clear()
        return taken

    def read(self, window: float = float("inf")) -> None:
        was_full, self.window = not self.is_writable, window
        if was_full and self.is_writable and not self.ended:
            self.listener.on_writable()

    def disconnect(self) -> None:
        if not self.ended:
            self.ended = True
            self.listener.on_cancel()

    # -- for the member ---------------------------------------------------------------------------------------------

    @property
    def is_writable(self) -> bool:
        return self.window > 0

    def send(self, message: bytes) -> None:
        self.begin_response(len(message))
        self._receive(message)

    def reply(self, message: bytes) -> None:
        self.violations.append("a stream has no single reply")

    def begin_response(self, size: int) -> None:
        if self.missing_bytes and not self.ended:
            self.violations.append("a response began within another response")
        self.missing_bytes = size

    def send_part(self, part: bytes) -> None:
        self.parts += 1
        self._receive(part)

    def _receive(self, data: bytes) -> None:
        if self.ended:
            return
        self.window -= len(data)
        self.missing_bytes -= len(data)
        self._partial += data
        if self.missing_bytes < 0:
            self.violations.append("a response is larger than its announced size")
        elif not self.missing_bytes:
            message, self._partial = self._partial, b""
            self.on_response(pb.WatchResponse.FromString(message))

    def finish(self, error: RpcError | None = None) -> None:
        if not self.ended:
            self.ended, self.error = True, error

    def pause_requests(self) -> None:
        """The tests send few enough requests to ignore backpressure."""

    def resume_requests(self) -> None:
        """See `pause_requests`."""
