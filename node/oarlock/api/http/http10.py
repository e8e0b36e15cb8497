"""Answers without a Content-Length for HTTP/1.0, which knows no chunks: they end with the connection (RFC 9112, 6.3).

uvicorn sends everything of unknown length in chunks, whoever asks, but compares what is sent with a length once it has
been told that there are none. So it is told the length of each part, just before the part.
"""

from __future__ import annotations

from uvicorn._types import ASGI3Application, ASGIReceiveCallable, ASGISendCallable, ASGISendEvent, Scope
from uvicorn.protocols.http.httptools_impl import RequestResponseCycle


def unchunked(app: ASGI3Application, cycle: RequestResponseCycle) -> ASGI3Application:
    """`app` for the one request of `cycle`."""

    async def answer(scope: Scope, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        endless = False

        async def send_plainly(message: ASGISendEvent) -> None:
            nonlocal endless
            if message["type"] == "http.response.start":
                endless = all(name.lower() != b"content-length" for name, _ in message.get("headers", []))
                if endless:
                    cycle.chunked_encoding = False
            elif endless and message["type"] == "http.response.body":
                cycle.expected_content_length = len(message.get("body", b""))
            await send(message)

        await app(scope, receive, send_plainly)

    return answer
