"""Defines `Member`, which runs one cluster member inside a host application.

The member installs no signal handlers, and does not change the application's garbage collector or logging settings.
A failed operation raises `oarlock.Error`, whose `outcome` states whether anything may have been changed.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import random
import re
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from hashlib import blake2b
from pathlib import Path
from typing import Any, Concatenate, Generic, NamedTuple, ParamSpec, TypeVar
from urllib.parse import urlsplit

from oarlock.admin.client import AdminClient
from oarlock.admin.membership_edits import removing
from oarlock.api.http.asgi import Receive, Scope, Send
from oarlock.api.http.counters import HttpCounts
from oarlock.api.http.limits import Limits
from oarlock.api.peer_port import PeerApp
from oarlock.cluster_scope import check_scope
from oarlock.embedded.discovery import administer, join
from oarlock.embedded.events import Event, changes
from oarlock.embedded.state_view import StateView
from oarlock.error_codes import http_status
from oarlock.errors import CallError, Error, Outcome
from oarlock.machine import Result, Status
from oarlock.machine.environment import Environment
from oarlock.runtime.errors import RequestError
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings
from oarlock.storage.errors import StorageError
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.call_encoding import call_of, payload_of, value_of
from oarlock.typed.watchdog import start_watching
from oarlock.wire.admin_models import TransferResponse
from oarlock.wire.token import decode_token

M = TypeVar("M", bound=Machine)
P = ParamSpec("P")
R = TypeVar("R")

REQUEST_SECONDS = 5.0
WATCH_SECONDS = 0.5  # the interval between checks that the host application is still listening
PAUSE_SECONDS = 0.05
_KEY = re.compile(r"[!-~]{1,255}")
NO_TOKEN = "members without a token speak on loopback only"  # sent as the bearer token, so it must not change


class Peer(NamedTuple):
    """A member in the cluster's configuration, as listed by `Member.members`.

    * `id`: the node ID.
    * `url`: the peer URL, at which the other members reach it.
    * `voter`: True for a voter, and False for a learner.
    * `leader`: True if the local member considers this peer to be the leader.
    """

    id: str
    url: str
    voter: bool
    leader: bool


class Member(Generic[M]):
    """A cluster member that runs a custom state machine inside your own ASGI application.

    The application must run the member's lifespan, and serve `asgi` at the member's URL:

        member = Member(Bank, name="b1", data_dir="data/b1", url="http://127.0.0.1:8000/raft")
        app = FastAPI(lifespan=member.lifespan)
        app.mount("/raft", member.asgi)

    Run only one process for each data directory, and use the member only from the event loop that started it. Some
    methods and properties need a running member. Before `start`, they raise `Error` with the code `not_started`. After
    a fatal error such as a disk failure, they raise `Error` with the code `member_failed`.

    The constructor takes these arguments:

    * `machine`: the `Machine` subclass to replicate. Pass the class, not an instance.
    * `name`: a stable name for this member, from which its node ID is derived.
    * `data_dir`: the directory for this member's log and state.
    * `url`: the URL at which the other members reach `asgi`, including the port and the mount path.
    * `token` or `token_file`: the cluster token, which must be the same on all members. It may be omitted only
      if all URLs are loopback addresses.
    * `join`: the URLs of all members, in the same order on each member. A member with an empty data directory
      joins the cluster that it finds there. If all other members report that they have no cluster, the first
      member in the list bootstraps one. With an empty list, the member bootstraps its own cluster.
    * `timeout`: the time limit in seconds for each `do` and `read`.
    * `scope`: names this installation of the cluster, like `oarlock serve --scope`.

    The constructor raises `ValueError` for an invalid scope or a missing or invalid token, and `OSError` if
    `token_file` cannot be read.
    """

    def __init__(
        self,
        machine: type[M],
        *,
        name: str,
        data_dir: str | Path,
        url: str,
        token: str | None = None,
        token_file: str | Path | None = None,
        join: Sequence[str] = (),
        timeout: float = REQUEST_SECONDS,
        scope: str = "",
    ) -> None:
        """Configures the member. The data directory is not opened before `start`."""
        check_scope(scope)
        self._machine = TypedMachine(machine)
        self._url, self._join = url.rstrip("/"), [one.rstrip("/") for one in join]
        self._token = _token(token, token_file, [self._url, *self._join])
        self._timeout = timeout
        self._settings = NodeSettings(name, Path(data_dir), self._url, self._url, self._token, scope=scope)
        self._node: Node | None = None
        self._app: PeerApp | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping: asyncio.Task[None] | None = None
        self._joined = asyncio.Event()
        self._over = threading.Event()
        self._failure = ""
        self._reached = False  # True once the host application's port has been seen open

    # -- lifecycle ----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def lifespan(self, app: Any = None) -> AsyncIterator[None]:
        """An async context manager that calls `start` on entry and `stop` on exit. `app` is ignored.

        Pass it as the `lifespan` of a FastAPI or Starlette application, or enter it within your own lifespan.
        """
        await self.start()
        try:
            yield
        finally:
            await self.stop()

    async def start(self) -> None:
        """Opens the data directory and starts the member. A `Member` can be started only once.

        This method does not wait for the cluster. The member joins in the background as soon as the application serves
        `asgi`. To wait until it has joined, call `ready`.

        Raises `Error` with the code `data_directory` if the directory cannot be used, for example because another
        process has it open. A second call raises `Error` with the code `already_started`.
        """
        if self._node is not None:
            raise Error(f"the member {self._settings.name} has already been started", code="already_started")
        host = Host(settled=lambda: None, rng=random.SystemRandom())
        opening = asyncio.ensure_future(Node.start(self._settings, self._machine, self._failed, host))
        try:
            node = await asyncio.shield(opening)
        except asyncio.CancelledError:
            with contextlib.suppress(StorageError, OSError):
                await (await opening).stop()  # releases the lock on the data directory
            raise
        except (StorageError, OSError) as error:
            more = "; run the program in a single process (--workers 1)" if "in use" in str(error) else ""
            raise Error(f"{self._settings.data_dir} cannot be used: {error}{more}", code="data_directory") from None
        self._node = node
        start_watching(self._machine, self._settings.data_dir, self._over)
        limits = Limits()
        self._app = PeerApp(node, limits, HttpCounts())
        self._tasks = [asyncio.create_task(self._find_cluster(node)), asyncio.create_task(self._watch_host(node))]

    async def stop(self) -> None:
        """Stops the member. It transfers leadership if it is the leader, and closes its streams and data directory.

        The member stays in the cluster's configuration, unless you call `leave` first. Repeated or concurrent calls
        wait for the same shutdown. That shutdown continues even if the caller is cancelled.
        """
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)

    async def _stop(self) -> None:
        self._over.set()
        for task in self._tasks:
            task.cancel()
        if self._node is not None:
            await self._node.stop()

    async def ready(self) -> None:
        """Waits until this member is a voter that has caught up and accepts commands.

        There is no time limit. The application must already be serving `asgi`, so do not await this method during the
        startup phase of the lifespan.
        """
        await self._joined.wait()
        while not self._working().ready:  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_SECONDS)

    async def leave(self) -> None:
        """Permanently removes this member from the cluster. The member's data directory can be deleted after `stop`.

        Raises `Error` if the removal is rejected or is not confirmed within 30 seconds.
        """
        node = self._working()
        await self._changing(self._urls(), lambda admin: admin.change(removing(node.node_id)))

    async def _find_cluster(self, node: Node) -> None:
        await join(node, self._join, self._token, self._over)
        self._joined.set()

    async def _watch_host(self, node: Node) -> None:
        """Stops the member as soon as nothing is listening at the member's URL.

        A server such as uvicorn first closes its port. It then waits for open responses to finish before it ends the
        lifespan. The streams to the other members are such responses, and they end only when the member stops.
        """
        place = urlsplit(self._url)
        while not node.stopping:
            await asyncio.sleep(WATCH_SECONDS)
            try:
                _, writer = await asyncio.open_connection(place.hostname, place.port)
                writer.close()
                self._reached = True
            except ConnectionRefusedError:
                if self._reached:
                    await self.stop()
            except OSError:  # The URL is unreachable from this host, so only `lifespan` can stop the member.
                continue

    def _failed(self, why: str) -> None:
        """Records a fatal error, usually a disk failure. The host application keeps running without the member."""
        self._failure = why

    def _working(self) -> Node:
        if self._node is None:
            raise Error(
                "the member has not been started; use `member.lifespan` as the application's lifespan",
                code="not_started",
            )
        if self._failure:
            raise Error(self._failure, code="member_failed", status=503)
        return self._node

    # -- the peer port ------------------------------------------------------------------------------------------------

    async def asgi(self, scope: Scope, receive: Receive, send: Send) -> None:
        """The ASGI application that serves the other members and the admin API. Mount it at the path of `url`.

        It requires the cluster token, and responds with status 503 until the member has been started.
        """
        if scope["type"] != "http":
            return
        self._reached = True
        if self._app is None:
            await send({"type": "http.response.start", "status": 503, "headers": []})
            await send({"type": "http.response.body", "body": b""})
            return
        path, root = scope["path"], scope.get("root_path", "")
        if root and path.startswith(root):
            path = path[len(root) :] or "/"
        await self._app({**scope, "path": path, "raw_path": path.encode(), "root_path": ""}, receive, send)

    # -- commands and reads -------------------------------------------------------------------------------------------

    async def do(self, command: Callable[Concatenate[M, P], R], *arguments: P.args, **named: P.kwargs) -> R:
        """Replicates a command, waits until it has been applied, and returns its result.

        `command` is a `@command` method of the state machine's class, as in `await member.do(Bank.open, "ann", 100)`.
        Any member accepts commands, because a follower forwards them to the leader.

        Raises:

        * `Rejected` if the command raises `Rejected`, and `MachineError` if it raises any other exception. In both
          cases, nothing was changed.
        * `TypeError` if `command` is not a command of the class, or the arguments do not match its parameters.
        * `Error` for any other failure, such as a timeout. If its `outcome` is `unknown`, the command may have been
          applied. Use `once` to make retries safe.
        """
        result: R = await self._do("", command, *arguments, **named)
        return result

    def once(self, key: str) -> Once[M]:
        """Returns an object whose `do` method runs a command with the idempotency key `key`.

        Use it as `await member.once(key).do(...)`. A retry with the same key within five minutes, on any member,
        returns the first result instead of running the command again. `oarlock.client.uuid7` generates suitable keys.

        Raises `ValueError` unless `key` is a string of 1 to 255 visible ASCII characters.
        """
        if not isinstance(key, str) or not _KEY.fullmatch(key):
            raise ValueError("an idempotency key must be a str of 1 to 255 visible ASCII characters, ideally a UUIDv7")
        return Once(self, key)

    async def _do(self, key: str, command: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        call = call_of(self._machine.cls, command)
        payload = payload_of(call, arguments, named, keyed=bool(key))
        fingerprint = blake2b(payload, digest_size=16).digest() if key else b""
        deadline = await self._in_cluster()
        try:
            async with asyncio.timeout_at(deadline):
                while True:
                    result = await self._propose(payload, key, fingerprint)
                    if result.status != Status.NO_VERSION:
                        return value_of(call, result)
                    await asyncio.sleep(PAUSE_SECONDS)
        except TimeoutError:
            why = f"the cluster did not respond within {self._timeout:g} s; the command may have been applied"
            raise Error(why, code="timeout", outcome="unknown", status=504) from None

    async def _in_cluster(self) -> float:
        """Waits until the member belongs to a cluster, and returns the deadline of the call on the event loop's clock.

        Raises Error if the deadline passes first. Nothing has been sent in that case.
        """
        deadline = asyncio.get_running_loop().time() + self._timeout
        self._working()
        try:
            async with asyncio.timeout_at(deadline):
                await self._joined.wait()
        except TimeoutError:
            why = "this member does not belong to a cluster yet; it is waiting for the other members in its `join` list"
            raise Error(why, code="no_cluster", retryable=True, status=503) from None
        return deadline

    async def _propose(self, payload: bytes, key: str, fingerprint: bytes) -> Result:
        try:
            return await self._working().propose(payload, key, fingerprint)
        except RequestError as refused:
            raise _error(refused) from None

    def read(self, *, stale: bool = False) -> AbstractAsyncContextManager[M]:
        """Returns an async context manager that provides a read-only instance of the state machine.

            async with member.read() as bank:
                balance = bank.balance("ann")

        The read is linearizable, so it sees every command that was acknowledged before the block was entered. With
        `stale=True`, the read sees this member's local state instead. A stale read works without a leader, but may be
        out of date.

        Do not `await` inside the block, because the instance is closed when control returns to the event loop. Reading
        a table or a value after that raises `RuntimeError`. Entering the block raises `Error` if the member has no
        cluster, or if the read cannot be confirmed within the timeout.
        """

        async def confirmed() -> Environment:
            deadline = await self._in_cluster()
            try:
                async with asyncio.timeout_at(deadline):
                    if stale:
                        self._working().apply_now()
                    else:
                        await self._working().read()
                return self._working().environment
            except RequestError as refused:
                raise _error(refused) from None
            except TimeoutError:
                why = f"a majority of the voters did not confirm the read within {self._timeout:g} s"
                raise Error(why, code="timeout", retryable=True, status=504) from None

        return StateView(self._machine, confirmed)

    # -- the cluster --------------------------------------------------------------------------------------------------

    @property
    def id(self) -> str:
        """The node ID of this member."""
        return self._working().node_id

    @property
    def members(self) -> list[Peer]:
        """The voters and learners in this member's latest configuration. Empty until the member joins a cluster."""
        status = self._working().status()
        if status.placed is None:
            return []
        now = status.placed.configuration
        groups = ((now.voters, True), (now.learners, False))
        return [Peer(m.id, m.peer_url, votes, m.id == status.leader) for group, votes in groups for m in group]

    async def events(self) -> AsyncIterator[Event]:
        """Yields member events. The first events describe the current status, and each later event describes a change.

        Events are computed by comparing successive statuses, so changes in quick succession may be merged. The
        iteration ends when the member stops.
        """
        seen = None
        while True:
            node = self._working()
            now = node.status()
            for event in changes(seen, now):
                yield event
            seen = now
            if node.stopping:
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PAUSE_SECONDS):
                    await node.changed.wait()

    async def transfer(self, target: str = "") -> None:
        """Transfers leadership to the voter with the node ID `target`. This method works on any member.

        The default target is the first voter in `members` that is not the leader. Raises `Error` if the target is not a
        suitable voter or does not become the leader in time.
        """
        leader = next((peer.url for peer in self.members if peer.leader), self._url)

        def call(admin: AdminClient) -> object:
            others = [peer.id for peer in self.members if peer.voter and not peer.leader]
            body = {"target": target or (others[0] if others else "")}
            return admin.post(leader, "/admin/transfer", body, TransferResponse, what="the leadership transfer")

        await self._changing([leader], call)

    async def snapshot(self) -> int:
        """Takes a snapshot of this member's state, and returns the index of the last log entry that it includes.

        Members also take snapshots automatically. Raises `Error` if the snapshot cannot be taken.
        """
        try:
            return (await self._working().take_snapshot()).index
        except RequestError as refused:
            raise _error(refused) from None

    def _urls(self) -> list[str]:
        return [peer.url for peer in self.members] or [self._url]

    async def _changing(self, urls: Sequence[str], call: Callable[[AdminClient], object]) -> None:
        try:
            await asyncio.to_thread(administer, urls, self._token, call)
        except CallError as error:
            outcome: Outcome = "unknown" if error.unknown else "not_applied"
            retryable = error.problem.get("retryable") is True or error.reason in ("no_leader", "unreachable")
            raise Error(str(error), code=error.reason, outcome=outcome, retryable=retryable, status=503) from None


