"""Starts and stops the node of an embedded member, joins it to its cluster, and reports whether it can be used.

Both `Member` and `ThreadedMember` use the class `NodeRunner`. Its methods must be called on the event loop that started
it.
"""

import asyncio
import contextlib
import copy
import math
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from oarlock.api.http.asgi import Receive, Scope, Send
from oarlock.base.event_logging import log
from oarlock.cluster.error_codes import http_status
from oarlock.embedded.app import EmbeddedApp
from oarlock.embedded.discovery import Discovery
from oarlock.embedded.host_server import HostServer
from oarlock.embedded.local_token import load_local_token
from oarlock.embedded.readiness import explain_unready
from oarlock.errors import Error, MachineError
from oarlock.peers.client import PeerClient
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.node import Node
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.upgrade_check import UpgradeRefused, check_upgrade
from oarlock.runtime.status import state_of
from oarlock.storage.errors import DirectoryInUse, StorageError
from oarlock.tls import CA_VARIABLE, TlsError, default_client_context
from oarlock.typed import TypedMachine
from oarlock.typed.legacy.watchdog import start_watchdog

POLL_SECONDS = 0.05
CONFIRM_SECONDS = 1.0  # A majority always has this long to confirm the readiness, so that `ready(0)` can succeed.
_IN_TESTS = "in a test, use `oarlock.testing.isolated`"


class DirectoryBusy(Error):
    """Another process has locked the data directory."""

    code = "data_directory"


