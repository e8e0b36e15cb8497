"""Serves the peer port (2380), which carries the Raft streams between members and the admin API.

* Every request, including those for `/raft/*`, must carry the cluster token. Otherwise it gets 401 and has no effect.
* The routes `status`, `events`, `load`, `log` and `barrier` below `/admin` are polled, so they are served without
  FastAPI. A busy member needs seconds to load FastAPI, and the operator would mistake that delay for a lost quorum.
"""

import sys
from collections.abc import Callable
from typing import Final

import msgspec
from pydantic import BaseModel

from oarlock.api.admin.backup_upload import BACKUPS, ReceiveBackup
from oarlock.api.admin.status import events_response, measured_status, samples_response
from oarlock.api.counters import HttpCounts
from oarlock.api.framework.lazy_app import LazyApp
from oarlock.api.framework.middleware import RequestGuard, RequireToken, RouteName
from oarlock.api.http.asgi import (
    CERTIFICATE,
    JSON,
    UNTIL_CLOSED,
    WRITER_KEY,
    App,
    Receive,
    Scope,
    Send,
    respond,
    respond_problem,
)
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.request_values import decimal, number, parse_query
from oarlock.api.limits import MAX_ADMIN_TIMEOUT_SECONDS, Limits
from oarlock.api.load.report import REPORT_PATH, own_report, parse_seconds
from oarlock.base.event_logging import log
from oarlock.peers.handshake import HEADER_NAME, BadHandshake, decode_handshake, split_url
from oarlock.peers.log_page import LOG_PATH
from oarlock.peers.outgoing import DIRECT_KEY
from oarlock.runtime.applied_log import read_page
from oarlock.runtime.node import Node
from oarlock.tls import matches_host, peer_names
from oarlock.wire.admin_models import BarrierResponse

BARRIER_PATH: Final = "/admin/barrier"
_MSGPACK: Final = (b"content-type", b"application/vnd.msgpack")
POLLED: Final[dict[str, Callable[[Node], BaseModel]]] = {
    "/admin/status": measured_status,
    "/admin/events": events_response,
    "/admin/samples": samples_response,
}


class PeerApp:
    """Dispatches requests on the peer port. `/raft/*` goes to the transport, and most other paths go to the admin
    application."""

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts, *, certified: bool = False) -> None:
        """If `certified` is True, a peer must present its own certificate to use `/raft/*`."""

        def admin() -> App:
            from oarlock.api.admin.routes import admin_app

            return admin_app(node, limits)

        self._app = RequireToken(
            _Router(
                RequestGuard(LazyApp(admin), counts, limits.max_admin_body_bytes),
                RequireCertificate(node.transport.asgi) if certified else node.transport.asgi,
                RequestGuard(ReceiveBackup(node, limits), counts, sys.maxsize),
                RequestGuard(_StatusApp(node, limits), counts, limits.max_admin_body_bytes),
            ),
            node.tokens,
            counts,
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app(scope, receive, send)


class _StatusApp:
    """Serves the member's full status, its recent events and its load in every state, its applied log, and barriers."""

    def __init__(self, node: Node, limits: Limits) -> None:
        self._node, self._limits = node, limits

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"].rstrip("/")
        scope["route"] = RouteName(path)
        if scope["method"] != "GET":
            raise ApiError("method_not_allowed", "Method Not Allowed", headers=[(b"allow", b"GET")])
        if path == LOG_PATH:
            after = number(parse_query(scope["query_string"], frozenset({"after"})), "after", 0, sys.maxsize)
            await respond(send, 200, [_MSGPACK], msgspec.msgpack.encode(await read_page(self._node, after)))
            return
        if path == REPORT_PATH:
            seconds = parse_seconds(parse_query(scope["query_string"], frozenset({"seconds"})))
            body = msgspec.json.encode(await own_report(self._node, seconds))
        elif path == BARRIER_PATH:
            body = (await self._barrier(scope["query_string"])).model_dump_json().encode()
        else:
            parse_query(scope["query_string"], frozenset())
            body = POLLED[path](self._node).model_dump_json().encode()
        await respond(send, 200, [JSON], body)

    async def _barrier(self, query_string: bytes) -> BarrierResponse:
        """Performs a linearizable no-op, which succeeds only if a majority of the voters is available."""
        name, seconds = "timeout_seconds", self._limits.request_seconds
        if parameters := parse_query(query_string, frozenset({name})):
            seconds = decimal(parameters, name)
            if not 0 < seconds <= MAX_ADMIN_TIMEOUT_SECONDS:
                raise bad_request(
                    f"the query parameter {name!r} must be above 0 and at most {MAX_ADMIN_TIMEOUT_SECONDS}"
                )
        index, term = await self._node.barrier(seconds)
        return BarrierResponse(index=index, term=term)


class RequireCertificate:
    """Checks that a peer's certificate was issued for the peer's host.

    A peer advertises its URL in the peer handshake, and its certificate must be valid for the host in that URL. A
    client's certificate is therefore not sufficient, even if the same CA issued it.
    """

    def __init__(self, app: App) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        certificate_names = peer_names(scope.get(CERTIFICATE) or {})
        try:
            host = split_url(decode_handshake(dict(scope["headers"]).get(HEADER_NAME.encode(), b"")).peer_url)[1]
        except BadHandshake:
            host = ""  # The transport rejects the invalid handshake.
        if host and not matches_host(certificate_names, host):
            names = ", ".join(certificate_names) or "no name"
            detail = f"a member at {host} must present a certificate for {host}, but this certificate is for {names}"
            log.warning("certificate_refused", member=host, shown=certificate_names)
            await respond_problem(send, ApiError("wrong_certificate", detail), [(b"connection", b"close")])
            return
        await self._app(scope, receive, send)


class _Router:
    def __init__(self, admin: App, raft: App, backups: App, status: App) -> None:
        self._admin, self._raft, self._backups, self._status = admin, raft, backups, status

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"].startswith("/raft/"):
            scope[UNTIL_CLOSED] = True  # When a peer crashes, its closed connection must be detected immediately.
            scope[DIRECT_KEY] = scope[WRITER_KEY].write if WRITER_KEY in scope else None
            await self._raft(scope, receive, send)
        elif scope["path"].startswith(BACKUPS) and scope["method"] == "PUT":
            await self._backups(scope, receive, send)
        elif scope["path"].rstrip("/") in (*POLLED, REPORT_PATH, LOG_PATH, BARRIER_PATH):
            await self._status(scope, receive, send)
        else:
            await self._admin(scope, receive, send)
