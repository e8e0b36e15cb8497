"""An HTTP/2 client that gives a test control over frames and flow control, which a gRPC library hides."""

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from urllib.parse import unquote

import ngh2

from oarlock.api.rpc import Code

DATA, HEADERS, RST_STREAM, SETTINGS, PING, CONTINUATION = 0, 1, 3, 4, 6, 9
END_STREAM, END_HEADERS = 1, 4
MAX_WINDOW = (1 << 31) - 1


def message(content: bytes, compressed: int = 0) -> bytes:
    return struct.pack(">BI", compressed, len(content)) + content


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def request_fields(path: str, **changes: str) -> list[tuple[bytes, bytes]]:
    """Returns the headers of a call. In `changes`, an underscore stands for a hyphen, and `method` for `:method`."""
    fields = {":method": changes.pop("method", "POST"), ":scheme": "http", ":path": path, ":authority": "test"}
    fields |= {"content-type": "application/grpc"} | {name.replace("_", "-"): text for name, text in changes.items()}
    return [(name.encode(), text.encode()) for name, text in fields.items()]


def headers_frame(stream: int, path: str) -> bytes:
    """Returns the HEADERS frame of a call. Its fields are literals, so it does not change the state of HPACK."""
    block = b"".join(b"\0%c%s%c%s" % (len(name), name, len(text), text) for name, text in request_fields(path))
    return frame(HEADERS, END_HEADERS, stream, block)


@dataclass
class Response:
    stream: int
    fields: dict[bytes, bytes] = field(default_factory=dict)  # The headers and the trailers.
    body: bytearray = field(default_factory=bytearray)
    reset: int | None = None  # The error code of the server's RST_STREAM frame.
    closed: bool = False

    @property
    def status(self) -> int:
        return int(self.fields.get(b":status", 0))

    @property
    def code(self) -> Code | None:
        return Code(int(self.fields[b"grpc-status"])) if b"grpc-status" in self.fields else None

    @property
    def text(self) -> str:
        return unquote(self.fields[b"grpc-message"].decode())

    @property
    def outcome(self) -> str:
        return self.fields[b"oarlock-outcome"].decode()


class Client:
    """The client reads only during `until`. `window` is the initial window of each stream, and is never renewed."""

    def __init__(self, connection: socket.socket, window: int) -> None:
        self.patience_seconds = 30
        self.socket = connection
        self.h2 = ngh2.Connection(ngh2.Role.CLIENT, ngh2.Configuration(auto_window_update=False))
        self.h2.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: window})
        self.h2.set_local_window_size(MAX_WINDOW)
        self.responses: dict[int, Response] = {}
        self.goaways: list[tuple[int, int]] = []  # The last stream ID and the error code of each GOAWAY frame.
        self.pings_acknowledged = self.pings_received = 0
        self.disconnected = False

    async def call(self, path: str, body: bytes = b"", *, end: bool = True, **changes: str) -> Response:
        stream = self.h2.send_request(request_fields(path, **changes))
        response = self.responses[stream] = Response(stream)
        await self.send(response, body, end=end)
        return response

    async def request(self, method: str, path: str, body: bytes = b"", *, end: bool = True, **headers: str) -> Response:
        """Starts an ordinary HTTP request."""
        return await self.call(path, body, end=end, method=method, content_type="application/json", **headers)

    async def fetch(self, method: str, path: str, body: bytes = b"", **headers: str) -> Response:
        return await self.closed(await self.request(method, path, body, **headers))

    async def complete(self, path: str, body: bytes = b"", *, end: bool = True, **changes: str) -> Response:
        return await self.closed(await self.call(path, body, end=end, **changes))

    async def closed(self, response: Response) -> Response:
        await self.until(lambda: response.closed)
        return response

    async def send(self, response: Response, body: bytes, *, end: bool = False) -> None:
        self.h2.send_data(response.stream, body, end_stream=end)
        await self.write()

    async def open_window(self, response: Response, size: int = MAX_WINDOW) -> None:
        self.h2.set_local_window_size(size, stream_id=response.stream)
        await self.write()

    async def write(self, raw: bytes = b"") -> None:
        """Sends the pending frames, followed by `raw`."""
        with contextlib.suppress(ConnectionError):
            await asyncio.get_running_loop().sock_sendall(self.socket, self.h2.data_to_send() + raw)

    async def synchronize(self) -> None:
        """Returns when the server has processed and responded to everything that flow control lets the client send."""
        while True:
            queued = self.h2.queued_body_size()
            for _ in range(2):  # The first acknowledgment may overtake other frames.
                await self.write()
                self.h2.ping()
                expected = self.pings_acknowledged + 1
                await self.until(lambda: self.pings_acknowledged >= expected)  # noqa: B023
            if self.h2.queued_body_size() == queued:
                return

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(self.patience_seconds):
            while not condition():
                assert not self.disconnected, "the server has closed the connection"
                await self.write()
                try:
                    data = await asyncio.get_running_loop().sock_recv(self.socket, 1 << 20)
                except ConnectionError:
                    data = b""
                self.disconnected = not data
                with contextlib.suppress(ngh2.ConnectionStateError):
                    self.h2.receive_data(data)
                for event in self.h2.events():
                    self._record(event)

    async def until_disconnected(self) -> None:
        await self.until(lambda: self.disconnected)

    def _record(self, event: ngh2.Event) -> None:
        match event:
            case ngh2.ResponseReceived(stream, fields) | ngh2.TrailersReceived(stream, fields):
                self.responses[stream].fields.update(fields)
            case ngh2.InformationalResponseReceived(stream, fields):
                self.responses[stream].fields.update(fields)
            case ngh2.DataReceived(stream, data):
                self.responses[stream].body += data
            case ngh2.StreamReset(stream, code):
                self.responses[stream].reset = code
            case ngh2.StreamClosed(stream):
                self.responses[stream].closed = True
            case ngh2.GoAwayReceived(last_stream, code):
                self.goaways.append((last_stream, code))
            case ngh2.PingReceived():
                self.pings_received += 1
            case ngh2.PingAcknowledged():
                self.pings_acknowledged += 1


@contextlib.asynccontextmanager
async def connect(port: int, window: int = MAX_WINDOW, source: str = "") -> AsyncIterator[Client]:
    """Connects to a port on loopback, and completes the exchange of settings."""
    with socket.socket() as connection:
        connection.setblocking(False)
        if source:
            connection.bind((source, 0))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", port))
        client = Client(connection, window)
        await client.synchronize()
        yield client
