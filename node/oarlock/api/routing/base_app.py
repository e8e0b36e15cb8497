"""Provides the base class of the raw ASGI applications, with authentication, common headers and error handling.

These applications use no framework, because serving the same request through FastAPI would take three times as much CPU
time.
"""

import os
from functools import lru_cache
from itertools import count
from time import perf_counter
from typing import Final
from urllib.parse import quote

from oarlock.api.counters import ERROR_STATUSES, OTHER, HttpCounts
from oarlock.api.http.asgi import (
    ACCOUNT,
    CERTIFICATE_NAME,
    CLIENT,
    CLIENT_CLOSED,
    SMALL_BODY_BYTES,
    STREAM_KEY,
    WRITER_KEY,
    Receive,
    Scope,
    Send,
    WriteResponse,
    reject_body,
    respond,
    respond_problem,
    usage_of,
)
from oarlock.api.http.errors import CHALLENGE, ApiError, BodyRejected, Headers, after_effect, bad_request, to_problem
from oarlock.api.http.fast_path import FastRequest, PreparedCall
from oarlock.api.http.header_bytes import HeaderBytes, decode_headers
from oarlock.api.http.recording import RequestRecorder
from oarlock.api.http.request_body import body_too_large, read_body
from oarlock.api.http.request_headers import CLUSTER, ID_LINE, NO_HEADERS, RequestHeaders, bearer_token, parse_headers
from oarlock.api.http.request_values import NO_PARAMETERS, parse_query
from oarlock.api.http.strict_writes import check_no_body, check_write_headers
from oarlock.api.limits import Limits
from oarlock.api.routing.dispatch import Endpoint, Request
from oarlock.api.routing.route import QueryCheck
from oarlock.runtime.errors import no_leader
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.node import Node
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing.usage import NO_CONNECTION, RequestUsage
from oarlock.service.auth import (
    ANONYMOUS,
    Authenticator,
    check_still_valid,
    invalidation_error,
    is_invalidated,
    unknown_certificate,
)
from oarlock.service.consensus import Consensus
from oarlock.service.errors import UNKNOWN_TOKEN
from oarlock.service.long_operations import Disconnected, share_loop

_POSITION_LINES: Final = b"oarlock-revision: %d\r\noarlock-term: %d\r\noarlock-leader: %s\r\noarlock-member: %s\r\n"

HEADERS_KEY: Final = "oarlock.headers"
"""The ASGI scope key for the parsed headers of a fast-path request. Later requests with identical headers reuse the
parsed headers (see http/header_cache.py)."""

CALLER_KEY: Final = "oarlock.caller"
"""The ASGI scope key for the caller of a FastAPI route. It is set only while authentication is enabled."""


