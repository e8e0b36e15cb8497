"""Runs one call of etcd's API on a simulated member. Everything above the gRPC transport is production code."""

from collections.abc import Callable
from typing import Any, NamedTuple

from google.protobuf.message import Message
from tests.simulation.checks.oracles import violated
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop

from oarlock.api.rpc import RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing.usage import NO_CONNECTION

NETWORK_SECONDS = 0.001
METHODS = {
    pb.RangeRequest: ("/etcdserverpb.KV/Range", pb.RangeResponse),
    pb.TxnRequest: ("/etcdserverpb.KV/Txn", pb.TxnResponse),
    pb.CompactionRequest: ("/etcdserverpb.KV/Compact", pb.CompactionResponse),
    pb.WatchRequest: ("/etcdserverpb.Watch/Watch", pb.WatchResponse),
}


class EtcdRequest(NamedTuple):
    message: Message
    stall_seconds: float = 0.0  # The client stops reading for this long after the first part of a response.
    timeout_seconds: float = 4.0  # The client cancels the call after this time, not counting the stall.


class EtcdOutcome(NamedTuple):
    """The complete responses of a call. `error` is None if the call succeeded, or if the client gave up."""

    responses: list[Any]
    error: RpcError | None = None
    is_truncated: bool = False  # True if the call ended within a response


class EtcdExchange:
    """Implements `api.rpc.Call`. `on_end` runs once, on the client's loop."""

    certificate_name = None
    account, client = NO_CONNECTION, NO_CLIENT

    def __init__(
        self, process: Process, client_loop: Loop, request: EtcdRequest, on_end: Callable[[EtcdOutcome], None]
    ) -> None:
        self.listener: Any = None
        self.metadata: dict[bytes, bytes] = {}
        self.ended, self.is_writable = False, True
        self._world, self._member_loop, self._client_loop = process.world, process.loop, client_loop
        self._on_end: Callable[[EtcdOutcome], None] | None = on_end
        self._stall_seconds = request.stall_seconds
        self._responses: list[Any] = []
        self._received, self._size = b"", 0
        path, self._response_type = METHODS[type(request.message)]
        if not process.up or process.node is None:
            self._report(None)
            return
        method = process.etcd.methods[path]
        self._member_loop.after(NETWORK_SECONDS, self._start, method, request.message.SerializeToString())
        client_loop.after(request.stall_seconds + request.timeout_seconds, self._give_up)

    def _start(self, method: Any, message: bytes) -> None:
        if self._response_type is not pb.WatchResponse:
            method.start(self, message)
            return
        method.start(self, b"")
        self._send_request(message)
        progress = pb.WatchRequest(progress_request={}).SerializeToString()
        self._member_loop.after(self._world.rng.uniform(0.0, 1.0), self._send_request, progress)

    def _send_request(self, message: bytes) -> None:
        if not self.ended:
            self.listener.on_request(message)

    def _give_up(self) -> None:
        if not self.ended:
            self._report(None)
            self._member_loop.after(NETWORK_SECONDS, self._cancel)

    def _cancel(self) -> None:
        if not self.ended:
            self.ended = True
            self.listener.on_cancel()

    def _resume(self) -> None:
        self.is_writable = True
        if not self.ended:
            self.listener.on_writable()

    def _report(self, error: RpcError | None) -> None:
        on_end, self._on_end = self._on_end, None
        if on_end is not None:
            self._client_loop.after(NETWORK_SECONDS, on_end, EtcdOutcome(self._responses[:], error, self._size > 0))

    # -- for the member

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        self.begin_response(len(message))
        self.send_part(message)

    def begin_response(self, size: int) -> None:
        self._size = size

    def send_part(self, part: bytes) -> None:
        self._received += part
        if part and len(self._received) == self._size:
            self._responses.append(self._response_type.FromString(self._received))
            self._received, self._size = b"", 0
        if self._stall_seconds:
            self._member_loop.after(self._stall_seconds, self._resume)
            self.is_writable, self._stall_seconds = False, 0.0

    def finish(self, error: RpcError | None = None) -> None:
        if self.ended:
            return
        if error is None and (self._size or self._received):
            self._world.violation = violated(
                "etcd read",
                f"{self._member_loop.name} announced a response of {self._size} bytes, but sent {len(self._received)}",
            )
        self.ended = True
        self._report(error)
