"""Serves the client port (2379).

Requests for the key-value store or for a user's state machine are frequent, so they are served by a raw ASGI
application, which uses no framework. etcd's JSON gateway, the health endpoints and the web console have their own
applications. FastAPI serves the remaining routes and the documentation (see `client_routes`).
"""

from oarlock.api.admin.status import client_status_response
from oarlock.api.counters import OTHER, HttpCounts
from oarlock.api.etcd.adapter import EtcdAdapter
from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.gateway import probes, routes
from oarlock.api.etcd.gateway.app import Gateway
from oarlock.api.framework.lazy_app import LazyApp
from oarlock.api.framework.middleware import RequestGuard, RouteName
from oarlock.api.http.asgi import (
    CACHE_CONTROL,
    CERTIFICATE_NAME,
    JSON,
    App,
    Receive,
    Scope,
    Send,
    respond,
    respond_problem,
)
from oarlock.api.http.browser_requests import browser_error, may_be_browser
from oarlock.api.http.errors import ApiError, to_problem
from oarlock.api.http.request_headers import CLUSTER, is_cross_origin, parse_headers
from oarlock.api.kv.app import RESOURCES, KvApp
from oarlock.api.kv.keys import PREFIX
from oarlock.api.limits import Limits
from oarlock.api.metrics.client_metrics import ClientMetrics
from oarlock.api.routing.base_app import CALLER_KEY, RawApp
from oarlock.api.rpc import Code
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import WAIT, Kind
from oarlock.runtime.node import Node
from oarlock.runtime.replica.types import ReplicaLimits
from oarlock.service.auth import CERTIFICATE_REQUIRED, Caller, check_certificate

OVERVIEW = "/v1/overview"
STATUS = "/v1/status"
NON_ADMIN_PATHS = (STATUS, "/v1/cluster", OVERVIEW)
"""The FastAPI routes that accept any valid token. All other FastAPI routes require an administrator's token."""


