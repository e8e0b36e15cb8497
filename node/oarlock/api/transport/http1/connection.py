"""Adds resource limits to uvicorn's HTTP/1.1 protocol.

The limits cover the number of connections and the size of the request head (the request line and headers). There are
also time limits for receiving a head, receiving a body and sending a response.

* If a connection exceeds a limit, it is closed and counted by reason. An error response is sent first, unless the
  client would mistake it for the response to a different request.
* A complete request may already have been proposed to Raft, so it always gets the application's response. This module
  sends its own error only for an incomplete request, and no application acts on an incomplete request.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, cast

import httptools
from uvicorn._types import ASGI3Application, ASGIReceiveCallable, ASGISendCallable, ASGISendEvent
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle
from uvicorn.server import ServerState

from oarlock.api.http.asgi import (
    ACCOUNT,
    CERTIFICATE,
    CERTIFICATE_NAME,
    CLIENT,
    NO_BODY_TIMEOUT,
    ON_UPLOAD,
    UNTIL_CLOSED,
    WRITER_KEY,
    App,
    Scope,
)
from oarlock.api.http.errors import ApiError, problem_body
from oarlock.api.http.header_bytes import encode_headers
from oarlock.api.limits import Limits
from oarlock.api.transport.connections import SHUTDOWN_GRACE_SECONDS, IdleConnections, make_room
from oarlock.api.transport.departures import Http1Client
from oarlock.api.transport.endpoint import FastPathApp, HttpEndpoint, PortState
from oarlock.api.transport.http1.header_cache import HeaderCache
from oarlock.api.transport.http1.request_head import head_error, malformed
from oarlock.api.transport.http1.response_writer import ResponseBatch, ResponseWriter
from oarlock.api.transport.output import ConnectionOutput
from oarlock.runtime.sharing.capacity import CONNECTION_BYTES, TLS_BYTES, Allotment, Capacity
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.uploads import Upload
from oarlock.runtime.sharing.usage import LARGE_BYTES, NO_CONNECTION
from oarlock.tls import certificate_name

MAX_READS: Final = 192  # Further small input of an iteration is parsed in steps of the scheduler.
MAX_NAME_LENGTH = 128
SMALL_HEAD_BYTES: Final = 4096  # A connection keeps its last head, so a larger head counts toward the capacity.
MAX_CACHE_MISSES = 16  # After this many consecutive cache misses, a connection stops using the header cache.

REASONS = (
    "malformed",
    "cut_short",
    "head_too_large",
    "slow_head",
    "slow_body",
    "stalled_answer",
    "too_many_connections",
    "idle_longest",
    "no_tls",  # Plaintext HTTP on a port that requires TLS, or a failed TLS handshake.
)


@dataclass(slots=True)
class SharedInput:
    """Counts the input of a port's connections in one event loop iteration (safety rule 53, fair sharing)."""

    memory: MemoryBudget
    scheduler: Scheduler
    capacity: Capacity
    reads: int = 0

    def reset(self) -> None:
        self.reads = 0


