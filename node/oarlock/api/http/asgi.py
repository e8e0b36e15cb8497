"""Provides the ASGI helpers that all applications share, for scopes and responses.

The helpers use no framework, and work directly with the dictionaries and tuples that ASGI requires.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, MutableMapping
from functools import partial
from typing import Any, Protocol

from oarlock.api.http.errors import CONTENT_TYPE, ApiError, Headers, problem_body
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing.usage import NO_CONNECTION, RequestUsage
from oarlock.service.long_operations import WaitForDisconnect

type Scope = MutableMapping[str, Any]
type Message = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[Message]]
type Send = Callable[[Message], Awaitable[None]]
type App = Callable[[Scope, Receive, Send], Awaitable[None]]

CERTIFICATE_NAME = "oarlock.certificate_name"
"""The ASGI scope key for the common name of the client's certificate (see `oarlock.tls.certificate_name`).

The key may be absent, so read it with `scope.get`.
"""

ACCOUNT = "oarlock.account"
"""The ASGI scope key for the memory account of the request's connection. The key may be absent."""

CLIENT = "oarlock.client"
"""The ASGI scope key for the `Client` that reports whether the request was abandoned. The key may be absent."""

CERTIFICATE = "oarlock.certificate"
"""The ASGI scope key for the TLS client's certificate, if it presented one. The value comes from `getpeercert`."""

NO_BODY_TIMEOUT = "oarlock.own_time"
"""An application sets this ASGI scope key to disable a request's body timeout, and then enforces its own timeout."""

ON_UPLOAD = "oarlock.on_upload"
"""The ASGI scope key for a function that takes the request's `Upload`. It is absent under other ASGI servers.

The connection then reports the body's arrival to the upload, and holds the client back while the upload waits.
"""

UNTIL_CLOSED = "oarlock.until_closed"
"""If an application sets this ASGI scope key, a half-close by the client ends the request, as a disconnect does."""

WRITER_KEY = "oarlock.answer"
"""The ASGI scope key for the request's `DirectWriter`. It is absent under other ASGI servers."""

STREAM_KEY = "oarlock.stream"
"""The ASGI scope key for `DirectWriter.stream`. The application sets it for handlers that stream their response."""

CLIENT_CLOSED = 499
"""The HTTP status that the metrics record if the client disconnected before the response was sent."""

SMALL_BODY_BYTES = 1024  # A larger body is parsed in a step of the scheduler.

LINGER_BYTES = 16 << 20
LINGER_SECONDS = 2.0
"""After rejecting a request, the member reads and discards the rest of the request body.

It reads at most LINGER_BYTES bytes, for at most LINGER_SECONDS seconds, and then closes the connection.
"""

CACHE_CONTROL = "no-store, no-transform"  # Compression by a proxy would delay streams and make ETags weak.
NO_STORE = (b"cache-control", CACHE_CONTROL.encode())
UNBUFFERED = (b"x-accel-buffering", b"no")  # Makes nginx forward each part of the response immediately.
JSON = (b"content-type", b"application/json")

type WriteResponse = Callable[[int, bytes, bytes, bool], bool]
"""A function that writes a response. It takes the status, the encoded headers, the body, and whether to omit the
body. It returns False if it wrote nothing."""


class ResponseStream(Protocol):
    """An open-ended response. Any code on the event loop may write to it, and writing never blocks."""

    on_drained: Callable[[], None]  # Called when a paused client resumes reading.

    @property
    def paused(self) -> bool:
        """True if the client is not reading. In that case, write nothing except a message that ends the stream."""

    def begin(self, headers: Headers) -> None: ...
    def write(self, data: bytes) -> None: ...
    def end(self, *, complete: bool = True) -> None:
        """Ends the response.

        Pass `complete=False` if only part of the last message was written. The response is then aborted, so that the
        client does not treat it as complete.
        """


class DirectWriter(Protocol):
    """Writes a response to the connection without ASGI messages. A call works like that of `WriteResponse`."""

    def __call__(self, status: int, lines: bytes, body: bytes, head: bool) -> bool: ...
    def stream(self) -> ResponseStream: ...


async def until_disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


def disconnect_of(receive: Receive) -> WaitForDisconnect:
    return partial(until_disconnected, receive)


def usage_of(scope: Scope) -> RequestUsage:
    account = scope.get(ACCOUNT, NO_CONNECTION)
    return RequestUsage(account, account.flow, 0, scope.get(CLIENT, NO_CLIENT))


async def respond(send: Send, status: int, headers: Headers, body: bytes, *, head: bool = False) -> None:
    """Sends a response, appending Content-Length to `headers` in place. With `head`, the body is omitted."""
    if status not in (204, 304):
        headers.append((b"content-length", b"%d" % len(body)))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": b"" if head else body})


async def respond_problem(send: Send, error: ApiError, headers: Headers) -> None:
    await respond(send, error.status, [*headers, CONTENT_TYPE, NO_STORE, *error.headers], problem_body(error))


async def reject_body(scope: Scope, receive: Receive, send: Send, error: ApiError, headers: Headers) -> None:
    head = [*headers, CONTENT_TYPE, NO_STORE, *error.headers]
    await respond_and_close(scope, receive, send, error.status, head, problem_body(error))


async def respond_and_close(
    scope: Scope, receive: Receive, send: Send, status: int, head: Headers, body: bytes
) -> None:
    """Sends an error response while the client is still sending the request body, and closes the connection. `head`
    must include `Connection: close`.

    Closing a connection with unread data causes a TCP reset, which can make the client lose the response. This function
    therefore sends the response immediately, but delays closing the connection. During that short delay, it discards a
    limited amount of input. A client that expects `100 Continue` sends no body unless it has had to wait, so its
    immediate 413 needs no delay.
    """
    head.append((b"content-length", b"%d" % len(body)))
    await send({"type": "http.response.start", "status": status, "headers": head})
    await send({"type": "http.response.body", "body": body, "more_body": True})
    if status != 413 or not any(name == b"expect" for name, _ in scope["headers"]):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LINGER_SECONDS):
                await _discard(receive, LINGER_BYTES)
    await send({"type": "http.response.body", "body": b""})


async def _discard(receive: Receive, remaining_bytes: int) -> None:
    while remaining_bytes > 0:
        message = await receive()
        remaining_bytes -= len(message.get("body", b""))
        if message["type"] == "http.disconnect" or not message.get("more_body", False):
            return
