"""Sends responses of unknown length to HTTP/1.0 clients.

HTTP/1.0 has no chunked encoding, so such a response ends when the connection closes (RFC 9112, 6.3). uvicorn uses
chunks for every response of unknown length, regardless of the client's version. This module disables chunking. Without
chunking, uvicorn checks the body against an expected length. To pass that check, this module sets the expected length
just before it sends each part of the body.
"""

from __future__ import annotations

from uvicorn._types import ASGI3Application, ASGIReceiveCallable, ASGISendCallable, ASGISendEvent, Scope
from uvicorn.protocols.http.httptools_impl import RequestResponseCycle


def unchunked(app: ASGI3Application, cycle: RequestResponseCycle) -> ASGI3Application:
    """Wraps `app` so that it responds without chunked encoding. `cycle` is uvicorn's state for the request."""

    async def serve_unchunked(scope: Scope, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        lacks_length = False

        async def send_unchunked(message: ASGISendEvent) -> None:
            nonlocal lacks_length
            if message["type"] == "http.response.start":
                lacks_length = all(name.lower() != b"content-length" for name, _ in message.get("headers", []))
                if lacks_length:
                    cycle.chunked_encoding = False
            elif lacks_length and message["type"] == "http.response.body":
                cycle.expected_content_length = len(message.get("body", b""))
            await send(message)

        await app(scope, receive, send_unchunked)

    return serve_unchunked
