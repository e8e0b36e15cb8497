"""Responds for a member whose event loop is blocked by its disk, and disconnects its clients if the others work.

A thread runs a second event loop for as long as the block lasts. That loop serves the probes and `/admin/status` on
copies of the listening sockets. An embedded member has no stand-in. See safety rule 58 (impaired members).

* The member's loop can resume at any moment, so the thread uses only what that loop has copied for it.
* The clients are disconnected at most once per block, because that fails their calls in progress.
* New connections to the client port are closed unread, because some clients wait for a handshake without a time limit.
  Unless the others are known to work, that starts only after `WAIT_SECONDS`, so that a brief stall fails no client.
"""

import asyncio
import contextlib
import gc
import os
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator, Set
from typing import Final

from pydantic import ValidationError

from oarlock.api.admin.status import member_status
from oarlock.api.counters import HttpCounts
from oarlock.api.framework.middleware import RequireToken
from oarlock.api.http.asgi import JSON, NO_STORE, App, Receive, Scope, Send, respond, respond_problem
from oarlock.api.http.errors import ApiError
from oarlock.api.overview.peer_poller import MAX_RESPONSE_BYTES
from oarlock.api.transport.acceptor import ACCEPTS_PER_ITERATION
from oarlock.api.transport.connections import Connection
from oarlock.api.transport.http2.detection import WAIT_SECONDS
from oarlock.base.event_logging import log
from oarlock.peers.client import DialAddress, PeerClient, PeerUnreachable
from oarlock.runtime.health.blocked_loop import SAMPLE_SECONDS, BlockDetector
from oarlock.runtime.health.impairment import ENTER_UNITS, Impairment
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import FactsModel, Role, State, StatusResponse
from oarlock.wire.facts import facts_of

COPY_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.05
REASON: Final = "its disk hangs or its file system is frozen, which blocks all of its work"
_HEADERS: Final = [NO_STORE, (b"connection", b"close")]  # The next request may find the member working again.

type Serve = Callable[[App, App], Awaitable[Callable[[], Awaitable[None]]]]
"""Serves two applications on the peer port and on the metrics port, and returns the function that stops them."""


