"""Detects that the ASGI server that hosts a member has begun to shut down, and that its requests have ended.

A server such as uvicorn first stops listening. It then waits for open responses to finish before it ends the lifespan.
The member's streams to its peers count as open responses, and they end only when the member stops. The member must
therefore stop before the lifespan ends, or the shutdown would hang. ASGI has no event for the beginning of a shutdown,
so this module detects it in one of two ways:

* If the server is uvicorn, the module checks whether uvicorn has closed its listening sockets. Testing the port by
  connecting to it would be unreliable. With `--reload`, `--workers` or gunicorn, the server has a parent process that
  keeps the port open during the shutdown.
* For any other server, the module checks whether connections to the member's URL are now refused.

The application's requests may still need the member, so the member stops only after they have ended. Only uvicorn
shows which requests are running. With any other server, the requests get a fixed time.
"""

import asyncio
import contextlib
import signal
from collections.abc import Iterator
from urllib.parse import urlsplit

import uvicorn

from oarlock.api.http.asgi import Scope

WATCH_SECONDS = 0.5  # the interval between checks that the server is still listening
CONNECT_SECONDS = 2.0
DRAIN_POLL_SECONDS = 0.05
DRAIN_SECONDS = 5.0  # how long the application's requests get if the server is not uvicorn

_member_requests: dict[object, uvicorn.Server | None] = {}
"""The open requests to `Member.asgi`, each with its server if that is known.

All members of the process share this dictionary. Otherwise, two members in one application would each wait for the
streams of the other member.
"""


class HostServer:
    """The server that serves `Member.asgi` at `url`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._reached = False  # True once the server's port has been seen open
        self._candidates: list[uvicorn.Server] = []
        self._uvicorn: uvicorn.Server | None = None

    def find_uvicorn(self) -> None:
        """Finds the uvicorn server that runs in this process, if there is one.

        uvicorn's handlers for SIGTERM and SIGINT are methods of its server object, so each handler's `__self__` is the
        server. The handlers are left in place. Outside the main thread, uvicorn installs no handlers, so this method
        also looks for a task that runs a method of the server.
        """
        handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]
        owners = [getattr(handler, "__self__", None) for handler in handlers]
        owners += [frame.f_locals.get("self") for task in asyncio.all_tasks() for frame in task.get_stack(limit=1)]
        self._candidates = list({owner for owner in owners if isinstance(owner, uvicorn.Server)})

    @contextlib.contextmanager
    def serving(self, scope: Scope) -> Iterator[None]:
        """Tracks a request to the member, and records the server that delivered it as the member's host."""
        request, server = object(), self._server_of(scope)
        self._reached, self._uvicorn = True, self._uvicorn or server
        _member_requests[request] = server
        try:
            yield
        finally:
            del _member_requests[request]

    def _server_of(self, scope: Scope) -> uvicorn.Server | None:
        """Returns the uvicorn server that delivered a request. One process may run several servers."""
        if (address := scope.get("server")) is not None:
            for server in self._candidates:
                if any(
                    getattr(connection, "server", None) == address
                    for connection in list(server.server_state.connections)
                ):
                    return server
        return None

    async def shutting_down(self) -> None:
        """Waits until the host server has stopped listening, which is the first step of its shutdown."""
        while True:
            await asyncio.sleep(WATCH_SECONDS)
            server = self._uvicorn
            if server is None:
                if await self._is_refused() and self._reached:
                    return
            elif _has_closed(server):
                return

    async def drained(self) -> None:
        """Waits until the application's own requests have ended. Call this method after `shutting_down`."""
        servers = [self._uvicorn] if self._uvicorn else list(filter(_has_closed, self._candidates))
        if not servers:
            await asyncio.sleep(DRAIN_SECONDS)
        while any(map(_has_application_requests, servers)):  # noqa: ASYNC110
            await asyncio.sleep(DRAIN_POLL_SECONDS)

    async def _is_refused(self) -> bool:
        address = urlsplit(self._url)
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                _, writer = await asyncio.open_connection(address.hostname, address.port)
        except ConnectionRefusedError:
            return True
        except OSError:  # The URL is unreachable from this host, so it does not show whether the server is listening.
            return False
        writer.close()
        self._reached = True
        return False


def _has_closed(server: uvicorn.Server) -> bool:
    return server.started and not any(listener.is_serving() for listener in server.servers)


def _has_application_requests(server: uvicorn.Server) -> bool:
    """Returns True if the server runs a request that is not for a member.

    uvicorn has one task for each request, which also runs the request's background tasks. The tasks are only counted,
    because a middleware may call the member in a different task.
    """
    return len(server.server_state.tasks) > sum(
        request in (server, None) for request in list(_member_requests.values())
    )