class ClientApp:
    """Dispatches each request on the client port to one of the raw ASGI applications or to FastAPI.

    With `is_guarded`, the caller guarantees that a request needs a token even while authentication is disabled.
    """

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts, *, is_guarded: bool = False) -> None:
        machine = node.machine
        self._node, self._counts, self._is_guarded = node, counts, is_guarded
        # A request waits as long for a starting member as for an election, after which its client tries another member.
        self._wait_seconds = min(limits.request_seconds, ReplicaLimits().leaderless_seconds)
        self._raw_app: RawApp
        if machine.executes_since:  # A key-value store starts faster without these modules.
            from oarlock.api.machine.app import MachineApp, is_machine_path
            from oarlock.typed import TypedMachine

            assert isinstance(machine, TypedMachine)
            self._raw_app, self._is_raw_path = MachineApp(node, machine, limits, counts), is_machine_path
        else:
            self._raw_app, self._is_raw_path = KvApp(node, limits, counts), _is_store_path
        store = self._raw_app.store if isinstance(self._raw_app, KvApp) else None
        self.etcd = EtcdAdapter(self._raw_app.consensus, store, limits, counts)
        self._gateway = Gateway(self.etcd.methods, limits, counts, node.scheduler)
        self._probes = probes.Probes(self._raw_app.consensus, counts)
        self._metrics = RequestGuard(ClientMetrics(self._raw_app, counts), counts, limits.max_admin_body_bytes)
        self.serve_fast = self._raw_app.serve_fast

        def load_fastapi() -> App:
            from oarlock.api.client_routes import client_app

            return client_app(node, limits, self._raw_app.common_headers)

        def load_console() -> App:
            from oarlock.api.console.app import member_console

            return member_console(node)

        self._console = RequestGuard(LazyApp(load_console), counts, limits.max_admin_body_bytes)
        self._fastapi = RequestGuard(
            RequireCaller(LazyApp(load_fastapi), self._raw_app), counts, limits.max_admin_body_bytes
        )
        self._status = RequestGuard(
            RequireCaller(self._serve_status, self._raw_app), counts, limits.max_admin_body_bytes
        )

    def has_fast_path(self, scope: Scope) -> bool:
        """Returns True if `serve_fast` can serve this request once its body has arrived."""
        if not self._is_raw_path(scope["raw_path"]) or not self._raw_app.has_fast_path(scope):
            return False
        # The header cache skips this method, so the result must also hold after authentication has been disabled.
        if may_be_browser(scope) and browser_error(scope, self._node.settings.client_url, authentication=False):
            return False
        return self.knows_caller(scope)

    def knows_caller(self, scope: Scope) -> bool:
        """Returns False if the request's credentials are missing, unknown or unusable. Such a request takes the ASGI
        path instead of the fast path. An unknown token may have just been issued, and only the ASGI path can wait until
        this member has applied the log entry that creates the token. A request also takes the ASGI path if it has to
        wait for this member to start."""
        auth, gate = self._node.auth, self._node.clients
        if not gate.is_open and gate.action(Kind.CALL) is WAIT:
            return False
        if not auth.state.on and not auth.has_client_ca:
            return True
        if (auth.has_client_ca or scope.get(CERTIFICATE_NAME)) and self._certificate_error(scope) is not None:
            return False
        authorization = None
        for name, value in scope["headers"]:
            if name == b"authorization":
                authorization = value
                break
        try:
            return self._raw_app.authenticator.find(authorization, scope.get(CERTIFICATE_NAME)) is not None
        except RequestError:
            return False

    def _certificate_error(self, scope: Scope) -> ApiError | None:
        """Returns an error if a required client certificate is missing, or if a cross-origin request relies on one.

        A browser presents its client certificate automatically, even if a page on another site makes the request. A
        certificate therefore never authorizes a cross-origin request to /v1. The JSON gateway has its own check for
        cross-origin requests.
        """
        certificate_name = scope.get(CERTIFICATE_NAME)
        try:
            check_certificate(self._node, certificate_name)
        except RequestError as error:
            return to_problem(error)
        if certificate_name is None or not scope["path"].startswith("/v1/") or not is_cross_origin(scope):
            return None
        if self._node.auth.state.on and any(name == b"authorization" for name, _ in scope["headers"]):
            return None  # The token decides, and a browser does not add a token automatically.
        return ApiError("foreign_origin", "a page from a different origin may not use the browser's client certificate")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        node = self._node
        if not node.clients.is_open:  # This comes first, because the other checks depend on the permissions.
            kind = self._raw_app.kind_of(scope) if self._is_raw_path(scope["raw_path"]) else _kind_of_other(scope)
            await node.clients.wait(kind, self._wait_seconds)
        requires_token = self._is_guarded or (node.auth.state.on and node.auth.state is not UNKNOWN)
        uses_certificates = node.auth.has_client_ca or (node.auth.state.on and scope.get(CERTIFICATE_NAME))
        if uses_certificates and (error := self._certificate_error(scope)) is not None:
            await self._reject(scope, send, error, Code.UNAUTHENTICATED, CERTIFICATE_REQUIRED)
        elif error := browser_error(scope, node.settings.client_url, authentication=requires_token):
            await self._reject(scope, send, error, Code.PERMISSION_DENIED, error.detail)
        elif self._is_raw_path(scope["raw_path"]):
            await self._raw_app(scope, receive, send)
        elif (cluster := dict(scope["headers"]).get(CLUSTER)) is not None and (
            error := self._raw_app.cluster_error(cluster)
        ):
            error.headers = [*error.headers, *self._raw_app.common_headers()]
            await self._reject(scope, send, error, Code.FAILED_PRECONDITION, error.detail)
        elif scope["raw_path"].startswith(routes.PREFIXES):
            await self._gateway(scope, receive, send)
        elif scope["path"] in probes.PATHS:
            await self._probes(scope, receive, send)
        elif node.settings.etcd_metrics and scope["path"] == "/metrics":
            await self._metrics(scope, receive, send)
        elif node.settings.console and _is_console(scope):
            await self._console(scope, receive, send)
        elif scope["path"] == STATUS and scope["method"] == "GET" and not scope["query_string"]:
            await self._status(scope, receive, send)
        else:
            await self._fastapi(scope, receive, send)

    async def _serve_status(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Responds without loading FastAPI, because every command with several endpoints briefly waits for this."""
        scope["route"] = RouteName(STATUS)
        body = client_status_response(self._node.status()).model_dump_json().encode()
        await respond(
            send, 200, [JSON, (b"cache-control", CACHE_CONTROL.encode()), *self._raw_app.common_headers()], body
        )

    async def _reject(self, scope: Scope, send: Send, error: ApiError, code: Code, message: str) -> None:
        """Sends an error response. etcd's JSON gateway uses `code` and `message`, and all other routes use `error`."""
        if scope["raw_path"].startswith(routes.PREFIXES):
            await self._gateway.reject(send, own_error(code, f"oarlock: {message}"))
        else:
            self._counts.add(OTHER, error.status, 0.0)
            await respond_problem(send, error, [])


class RequireCaller:
    """Authenticates requests for the FastAPI routes. Paths outside /v1/ serve the documentation and need no token."""

    def __init__(self, app: App, raw_app: RawApp) -> None:
        self._app, self._raw_app = app, raw_app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        self._raw_app.node.clients.check(_kind_of_other(scope))
        if self._raw_app.node.auth.state.on and scope["path"].startswith("/v1/"):
            scope[CALLER_KEY] = await self._caller(scope)
        await self._app(scope, receive, send)

    async def _caller(self, scope: Scope) -> Caller:
        raw_app = self._raw_app
        try:
            headers = parse_headers(scope)
            if scope["path"] == OVERVIEW:  # This is the only route that accepts tokens during a long outage.
                await raw_app.authenticate_without_leader(headers, scope.get(CERTIFICATE_NAME))
                return headers.context.caller
            await raw_app.authenticate(headers, scope.get(CERTIFICATE_NAME))
            if scope["path"] not in NON_ADMIN_PATHS:
                headers.context.caller.check_admin()
            return headers.context.caller
        except Exception as raised:
            error = to_problem(raised)
        error.headers = [*error.headers, *raw_app.common_headers()]
        raise error


def _kind_of_other(scope: Scope) -> Kind:
    """Classifies a request that no raw ASGI application serves. etcd's adapter classifies the gateway's requests."""
    if scope["path"] == "/v1/snapshot":
        return Kind.STALE_READ
    return Kind.CALL if scope["path"].startswith("/v1/tokens") else Kind.STATUS


def _is_store_path(raw_path: bytes) -> bool:
    if raw_path.startswith(PREFIX):
        return raw_path[len(PREFIX) : len(PREFIX) + 1] in (b"/", b"")
    return raw_path.startswith(b"/v1/") and raw_path.split(b"/", 3)[2] in RESOURCES


def _is_console(scope: Scope) -> bool:
    """Returns True if the request is for the console. At `/`, browsers get the console and other clients get a 404."""
    path: str = scope["path"]
    if path == "/" and scope["method"] == "GET":
        return any(
            name == b"accept" and value.startswith(b"text/html,application/xhtml") for name, value in scope["headers"]
        )
    return path == "/console" or path.startswith("/console/")
