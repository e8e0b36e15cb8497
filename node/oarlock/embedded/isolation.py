"""Replaces the backend of a member during a test, for `oarlock.testing.isolated`.

The replacement is a real node that forms a one-member cluster. It runs in its own thread, because a test client may
skip the application's lifespan, and may create a new event loop for each request.

Invariants:
* The replacement takes only the class, the name and the time limits from the member. It never sees the member's data
  directory, URLs, token or CA file.
* The replacement neither listens nor connects.
"""

import asyncio
import secrets
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

from oarlock.embedded.backend import Backend
from oarlock.embedded.calls import VIEW_CLOSED
from oarlock.embedded.host_server import HostServer
from oarlock.embedded.member_thread import MemberThread
from oarlock.embedded.node_runner import NodeRunner
from oarlock.embedded.thread_view import ThreadViews
from oarlock.errors import Error
from oarlock.runtime.lifecycle.participation import Stage
from oarlock.runtime.node import Node
from oarlock.runtime.settings import TEST_TUNING, NodeSettings
from oarlock.typed import TypedMachine

URL = "http://isolated.invalid:2380"  # RFC 2606 reserves this domain.
START_SECONDS = 60.0
START_POLL_SECONDS = 0.005


class Backends:
    """The backend of a `Member` and of its `ThreadedMember`, and the replacement while a test has isolated them."""

    def __init__(self, own: Backend, isolated: IsolatedBackend | None = None) -> None:
        self.own, self.isolated = own, isolated

    @property
    def current(self) -> Backend:
        return self.isolated or self.own

    @contextmanager
    def isolate(self) -> Iterator[Backends]:
        """Yields backends that stay isolated after the block, so that they can never start the real member."""
        own = self.own.runner
        if self.isolated is not None:
            raise RuntimeError(f"the member {own.settings.name} is already isolated; use one `isolated` block per test")
        if own.node is not None and not own.node.stopping:
            raise RuntimeError(
                f"the member {own.settings.name} is already running in {own.settings.data_dir}; enter `isolated` before"
                " the test client, and do not start the member in a module that tests import"
            )
        with tempfile.TemporaryDirectory(prefix="oarlock-") as directory:
            runner = _IsolatedRunner(own, Path(directory))
            isolated = self.isolated = IsolatedBackend(runner)
            try:
                isolated.thread.start()
                isolated.thread.run(runner.activated, seconds=START_SECONDS)
                yield Backends(isolated, isolated)
            finally:
                self.isolated = None
                isolated.thread.stop()


class _IsolatedRunner(NodeRunner):
    def __init__(self, own: NodeRunner, directory: Path) -> None:
        settings = NodeSettings(
            own.settings.name,
            directory,
            URL,
            URL,
            secrets.token_hex(),
            command_timeout_seconds=own.settings.command_timeout_seconds,
            query_timeout_seconds=own.settings.query_timeout_seconds,
            console=False,
            tuning=TEST_TUNING,
        )
        super().__init__(TypedMachine(own.machine.cls), settings, (), bootstrap=True, timeout=own.timeout, ca_file="")

    async def _join(self, node: Node) -> None:
        while node.participation.stage is Stage.OPENING:
            await node.changed.wait()
        await node.bootstrap("isolated", "isolated", 1)
        self.joined = True

    async def activated(self) -> None:
        """Waits until the member accepts every kind of call. Raises Error if the class cannot be activated."""
        while True:
            node = self._check_enabled()
            if self.joined and node.ready:
                return
            if failure := self.machine.activation_failure:
                raise Error(failure, code="member_failed")
            await asyncio.sleep(START_POLL_SECONDS)


class IsolatedBackend(Backend):
    """Passes the calls of any event loop to the thread of an isolated member."""

    def __init__(self, runner: NodeRunner) -> None:
        super().__init__(runner)
        self.thread = MemberThread(runner, None, 0.0)
        self.views = ThreadViews(self.calls, self.thread, runner.timeout)

    async def start(self, server: HostServer) -> None:
        self.set_application_running(True)

    async def stop(self) -> None:
        self.set_application_running(False)

    def set_application_running(self, is_running: bool) -> None:
        """Keeps the node running for the test, but ends the endless calls for which a stopping application may wait."""
        with suppress(Error):  # The test has already ended.
            self.inspect(lambda _: self.runner.set_draining(not is_running))

    def run[T](self, work: Coroutine[Any, Any, T]) -> Awaitable[T]:
        return self.thread.submit(work)

    async def iterate[T](self, items: AsyncGenerator[T]) -> AsyncGenerator[T]:
        async def next_item() -> T:
            return await anext(items)  # The member's loop starts the generator, so it also closes it when it is freed.

        with suppress(StopAsyncIteration):
            while True:
                yield await self.run(next_item())

    def inspect[T](self, read: Callable[[Node], T]) -> T:
        return self.thread.inspect(read)

    @asynccontextmanager
    async def read(self, *, stale: bool) -> AsyncIterator[Any]:
        with ExitStack() as stack:
            view = self.views.read(stale=stale, ended_reason=VIEW_CLOSED)
            state = await asyncio.to_thread(lambda: stack.enter_context(view))
            # An `await` in the block must fail in a test, as it does in production.
            asyncio.get_running_loop().call_soon(stack.close)
            yield state

    def node_with_peers(self) -> Node:
        reason = "an isolated member is the only voter, so it can neither leave nor transfer its leadership"
        raise Error(reason, code="bad_target", status=409)
