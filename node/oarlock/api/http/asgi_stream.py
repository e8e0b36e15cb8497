"""Streams a response through ASGI messages, for a member that is mounted in another program's server."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from oarlock.api.http.asgi import WRITER_KEY, App, Message, Receive, ResponseStream, Scope, Send
from oarlock.api.http.errors import Headers
from oarlock.api.http.header_bytes import HeaderBytes


async def serve_with_streams(app: App, scope: Scope, receive: Receive, send: Send) -> None:
    """Calls `app` with a response writer, if the server has provided none."""
    stream = _AsgiStream(send)
    scope.setdefault(WRITER_KEY, stream)
    try:
        await app(scope, receive, send)
    finally:
        if stream.sender is not None:
            stream.sender.cancel()


class _AsgiStream:
    """A `ResponseStream` that is paused until the server has accepted its messages."""

    def __init__(self, send: Send) -> None:
        self.on_drained: Callable[[], None] = lambda: None
        self.sender: asyncio.Task[None] | None = None
        self._send = send
        self._messages: asyncio.Queue[Message] = asyncio.Queue()

    def __call__(self, status: int, lines: HeaderBytes, body: bytes, head: bool) -> bool:
        """Declines a complete response, which the application then sends through ASGI."""
        return False

    def stream(self) -> ResponseStream:
        return self

    @property
    def paused(self) -> bool:
        return not self._messages.empty()

    def begin(self, headers: Headers) -> None:
        self._messages.put_nowait({"type": "http.response.start", "status": 200, "headers": headers})
        self.sender = asyncio.create_task(self._send_messages())

    def write(self, data: bytes) -> None:
        self._messages.put_nowait({"type": "http.response.body", "body": data, "more_body": True})

    def end(self, *, complete: bool = True) -> None:
        """ASGI cannot abort a response. A client recognizes an incomplete message by its missing line break."""
        self._messages.put_nowait({"type": "http.response.body", "body": b""})

    async def _send_messages(self) -> None:
        with suppress(OSError):  # The client has disconnected.
            while True:
                await self._send(await self._messages.get())
                if self._messages.empty():
                    self.on_drained()