class RawApp:
    """The base class of the ASGI applications that use no web framework.

    `counts` holds the request counters, which all applications of the process share.
    """

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        self.node = node
        self.limits = limits
        self.recorder = RequestRecorder(node, counts.requests, counts.seconds, ERROR_STATUSES, CLIENT_CLOSED)
        self.consensus = Consensus(node, limits.request_seconds)
        self.deadlines = self.consensus.deadlines
        self.authenticator = Authenticator(node, bearer_token)
        self._counts = counts
        self._position = (-1, (0, ""), "")  # The values from which `_position_lines` was formatted.
        self._position_lines = b""
        self._id_line = ID_LINE % (os.urandom(6).hex().encode() + b"-%x")
        self._request_numbers = count(1)

    # -- the ASGI path ----------------------------------------------------------------------------------------------

    def find(self, scope: Scope) -> tuple[Endpoint, bytes]:
        """Returns the endpoint of a request, and the value for `Request.name`. Raises ApiError if no route matches."""
        raise NotImplementedError

    def kind_of(self, scope: Scope) -> Kind:
        """Returns the column of the lifecycle table that applies to a request."""
        try:
            route = self.find(dict(scope))[0].route  # `find` may change the scope.
        except ApiError:
            return Kind.STATUS  # The error does not depend on the member's state.
        if route.streams:
            return Kind.STREAM
        is_stale = not route.writes and b"consistency=stale" in scope["query_string"].split(b"&")
        return Kind.STALE_READ if is_stale or scope["path"] in ("/v1/permissions", "/v1/load") else Kind.CALL

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        usage = usage_of(scope)
        try:
            await self._serve(scope, receive, send, usage)
        finally:
            usage.release()

    async def _serve(self, scope: Scope, receive: Receive, send: Send, usage: RequestUsage) -> None:
        started, node = perf_counter(), self.node
        head = scope["method"] == "HEAD"
        label, writes = OTHER, False
        headers = NO_HEADERS
        auth = node.auth.state
        # The writer refers to the scope, so leaving the writer in the scope would create a reference cycle.
        write: WriteResponse | None = scope.pop(WRITER_KEY, None)
        try:
            headers = parse_headers(scope)
            headers.context.usage = usage
            if not node.clients.is_open:
                node.clients.check(self.kind_of(scope))
            if CLUSTER in headers and (mismatch := self.cluster_error(headers[CLUSTER])):
                raise mismatch
            if auth.on:
                await self.authenticate(headers, scope.get(CERTIFICATE_NAME))
            usage.identify(headers.context.caller.name)
            (route, handler, label), name = self.find(scope)
            writes, usage.waits_on_purpose = route.writes, route.streams
            if route.streams:
                scope[STREAM_KEY] = getattr(write, "stream", None)
            if not route.is_read:
                check_write_headers(headers, route.header_names)
                if route.body is None:
                    await self._read_empty_body(scope, receive, headers)
            query = NO_PARAMETERS
            if scope["query_string"] and route.query_check is QueryCheck.BEFORE_HANDLER:
                query = parse_query(scope["query_string"], route.query_names)
            response = await handler(Request(name, query, scope, headers, receive, send))
            if isinstance(response, int):
                self.recorder.finish(usage, label, response, started)
                return
            # Check the token even if `auth` is unchanged, because the token may have expired while the request waited.
            if not writes and (headers.context.caller is not ANONYMOUS or auth is not node.auth.state):
                check_still_valid(node, headers.context.caller)
            status, lines, body, revision = response
            if not writes:
                usage.check_response(len(body))
            usage.response_bytes = len(body)
            lines += self.common_lines(headers, revision)
            if write is None or not write(status, lines, body, head):
                await respond(send, status, decode_headers(lines), body, head=head)
            self.recorder.finish(usage, label, status, started)
            return
        except Disconnected:
            self.recorder.finish(usage, label, CLIENT_CLOSED, started)
            return
        except Exception as raised:
            # The traceback and this frame form a reference cycle, which would keep the body in memory until the next
            # garbage collection.
            has_key = b"idempotency-key" in headers
            error = to_problem(raised, writes=writes, is_proposed=usage.is_proposed, has_key=has_key)
            error = error.with_traceback(None)
            raised.__traceback__ = None
        caller = headers.context.caller
        if not writes and (caller is not ANONYMOUS or auth is not node.auth.state) and is_invalidated(node, caller):
            error = to_problem(invalidation_error(node, caller))
        if headers.context.took_effect:
            error = after_effect(error, repeatable=not writes or b"idempotency-key" in headers)
        self.recorder.finish(usage, label, error.status, started)
        if isinstance(error, BodyRejected):
            await reject_body(scope, receive, send, error, self.common_headers(headers))
        else:
            await respond_problem(send, error, self.common_headers(headers, error.revision))

    def cluster_error(self, expected: bytes) -> ApiError | None:
        """Returns an error if the request's header Oarlock-Cluster names a different cluster.

        The error closes the connection, so that a load balancer can pick a different member for the retry.
        """
        cluster_id = self.node.cluster_id
        if cluster_id is None or expected == _encode_cluster(cluster_id):
            return None
        detail = f"this member belongs to the cluster {cluster_id}, not to the one in Oarlock-Cluster; check the URL"
        return ApiError("other_cluster", detail, headers=[(b"connection", b"close")])

    async def authenticate(self, headers: RequestHeaders, certificate_name: str | None) -> None:
        """Identifies the client, and stores it in `headers.context.caller`.

        Raises a 401 if the credentials are missing or unknown. Raises RequestError if the token cannot be checked.
        """
        authorization = headers.get(b"authorization")
        caller = self.authenticator.find(authorization, certificate_name)
        if caller is None and (authorization is not None or certificate_name):
            # The token may have been issued a moment ago.
            await self.consensus.read_barrier()
            caller = self.authenticator.find(authorization, certificate_name)
        if caller is None:
            raise _unauthenticated(authorization, certificate_name)
        headers.context.caller = caller

    async def authenticate_without_leader(self, headers: RequestHeaders, certificate_name: str | None) -> None:
        """Works like `authenticate`, but also on a member that has had no leader for a long time.

        Without a leader, the member checks the token against its local state, which may be out of date.
        """
        authorization = headers.get(b"authorization")
        if (caller := self.authenticator.find_without_leader(authorization, certificate_name)) is not None:
            headers.context.caller = caller
        elif authorization is None and not certificate_name:
            raise _unauthenticated(authorization, certificate_name)
        elif not self.node.leader:
            raise no_leader(
                "this member does not know the token, and has no leader that could confirm a new token; check the token"
            )
        else:
            await self.authenticate(headers, certificate_name)

    async def read_body(self, request: Request, max_bytes: int | None = None) -> bytes:
        """Reads the body. If the declared size exceeds the limit, raises a 413 without reading anything."""
        limit, headers = max_bytes or self.limits.max_body_bytes, request.headers
        usage, started_at = headers.context.usage, perf_counter()
        body = await read_body(request.scope, request.receive, limit, usage, self._counts, headers.context.caller.name)
        usage.request_bytes, usage.client_seconds = len(body), perf_counter() - started_at - usage.memory_seconds
        if len(body) > SMALL_BODY_BYTES:
            if usage.upload is not None:  # An admitted burst must not time out behind its own writes.
                usage.restart_timeout = self.deadlines.restart
            await share_loop(self.node.scheduler, usage)
        if not body and b"upgrade" in headers:
            # uvicorn's own protocol loses the body of a request that has an Upgrade header. BoundedProtocol removes
            # that header, so this case occurs only if a program embeds a member and uses uvicorn's protocol.
            detail = (
                "the request body was lost because the request has an Upgrade header; retry without that header"
                " (in Java: HttpClient.Version.HTTP_1_1)"
            )
            raise bad_request(detail, "malformed_request")
        return body

    async def _read_empty_body(self, scope: Scope, receive: Receive, headers: RequestHeaders) -> None:
        """Waits for the end of a request whose route takes no body. Raises a 400 if the body has content.

        If the rest of the body is malformed or never arrives, BoundedProtocol sends an error with the outcome
        `not_applied`. For that outcome to be true, a handler must not change anything until the request is complete.
        """
        context, limit = headers.context, self.limits.max_body_bytes
        check_no_body(await read_body(scope, receive, limit, context.usage, self._counts, context.caller.name))

    # -- the fast path (http/fast_path.py) --------------------------------------------------------------------------

    def has_fast_path(self, scope: Scope) -> bool:
        """Returns True if `serve_fast` can serve this request once its body has arrived."""
        raise NotImplementedError

    def prepare_fast(self, scope: Scope, headers: RequestHeaders, body: bytes, request: FastRequest) -> PreparedCall:
        """Prepares a fast-path request.

        An implementation must set `request.route` before anything can fail, so that the metrics count an error under
        the right route. It must also make the checks of `strict_writes.py`.
        """
        raise NotImplementedError

    def serve_fast(self, scope: Scope, body: bytes, write: WriteResponse) -> None:
        """Serves a request without creating a task, and sends the response through `write`.

        This method never raises.
        """
        account = scope.get(ACCOUNT, NO_CONNECTION)
        usage = RequestUsage(account, account.flow, len(body), scope.get(CLIENT, NO_CLIENT))
        request, node = FastRequest(self, write, usage), self.node
        try:
            if not node.clients.is_open:
                node.clients.check(Kind.CALL)
            headers: RequestHeaders | None = scope.get(HEADERS_KEY)
            if headers is None:
                headers = scope[HEADERS_KEY] = parse_headers(scope)
            request.headers, headers.context.usage = headers, usage
            headers.context.caller = ANONYMOUS  # A cached `headers` object may still hold an earlier request's caller.
            if CLUSTER in headers and (mismatch := self.cluster_error(headers[CLUSTER])):
                raise mismatch
            if usage.request_bytes > self.limits.max_body_bytes:
                raise body_too_large(self.limits.max_body_bytes)
            if node.auth.state.on or node.auth.has_client_ca:
                authorization, certificate_name = headers.get(b"authorization"), scope.get(CERTIFICATE_NAME)
                caller = self.authenticator.find(authorization, certificate_name)
                if caller is None:
                    raise _unauthenticated(authorization, certificate_name)
                headers.context.caller = caller
            if headers.context.caller.name != account.token_name:
                usage.identify(headers.context.caller.name)
            operation, request.encode = self.prepare_fast(scope, headers, body, request)
            request.finish = operation.finish
            self.consensus.start(operation, request)
        except Exception as error:
            request.set_exception(error)

    # -- the headers of every response ------------------------------------------------------------------------------

    def common_headers(self, request_headers: RequestHeaders = NO_HEADERS, revision: int = 0) -> Headers:
        """Returns the headers for the revision, term, leader, member, cluster and request ID as ASGI headers."""
        return decode_headers(self.common_lines(request_headers, revision))

    def common_lines(self, request_headers: RequestHeaders, revision: int) -> HeaderBytes:
        """Returns the headers for the revision, term, leader, member, cluster and request ID.

        The revision header has the higher of `revision` and this member's own revision. The `revision` argument can be
        higher after a write that this member forwarded to the leader but has not applied yet.
        """
        position = self.node.position
        if revision > position[0]:
            position = (revision, *position[1:])
        if position != self._position:  # All responses of a batch have the same position.
            self._position = revision, (term, leader), member = position
            self._position_lines = _POSITION_LINES % (revision, term, leader.encode(), member.encode())
            if cluster_id := self.node.cluster_id:  # A new cluster ID comes with a new term or a new node ID.
                self._position_lines += b"%s: %s\r\n" % (CLUSTER, _encode_cluster(cluster_id))
        return self._position_lines + (request_headers.id_line or self._id_line % next(self._request_numbers))


@lru_cache(maxsize=16)
def _encode_cluster(cluster_id: str) -> bytes:
    return quote(cluster_id, safe="+").encode()


def _unauthenticated(authorization: bytes | None, certificate_name: str | None) -> ApiError:
    if authorization is None and certificate_name is not None:
        return ApiError("unauthenticated", unknown_certificate(certificate_name), headers=[CHALLENGE])
    missing = (
        "a token is required; send it as Authorization: Bearer TOKEN,"
        " or use --token or OARLOCK_CLIENT_TOKEN on the command line"
    )
    return ApiError("unauthenticated", missing if authorization is None else UNKNOWN_TOKEN, headers=[CHALLENGE])