class BoundedProtocol(HttpToolsProtocol):
    """One HTTP connection. `protocol_for` creates a subclass for each port, with that port's limits and counters."""

    # Attribute access is slower in objects with more than 30 attributes. Slots do not count towards that limit.
    __slots__ = (
        *("account", "active", "body_since", "cache_misses", "certificate_name", "deferred", "ended", "fast_app"),
        *("fast_writer", "head_bytes", "head_since", "incomplete_request", "on_drained", "output", "shutting_down"),
        *("allotment", "allowed_head_bytes", "sender", "upload"),
    )

    output: ConnectionOutput  # uvicorn also uses it, as `transport`.
    sender: Http1Client
    limits: Limits
    shared: SharedInput | None  # Only the client port is shared among callers.
    rejected: dict[str, int]  # Closed connections by reason, for the metrics.
    idle_connections: IdleConnections  # Shared by all connections of the port.
    header_cache: HeaderCache  # Shared by all connections of the port.
    response_batch: ResponseBatch  # Shared by all connections of the port.

    def __init__(
        self,
        config: Config,
        server_state: ServerState,
        app_state: dict[str, Any],
        _loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        super().__init__(config, server_state, app_state, _loop)
        self.ended = False  # True once a limit is exceeded. All further input is dropped.
        self.shutting_down = False  # True during shutdown. The next response is the last one.
        self.head_since: float | None = None  # When the wait for the current request head started.
        self.body_since: float | None = None
        self.head_bytes = 0
        self.active: RequestResponseCycle | None = None
        self.fast_app: FastPathApp | None = cast(FastPathApp, config.app) if hasattr(config.app, "serve_fast") else None
        self.on_drained: Callable[[], None] | None = None  # Notifies a response stream that writing can resume.
        # A fast-path request whose body is still incomplete.
        self.incomplete_request: RequestResponseCycle | None = None
        self.fast_writer: ResponseWriter | None = None  # The writer of the last fast-path request.
        self.cache_misses = 0  # The number of consecutive header cache misses.
        self.certificate_name: str | None = None
        self.account = NO_CONNECTION
        self.allotment: Allotment | None = None  # Only the connections of the client port have one.
        self.allowed_head_bytes = min(SMALL_HEAD_BYTES, self.limits.max_head_bytes)
        self.upload: Upload | None = None  # The admission of the latest request.
        self.deferred = b""  # Input that waits for a step of the scheduler.

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as uvicorn's own
        super().connection_made(transport)
        self.certificate_name = certificate_name(transport)
        self.sender = Http1Client(transport, is_tls=self.scheme == "https")
        if self.shared is not None:
            address = self.client[0].removeprefix("::ffff:") if self.client else "unknown"
            self.account = self.shared.memory.account(str(self.certificate_name or address)[:MAX_NAME_LENGTH])
            self.allotment = Allotment(self.shared.capacity, self.account.connection_name)
        self.output = ConnectionOutput(transport, self.account, self.limits.stalled_write_seconds, self.rejected)
        self.transport = cast(asyncio.Transport, self.output)
        now = self.loop.time()
        is_full = len(self.connections) > self.limits.max_connections
        if is_full and not make_room(self.idle_connections, now, self.rejected):
            self._reject(f"this member has reached its limit of {self.limits.max_connections} connections per port")
        elif self.allotment is None or self._admit(self.allotment.capacity):
            self.head_since = self.idle_connections[self] = now

    def _admit(self, capacity: Capacity) -> bool:
        is_tls = self.scheme == "https"
        if not self.allot(CONNECTION_BYTES + (TLS_BYTES if is_tls else 0)):
            self._reject(capacity.describe_limit())
        elif is_tls and not capacity.affords_wide_tls(len(self.connections)):
            self.output.narrow_tls_buffers()
        return not self.ended

    def allot(self, size_bytes: int) -> bool:
        """Takes more of the member's capacity, if necessary from idle connections. Returns False if there is none."""
        while self.allotment is not None and not self.allotment.grow(size_bytes):
            if not make_room(self.idle_connections, self.loop.time(), self.rejected):
                return False
        return True

    def _reject(self, limit: str) -> None:
        detail = f"{limit}; close some connections, or use another member"
        self.end("too_many_connections", ApiError("too_many_connections", detail, retryable=True))

    def connection_lost(self, exc: Exception | None) -> None:
        self.head_since = self.body_since = None
        self.deferred = b""
        self.sender.mark_left()
        self.output.on_lost()
        self.flow._transport = self.output.transport  # uvicorn's reference would keep the TLS buffers in memory.
        if self.allotment is not None:
            self.allotment.release()
        self.idle_connections.pop(self, None)
        self._abandon_requests()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:  # type: ignore[override]  # Transports pass only bytes.
        if self.ended or self.output.closed:
            return
        if self.deferred:
            data, self.deferred = self.deferred + data, b""
        elif (shared := self.shared) is not None:
            shared.reads += 1
            if shared.reads == MAX_READS // 2:  # Most iterations have few reads, and should not pay for a reset.
                self.loop.call_soon(shared.reset)
            elif shared.reads > MAX_READS and len(data) <= LARGE_BYTES:
                self.deferred = data
                shared.scheduler.submit(self.account.flow, self._parse_deferred)
                return
        is_idle = self in self.idle_connections
        may_use_cache = is_idle and self.cache_misses < MAX_CACHE_MISSES and not self.shutting_down
        if may_use_cache and self.fast_writer is not None:
            cached = self.header_cache.find(data)
            fits = not self.flow.write_paused and len(data) <= self.limits.max_head_bytes
            if cached is not None and fits and self.fast_app is not None:
                scope, body = cached
                scope[CERTIFICATE_NAME] = self.certificate_name  # All connections of the port share the cached scope.
                scope[ACCOUNT], scope[CLIENT] = self.account, self.sender
                if self.fast_app.knows_caller(scope):
                    self._serve_cached(self.fast_writer, scope, body)
                    return
        previous_writer = self.fast_writer
        self._parse(data)
        if (
            may_use_cache
            and self.fast_writer is not previous_writer
            and self.fast_writer is not None
            and self.cycle.keep_alive
        ):
            self.cache_misses += 1
            self.header_cache.remember(data, self.fast_writer.scope)

    def _parse_deferred(self) -> None:
        if self.deferred and not self.output.is_closing():
            self.data_received(b"")

    def _serve_cached(self, fast_writer: ResponseWriter, scope: Scope, body: bytes) -> None:
        """Serves a request whose headers were found in the header cache.

        The response to the previous fast-path request must be complete, because this method reuses its response writer.
        """
        del self.idle_connections[self]
        self.cache_misses = 0
        self.active = self.cycle = fast_writer.reset(self.server_state.default_headers)
        # Only GET responses are batched, because batching does not speed up write requests. The other responses use
        # the bound method `__call__`, which is faster than calling the object.
        write_response = (
            partial(self.response_batch.add, fast_writer) if scope["method"] == "GET" else fast_writer.__call__
        )
        self.fast_app.serve_fast(scope, body, write_response)  # type: ignore[union-attr]  # as the one before

    def _parse(self, data: bytes) -> None:
        head_only = self.head_since is not None
        try:
            try:
                self.parser.feed_data(data)
            except httptools.HttpParserUpgrade as change:
                self._decline_upgrade(memoryview(data)[change.args[0] :])
        except httptools.HttpParserError:
            self.send_400_response("")
        if head_only and self.head_since is not None and not self.ended:
            self.head_bytes += len(data)
            if self.head_bytes > self.allowed_head_bytes:
                self._admit_large_head(self.head_bytes)

    def _decline_upgrade(self, rest: memoryview) -> None:
        """Continues with HTTP/1.1 after a client has offered a protocol upgrade (RFC 9110, 7.8).

        Java's HTTP client offers HTTP/2 by default, and stays on HTTP/1.1 if the server ignores the offer. However, the
        HTTP parser assumes that the server accepts every upgrade, so it stops before the request body. A new parser
        therefore reads the request again, without the Upgrade header. `rest` is the data that followed the request
        head.
        """
        while not self.ended:
            method, version = self.parser.get_method(), self.parser.get_http_version()
            if method == b"CONNECT":
                self.send_400_response("")
                return
            head = [b"%s %s HTTP/%s\r\n" % (method, self.url, version.encode())]
            head += [b"%s: %s\r\n" % header for header in self.headers if header[0] != b"upgrade"]
            self.parser = httptools.HttpRequestParser(self)
            self.parser.feed_data(b"".join([*head, b"\r\n"]))
            try:
                self.parser.feed_data(rest)
                return
            except httptools.HttpParserUpgrade as change:  # The next request also offers an upgrade.
                rest = rest[change.args[0] :]

    def eof_received(self) -> bool:  # type: ignore[override]  # uvicorn's version closes despite pending requests
        """Handles a half-close. The client may still be reading, so every complete request gets its response first."""
        self.sender.ended = True
        if self.output.closed:
            return False
        self._parse_deferred()
        self._stop_waiting()
        last = self._close_after_responses()
        if last is not None:
            return UNTIL_CLOSED not in last.scope and self.scheme != "https"  # asyncio cannot half-close TLS.
        in_body = self.active is not None and not self.active.response_complete
        if in_body or (self.head_since is not None and self.scope is not None):
            self.end("cut_short", malformed("the client closed its sending side before the request was complete"))
        return False

    def _close_after_responses(self) -> RequestResponseCycle | None:
        """Turns off keep-alive for the last request that has fully arrived, so that the connection closes after the
        response.

        Returns that request, or None if no such request is waiting for a response.
        """
        if self.pipeline and self.pipeline[0][0].more_body:
            self.pipeline.popleft()
        last = self.pipeline[0][0] if self.pipeline else self.active
        if last is None or last.response_complete or last.more_body or last.disconnected:
            return None
        last.keep_alive = False
        return last

    def send_400_response(self, msg: str) -> None:
        """Rejects input that the parser cannot accept. Examples are garbage, two Content-Length headers, Content-Length
        together with chunked encoding, and a bare line feed."""
        self.end("malformed", malformed())

    def on_message_begin(self) -> None:
        self.idle_connections.pop(self, None)
        super().on_message_begin()
        self.upload = None
        self.head_since = self.loop.time()
        self.head_bytes = 0

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head_since is None:  # A trailer must not be treated as a header (RFC 9110, 6.5.1).
            return
        if value[-1:] in (b" ", b"\t"):  # The parser strips only leading whitespace.
            value = value.rstrip(b" \t")
        name = name.lower()
        if name == b"expect" and value.lower() == b"100-continue":
            self.expect_100_continue = True
        self.headers.append((name, value))

    def on_headers_complete(self) -> None:
        if self.parser.should_upgrade():
            return
        size = len(self.url) + sum([len(name) + len(value) + 4 for name, value in self.headers])
        if size > self.allowed_head_bytes:
            self._admit_large_head(size)
        version = self.parser.get_http_version()
        error = head_error(self.parser.get_method(), version, self.headers)
        if error is not None:
            self.end("malformed", error)
        if version == "1.0":
            self.expect_100_continue = False  # HTTP/1.0 has no interim responses (RFC 9110, 10.1.1).
        if self.ended:
            return
        self.head_since = None
        self.body_since = self.loop.time()
        super().on_headers_complete()
        if self.shutting_down:
            self.cycle.keep_alive = False

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: ASGI3Application) -> None:
        self.active = cycle
        cycle.scope[CERTIFICATE_NAME] = self.certificate_name  # type: ignore[literal-required]
        cycle.scope[ACCOUNT] = self.account  # type: ignore[literal-required]
        cycle.scope[CLIENT] = self.sender  # type: ignore[literal-required]
        if self._takes_fast_path(cycle):
            if cycle.more_body:
                self.incomplete_request = cycle
            else:  # The previous response is still being written, so this pipelined request waits one loop iteration.
                self.loop.call_soon(self._serve_fast, cycle)
            return
        if self.scheme == "https":
            cycle.scope[CERTIFICATE] = self.output.transport.get_extra_info("peercert")  # type: ignore[literal-required]
        cycle.scope[WRITER_KEY] = ResponseWriter(cycle)  # type: ignore[literal-required]  # ASGI lets servers add keys
        cycle.scope[ON_UPLOAD] = self._on_upload  # type: ignore[literal-required]
        if cycle.scope["http_version"] == "1.0":
            app = unchunked(app, cycle)
        super()._start_asgi_task(cycle, app)

    def _on_upload(self, upload: Upload) -> None:
        """Stops reading while the active request waits. uvicorn resumes when the application reads the body."""
        if self.active is not None and upload.receive(len(self.active.body)) and self.active is self.cycle:
            self.upload = upload
            if self.active.more_body and not upload.ready.done():
                self.flow.pause_reading()

    def _stop_waiting(self) -> None:
        """Rejects a waiting upload, because a write must not take effect long after its client has given up."""
        if self.upload is not None and not self.upload.ready.done():
            self.upload.close()

    def _takes_fast_path(self, cycle: RequestResponseCycle) -> bool:
        if self.fast_app is None or cycle.waiting_for_100_continue or (cycle.more_body and cycle is not self.cycle):
            return False
        # The fast path cannot wait for buffer space. If the client is not reading, the ASGI path applies backpressure.
        return not cycle.flow.write_paused and self.fast_app.has_fast_path(_mutable_scope(cycle))

    def _serve_fast(self, cycle: RequestResponseCycle) -> None:
        if self.fast_app is not None and not cycle.disconnected:
            self.fast_writer = ResponseWriter(cycle)
            self.fast_app.serve_fast(_mutable_scope(cycle), bytes(cycle.body), self.fast_writer)

    def on_body(self, body: bytes) -> None:
        if not self.ended:
            super().on_body(body)
            if self.upload is not None:
                if self.upload.is_progress(len(body)):
                    self.body_since = self.loop.time()
                self.upload.receive(len(body))  # The application responds if this rejects the upload.

    def on_message_complete(self) -> None:
        if self.parser.should_upgrade():
            return
        self.body_since = None
        if self.ended:
            return
        super().on_message_complete()
        self.cycle.more_body = False  # uvicorn leaves this set if the response was sent before the body ended.
        cycle, self.incomplete_request = self.incomplete_request, None
        if cycle is not None:
            self._serve_fast(cycle)
        elif self.cycle.response_complete and not self.pipeline:  # The response was sent before the body ended.
            self.idle_connections[self] = self.loop.time()

    def on_response_complete(self) -> None:
        """Works like uvicorn's method, but starts no idle timer, because `sweep` enforces the idle timeout."""
        self.server_state.total_requests += 1
        if self.output.is_closing():
            return
        if self.flow.read_paused:
            self.flow.resume_reading()
        if self.pipeline:
            self._start_asgi_task(*self.pipeline.pop())
        elif self.head_since is None and self.body_since is None:
            self.idle_connections[self] = self.loop.time()

    def drain(self) -> None:
        """Closes the connection after its current response, or after a short delay if it is idle.

        The delay lets the member serve a request that the client has already sent. If the connection closed
        immediately, the client could not know whether that request took effect.
        """
        self.shutting_down = True
        if self.cycle is not None:
            self.cycle.keep_alive = False
        self.loop.call_later(SHUTDOWN_GRACE_SECONDS, super().shutdown)

    shutdown = drain  # uvicorn uses this name.

    def pause_writing(self) -> None:
        self.output.on_paused()
        super().pause_writing()

    def resume_writing(self) -> None:
        if self.output.on_resumed():
            super().resume_writing()
            if self.on_drained is not None:
                self.on_drained()

    def sweep(self, now: float) -> None:
        """Closes the connection if one of its timeouts has expired. This method is called once per second."""
        limits = self.limits
        self.output.sweep(now)
        if self.ended or self.output.closed:
            return
        if now - self.idle_connections.get(self, now) > limits.idle_seconds:
            self.evict()
        elif self.head_since is not None and now - self.head_since > limits.head_seconds:
            detail = f"the request headers were not complete after {limits.head_seconds:g} s"
            self.end("slow_head", ApiError("request_timeout", detail, retryable=True))
        elif self.body_since is not None and self.flow.read_paused:  # The member causes this delay, not the client.
            self.body_since = now
        elif self.body_since is not None and now - self.body_since > limits.body_seconds:
            if self.cycle is not None and NO_BODY_TIMEOUT in self.cycle.scope:
                return
            detail = f"the request body made too little progress in {limits.body_seconds:g} s"
            self.end("slow_body", ApiError("request_timeout", detail, retryable=True))

    def _admit_large_head(self, size_bytes: int) -> None:
        """Ends the connection if the head exceeds its limit or the capacity. A parsed head is in memory twice."""
        if size_bytes > self.limits.max_head_bytes:
            detail = f"the request line and headers exceed the limit of {self.limits.max_head_bytes} bytes"
            self.end("head_too_large", ApiError("headers_too_large", detail))
        elif self.allotment is None or self.allot(2 * (size_bytes - self.allowed_head_bytes)):
            self.allowed_head_bytes = size_bytes
        else:
            self._reject(self.allotment.capacity.describe_limit())

    def end(self, reason: str, error: ApiError) -> None:
        """Discards all further input and closes the connection.

        `error` is the response for the request that is still being received. It is not sent if an earlier request is
        still waiting for its response, because the client would mistake `error` for that response. It is not sent
        either if the application has already started to respond.
        """
        if self.ended:
            return
        self.ended = True
        self.rejected[reason] += 1
        self.head_since = self.body_since = None
        self.idle_connections.pop(self, None)
        if self._close_after_responses() is not None:
            self.flow.resume_reading()  # Reading is needed to detect a disconnect.
            return
        has_responded = self.active is not None and self.active.more_body and self.active.response_started
        if not has_responded and not self.output.is_closing():
            body = problem_body(error)
            head = [STATUS_LINE[error.status], encode_headers(self.server_state.default_headers)]
            head += [b"content-type: application/problem+json\r\n"]
            head += [b"content-length: %d\r\n" % len(body), b"connection: close\r\n\r\n", body]
            self.output.write(b"".join(head))
        self._abandon_requests()
        self.output.close()

    def evict(self) -> None:
        self.ended = True
        self.idle_connections.pop(self, None)
        self.output.close()
        if self.allotment is not None:
            self.allotment.release()  # The new connection must not wait until this one has closed.

    def hand_over(self) -> HttpEndpoint:
        """Stops tracking this connection, so that the HTTP/2 protocol can take it over.

        Call this method only before the HTTP/1.1 parser has received any input.
        """
        self.connections.discard(self)
        self.idle_connections.pop(self, None)
        self.parser = None  # type: ignore[assignment]  # The parser refers to this object.
        state = cast(PortState, self.server_state)
        return HttpEndpoint(cast(App, self.app), self.fast_app, state, self.scheme or "http", self.client, self.server)

    def _abandon_requests(self) -> None:
        """Stops the active request from writing, and discards the pipelined requests behind it.

        When a client disconnects, uvicorn notifies only the handler of the connection's most recent request. Without
        this method, an earlier pipelined request would write to a closed transport.
        """
        self.pipeline.clear()
        self._stop_waiting()
        self.incomplete_request = None
        for cycle in (self.active, self.cycle):
            if cycle is not None:
                cycle.body = bytearray()  # A reference cycle keeps the request until the next garbage collection.
            if cycle is not None and not cycle.response_complete:
                cycle.disconnected = True
                cycle.message_event.set()


