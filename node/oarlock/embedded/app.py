"""Serves the URL of an embedded member: the peer API, and optionally the metrics and the console.

The console needs the client API, which can read all rows and run every command. An embedded member may be reachable
through its application's public port, so that API requires the cluster token while client authentication is disabled.
"""

from functools import partial

from oarlock.api.counters import HttpCounts
from oarlock.api.framework.lazy_app import LazyApp
from oarlock.api.framework.middleware import RequestGuard, RequireToken
from oarlock.api.http.asgi import App, Receive, Scope, Send
from oarlock.api.http.asgi_stream import serve_with_streams
from oarlock.api.limits import Limits
from oarlock.api.peer_port import PeerApp
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.lifecycle.client_lifecycle import WAIT, Kind
from oarlock.runtime.node import Node


class EmbeddedApp:
    def __init__(self, node: Node, *, metrics: bool) -> None:
        limits, counts = Limits(), HttpCounts()
        self._peers = PeerApp(node, limits, counts)
        self._optional: dict[str, App] = {}  # by the first segment of the path
        if metrics:
            from oarlock.api.ops_port import OpsApp

            self._optional["metrics"] = OpsApp(node, limits, counts)
        if node.settings.console:
            self._optional |= _console_apps(node, limits, counts)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._optional.get(scope["path"][1:].partition("/")[0], self._peers)(scope, receive, send)


def _console_apps(node: Node, limits: Limits, counts: HttpCounts) -> dict[str, App]:
    from oarlock.api.client_port import ClientApp
    from oarlock.api.console.app import member_console

    client_api = partial(serve_with_streams, ClientApp(node, limits, counts, is_guarded=True))
    guarded_api = RequireToken(client_api, node.tokens, counts)

    async def api(scope: Scope, receive: Receive, send: Send) -> None:
        await (client_api if _authenticates_clients(node) else guarded_api)(scope, receive, send)

    page = LazyApp(partial(member_console, node, needs_token=True))
    return {"console": RequestGuard(page, counts, limits.max_admin_body_bytes), "v1": api, "openapi.json": api}


def _authenticates_clients(node: Node) -> bool:
    """Returns False while the member starts, because authentication may turn out to be disabled."""
    return node.auth.state.on and node.auth.state is not UNKNOWN and node.clients.action(Kind.CALL) is not WAIT
