"""Configures the HTTP connections of a client, and pools the idle ones, separately for each process and event loop.

Each attempt of a request borrows an httpx client of its own, and closes that client if the attempt does not complete.
Sharing one httpx client would be slow, because the overhead of its pool grows quadratically with the number of
connections. It would also be unsafe, because that pool leaks connections on cancellation, and can deadlock during
garbage collection.

A forked child shares its parent's sockets, so it must not read, write or close them. It must not let the garbage
collector close them either, for two reasons. First, closing them would remove them from the event loop's poller (such
as epoll), which the parent is still using. Second, a child that became a daemon may have closed the descriptors and
reused their numbers for other files. The child therefore keeps inherited objects forever, and opens its own
connections.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Hashable
from contextvars import ContextVar
from typing import Any, Generic, TypeVar

import httpx

from oarlock.base.http_clients import AsyncHttpClient, HttpClient
from oarlock.version import __version__

H = TypeVar("H")

USER_AGENT = f"oarlock-client/{__version__}"
HEADERS = {"user-agent": USER_AGENT, "accept-encoding": "identity"}  # a compressing proxy would delay watch events
IDLE_SECONDS = 5.0  # httpx does not reuse a connection that has been idle for longer

inherited: list[object] = []
"""In a forked child, this list keeps the parent's connections from being garbage collected, which would close them."""

_is_own_request: ContextVar[bool] = ContextVar("oarlock_request", default=False)
_httpx_log = logging.getLogger("httpx")


def _lower_own_request(record: logging.LogRecord) -> bool:
    """httpx logs each request at the level INFO, so an idle client's keepalives would fill an application's log."""
    if record.levelno != logging.INFO or not _is_own_request.get():
        return True
    record.levelno, record.levelname = logging.DEBUG, "DEBUG"
    return _httpx_log.isEnabledFor(logging.DEBUG)


_httpx_log.addFilter(_lower_own_request)


class QuietClient(HttpClient):
    """An httpx client whose requests are logged at the level DEBUG. The application's own requests are unaffected."""

    def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        try:
            _is_own_request.set(True)
            return super().send(request, **options)
        finally:
            _is_own_request.set(False)


class QuietAsyncClient(AsyncHttpClient):
    """The asyncio form of `QuietClient`."""

    async def send(self, request: httpx.Request, **options: Any) -> httpx.Response:
        try:
            _is_own_request.set(True)
            return await super().send(request, **options)
        finally:
            _is_own_request.set(False)


class Pools(Generic[H]):
    """Keeps idle httpx clients for reuse.

    This class deliberately uses no mutex. If the process forked while another thread held the mutex, the mutex would
    stay locked forever in the child.
    """

    def __init__(self, create: Callable[[], H]) -> None:
        self.create = create
        self.closed = False
        self._by_process: dict[int, dict[Hashable, deque[tuple[float, H]]]] = {}

    def for_this_process(self) -> dict[Hashable, deque[tuple[float, H]]]:
        """Returns the connection pools of this process. A forked child does not get the pools of its parent.

        A fork is detected by comparing PIDs. Python's fork hooks would miss a fork that is made by C code.
        """
        pid = os.getpid()
        if pid not in self._by_process:
            for other in [*self._by_process]:
                if other != pid:
                    inherited.append(self._by_process.pop(other, None))
        return self._by_process.setdefault(pid, {})

    def borrow(self, loop: Hashable = None) -> H:
        try:
            return self.for_this_process()[loop].pop()[1]
        except LookupError:
            return self.create()

    def give_back(self, http: H, loop: Hashable = None) -> list[H]:
        """Puts an httpx client back into the pool, and returns the httpx clients that the caller has to close."""
        self.for_this_process().setdefault(loop, deque()).append((time.monotonic(), http))
        return self.take_expired(loop)

    def take_expired(self, loop: Hashable = None) -> list[H]:
        """Removes the httpx clients that have been idle for too long from the pool, and returns them for closing.

        If the pool is closed, all of its httpx clients are removed and returned.
        """
        idle, expired = self.for_this_process().get(loop, deque()), []
        with contextlib.suppress(IndexError):  # another thread may empty the pool
            while self.closed or idle[0][0] < time.monotonic() - IDLE_SECONDS:
                expired.append(idle.popleft()[1])
        return expired

    def check_open(self) -> None:
        if self.closed:
            raise RuntimeError("the client has been closed; create a new one")
