"""Routes the HTTP requests that arrive on the playground's port.

* `/console/` has the console's files, and `/v1/` is forwarded to a member.
* `/playground` has the controls. If the cluster requires tokens, every control requires an administrator's token.

The port listens on loopback by default, but a page from any site can make the user's browser send requests to it.
`check_host` and `check_origin` therefore decide which requests may reach the playground.
"""

from collections.abc import Callable
from typing import Literal

import msgspec

from oarlock.api.console.app import PREFIX, ConsoleApp, PageSettings
from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import JSON, NO_STORE, Receive, Scope, Send, respond, respond_problem
from oarlock.api.http.errors import ApiError, Headers
from oarlock.api.http.request_body import read_body
from oarlock.api.http.request_headers import is_cross_origin
from oarlock.cli.dev.members import HOST, MemberProcess, Members
from oarlock.cli.dev.playground.actions import Action, Actions
from oarlock.cli.dev.playground.administrators import Administrators
from oarlock.cli.dev.playground.forwarding import Forwarder
from oarlock.cli.dev.playground.load import RATE, SECONDS, Load, LoadReport, Workload, workload_for
from oarlock.cli.dev.probe_messages import LoadedClass
from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.long_operations import Disconnected
from oarlock.version import __version__
from oarlock.wire.admin_models import Role, State


class MemberView(msgspec.Struct, frozen=True):
    name: str
    process: Literal["running", "starting", "restarting", "paused", "stopped"]


class PlaygroundView(msgspec.Struct, frozen=True):
    """The response to every `/playground` request: the state of the members and of the load generator.

    The fields are documented in the console's source code, in the JSDoc type `Playground`.
    """

    members: list[MemberView]
    leader: str | None
    term: int
    workload: str | None
    load: LoadReport
    may_control: bool | None


class PlaygroundApp:
    def __init__(
        self,
        members: Members,
        actions: Actions,
        forwarder: Forwarder,
        current_class: Callable[[], LoadedClass | None],
        port: int,
    ) -> None:
        self._members, self._actions, self._forwarder = members, actions, forwarder
        self._current_class, self._port = current_class, port
        self._console = ConsoleApp(self._settings)
        self._load = Load(forwarder)
        self._administrators = Administrators(forwarder)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path: str = scope["path"]
        try:
            check_host(scope, self._members.host.in_url, self._port)
            if path in ("/", "/console") or path.startswith(PREFIX):
                await self._console(scope, receive, send)
                return
            check_origin(scope)
            credentials = [(name, value) for name, value in scope["headers"] if name == b"authorization"]
            if self._members.requires_tokens:
                self._administrators.learn(credentials)
            if path.startswith("/v1/") or path == "/openapi.json":
                body = await read_body(scope, receive, CEILING_REQUEST_BYTES, RequestUsage(), HttpCounts())
                await self._forwarder.forward(scope, body, receive, send)
            else:
                await self._control(scope, credentials)
                await respond(send, 200, [JSON, NO_STORE], msgspec.json.encode(self._view(credentials)))
        except ApiError as error:
            await respond_problem(send, error, [])
        except Disconnected:
            pass

    def _settings(self, scope: Scope) -> PageSettings:
        loaded = self._current_class()
        return PageSettings(
            __version__, loaded.name if loaded else None, self._members.requires_tokens, playground=True
        )

    def _workload(self) -> Workload | None:
        loaded = self._current_class()
        return workload_for(loaded.examples if loaded is not None else None)

    async def _control(self, scope: Scope, credentials: Headers) -> None:
        """Handles a `/playground` request, which may act on a member, or start or stop the load. Raises ApiError."""
        match scope["method"], scope["path"].split("/")[1:]:
            case "GET", ["playground"]:
                pass
            case "POST", ["playground", "members", name, verb] if verb in tuple(Action):
                process = self._process(name)
                await self._check_admin(credentials)
                await self._actions.request(Action(verb), process)
            case "POST", ["playground", "load", "start"]:
                if (workload := self._workload()) is None:
                    raise ApiError("rejected", "the class has no command for which valid arguments can be constructed")
                await self._check_admin(credentials)
                self._load.start(workload, credentials)
            case "POST", ["playground", "load", "stop"]:
                await self._check_admin(credentials)
                self._load.stop()
            case _:
                raise ApiError("no_such_route", "this port serves the console; open /console/ in a browser")

    def _process(self, name: str) -> MemberProcess:
        for process in self._members.processes:
            if process.name == name:
                return process
        names = ", ".join(process.name for process in self._members.processes)
        raise ApiError("no_such_route", f"there is no such member; choose one of {names}")

    async def _check_admin(self, credentials: Headers) -> None:
        if self._members.requires_tokens:
            await self._administrators.require(credentials)

    def _view(self, credentials: Headers) -> PlaygroundView:
        processes, workload = self._members.processes, self._workload()
        statuses = [
            last_status
            for p in processes
            if (last_status := p.last_status) is not None and not p.missed_checks and not p.paused
        ]
        term = max((status.term for status in statuses), default=0)
        leader = next((s.name for s in statuses if s.role is Role.LEADER and s.term == term), None)
        limits = f"{RATE} per second for up to {SECONDS // 60} minutes"
        description = f"{workload.description}, {limits}" if workload is not None else None
        may_control = self._administrators.last_verdict(credentials) if self._members.requires_tokens else True
        members = [_member_view(process) for process in processes]
        return PlaygroundView(members, leader, term, description, self._load.report, may_control)


def _member_view(process: MemberProcess) -> MemberView:
    if process.paused:
        return MemberView(process.name, "paused")
    if process.restarting:
        return MemberView(process.name, "restarting")
    if process.child is None:
        return MemberView(process.name, "stopped")
    status = process.last_status
    return MemberView(process.name, "starting" if status is None or status.state is State.REPLAYING else "running")


def check_host(scope: Scope, host: str, port: int) -> None:
    """Raises ApiError unless the request has exactly one `Host` header, which names this port on loopback or `host`.

    This defeats DNS rebinding, in which a site makes its own host name resolve to 127.0.0.1, so that the browser treats
    the site and the playground as the same origin.
    """
    hosts = [value.lower() for name, value in scope["headers"] if name == b"host"]
    suffix = f":{port}" if port != 80 else ""
    if hosts not in ([f"{name}{suffix}".encode()] for name in (HOST, "localhost", "[::1]", host)):
        remedy = f"open http://{host}:{port}/console/ (a forwarded or published port must keep its number)"
        raise ApiError("forbidden", f"the playground rejects this Host header; {remedy}")


def check_origin(scope: Scope) -> None:
    """Raises ApiError if a browser sent the request for a page from a different origin.

    The console's static files are served before this check, so that a link to the console works.
    """
    if is_cross_origin(scope):
        raise ApiError("foreign_origin", "a page from a different origin may not use the playground")
