"""Drives the real HTTP protocol class through a fake transport."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from uvicorn.config import Config
from uvicorn.server import ServerState

from oarlock.api.limits import Limits
from oarlock.api.transport.http1.connection import BoundedProtocol
from oarlock.api.transport.http1.server import configuration

LIMITS = Limits(max_head_bytes=1024, max_connections=2, head_seconds=10, body_seconds=30, stalled_write_seconds=30)


class Transport(asyncio.Transport):
    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.closed = False
        self.aborted = False
        self.reading = True

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.written += bytes(data)

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.aborted = True

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing, because nothing is buffered."""

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self.closed or self.aborted

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    @property
    def status(self) -> int:
        return int(self.written.split(b" ")[1]) if self.written else 0

    @property
    def problem(self) -> dict[str, Any]:
        parsed: dict[str, Any] = json.loads(self.written.partition(b"\r\n\r\n")[2])
        return parsed


@dataclass
class Port:
    """One server without sockets. The application remembers what reached it, and answers 200 with the body's size."""

    rejected: dict[str, int] = field(default_factory=dict)
    state: ServerState = field(default_factory=ServerState)
    requests: list[str] = field(default_factory=list)

    async def app(
        self, scope: dict[str, Any], receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]
    ) -> None:
        self.requests.append(scope["path"])
        size = 0
        while scope["path"] != "/early":  # which is answered without a look at its body
            message = await receive()
            if message["type"] == "http.disconnect":
                return
            size += len(message["body"])
            if not message["more_body"]:
                break
        body = str(size).encode()
        head = [(b"content-length", str(len(body)).encode())]
        await send({"type": "http.response.start", "status": 200, "headers": head})
        await send({"type": "http.response.body", "body": body})

    @cached_property
    def config(self) -> Config:
        """One for all connections of the port, made for the first: until then `app` may be replaced."""
        config = configuration(self.app, LIMITS, self.rejected)
        config.load()
        return config

    def connect(self) -> tuple[BoundedProtocol, Transport]:
        kind = self.config.http_protocol_class
        protocol = kind(config=self.config, server_state=self.state, app_state={}, _loop=asyncio.get_running_loop())  # type: ignore[call-arg, misc]
        assert isinstance(protocol, BoundedProtocol)
        transport = Transport()
        protocol.connection_made(transport)
        return protocol, transport

    async def settle(self) -> None:
        """Until no request is being worked on; one that was queued behind another starts when that ends."""
        while tasks := list(self.state.tasks):
            await asyncio.gather(*tasks)
            await asyncio.sleep(0)  # a task that is done already is taken off the set in a turn of the loop
