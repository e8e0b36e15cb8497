"""The client port (2379): the keys as a plain ASGI application, the rest and the documentation as FastAPI's
(`client_routes`). What is asked for often never reaches the framework.
"""

from __future__ import annotations

from oarlock.api.framework.lazy_app import Later
from oarlock.api.framework.middleware import Guarded
from oarlock.api.http.asgi import App, Receive, Scope, Send
from oarlock.api.http.auth import CALLER_KEY, Caller
from oarlock.api.http.base_app import PlainApp, headers_of
from oarlock.api.http.counters import HttpCounts
from oarlock.api.http.deadlines import DeadlineExceeded
from oarlock.api.http.errors import ApiError, from_refused, timed_out
from oarlock.api.http.limits import Limits
from oarlock.api.kv.keys import PREFIX, KvApp
from oarlock.api.kv.routes import RESOURCES
from oarlock.api.machine_app import COMMANDS, QUERIES, MachineApp
from oarlock.runtime.errors import Refused
from oarlock.runtime.node import Node
from oarlock.typed import TypedMachine

FOR_EVERYBODY = ("/v1/status", "/v1/cluster")
"""Of the framework's routes, those that no administrator's token is needed for."""


class ClientApp:
    """Everything on the client port."""

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        machine = node.machine
        self._node = node
        self._plain: PlainApp
        if isinstance(machine, TypedMachine):
            self._plain, self._is_ours = MachineApp(node, machine, limits, counts), _is_call
        else:
            self._plain, self._is_ours = KvApp(node, limits, counts), _is_key
        self.direct = self._plain.direct

        def framework() -> App:
            from oarlock.api.client_routes import client_app

            return client_app(node, limits, self._plain.common)

        self._rest = Guarded(RequireCaller(Later(framework), self._plain), counts, limits.max_admin_body_bytes)

    def takes(self, scope: Scope) -> bool:
        """May `direct` serve this request, once its body is there?"""
        if not self._is_ours(scope["raw_path"]) or not self._plain.takes(scope):
            return False
        return self.knows(scope)

    def knows(self, scope: Scope) -> bool:
        """Else it goes the usual way, where somebody can wait until this member has heard of its token."""
        if not self._node.access.on:
            return True
        for name, value in scope["headers"]:
            if name == b"authorization":
                try:
                    return self._plain.callers.find(value) is not None
                except Refused:
                    break
        return False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._is_ours(scope["raw_path"]):
            await self._plain(scope, receive, send)
        else:
            await self._rest(scope, receive, send)


class RequireCaller:
    """In front of the framework's routes. What is not below /v1/ is the documentation, which is everybody's."""

    def __init__(self, app: App, plain: PlainApp) -> None:
        self._app, self._plain = app, plain

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._plain.node.access.on and scope["path"].startswith("/v1/"):
            scope[CALLER_KEY] = await self._caller(scope)
        await self._app(scope, receive, send)

    async def _caller(self, scope: Scope) -> Caller:
        plain = self._plain
        try:
            headers = headers_of(scope)
            await plain.identify(headers)
            if scope["path"] not in FOR_EVERYBODY:
                headers.caller.administers()
            return headers.caller
        except ApiError as e:
            error = e
        except Refused as e:
            error = from_refused(e)
        except DeadlineExceeded:
            error = timed_out(write=False, seconds=plain.limits.request_seconds)
        error.headers = [*error.headers, *plain.common()]
        raise error


def _is_key(raw_path: bytes) -> bool:
    if raw_path.startswith(PREFIX):
        return raw_path[len(PREFIX) : len(PREFIX) + 1] in (b"/", b"")
    return raw_path.startswith(b"/v1/") and raw_path.split(b"/", 3)[2] in RESOURCES


def _is_call(raw_path: bytes) -> bool:
    return raw_path.startswith((COMMANDS, QUERIES))