class Once(Generic[M]):
    """A member together with an idempotency key, as returned by `Member.once`."""

    def __init__(self, member: Member[M], key: str) -> None:
        self._member, self._key = member, key

    async def do(self, command: Callable[Concatenate[M, P], R], *arguments: P.args, **named: P.kwargs) -> R:
        """Works like `Member.do`, but returns the first result if the key was used within the last five minutes.

        It also raises `Error` with the code `idempotency_key_reused` if the key was used for a different command or
        different arguments. The code is `idempotency_expired` if the key is a UUIDv7 that is too old to be checked. The
        command is rejected with the code `result_too_large` if its encoded result exceeds 64 KiB.
        """
        result: R = await self._member._do(self._key, command, *arguments, **named)
        return result


def _token(token: str | None, file: str | Path | None, urls: Sequence[str]) -> str:
    if token is not None and file is not None:
        raise ValueError("pass either token or token_file, not both")
    if file is not None:
        return decode_token(Path(file).read_bytes())
    if token:
        return token
    for url in urls:
        host = urlsplit(url).hostname or ""
        try:
            local = ipaddress.ip_address(host).is_loopback
        except ValueError:
            local = host == "localhost"
        if not local:
            raise ValueError(
                f"{url} is not a loopback address, so a cluster token is required; pass the same token= or token_file="
                " to every member"
            )
    return NO_TOKEN


def _error(error: RequestError) -> Error:
    status = http_status(error.code, error.variant)
    return Error(error.message, code=error.code, outcome=error.outcome, retryable=error.retryable, status=status)
