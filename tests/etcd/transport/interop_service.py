"""Implements the service that gRPC's interoperability client calls, on top of `oarlock.api.rpc`.

The messages declare only the fields that the tests use, with the numbers of gRPC's `grpc.testing` protocol.
"""

from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from oarlock.api.rpc import Call, Code, Method, RpcError

_SCALARS = {"int": Field.TYPE_INT32, "bytes": Field.TYPE_BYTES, "string": Field.TYPE_STRING}
_MESSAGES = {
    "Payload": {"body": (2, "bytes")},
    "Status": {"code": (1, "int"), "message": (2, "string")},
    "Size": {"size": (1, "int")},
    "UnaryRequest": {"size": (2, "int"), "status": (7, "Status")},
    "StreamRequest": {"sizes": (2, "Size"), "status": (7, "Status")},
    "WithPayload": {"payload": (1, "Payload")},
}


def _message_classes() -> list[Any]:
    file, pool = FileDescriptorProto(name="interop.proto", syntax="proto3"), DescriptorPool()
    for message_name, fields in _MESSAGES.items():
        message = file.message_type.add(name=message_name)
        for name, (number, kind) in fields.items():
            label = Field.LABEL_REPEATED if name == "sizes" else Field.LABEL_OPTIONAL
            details = {"type": _SCALARS[kind]} if kind in _SCALARS else {"type_name": f".{kind}"}
            message.field.add(name=name, number=number, label=label, **details)
    pool.Add(file)
    return [GetMessageClass(pool.FindMessageTypeByName(name)) for name in _MESSAGES]


_, _, Size, UnaryRequest, StreamRequest, WithPayload = _message_classes()


def _response(size: int) -> bytes:
    return WithPayload(payload={"body": bytes(size)}).SerializeToString()


def _finish_if_requested(call: Call, request: Any) -> None:
    if request.status.code:
        call.finish(RpcError(Code(request.status.code), request.status.message))


def _unary(call: Call, message: bytes) -> None:
    request = UnaryRequest.FromString(message)
    _finish_if_requested(call, request)
    call.reply(_response(request.size))


def _streaming_output(call: Call, message: bytes) -> None:
    """Sends each response in two parts, as the KV service sends a large range."""
    for wanted in StreamRequest.FromString(message).sizes:
        first, second = _response(1), _response(wanted.size)
        call.begin_response(len(first) + len(second))
        call.send_part(first)
        call.send_part(second)
    call.finish()


class _Stream:
    def __init__(self, call: Call, request: bytes) -> None:
        self.call, call.listener = call, self

    def on_writable(self) -> None:
        """Does nothing, because the tests request only small amounts of output."""

    def on_cancel(self) -> None:
        """Does nothing, because the call holds no resources."""


class _StreamingInput(_Stream):
    received_bytes = 0

    def on_request(self, message: bytes) -> None:
        self.received_bytes += len(WithPayload.FromString(message).payload.body)

    def on_requests_end(self) -> None:
        self.call.reply(Size(size=self.received_bytes).SerializeToString())


class _FullDuplex(_Stream):
    def on_request(self, message: bytes) -> None:
        request = StreamRequest.FromString(message)
        _finish_if_requested(self.call, request)
        for wanted in request.sizes:
            self.call.send(_response(wanted.size))

    def on_requests_end(self) -> None:
        self.call.finish()


METHODS = (
    Method("/grpc.testing.TestService/EmptyCall", False, False, lambda call, request: call.reply(b"")),
    Method("/grpc.testing.TestService/UnaryCall", False, False, _unary),
    Method("/grpc.testing.TestService/StreamingOutputCall", False, True, _streaming_output),
    Method("/grpc.testing.TestService/StreamingInputCall", True, False, _StreamingInput),
    Method("/grpc.testing.TestService/FullDuplexCall", True, True, _FullDuplex),
)
