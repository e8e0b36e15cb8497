"""Defers loading an ASGI application until its first request.

Importing FastAPI and its models takes about as long as importing the rest of a member. A restarted member should rejoin
its cluster quickly, and it does not need FastAPI for that. Startup therefore does not wait for the import.
"""

import asyncio
from collections.abc import Callable

from oarlock.api.http.asgi import App, Receive, Scope, Send


class LazyApp:
    """Calls `load` in a thread on the first request. If `load` raises, it is called again on the next request."""

    def __init__(self, load: Callable[[], App]) -> None:
        self._load = load
        self._app: App | None = None
        self._load_lock = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._app is None:
            async with self._load_lock:
                if self._app is None:
                    self._app = await asyncio.to_thread(self._load)
        await self._app(scope, receive, send)
