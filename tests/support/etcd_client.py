"""A small synchronous client of etcd's API, built on grpcio. It works with Oarlock and with a real etcd.

    with EtcdClient(member.client_url) as client:
        client.call("Put", key=b"a", value=b"1")
        stream = client.stream("Watch")
        stream.send(create_request={"key": b"a"})
        assert stream.receive().created

Methods are named without their service. A failed call raises `grpc.RpcError`, and `status_of` returns its status.
"""

import queue
import threading
from collections.abc import Callable, Sequence
from typing import Any

import grpc
import pytest
from google.protobuf.message_factory import GetMessageClass

from oarlock.etcd_messages import FILES

TIMEOUT_SECONDS = 20

METHODS = {
    method.name: method
    for file in FILES
    for service in file.services_by_name.values()
    for method in service.methods
    if method.full_name != "grpc.health.v1.Health.Watch"
}

_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),
)


class EtcdClient:
    def __init__(
        self,
        url: str,
        token: str | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        options: Sequence[tuple[str, Any]] = (),
    ) -> None:
        address, options = url.rpartition("://")[2], (*_OPTIONS, *options)
        if credentials is None:
            self.channel = grpc.insecure_channel(address, options)
        else:
            self.channel = grpc.secure_channel(address, credentials, options)
        self.metadata: tuple[tuple[str, str], ...] = (("token", token),) if token else ()

    def __enter__(self) -> EtcdClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()

    def call(self, method: str, request: Any = None, /, **fields: Any) -> Any:
        """Calls a unary method with `request`, or with a request that has these fields."""
        return self.start(method, request, **fields).result()

    def start(self, method: str, request: Any = None, /, **fields: Any) -> grpc.Future:
        """Like `call`, but returns a future."""
        request = _request(method, fields) if request is None else request
        stub = self._stub(self.channel.unary_unary, method)
        return stub.future(request, timeout=TIMEOUT_SECONDS, metadata=self.metadata)

    def stream(self, method: str, *metadata: tuple[str, str]) -> Stream:
        """Opens a stream. If the method takes only one request, send it and then call `end_requests`."""
        return Stream(method, self._stub(self.channel.stream_stream, method), (*self.metadata, *metadata))

    @staticmethod
    def _stub(kind: Callable[..., Any], name: str) -> Any:
        method = METHODS[name]
        path = f"/{method.containing_service.full_name}/{name}"
        return kind(path, lambda request: request.SerializeToString(), GetMessageClass(method.output_type).FromString)


class Stream:
    """A stream that reads a response only when `receive` is called, so that a test can act as a slow client."""

    def __init__(self, method: str, stub: Any, metadata: tuple[tuple[str, str], ...]) -> None:
        self._method = method
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.call = stub(iter(self._requests.get, None), metadata=metadata)
        self.call.add_done_callback(lambda _: self.end_requests())

    def send(self, request: Any = None, /, **fields: Any) -> None:
        self._requests.put(_request(self._method, fields) if request is None else request)

    def end_requests(self) -> None:
        self._requests.put(None)

    def receive(self, seconds: float = TIMEOUT_SECONDS) -> Any:
        """Returns the next response, or None if the stream has ended successfully. A timeout cancels the stream."""
        timer = threading.Timer(seconds, self.cancel)
        timer.start()
        try:
            return next(self.call, None)
        finally:
            timer.cancel()

    def cancel(self) -> None:
        self.call.cancel()


def status_of(function: Callable[..., object], *arguments: Any, **fields: Any) -> tuple[str, str]:
    """Calls a function that must fail. Returns the name of the status code, and the message."""
    with pytest.raises(grpc.RpcError) as raised:
        function(*arguments, **fields)
    return raised.value.code().name, raised.value.details()


def _request(method: str, fields: dict[str, Any]) -> Any:
    return GetMessageClass(METHODS[method].input_type)(**fields)
