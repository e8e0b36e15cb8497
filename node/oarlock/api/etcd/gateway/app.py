"""Serves the routes below /v3 and /v3beta by calling the methods of etcd's API.

A browser sends a simple cross-origin POST without a CORS preflight, and the gateway accepts any Content-Type. Any web
page could therefore write to a member that the visitor's browser can reach. To prevent this, the gateway rejects
requests from other origins.
"""

import asyncio
from collections.abc import Mapping
from time import perf_counter
from typing import Final

from oarlock.api.counters import OTHER, HttpCounts
from oarlock.api.etcd.errors import etcd_error, own_error, to_status
from oarlock.api.etcd.gateway.call import GatewayCall
from oarlock.api.etcd.gateway.json_requests import DocumentSplitter, invalid, parse_in_steps, parse_request
from oarlock.api.etcd.gateway.responder import LARGE_DOCUMENTS, Responder
from oarlock.api.etcd.gateway.routes import ROUTES, Route
from oarlock.api.etcd.gateway.statuses import error_body, error_headers, http_status
from oarlock.api.http.asgi import (
    CERTIFICATE_NAME,
    CLIENT_CLOSED,
    NO_BODY_TIMEOUT,
    SMALL_BODY_BYTES,
    UNTIL_CLOSED,
    WRITER_KEY,
    DirectWriter,
    Receive,
    Scope,
    Send,
    respond,
    respond_and_close,
    until_disconnected,
    usage_of,
)
from oarlock.api.http.errors import ApiError, BodyRejected
from oarlock.api.http.json_body import max_txn_parts, reserve_parts
from oarlock.api.http.request_body import body_too_large, no_memory_for_body, read_body
from oarlock.api.http.request_values import parse_query
from oarlock.api.http.strict_writes import check_write_headers
from oarlock.api.limits import Limits
from oarlock.api.rpc import Code, Method, RpcError
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.memory import REQUEST_COPIES, Account
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.long_operations import Disconnected, run_steps, share_loop

JSON_OVERHEAD_BYTES: Final = 64 << 10
_METADATA_PREFIX: Final = b"grpc-metadata-"


