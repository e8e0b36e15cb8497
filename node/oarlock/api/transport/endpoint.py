"""Defines what an HTTP/1.1 or HTTP/2 connection requires of its application and of its server."""

import asyncio
from typing import NamedTuple, Protocol

from oarlock.api.http.asgi import App, Scope, WriteResponse
from oarlock.api.http.errors import Headers
from oarlock.api.transport.connections import Connection


class FastPathApp(Protocol):
    """An application that serves some requests through a callback, without creating a task for each request."""

    def has_fast_path(self, scope: Scope) -> bool:
        """Returns True if `serve_fast` can serve the request. This method is called after the headers are parsed.

        It may return True only for a small body, because the fast path buffers the whole body.
        """
        ...

    def knows_caller(self, scope: Scope) -> bool:
        """Returns True if the request needs no token, or if the member still recognizes its token.

        This method is called only for a request whose headers were found in the header cache.
        """
        ...

    def serve_fast(self, scope: Scope, body: bytes, write_response: WriteResponse) -> None:
        """Serves a request, and calls `write_response` exactly once, either immediately or later.

        This method must not raise, because the parser calls it. The scope may be reused for another request as soon as
        the method returns.
        """
        ...


class PortState(Protocol):
    """The state that a port's server shares with its connections."""

    connections: set[Connection]
    tasks: set[asyncio.Task[None]]  # At shutdown, the server waits for these tasks.
    default_headers: Headers


class HttpEndpoint(NamedTuple):
    """The application that serves a connection's HTTP requests, and the addresses of that connection."""

    app: App
    fast_app: FastPathApp | None
    state: PortState
    scheme: str
    client: tuple[str, int] | None
    server: tuple[str, int | None] | None
