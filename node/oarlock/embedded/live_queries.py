"""Runs the live queries of an embedded member.

If a caller reads slowly, only the latest result is kept for it. Once a live query has delivered its first result, an
outage of the cluster does not end it. The first result after the outage is linearizable.
"""

import asyncio
import contextlib
import copy
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from typing import Any

from oarlock.embedded.calls import Calls
from oarlock.embedded.member_thread import MemberThread
from oarlock.embedded.node_runner import NodeRunner, public_error, stopped_error
from oarlock.embedded.retries import is_temporary
from oarlock.errors import Error, MachineError
from oarlock.runtime.errors import RequestError
from oarlock.service.auth import CLUSTER
from oarlock.service.consensus import Consensus
from oarlock.service.live.hub import LiveQueryHub
from oarlock.service.live.subscriptions import QueryFailed, QueryResult, Subscription
from oarlock.service.machines.calls import MachineCalls
from oarlock.typed.call_encoding import bound_arguments, query_of
from oarlock.typed.calls import Call
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.user_errors import contained_exits, describe

RETRY_SECONDS = 0.2


class LiveQueries:
    """The live queries of one member. Both `watch` methods raise TypeError immediately if the call is not valid."""

    def __init__(self, runner: NodeRunner, calls: Calls) -> None:
        self._runner, self._calls = runner, calls
        self._hub: LiveQueryHub | None = None

    def watch(
        self, query: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]
    ) -> AsyncGenerator[Any]:
        reader = self._reader(query, arguments, named)

        async def results() -> AsyncGenerator[Any]:
            with contextlib.closing(reader):
                while True:
                    yield await reader.next()

        return results()

    def watch_from_thread(
        self, thread: MemberThread, query: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]
    ) -> Generator[Any]:
        reader = self._reader(query, arguments, named)

        def results() -> Generator[Any]:
            try:
                while True:
                    yield thread.run(reader.next)
            finally:
                # The garbage collector may run this in any thread, so it must neither wait nor take a lock.
                if (node := self._runner.node) is not None:
                    with contextlib.suppress(RuntimeError):  # The event loop may have been closed.
                        node.loop.call_soon_threadsafe(reader.close)

        return results()

    def _reader(self, query: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> _Reader:
        call = query_of(self._runner.machine.cls, query)
        return _Reader(self._runner, self._current_hub, call, bound_arguments(call, arguments, named))

    async def _current_hub(self) -> LiveQueryHub:
        """Returns the `LiveQueryHub`, which runs this member's live queries. Raises Error.

        It first waits until the member has applied all acknowledged commands, so that the first result is linearizable.
        """
        await self._calls.environment(stale=False)
        if self._hub is None:
            consensus = Consensus(self._runner.running_node(), self._runner.timeout)
            self._hub = LiveQueryHub(MachineCalls(consensus, self._runner.machine), keeps_values=True)
        return self._hub


class _Reader:
    """One caller's live query. It implements `QuerySubscriber`, and is used only on the member's event loop."""

    paused = False

    def __init__(
        self, runner: NodeRunner, hub: Callable[[], Awaitable[LiveQueryHub]], call: Call, arguments: dict[str, Any]
    ) -> None:
        self._runner, self._current_hub, self._call, self._arguments = runner, hub, call, arguments
        self._open: tuple[LiveQueryHub, Subscription] | None = None
        self._arrived = asyncio.Event()
        self._latest: QueryResult | None = None
        self._error: Exception | None = None
        self._reported: bytes | None = None

    async def next(self) -> Any:
        """Waits for a result that differs from the previous result, and returns a copy of it. Raises Error."""
        while True:
            try:
                result = await self._next_result()
            except Error as error:
                self.close()
                if self._reported is None or not (is_temporary(error) or isinstance(error, VersionNotActive)):
                    raise
                if self._runner.running_node().stopping or self._runner.draining:
                    raise stopped_error() from None
                await asyncio.sleep(RETRY_SECONDS)
                continue
            if result.data != self._reported:
                self._reported = result.data
                with contained_exits:
                    return copy.deepcopy(result.value)

    async def _next_result(self) -> QueryResult:
        try:
            if self._open is None:
                hub = await self._current_hub()
                self._open = hub, hub.subscribe(CLUSTER, self._call, self._arguments, self)
            while self._latest is None:
                if self._error is not None:
                    raise self._error
                self._arrived.clear()
                # The first result arrives promptly, but a change may never come.
                is_first = self._reported is None
                with contextlib.nullcontext() if is_first else self._runner.until_draining(self._arrived.set):
                    await self._arrived.wait()
        except QueryFailed as error:
            raise MachineError(f"the query {self._call.name} raised {describe(error.cause)}") from error.cause
        except RequestError as error:
            raise public_error(error) from None
        result, self._latest = self._latest, None
        return result

    def close(self) -> None:
        if self._open is not None:
            hub, subscription = self._open
            hub.close(subscription)
        self._open = self._latest = self._error = None

    def send(self, result: QueryResult) -> bool:
        self._latest = result
        self._arrived.set()
        return True

    def fail(self, error: Exception) -> None:
        self._error = error
        self._arrived.set()

    def send_progress(self, revision: int) -> None:
        """Does nothing, because there is no connection to keep alive."""

    def on_resume(self, callback: Callable[[], None]) -> None:
        """Does nothing, because this subscriber is never paused."""
