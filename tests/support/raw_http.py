"""Sends raw bytes through the real HTTP protocol class to a real member's application, without a socket."""

import asyncio
import json
from typing import Any, NamedTuple

from tests.support.in_process_member import PATIENCE_SECONDS
from uvicorn.server import ServerState

from oarlock.api.http.asgi import App
from oarlock.api.limits import Limits
from oarlock.api.transport.http1.connection import BoundedProtocol
from oarlock.api.transport.http1.server import configuration

DATE = b"Thu, 01 Jan 2026 00:00:00 GMT"


class Response(NamedTuple):
    status: int
    headers: dict[bytes, bytes]
    body: bytes

    @property
    def problem(self) -> dict[str, Any]:
        """The body of an error. It is empty for any other response."""
        return dict(json.loads(self.body)) if self.status >= 400 else {}


class Port:
    def __init__(self, app: App) -> None:
        self.state = ServerState()
        self.state.default_headers = [(b"date", DATE)]
        self.config = configuration(app, Limits(max_head_bytes=2048), {})
        self.config.load()

    async def exchange(self, data: bytes) -> list[Response]:
        """Sends `data` on a new connection, closes the sending side, and returns the responses."""
        connection = Connection(self)
        connection.send(data)
        return await connection.finish()

    async def settle(self) -> None:
        """Waits until the application has finished every request that runs in a task."""
        while self.state.tasks:
            await asyncio.gather(*self.state.tasks)
            await asyncio.sleep(0)


class Connection(asyncio.Transport):
    def __init__(self, port: Port) -> None:
        super().__init__()
        self._port, self._written, self._closed = port, b"", asyncio.Event()
        kind: Any = port.config.http_protocol_class
        self.protocol: BoundedProtocol = kind(port.config, port.state, {}, asyncio.get_running_loop())
        self.protocol.connection_made(self)

    def send(self, data: bytes) -> None:
        if not self.is_closing():
            self.protocol.data_received(data)

    async def finish(self) -> list[Response]:
        """Closes the sending side, waits until the member closes the connection, and returns the responses."""
        if not self.is_closing() and not self.protocol.eof_received():
            self.close()
        async with asyncio.timeout(PATIENCE_SECONDS):
            await self._closed.wait()
            await self._port.settle()
        return self.responses

    @property
    def responses(self) -> list[Response]:
        """The final responses so far, in the order in which a client assigns them to its requests."""
        found, rest = [], self._written
        while rest:
            head, rest = rest.split(b"\r\n\r\n", 1)
            first, *lines = head.split(b"\r\n")
            headers = dict(line.split(b": ", 1) for line in lines)
            status, length = int(first.split()[1]), int(headers.get(b"content-length", 0))
            if status != 100:
                found.append(Response(status, headers, rest[:length]))
            rest = rest[length:]
        return found

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self.is_closing():
            self._written += bytes(data)

    def close(self) -> None:
        if not self.is_closing():
            self._closed.set()
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing, because nothing is buffered."""

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self._closed.is_set()

    def pause_reading(self) -> None:
        """The test decides when bytes arrive."""

    def resume_reading(self) -> None:
        """The test decides when bytes arrive."""
