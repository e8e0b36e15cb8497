"""Defines the interface between remote procedures and the protocols that carry them: gRPC and the JSON gateway.

* Requests and responses cross this interface as serialized protobuf messages.
* No operation of a `Call` raises an exception, and all of them do nothing once the call has ended.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from oarlock.runtime.replica.types import Client
from oarlock.runtime.sharing.memory import Account

PAUSED_STREAM_SECONDS: Final = 1800.0
"""The client of a finite response stream has stopped if it accepts no output for this long.

A client that reads steadily can be silent for minutes: grpc-go buffers up to 16 MiB, and asks for more only after its
application has consumed a quarter of that. kube-apiserver may call a conversion webhook for each object in the buffer.
"""


class Code(IntEnum):
    """The status codes of gRPC."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class RpcError(Exception):
    """The status of a failed call. `trailers` holds additional metadata with lowercase names."""

    def __init__(self, code: Code, message: str, trailers: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        super().__init__(message)
        self.code, self.message, self.trailers = code, message, trailers


class NotProposed(RpcError):
    """The status of a call that never reached a log. Only this status may make a client repeat a write."""


class Listener(Protocol):
    """Receives the events of one call.

    A method of `Call`, such as `send` or `finish`, never invokes the listener directly.
    """

    def on_request(self, message: bytes) -> None:
        """Receives one request of a client-streaming method."""

    def on_requests_end(self) -> None:
        """Called when the client has finished sending requests on its stream."""

    def on_writable(self) -> None:
        """Reports that the call can accept more output. It is called only after `is_writable` has returned False."""

    def on_cancel(self) -> None:
        """Reports that the call ended without `reply` or `finish`, for example because the client disconnected."""


class Call(Protocol):
    """One call of a remote procedure, as the procedure sees it."""

    listener: Listener | None

    @property
    def metadata(self) -> Mapping[bytes, bytes]:
        """The metadata of the request, with lowercase names. For a repeated name, it holds the first value."""

    @property
    def certificate_name(self) -> str | None:
        """The common name of the client's verified certificate, or None if the client presented none."""

    @property
    def account(self) -> Account:
        """The memory account of the call's upload, or else of its connection."""

    @property
    def client(self) -> Client: ...

    @property
    def ended(self) -> bool: ...

    @property
    def is_writable(self) -> bool:
        """False while too much output is queued. The call still accepts output, but the sender should wait."""

    def reply(self, message: bytes) -> None:
        """Sends the response of a unary method, and ends the call successfully."""

    def send(self, message: bytes) -> None:
        """Sends one response."""

    def begin_response(self, size: int) -> None:
        """Starts a response of `size` bytes. Send all its bytes with `send_part` before starting the next one."""

    def send_part(self, part: bytes) -> None:
        """Sends part of a response. A part can end anywhere within the serialized message."""

    def finish(self, error: RpcError | None = None) -> None:
        """Ends the call once the queued output has been sent.

        If a response is incomplete, the call ends with the status `Unavailable`. A gRPC client may report `Internal`
        instead, because it has received a truncated message.
        """

    def pause_requests(self) -> None:
        """Stops calling the listener's `on_request` and `on_requests_end` until `resume_requests` is called.

        Flow control then slows the client down.
        """

    def resume_requests(self) -> None: ...


class Method(NamedTuple):
    """A remote procedure. `path` has the form `/package.Service/Method`.

    If the method takes a single request, `start` receives the call and that request. If the client streams its
    requests, `start` runs as soon as the call opens, with empty bytes as the request. In that case, `start` must set
    the call's listener, which receives the requests. `start` never raises.

    `token_name` takes a call's metadata and certificate name, and returns the name of its token before the request has
    arrived. The name is empty if the token is missing or unknown. It decides only whose memory an upload uses.
    """

    path: str
    client_streams: bool
    server_streams: bool
    start: Callable[[Call, bytes], None]
    token_name: Callable[[Mapping[bytes, bytes], str | None], str] = lambda metadata, certificate_name: ""
    expands: bool = False  # True if a parsed request can be many times as large as its message
