"""One member of a cluster inside a program of one's own.

Rules of this module: it takes nothing of its host program: no signal handlers, no settings of the garbage collector or
of logging; every error that a caller sees is an `oarlock.Error`, which says whether something was changed.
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
WATCH_SECONDS = 0.5  # between two looks whether the host program still listens
PAUSE_SECONDS = 0.05
_KEY = re.compile(r"[!-~]{1,255}")
NO_TOKEN = "members without a token speak on loopback only"


class Peer(NamedTuple):
    """A member as the configuration has it."""

    id: str
    url: str
    voter: bool
    leader: bool


class Member(Generic[M]):
    """`url`: where the others reach `asgi`, with its prefix. `join`: the URLs of all members, the same list everywhere.

    app = FastAPI(lifespan=member.lifespan)
    app.mount("/raft", member.asgi)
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
        """Raises ValueError for settings that cannot work. `scope` is that of `oarlock serve --scope`."""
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
        self._reached = False  # the host program's port has been open

    # -- life ---------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def lifespan(self, app: Any = None) -> AsyncIterator[None]:
        """Of the host program: the member lives as long as it."""
        await self.start()
        try:
            yield
        finally:
            await self.stop()

    async def start(self) -> None:
        """Opens the data directory. The member joins once its port answers. Raises Error."""
        if self._node is not None:
            raise Error(f"{self._settings.name} has been started before", code="already_started")
        host = Host(settled=lambda: None, rng=random.SystemRandom())
        opening = asyncio.ensure_future(Node.start(self._settings, self._machine, self._failed, host))
        try:
            node = await asyncio.shield(opening)
        except asyncio.CancelledError:
            with contextlib.suppress(StorageError, OSError):
                await (await opening).stop()  # or the directory would stay in use
            raise
        except (StorageError, OSError) as error:
            more = ": run the program in one process (--workers 1)" if "in use" in str(error) else ""
            raise Error(f"{self._settings.data_dir} cannot be used: {error}{more}", code="data_directory") from None
        self._node = node
        start_watching(self._machine, self._settings.data_dir, self._over)
        limits = Limits()
        self._app = PeerApp(node, limits, HttpCounts())
        self._tasks = [asyncio.create_task(self._find_cluster(node)), asyncio.create_task(self._watch_host(node))]

    async def stop(self) -> None:
        """Hands the leadership over, and ends the streams to the others. Whoever calls it waits for the same end."""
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
        """Returns once this member belongs to a cluster and takes part."""
        await self._joined.wait()
        while not self._working().ready:  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_SECONDS)

    async def leave(self) -> None:
        """Leaves the cluster for good. Its data directory can be deleted after that. Raises Error."""
        node = self._working()
        await self._changing(self._urls(), lambda admin: admin.change(removing(node.node_id)))

    async def _find_cluster(self, node: Node) -> None:
        await join(node, self._join, self._token, self._over)
        self._joined.set()

    async def _watch_host(self, node: Node) -> None:
        """A server like uvicorn closes its port first, and then waits for open answers, which the streams to the other
        members are: so the member stops as soon as nobody listens at its own URL any more."""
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
            except OSError:  # no way there from here: its end is seen by `lifespan` alone
                continue

    def _failed(self, why: str) -> None:
        """Its disk, most often. The host program lives on without it."""
        self._failure = why

    def _working(self) -> Node:
        if self._node is None:
            raise Error("the member has not been started: give the program its `lifespan`", code="not_started")
        if self._failure:
            raise Error(self._failure, code="member_failed", status=503)
        return self._node

    # -- for the other members ----------------------------------------------------------------------------------------

    async def asgi(self, scope: Scope, receive: Receive, send: Send) -> None:
        """To be mounted at the path of `url`."""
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
        """Runs a command on every member, whichever leads, and returns its result.

        Raises Rejected, MachineError, TypeError for arguments that do not fit, and Error, whose `outcome` says whether
        the command may have been applied.
        """
        result: R = await self._do("", command, *arguments, **named)
        return result

    def once(self, key: str) -> Once[M]:
        """`await member.once(KEY).do(...)`: a repeat with the same key within five minutes gets the first result."""
        if not isinstance(key, str) or not _KEY.fullmatch(key):
            raise ValueError("an idempotency key is a str of 1 to 255 visible ASCII characters; a UUIDv7 is best")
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
            why = f"no answer within {self._timeout:g} s; the command may have been applied"
            raise Error(why, code="timeout", outcome="unknown", status=504) from None

    async def _in_cluster(self) -> float:
        """Waits for it, and returns when the caller's time is over. Raises Error where there is none in time: nothing
        has been sent then."""
        deadline = asyncio.get_running_loop().time() + self._timeout
        self._working()
        try:
            async with asyncio.timeout_at(deadline):
                await self._joined.wait()
        except TimeoutError:
            why = "this member belongs to no cluster yet: it waits for the others in its `join` list"
            raise Error(why, code="no_cluster", retryable=True, status=503) from None
        return deadline

    async def _propose(self, payload: bytes, key: str, fingerprint: bytes) -> Result:
        try:
            return await self._working().propose(payload, key, fingerprint)
        except RequestError as refused:
            raise _error(refused) from None

    def read(self, *, stale: bool = False) -> AbstractAsyncContextManager[M]:
        """`async with member.read() as bank: ...`: the state, at least as new as all that was answered before. `stale`:
        as this member has it, also without a leader. No `await` inside."""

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
                why = f"no majority confirmed the read within {self._timeout:g} s"
                raise Error(why, code="timeout", retryable=True, status=504) from None

        return StateView(self._machine, confirmed)

    # -- the cluster --------------------------------------------------------------------------------------------------

    @property
    def id(self) -> str:
        return self._working().node_id

    @property
    def members(self) -> list[Peer]:
        """As this member knows them."""
        status = self._working().status()
        if status.placed is None:
            return []
        now = status.placed.configuration
        groups = ((now.voters, True), (now.learners, False))
        return [Peer(m.id, m.peer_url, votes, m.id == status.leader) for group, votes in groups for m in group]

    async def events(self) -> AsyncIterator[Event]:
        """What changes from now on, after what is."""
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
        """Hands the leadership to the member with this id, or to the best one. Raises Error."""
        leader = next((peer.url for peer in self.members if peer.leader), self._url)

        def call(admin: AdminClient) -> object:
            others = [peer.id for peer in self.members if peer.voter and not peer.leader]
            body = {"target": target or (others[0] if others else "")}
            return admin.post(leader, "/admin/transfer", body, TransferResponse, what="the transfer of leadership")

        await self._changing([leader], call)

    async def snapshot(self) -> int:
        """Takes one now. The index of the last log entry in it."""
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
    def __init__(self, member: Member[M], key: str) -> None:
        self._member, self._key = member, key

    async def do(self, command: Callable[Concatenate[M, P], R], *arguments: P.args, **named: P.kwargs) -> R:
        """As `Member.do`."""
        result: R = await self._member._do(self._key, command, *arguments, **named)
        return result


def _token(token: str | None, file: str | Path | None, urls: Sequence[str]) -> str:
    if token is not None and file is not None:
        raise ValueError("give token or token_file, not both")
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
            raise ValueError(f"{url} is not on loopback: every member needs the same token= or token_file=")
    return NO_TOKEN


def _error(error: RequestError) -> Error:
    status = http_status(error.code, error.variant)
    return Error(error.message, code=error.code, outcome=error.outcome, retryable=error.retryable, status=status)
