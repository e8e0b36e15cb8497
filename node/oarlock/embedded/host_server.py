"""Detects that the ASGI server that hosts a member has begun to shut down.

A server such as uvicorn first stops listening. It then waits for open responses to finish before it ends the lifespan.
The member's streams to its peers count as open responses, and they end only when the member stops. The member must
therefore stop before the lifespan ends, or the shutdown would hang. ASGI has no event for the beginning of a shutdown,
so this module detects it in one of two ways:

* If the server is uvicorn and runs in the main thread, the module checks whether uvicorn has closed its listening
  sockets. Testing the port by connecting to it would be unreliable. With `--reload`, `--workers` or gunicorn, the
  server has a parent process that keeps the port open during the shutdown.
* For any other server, the module checks whether connections to the member's URL are now refused.
"""

from __future__ import annotations

import asyncio
import signal
from urllib.parse import urlsplit

import uvicorn

from oarlock.api.http.asgi import Scope

WATCH_SECONDS = 0.5  # the interval between checks that the server is still listening
CONNECT_SECONDS = 2.0


class HostServer:
    """The server that serves `Member.asgi` at `url`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._reached = False  # True once the server's port has been seen open
        self._candidates: list[uvicorn.Server] = []
        self._uvicorn: uvicorn.Server | None = None

    def look_for_uvicorn(self) -> None:
        """Finds the uvicorn server that runs in this process, if there is one.

        uvicorn's handlers for SIGTERM and SIGINT are methods of its server object, so each handler's `__self__` is the
        server. The handlers are left in place.
        """
        handlers = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]
        owners = [getattr(handler, "__self__", None) for handler in handlers]
        self._candidates = [owner for owner in owners if isinstance(owner, uvicorn.Server)]

    def received(self, scope: Scope) -> None:
        """Finds out which uvicorn server delivered this request, and records it as the server that hosts the member.

        This is needed because one process may run several servers.
        """
        self._reached = True
        if self._uvicorn is not None or (address := scope.get("server")) is None:
            return
        for server in self._candidates:
            if any(getattr(one, "server", None) == address for one in list(server.server_state.connections)):
                self._uvicorn = server

    async def shutting_down(self) -> None:
        """Waits until the host server has stopped listening, which is the first step of its shutdown."""
        while True:
            await asyncio.sleep(WATCH_SECONDS)
            server = self._uvicorn
            if server is None:
                if await self._is_refused() and self._reached:
                    return
            elif server.started and not any(listener.is_serving() for listener in server.servers):
                return

    async def _is_refused(self) -> bool:
        place = urlsplit(self._url)
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                _, writer = await asyncio.open_connection(place.hostname, place.port)
        except ConnectionRefusedError:
            return True
        except OSError:  # The URL is unreachable from this host, so it does not show whether the server is listening.
            return False
        writer.close()
        self._reached = True
        return False
