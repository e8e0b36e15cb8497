"""Detects that the operator has stopped receiving watch events and must restart.

kopf does not report the state of its watches, and it retries a rejected watch forever. After a watch has failed, kopf
can also hang during shutdown. This module therefore monitors kopf's HTTP requests to the API server. It also makes the
process exit if one of the operator's background tasks ends.
"""

import asyncio
import itertools
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from aiohttp import ClientHandlerType, ClientRequest, ClientResponse

from ..settings import MustRestart

REJECTED_SECONDS = 30.0  # an API server may reject requests briefly while it starts
SILENT_SECONDS = 420.0  # a healthy watch is reopened after at most 330 seconds
REJECTIONS = (401, 403, 404)


@dataclass(frozen=True, slots=True)
class _Watch:
    """The state of one watch. Times are monotonic seconds."""

    requested_at: float
    worked: bool = False
    rejected_since: float | None = None
    status: int = 0


class WatchHealth:
    """Tracks the watches by plural name and namespace. `dead()` and `rejected()` may be called from any thread.

    `namespaces` are the watched namespaces, where an empty string means all. A resource counts as rejected only if it
    is rejected in all of them, because a namespace may be missing.
    """

    def __init__(self, monotonic: Callable[[], float], namespaces: Collection[str] = ("",)):
        self._namespaces = namespaces
        self._monotonic = monotonic
        self._watches: dict[tuple[str, str], _Watch] = {}

    def expect(self, plurals: Collection[str]) -> None:
        """Starts to track the watches of these resources."""
        self._watches = dict.fromkeys(itertools.product(plurals, self._namespaces), _Watch(self._monotonic()))

    async def middleware(self, request: ClientRequest, handler: ClientHandlerType) -> ClientResponse:
        """Records each request of an aiohttp session and its HTTP status, to track the health of the watches."""
        plural = request.url.name
        namespace = request.url.parent.name if request.url.parent.parent.name == "namespaces" else ""
        self.record(plural, 0, namespace)
        response = await handler(request)
        if "watch" in request.url.query or not response.ok:  # permission to list does not imply permission to watch
            self.record(plural, response.status, namespace)
        return response

    def record(self, plural: str, status: int, namespace: str = "") -> None:
        """Records an API request for the resource `plural`, such as `raftclusters`.

        `status` is the HTTP status of the response, or 0 if no response has arrived yet.
        """
        before, now = self._watches.get((plural, namespace)), self._monotonic()
        if before is None:
            return
        if status == 200:
            self._watches[plural, namespace] = _Watch(now, worked=True)
        elif status in REJECTIONS:
            since = now if before.rejected_since is None else before.rejected_since
            self._watches[plural, namespace] = _Watch(now, before.worked, since, status)
        else:
            self._watches[plural, namespace] = _Watch(now, before.worked, before.rejected_since, before.status)

    def dead(self) -> str:
        """Returns why the operator should restart, or an empty string.

        A rejected watch causes a restart only if that watch has worked before in this process. If it has never worked,
        a restart would not help. An unreachable API server is not a reason to restart either, because the watches
        resume when the API server is back.
        """
        for (plural, _), watch in self._watches.items():
            if self._monotonic() - watch.requested_at > SILENT_SECONDS:
                return f"the watch of {plural} has stopped"
        return self.rejected([plural for (plural, _), watch in self._watches.items() if watch.worked])

    def rejected(self, plurals: Collection[str]) -> str:
        """Describes the first of these watches that the API server keeps rejecting, or returns an empty string."""
        for plural in plurals:
            watches = [watch for key, watch in self._watches.items() if key[0] == plural]
            if watches and all(
                watch.rejected_since is not None and self._monotonic() - watch.rejected_since > REJECTED_SECONDS
                for watch in watches
            ):
                return (
                    f"the API server rejects the watch of {plural} with status {watches[0].status}: "
                    "check the operator's permissions and CustomResourceDefinitions"
                )
        return ""


async def supervise(main: asyncio.Task[None], background: Collection[asyncio.Task[Any]]) -> None:
    """Returns when `main` returns. Raises MustRestart if `main` fails, or if a background task ends first."""
    finished, _ = await asyncio.wait({main, *background}, return_when=asyncio.FIRST_COMPLETED)
    task = main if main in finished else finished.pop()
    error = None if task.cancelled() else task.exception()
    if isinstance(error, MustRestart):
        raise error
    if error is not None:
        raise MustRestart(f"the task '{task.get_name()}' failed: {type(error).__name__}: {error}") from error
    if task is not main or task.cancelled():
        raise MustRestart(f"the task '{task.get_name()}' ended unexpectedly")