class Gateway:
    """The ASGI application of the JSON gateway."""

    def __init__(self, methods: Mapping[str, Method], limits: Limits, counts: HttpCounts, scheduler: Scheduler) -> None:
        self._methods, self._limits, self._counts, self._scheduler = methods, limits, counts, scheduler
        # Base64 enlarges keys and values by a third. The adapter applies the exact limit to the decoded request.
        self._max_body_bytes = limits.max_body_bytes * 4 // 3 + JSON_OVERHEAD_BYTES
        self._large_documents = asyncio.Semaphore(LARGE_DOCUMENTS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = perf_counter()
        writer = scope.pop(WRITER_KEY, None)  # The writer refers to the scope, so it would create a reference cycle.
        route = ROUTES.get(scope["raw_path"])
        label = route.label if route is not None and scope["method"] == "POST" else OTHER
        usage = usage_of(scope)
        try:
            status = await self._serve(scope, route, receive, send, writer, usage)
        finally:
            usage.release()
        self._counts.add(label, status, perf_counter() - started)

    async def reject(self, send: Send, error: RpcError) -> None:
        """Sends `error` in the format of etcd's JSON gateway. The request is neither read nor routed."""
        self._counts.add(OTHER, http_status(error), 0.0)
        await respond(send, http_status(error), error_headers(error), error_body(error))

    async def _serve(
        self,
        scope: Scope,
        route: Route | None,
        receive: Receive,
        send: Send,
        writer: DirectWriter | None,
        usage: RequestUsage,
    ) -> int:
        """Serves a request, and returns its HTTP status."""
        headers: dict[bytes, bytes] = dict(reversed(scope["headers"]))  # The first of several values is used.
        metadata, certificate_name = _metadata(headers), scope.get(CERTIFICATE_NAME)
        try:
            _check_client(headers)
            if route is None or route.method_path not in self._methods:
                raise own_error(Code.NOT_FOUND, "oarlock: etcd's JSON gateway has no such route")
            if scope["method"] != "POST":
                error = own_error(Code.UNIMPLEMENTED, "oarlock: this route supports only POST")
                await respond(send, 405, [*error_headers(error), (b"allow", b"POST")], error_body(error))
                return 405
            if route.is_strict:
                _check_write(scope["query_string"], headers)
            if route.open_ended:
                scope[UNTIL_CLOSED] = True
            method = self._methods[route.method_path]
            if method.client_streams:
                scope[NO_BODY_TIMEOUT] = True
                request = b""
            else:
                request = await self._request(
                    route, scope, receive, usage, method.token_name(metadata, certificate_name)
                )
        except Disconnected:
            return CLIENT_CLOSED
        except BodyRejected as rejection:
            error = _status_of(rejection)
            closing = [*error_headers(error), *rejection.headers]
            await respond_and_close(scope, receive, send, http_status(error), closing, error_body(error))
            return http_status(error)
        except RpcError as error:
            await respond(send, http_status(error), error_headers(error), error_body(error))
            return http_status(error)
        call = GatewayCall(metadata, certificate_name, usage, self._scheduler)
        reader: asyncio.Task[None] | None = None

        def start_reader() -> None:
            nonlocal reader
            reader = reader or asyncio.create_task(self._read(call, method, route, receive))

        responder = Responder(call, route.response_type, send, writer, start_reader)
        try:
            method.start(call, request)
            del request
            # A short call needs no reader, because it ends by itself soon after a disconnect.
            if route.open_ended or method.client_streams:
                start_reader()
            if method.server_streams:
                return await responder.stream(self._large_documents, open_ended=route.open_ended)
            return await responder.unary()
        finally:
            call.cancel()
            scope.pop(NO_BODY_TIMEOUT, None)  # If the body is still open, the usual timeout closes the connection.
            if reader is not None:
                reader.cancel()

    async def _request(
        self, route: Route, scope: Scope, receive: Receive, usage: RequestUsage, token_name: str
    ) -> bytes:
        try:
            body = await read_body(scope, receive, self._max_body_bytes, usage, self._counts, token_name)
            if len(body) <= SMALL_BODY_BYTES:
                return parse_request(body, route.request_type, is_strict=route.is_strict)
            await share_loop(self._scheduler, usage)
            max_parts = max_txn_parts(self._limits.max_txn_operations)
            reserve_parts(usage, body, max_parts)
            steps = parse_in_steps(body, route.request_type, max_parts, is_strict=route.is_strict)
            return await run_steps(self._scheduler, usage, steps)
        except RequestError as error:
            raise to_status(error) from None
        finally:
            usage.hold(-usage.reserved_bytes)  # The call reserves its own memory when it starts.

    async def _read(self, call: GatewayCall, method: Method, route: Route, receive: Receive) -> None:
        """Passes any streamed requests to the call, and ends the call as soon as the client disconnects."""
        try:
            if method.client_streams:
                stream = RequestStream(
                    route, call.account, self._counts, self._max_body_bytes, self._limits.body_seconds
                )
                await stream.deliver(receive, call)
        except Disconnected:
            call.disconnect()
            return
        except Exception as error:
            call.cancel(_status_of(error) if isinstance(error, BodyRejected) else to_status(error))
        await until_disconnected(receive)
        call.disconnect()


def _check_client(headers: Mapping[bytes, bytes]) -> None:
    """Raises RpcError if the request is a cross-origin browser request or a WebSocket handshake."""
    origin = headers.get(b"origin")
    # The scheme is not compared, because a proxy may terminate TLS.
    if origin is not None and origin.partition(b"://")[2].lower() != headers.get(b"host", b"?").lower():
        message = "oarlock: etcd's JSON gateway rejects browser requests from other origins; Origin must match Host"
        raise own_error(Code.PERMISSION_DENIED, message)
    if b"sec-websocket-key" in headers:  # The connection has already removed the Upgrade header.
        message = "oarlock: WebSocket is not supported; send a POST request and read its streamed response, or use gRPC"
        raise own_error(Code.UNIMPLEMENTED, message)


def _check_write(query_string: bytes, headers: Mapping[bytes, bytes]) -> None:
    """Raises RpcError for a query parameter or a condition, because etcd's API takes all its input from the body."""
    try:
        parse_query(query_string, frozenset())
        check_write_headers(name.removeprefix(_METADATA_PREFIX) for name in headers)
    except ApiError as error:
        raise own_error(Code.INVALID_ARGUMENT, f"oarlock: {error.detail}") from None


def _metadata(headers: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    return {
        name.removeprefix(_METADATA_PREFIX): value
        for name, value in headers.items()
        if name == b"authorization" or name.startswith(_METADATA_PREFIX)
    }


def _status_of(rejection: BodyRejected) -> RpcError:
    if rejection.retryable:
        return to_status(RequestError(rejection.code, rejection.detail))
    return etcd_error(Code.INVALID_ARGUMENT, "request is too large")


class RequestStream:
    """Reads the requests of a watch or keepalive stream from the body of an HTTP request.

    The client may keep the body open and send further requests while it reads responses. The limits on the size and
    duration of a body therefore apply to each request separately, not to the body as a whole.
    """

    def __init__(self, route: Route, account: Account, counts: HttpCounts, max_bytes: int, seconds: float) -> None:
        self._route, self._max_bytes, self._seconds = route, max_bytes, seconds
        self._usage, self._counts = RequestUsage(account), counts
        self._splitter = DocumentSplitter()
        self._reserved = 0

    async def deliver(self, receive: Receive, call: GatewayCall) -> None:
        """Passes each request to the call's listener, and returns when the body or the call has ended.

        Raises RpcError for an invalid request, BodyRejected if a size limit is exceeded, and Disconnected if the client
        disconnects.
        """
        deadline: float | None = None
        more = True
        try:
            while more and not call.ended:
                try:
                    async with asyncio.timeout_at(deadline):
                        message = await receive()
                except TimeoutError:
                    raise invalid(f"a request was not complete after {self._seconds:g} s") from None
                if message["type"] == "http.disconnect":
                    raise Disconnected
                more = message.get("more_body", False)
                self._splitter.feed(message.get("body", b""))
                if await self._deliver_complete(call) or not self._splitter.buffered_bytes:
                    deadline = None
                self._reserve(self._splitter.buffered_bytes)
                if self._reserved and deadline is None:
                    deadline = asyncio.get_running_loop().time() + self._seconds
            if self._reserved:
                raise invalid("it ends in the middle of a request")
            if (listener := await call.ready_listener()) is not None:
                listener.on_requests_end()
        finally:
            self._reserve(0)

    async def _deliver_complete(self, call: GatewayCall) -> bool:
        """Passes each fully received request to the call's listener. Returns True if there was at least one."""
        delivered = False
        while (listener := await call.ready_listener()) is not None:
            document = self._splitter.next_document()
            if document is None:
                break
            if len(document) > self._max_bytes:
                raise body_too_large(self._max_bytes)
            listener.on_request(parse_request(document, self._route.request_type, is_strict=self._route.is_strict))
            delivered = True
            if self._splitter.buffered_bytes:
                await call.share_loop()  # One piece of a body can hold thousands of requests.
        return delivered

    def _reserve(self, size: int) -> None:
        """Counts the incomplete request toward the memory budget."""
        self._counts.reading_bytes -= self._reserved
        self._usage.release()
        self._reserved = 0
        if size > self._max_bytes:
            raise body_too_large(self._max_bytes)
        if size and not self._usage.reserve(REQUEST_COPIES * size):
            raise no_memory_for_body()
        self._counts.reading_bytes += size
        self._reserved = size