class NodeRunner:
    """Starts and stops the node of one embedded member. `timeout` limits each command or read, in seconds.

    If `settings` has an empty token, the member uses the local token of the current user.
    """

    def __init__(
        self,
        machine: TypedMachine,
        settings: NodeSettings,
        join: Sequence[str],
        *,
        bootstrap: bool,
        timeout: float,
        metrics: bool = False,
        ca_file: str | None = None,
    ) -> None:
        self.machine, self.settings, self.timeout = machine, settings, timeout
        self.node: Node | None = None
        self.joined = False
        self.draining = False  # The host server is shutting down, and waits for the application's requests.
        self._on_drain: set[Callable[[], object]] = set()
        self._stop_event = threading.Event()
        self._discovery = Discovery(join, self._stop_event, bootstrap=bootstrap)
        self._serves_metrics, self._ca_file = metrics, ca_file
        self._app: EmbeddedApp | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping: asyncio.Task[None] | None = None
        self._start_error: Error | None = None

    async def start(self, server: HostServer | None) -> None:
        """Starts the node, or raises Error. If `server` is given, the node stops when that server shuts down."""
        if self.node is not None:
            reason = f"the member {self.settings.name} has already been started; {_IN_TESTS}"
            raise Error(reason, code="already_started")
        self._start_error = None
        try:
            node = self.node = await self._open()
        except Exception as error:
            self._start_error = error if isinstance(error, Error) else Error(str(error), code="member_failed")
            raise
        self.machine.hold = start_watchdog(self.machine.runtime, self.settings.data_dir, self._stop_event)
        self._app = EmbeddedApp(node, metrics=self._serves_metrics)
        self._tasks = [asyncio.create_task(self._find_cluster(node))]
        if server is not None:
            server.find_uvicorn()
            self._tasks.append(asyncio.create_task(self._stop_with(node, server)))

    async def _open(self) -> Node:
        if not self.settings.token:
            self.settings = replace(self.settings, token=await asyncio.to_thread(load_local_token))
        try:
            tls = await asyncio.to_thread(default_client_context, self._ca_file)
        except TlsError as error:
            setting = CA_VARIABLE if self._ca_file is None else "`ca_file`"
            raise Error(f"the CA certificate in {setting} cannot be used: {error}", code="member_failed") from None
        host = Host(after_startup=lambda: None, rng=random.SystemRandom(), peer_client=partial(PeerClient, tls=tls))
        try:
            await check_upgrade(self.settings, host)
        except UpgradeRefused as error:
            raise Error(str(error), code="data_directory") from None
        # After a fatal error, the host application keeps running without the member.
        opening = asyncio.ensure_future(Node.start(self.settings, self.machine, lambda _: None, host))
        try:
            node = await asyncio.shield(opening)
        except asyncio.CancelledError:
            with contextlib.suppress(StorageError, OSError):
                await (await opening).stop()  # releases the lock on the data directory
            raise
        except DirectoryInUse as error:
            reason = (
                f"{self.settings.data_dir} cannot be used: {error}; run the program in a single process (--workers 1)"
            )
            raise DirectoryBusy(reason) from None
        except (StorageError, OSError) as error:
            raise Error(f"{self.settings.data_dir} cannot be used: {error}", code="data_directory") from None
        if self._stop_event.is_set():
            await node.stop()
            raise stopped_error()
        return node

    async def stop(self) -> None:
        """Stops the node. All callers wait for the same shutdown, which continues even if they are canceled."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)

    async def _stop(self) -> None:
        self._stop_event.set()
        for task in self._tasks:
            task.cancel()
        if self.node is not None:
            await self.node.stop()

    async def _stop_with(self, node: Node, server: HostServer) -> None:
        await server.shutting_down()
        self.set_draining(True)
        await node.prepare_stop()  # The process may be killed before a long request has ended.
        await server.drained()
        await self.stop()

    def set_draining(self, is_draining: bool) -> None:
        self.draining = is_draining
        for wake in list(self._on_drain):
            wake()

    @contextlib.contextmanager
    def until_draining(self, wake: Callable[[], object]) -> Iterator[None]:
        """Encloses a wait that may never end. Raises Error if the host server is shutting down.

        If the shutdown begins during the wait, `wake` is called. Otherwise, a request of the application could wait for
        the member to stop, while the member waits for that request to end.
        """
        if self.draining:
            raise stopped_error()
        self._on_drain.add(wake)
        try:
            yield
        finally:
            self._on_drain.discard(wake)

    async def _find_cluster(self, node: Node) -> None:
        try:
            await self._join(node)
        except Exception as error:
            log.exception("member_failed")
            node.lifecycle.fail(f"this member cannot join its cluster: {error}")

    async def _join(self, node: Node) -> None:
        self.joined = await self._discovery.join(node)
        await self._discovery.report_missing_members(node)

    async def serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves a request from another member or an administrator.

        The caller must first remove the prefix at which the member is mounted from the request's path.
        """
        if self._app is None:
            await send({"type": "http.response.start", "status": 503, "headers": []})
            await send({"type": "http.response.body", "body": b""})
            return
        await self._app(scope, receive, send)

    def running_node(self) -> Node:
        """Returns the member's `Node`. Raises Error if the member has not been started or has failed."""
        if self.node is None:
            raise Error(
                f"the member has not been started; use `member.lifespan` as the application's lifespan, or {_IN_TESTS}",
                code="not_started",
            )
        if (failure := self.node.lifecycle.participation.failure) is not None:
            raise Error(failure, code="member_failed", status=503)
        return self.node

    async def in_cluster(self, deadline: float) -> Node:
        """Waits until the member belongs to a cluster, and returns its `Node`.

        Raises Error if it has not joined by `deadline`, which is a time on the event loop's clock.
        """
        while not self.joined:
            self._check_enabled()
            if asyncio.get_running_loop().time() >= deadline:
                reason = f"this member cannot serve requests: {self._explain_unjoined()}"
                raise Error(reason, code="no_cluster", retryable=True, status=503)
            await asyncio.sleep(POLL_SECONDS)
        return self.running_node()

    async def ready(self, seconds: float | None) -> None:
        """Waits for up to `seconds` until the node accepts commands. Any event loop may call this method.

        Raises Error at that time limit, or if the node has a problem that only an administrator can fix.
        """
        now = asyncio.get_running_loop().time
        started_at = unobstructed_at = now()
        deadline = math.inf if seconds is None else started_at + seconds
        reason = "it has not been started"
        while True:
            if self._start_error is not None:
                raise copy.copy(self._start_error)
            if self.node is not None or self._stop_event.is_set():
                node = self._check_enabled()
                if self.joined:
                    limit = max(deadline, started_at + CONFIRM_SECONDS) - now()
                    check = explain_unready(node, min(limit, max(self.timeout, CONFIRM_SECONDS)))
                    if not (reason := await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(check, node.loop))):
                        return
                else:
                    reason = self._explain_unjoined()
                # The server's shutdown waits for this call, so the call gets no more time than a command.
                if self.draining and (not self.joined or now() - started_at > self.timeout):
                    raise stopped_error()
                obstacle = self._discovery.obstacle or node.participation.stale
                if not obstacle:
                    unobstructed_at = now()
                elif now() - unobstructed_at > self.timeout:
                    # The error must persist for a full timeout, because a proxy may return wrong responses briefly
                    # during a deployment.
                    reason = f"this member cannot join its cluster: {obstacle}"
                    raise Error(reason, code="join_failed", retryable=True, status=503)
            if now() + POLL_SECONDS >= deadline:
                reason = f"this member is not ready after {seconds:g} s: {reason}"
                raise Error(reason, code="timeout", retryable=True, status=504)
            await asyncio.sleep(POLL_SECONDS)

    def _explain_unjoined(self) -> str:
        state, reason = state_of(self.running_node().lifecycle)
        if state == "Idle" or self._discovery.has_failed:
            return self._discovery.waiting_for
        return reason or "it is still starting"

    def _check_enabled(self) -> Node:
        """Returns the node. Raises Error if it has stopped or failed, or has been disabled or removed."""
        if self._stop_event.is_set():
            raise stopped_error()
        node = self.running_node()
        if node.participation.disabled is not None or node.participation.removed:
            try:
                node.active_driver()
            except RequestError as error:
                raise public_error(error) from None
        return node


def stopped_error() -> Error:
    return Error("this member has stopped; use another member", code="stopping", retryable=True, status=503)


@contextlib.contextmanager
def public_errors() -> Iterator[None]:
    """Converts a RequestError or a lack of resources. The block must not propose a command."""
    try:
        yield
    except RequestError as error:
        raise public_error(error) from None
    except Exception as error:
        if (lack := lack_of_resources(error)) is None:
            raise
        raise public_error(lack) from error


def public_error(error: RequestError) -> Error:
    status = http_status(error.code, error.variant)
    kind = MachineError if error.code == "query_timeout" else Error
    return kind(error.message, code=error.code, outcome=error.outcome, retryable=error.retryable, status=status)
