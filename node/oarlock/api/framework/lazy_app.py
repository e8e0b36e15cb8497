"""An application that is loaded when somebody first asks for it.

FastAPI with its models takes about as long to load as all the rest of a member. Most members are asked for none of its
routes before they have to vote, so that a start need not wait for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from oarlock.api.http.asgi import App, Receive, Scope, Send


class LazyApp:
    """`load` runs in a thread, and again with the next request if it raises."""

    def __init__(self, load: Callable[[], App]) -> None:
        self._load = load
        self._app: App | None = None
        self._turn = asyncio.Lock()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._app is None:
            async with self._turn:
                if self._app is None:
                    self._app = await asyncio.to_thread(self._load)
        await self._app(scope, receive, send)
