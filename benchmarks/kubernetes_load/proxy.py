"""A gRPC proxy on loopback that records the shapes of the requests to an etcd.

A shape is the text of a request without the parts that vary: object names, values, revisions and lease IDs.
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import grpc

from oarlock.etcd_messages import etcdserverpb

VARIABLE_FIELDS = ("value", "revision", "mod_revision", "start_revision", "version", "lease")
OBJECT_NAME = re.compile(r"^(/registry/(?:pods|minions|leases|events)/).+")
MAX_CALLS = 500  # Each open watch occupies a thread.


@dataclass(frozen=True)
class Call:
    shape: str
    value_bytes: int  # the size of the value that a transaction puts, or 0
    connection: str


def shape_of(message: Any) -> str:
    parts = []
    for field, value in message.ListFields():
        if field.message_type:
            parts += [f"{field.name}({shape_of(item)})" for item in (value if field.is_repeated else [value])]
        elif value is True or (value and field.name in VARIABLE_FIELDS):
            parts.append(field.name)
        elif field.enum_type:
            parts.append(f"{field.name}={field.enum_type.values_by_number[value].name}")
        else:
            text = OBJECT_NAME.sub(r"\1NAME", value.decode()) if isinstance(value, bytes) else value
            parts.append(f"{field.name}={text}")
    return " ".join(parts)


class _Forwarder:
    """Implements grpc.GenericRpcHandler. It treats every call as a stream, which looks the same on the wire."""

    def __init__(self, channel: grpc.Channel, passes: Callable[[str, bytes], bool]) -> None:
        self._channel, self._passes = channel, passes
        self.calls: list[Call] = []

    def service(self, details: Any) -> Any:
        method = details.method.rpartition("/")[2]
        request_type = getattr(etcdserverpb, "CompactionRequest" if method == "Compact" else f"{method}Request")

        def recorded(requests: Iterator[bytes], connection: str) -> Iterator[bytes]:
            with contextlib.suppress(grpc.RpcError):  # The client has canceled the call.
                for encoded in requests:
                    request = request_type.FromString(encoded)
                    size = sum(len(operation.request_put.value) for operation in getattr(request, "success", ()))
                    self.calls.append(Call(f"{method}({shape_of(request)})", size, connection))
                    yield encoded

        def forward(requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
            responses = self._channel.stream_stream(details.method)(recorded(requests, context.peer()))
            context.add_callback(responses.cancel)
            try:
                yield from (response for response in responses if self._passes(method, response))
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        return grpc.stream_stream_rpc_method_handler(forward)


@contextlib.contextmanager
def recording_proxy(
    endpoint: str, passes: Callable[[str, bytes], bool] = lambda *_: True
) -> Iterator[tuple[str, list[Call]]]:
    """Yields the proxy's URL, and the growing list of the requests that it has forwarded to `endpoint`.

    The proxy drops a response unless `passes(method, response)` is true.
    """
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    with ThreadPoolExecutor(MAX_CALLS) as threads, grpc.insecure_channel(endpoint, options) as channel:
        forwarder = _Forwarder(channel, passes)
        server = grpc.server(threads, [forwarder], options=[("grpc.http2.max_ping_strikes", 0)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"http://127.0.0.1:{port}", forwarder.calls
        finally:
            server.stop(None).wait()