def _mutable_scope(cycle: RequestResponseCycle) -> Scope:
    return cycle.scope  # type: ignore[return-value]  # a TypedDict is a dictionary


def protocol_for(limits: Limits, rejected: dict[str, int], shared: SharedInput | None) -> type[BoundedProtocol]:
    """Returns the protocol class for one port. `rejected` counts the connections that the port closes, by reason."""
    for reason in REASONS:
        rejected.setdefault(reason, 0)
    port = {
        "limits": limits,
        "shared": shared,
        "rejected": rejected,
        "idle_connections": {},
        "header_cache": HeaderCache(),
        "response_batch": ResponseBatch(),
    }
    return type("PortProtocol", (BoundedProtocol,), port)


def unchunked(app: ASGI3Application, cycle: RequestResponseCycle) -> ASGI3Application:
    """Wraps `app` so that it responds without chunked encoding. `cycle` is uvicorn's state for the request.

    HTTP/1.0 has no chunked encoding, so a response of unknown length ends when the connection closes (RFC 9112, 6.3).
    uvicorn would use chunks regardless of the client's version. Without chunks, it checks the body against an expected
    length, which this wrapper therefore sets just before each part of the body.
    """

    async def serve_unchunked(scope: Any, receive: ASGIReceiveCallable, send: ASGISendCallable) -> None:
        lacks_length = False

        async def send_unchunked(message: ASGISendEvent) -> None:
            nonlocal lacks_length
            if message["type"] == "http.response.start":
                lacks_length = all(name.lower() != b"content-length" for name, _ in message.get("headers", []))
                if lacks_length:
                    cycle.chunked_encoding = False
            elif lacks_length and message["type"] == "http.response.body":
                cycle.expected_content_length = len(message.get("body", b""))
            await send(message)

        await app(scope, receive, send_unchunked)

    return serve_unchunked