class StandIn:
    """Create it on the member's event loop, whose thread `cpu_clock` measures.

    `listener` is the listening socket of the client port, and `clients` are its open connections.
    """

    _timer: asyncio.Handle

    def __init__(
        self, node: Node, listener: socket.socket, clients: Set[Connection], serve: Serve, cpu_clock: int
    ) -> None:
        self._node, self._listener, self._clients, self._serve = node, listener, clients, serve
        self._unit_seconds = max(1.0, node.settings.election_timeout_seconds)
        self._detector, self._closed = BlockDetector(node.loop, cpu_clock), threading.Event()
        self._blocked_seconds = 0.0
        self._copying_listeners = threading.Lock()
        self._copy_state()
        node.clients.on_change.append(self._copy_soon)
        try:
            threading.Thread(target=self._watch, name="stand-in", daemon=True).start()
        except RuntimeError as error:  # The host has no thread to spare.
            log.error("stand_in_failed", why=str(error))

    def close(self) -> None:
        """After this call, the thread no longer copies the listening sockets, so they may be closed."""
        with self._copying_listeners:
            self._closed.set()
        self._node.clients.on_change.remove(self._copy_soon)
        self._timer.cancel()

    def _copy_soon(self) -> None:
        self._timer.cancel()
        self._timer = self._node.loop.call_soon(self._copy_state)

    def _copy_state(self) -> None:
        node = self._node
        self._timer = node.loop.call_later(COPY_SECONDS, self._copy_state)
        voters = node.driver.core.placed.configuration.voters if node.driver is not None else ()
        self._addresses = [
            address for one in voters if one.id != node.node_id for address in node.transport.addresses_for(one)
        ]
        self._status = member_status(node)

    # -- in the thread ----------------------------------------------------------------------------------------------

    def _watch(self) -> None:
        while not self._closed.wait(SAMPLE_SECONDS):
            self._blocked_seconds = self._detector.sample()
            if self._blocked_seconds >= ENTER_UNITS * self._unit_seconds:
                try:
                    asyncio.run(self._stand_in())
                except Exception as error:
                    log.error("stand_in_failed", why=repr(error))
                    self._closed.wait(COPY_SECONDS)

    async def _stand_in(self) -> None:
        log.warning("member_impaired", cause=str(Impairment.DISK_HUNG), why=REASON, moves_clients=False)
        peer_port = RequireToken(self._peer_port, self._node.tokens, HttpCounts())
        with self._copying_listeners:
            if self._closed.is_set():
                return
            stop = await self._serve(peer_port, self._metrics_port)
        others_work = asyncio.Event()
        work = self._move_clients(others_work), self._close_new_connections(others_work), _collect_garbage()
        tasks = [asyncio.create_task(one) for one in (*work, self._keep_sampling())]
        try:
            while self._is_blocked():  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS)
        finally:
            for task in tasks:
                task.cancel()
            if self._status.impairment is None:
                log.info("member_impairment_ended")
            await stop()

    async def _keep_sampling(self) -> None:
        while self._blocked_seconds:
            await asyncio.sleep(SAMPLE_SECONDS)
            self._blocked_seconds = self._detector.sample()

    async def _metrics_port(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_liveness = scope["path"] in ("/healthz/startup", "/healthz/live", "/livez")  # A restart would not help.
        status, text = (200, "ok") if is_liveness else (503, f"{State.LAGGING}: {REASON}")
        await respond(send, status, [*_HEADERS, (b"content-type", b"text/plain")], f"{text}\n".encode())

    async def _peer_port(self, scope: Scope, receive: Receive, send: Send) -> None:
        if (scope["method"], scope["path"]) == ("GET", "/admin/status"):
            status = blocked_status(self._status, self._blocked_seconds)
            await respond(send, 200, [*_HEADERS, JSON], status.model_dump_json().encode())
        else:
            await respond_problem(
                send, ApiError("not_ready", f"this member cannot respond, because {REASON}"), _HEADERS
            )

    async def _move_clients(self, others_work: asyncio.Event) -> None:
        client = PeerClient(self._node.tokens, self._node.transport.client.tls_context)
        try:
            async with asyncio.TaskGroup() as group:
                checks = [group.create_task(self._wait_for_commits(client, one)) for one in self._addresses]
                if checks:
                    await asyncio.wait(checks, return_when=asyncio.FIRST_COMPLETED)
                    others_work.set()
                    self._disconnect_clients()
                for check in checks:
                    check.cancel()
        finally:
            await client.close()

    async def _wait_for_commits(self, client: PeerClient, address: DialAddress) -> None:
        """Returns once the member at `address` is a leader that has committed what it had appended a moment earlier.

        The last heartbeat is no evidence, because all disks may have stalled together.
        """
        awaited_index = None
        while True:
            with contextlib.suppress(PeerUnreachable, TimeoutError, ValidationError):
                async with asyncio.timeout(2 * self._unit_seconds):
                    body = await client.get(address, "/admin/status", MAX_RESPONSE_BYTES)
                status = StatusResponse.model_validate_json(body)
                if status.role is not Role.LEADER or status.cluster_id != self._status.cluster_id:
                    awaited_index = None
                elif awaited_index is None:
                    awaited_index = status.last_index
                elif status.commit_index >= awaited_index:
                    return
            await asyncio.sleep(SAMPLE_SECONDS)

    async def _close_new_connections(self, others_work: asyncio.Event) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(others_work.wait(), WAIT_SECONDS)
        while True:
            # The error usually means that no connection is waiting. A stopping member has closed the listener.
            with contextlib.suppress(OSError, ValueError), _borrow(self._listener) as listener:
                for _ in range(ACCEPTS_PER_ITERATION):
                    if self._is_blocked():
                        listener.accept()[0].close()
            await asyncio.sleep(POLL_SECONDS)

    def _is_blocked(self) -> bool:
        return self._blocked_seconds > 0 and not self._detector.has_run()

    def _disconnect_clients(self) -> None:
        if not self._is_blocked():
            return
        connections = list(self._clients)

        def abort() -> None:
            """The sockets can still be read, but a write must not take effect long after its client has left."""
            for connection in connections:
                connection.output.abort()

        self._node.loop.call_soon_threadsafe(abort)
        for connection in connections:
            with (
                contextlib.suppress(OSError, ValueError, AttributeError),  # The connection is already closed.
                _borrow(connection.output.transport.get_extra_info("socket")) as borrowed,
            ):
                borrowed.shutdown(socket.SHUT_RDWR)
        log.warning("member_impaired", cause=str(Impairment.DISK_HUNG), why=REASON, moves_clients=True)


@contextlib.contextmanager
def _borrow(original: socket.socket) -> Iterator[socket.socket]:
    """Yields a copy of a socket that the member's loop may close at any moment. Raises OSError if it is closed.

    A socket gives up its number before the number can be reused, so the copy belongs to the socket if the socket still
    has its number afterward.
    """
    copy = os.dup(original.fileno())
    try:
        if original.fileno() < 0:
            raise OSError("the socket is closed")
        borrowed = socket.socket(fileno=copy)
        try:
            yield borrowed
        finally:
            borrowed.detach()
    finally:
        os.close(copy)


async def _collect_garbage() -> None:
    """Frees the buffers of closed TLS connections. The peers keep reconnecting, and nothing else collects them."""
    while True:
        gc.collect()
        await asyncio.sleep(COPY_SECONDS)


def blocked_status(last: StatusResponse, blocked_seconds: float = 0.0) -> StatusResponse:
    """Returns the status of a blocked member. It claims no leadership and no contact, and offers no drain.

    Its measurements are dropped, so that they are not reported as further faults for as long as the block lasts.
    """
    disk = "failed" if facts_of(last).disk == "failed" else "hung"
    facts = FactsModel(
        can_vote=False, can_store=False, is_isolated=False, disk=disk, loop_blocked_seconds=blocked_seconds
    )
    changes = {"reason": REASON, "impairment": Impairment.DISK_HUNG.value, "role": Role.FOLLOWER, "facts": facts}
    unknown = dict.fromkeys(("leader", "leader_contact_age_seconds", "drain", "drain_owners", "peer_errors"))
    dropped = {"peers": {}, "clock_skew_seconds": {}, "cpu_throttled_ratio": 0.0, "commit_stall_seconds": 0.0}
    state = State.LAGGING if last.state in (State.PARTICIPATING, State.ISOLATED) else last.state
    return last.model_copy(update={"state": state, **changes, **unknown, **dropped})
