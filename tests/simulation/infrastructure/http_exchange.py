"""Sends one HTTP request to a member's real client application, over an in-memory connection.

This module replaces uvicorn and `oarlock.api.transport.http1.connection`. The response comes entirely from the
application. Virtual time passes whenever the application yields to the event loop, so other events can interleave.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar
from types import coroutine
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

from msgspec.structs import replace

from oarlock.api.http.asgi import WRITER_KEY, ResponseStream
from oarlock.api.http.header_bytes import HeaderBytes, decode_headers, encode_headers
from oarlock.machine.command import Command
from oarlock.runtime.lifecycle.client_lifecycle import WAIT, Kind
from oarlock.runtime.node import Node
from oarlock.runtime.replica.types import ReplicaLimits, ResultWaiter

if TYPE_CHECKING:
    from tests.simulation.infrastructure.process import Process

    from oarlock.api.http.asgi import Message
    from oarlock.api.http.errors import Headers
    from oarlock.api.routing.base_app import RawApp

TURN_SECONDS = (0.0, 0.01)  # the duration of an event loop iteration on a busy member

_mark: ContextVar[bytes] = ContextVar("mark", default=b"")


class Request(NamedTuple):
    method: str
    target: str  # path and query, escaped
    headers: tuple[tuple[bytes, bytes], ...] = ()
    parts: tuple[bytes, ...] = (b"",)  # of the body
    unfinished: bool = False  # the client leaves before the body's last part
    mark: bytes = b""  # identifies a write without an Idempotency-Key in the ledger


class Response(NamedTuple):
    status: int
    headers: dict[bytes, bytes]
    body: bytes


class Streaming:
    def __init__(self, send_complete: Callable[[int, HeaderBytes, bytes, bool], bool], stream: ResponseStream) -> None:
        self._whole, self._stream = send_complete, stream

    def __call__(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        return self._whole(status, lines, body, head)

    def stream(self) -> ResponseStream:
        return self._stream


class Exchange:
    def __init__(
        self,
        process: Process,
        asked: Request,
        on_response: Callable[[Response], None],
        stream: ResponseStream | None = None,
    ) -> None:
        """`stream` receives a streaming response, such as that of a watch."""
        self._stream = stream
        self._loop, self._rng = process.loop, process.world.rng
        self._asked, self._on_response = asked, on_response
        self._parts = deque(asked.parts)
        self._is_connected = True  # False once the client has disconnected
        self._leaving = process.loop.create_future()
        self._status = 0
        self._headers: Headers = []
        self._body: list[bytes] = []

    def begin(self, app: RawApp) -> None:
        asked = self._asked
        _mark.set(asked.mark)
        path, _, query = asked.target.encode().partition(b"?")
        headers = list(asked.headers)
        if len(asked.parts) == 1 and not asked.unfinished:
            headers.append((b"content-length", b"%d" % len(asked.parts[0])))
        scope = {"type": "http", "method": asked.method, "raw_path": path, "query_string": query, "headers": headers}
        scope["path"] = unquote(path)
        if app.has_fast_path(scope) and app.node.clients.action(Kind.CALL) is not WAIT:
            app.serve_fast(scope, asked.parts[0], self._respond)
            return
        scope[WRITER_KEY] = self._respond if self._stream is None else Streaming(self._respond, self._stream)
        self._loop.create_task(self._serve(app, scope))

    def leave(self) -> None:
        """The client closes its connection."""
        self._is_connected = False
        if not self._leaving.done():
            self._leaving.set_result(None)

    async def _serve(self, app: RawApp, scope: dict[str, Any]) -> None:
        try:
            # On a real member, ClientApp lets the request wait for the member's start.
            await app.node.clients.wait(app.kind_of(scope), ReplicaLimits().leaderless_seconds)
            await _with_slow_yields(app(scope, self._receive, self._send), self._turn)
        except Exception as error:
            self._loop.call_exception_handler({"message": "the HTTP API raised an exception", "exception": error})

    async def _receive(self) -> Message:
        if self._parts:
            part = self._parts.popleft()
            return {"type": "http.request", "body": part, "more_body": bool(self._parts) or self._asked.unfinished}
        if self._is_connected:
            self._leaving = self._loop.create_future()  # its waiter may cancel it
            await self._leaving
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self._status, self._headers = message["status"], message["headers"]
            return
        self._body.append(message["body"])
        if message.get("more_body", False):
            await self._turn()
        else:
            self._respond(self._status, encode_headers(self._headers), b"".join(self._body), False)

    def _respond(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        if self._is_connected:
            self._on_response(Response(status, dict(decode_headers(lines)), body))
        return True

    def _turn(self) -> asyncio.Future[None]:
        future = self._loop.create_future()
        self._loop.after(self._rng.uniform(*TURN_SECONDS), lambda: future.done() or future.set_result(None))
        return future


@coroutine
def _with_slow_yields(work: Coroutine[Any, Any, None], turn: Callable[[], asyncio.Future[None]]) -> Generator[Any, Any]:
    """Awaits `work`, and lets virtual time pass whenever it yields with `asyncio.sleep(0)`."""
    step: Callable[[Any], Any] = work.send
    given: Any = None
    while True:
        try:
            asked = step(given)
        except StopIteration:
            return
        step, given = work.send, None
        try:
            if asked is None:
                yield from turn()
            else:
                yield asked
        except BaseException as error:
            step, given = work.throw, error


def mark_writes(node: Node) -> None:
    """Stores each request's mark in its command's fingerprint, which is unused without an Idempotency-Key."""
    submit = node.submit

    def marked(command: Command, waiter: ResultWaiter, **options: Any) -> None:
        if not command.key and not command.fingerprint:
            command = replace(command, fingerprint=_mark.get())
        submit(command, waiter, **options)

    node.submit = marked  # type: ignore[method-assign]
