"""Defines `Backend`, which holds everything that `Member` and `ThreadedMember` delegate to.

An application keeps its `Member` for as long as it is imported, so a test replaces the backend instead (isolation.py).
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any

from oarlock.embedded.calls import Calls
from oarlock.embedded.host_server import HostServer
from oarlock.embedded.live_queries import LiveQueries
from oarlock.embedded.node_runner import NodeRunner
from oarlock.runtime.node import Node


class Backend:
    """The backend of a member whose callers are already on its event loop."""

    def __init__(self, runner: NodeRunner) -> None:
        self.runner = runner
        self.calls = Calls(runner)
        self.live = LiveQueries(runner, self.calls)

    async def start(self, server: HostServer) -> None:
        await self.runner.start(server)

    async def stop(self) -> None:
        await self.runner.stop()

    def run[T](self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        """Runs `work` on the member's event loop."""
        return work

    def iterate[T](self, items: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Runs the generator `items` on the member's event loop."""
        return items

    def inspect[T](self, read: Callable[[Node], T]) -> T:
        """Calls `read` on the member's event loop."""
        return read(self.runner.running_node())

    def read(self, *, stale: bool) -> AbstractAsyncContextManager[Any]:
        return self.calls.read(stale=stale)

    def node_with_peers(self) -> Node:
        """Returns the node for an operation that sends requests to the members' URLs. Raises Error."""
        return self.runner.running_node()
