"""uvicorn's HTTP/1.1 protocol with the bounds it lacks: connections, head size, and time for head, body and answer.

* Every bound ends the connection, with a problem where an answer can still be told from the client's point of view,
  and is counted by reason.
* Complete requests may already have been proposed, so they always get their own responses. An error of this layer is
  sent only for an incomplete request, and no application acts on an incomplete request.
* No timer per request: one sweep a second looks at every connection of the port. A request costs a few attribute
  writes.
* A full port closes the connection that has been idle longest for a new one; never one with a request under way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, cast

import httptools
from uvicorn._types import ASGI3Application
from uvicorn.config import Config
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle
from uvicorn.server import ServerState

from oarlock.api.http.asgi import Scope
from oarlock.api.http.errors import ApiError, problem_body
from oarlock.api.http.header_bytes import encode_headers
from oarlock.api.http.header_cache import HeaderCache
from oarlock.api.http.http10 import unchunked
from oarlock.api.http.limits import Limits
from oarlock.api.http.request_head import head_error, malformed
from oarlock.api.http.response_writer import SCOPE_KEY, ResponseBatch, ResponseWriter, WriteResponse
from oarlock.event_logging import log

SWEEP_SECONDS = 1.0
SETTLED_SECONDS = 1.0  # idle for less, a connection may have a request on its way to us
PARTING_SECONDS = 0.25  # in which such a request is still answered when the port goes down
MAX_UNLIKE = 16  # on a connection with so many new heads in a row, nothing is looked up any more

REASONS = (
    "malformed",
    "cut_short",
    "head_too_large",
    "slow_head",
    "slow_body",
    "stalled_answer",
    "too_many_connections",
    "idle_longest",
    "no_tls",  # plain HTTP where TLS is wanted, or a handshake that failed
)

CERTIFICATE = "oarlock.certificate"
"""Of who opened a connection over TLS, if it showed one: what `getpeercert` gives."""

OWN_TIME = "oarlock.own_time"
"""An application puts this into the scope of a request whose body may take long, and looks after its time itself."""

UNTIL_CLOSED = "oarlock.until_closed"
"""An application puts this into the scope of a request that it answers until the client closes its sending side."""


class FastPathApp(Protocol):
    """An application that serves some requests by a callback, without a task for each."""

    def has_fast_path(self, scope: Scope) -> bool:
        """Asked at the end of the head. Only of requests with a small body, which is gathered first."""
        ...

    def knows_caller(self, scope: Scope) -> bool:
        """Does it still know who sends this? It has taken a request with the same head before."""
        ...

    def serve_fast(self, scope: Scope, body: bytes, answer: WriteResponse) -> None:
        """Sees to it that `answer` is called once, now or later. Raises nothing: the parser stands below. The scope is
        another request's as soon as it returns."""
        ...


class BoundedProtocol(HttpToolsProtocol):
    """One connection. Made by `protocol_for`, which binds `limits` and the counts of its port."""

    # Attribute access is slower in objects with more than 30 attributes. Slots do not count towards that limit.
    __slots__ = (
        *("active", "answering", "body_since", "fast_app", "ended", "gathering", "head_bytes", "head_since"),
        *("idle_since", "on_drained", "parting", "stalled_since", "unlike"),
    )

    limits: Limits
    rejected: dict[str, int]  # by reason, for the metrics
    resting: dict[BoundedProtocol, None]  # those of the port with nothing under way, idle longest first
    heads: HeaderCache  # that requests of the port have had
    burst: ResponseBatch  # the port's

    def __init__(
        self,
        config: Config,
        server_state: ServerState,
        app_state: dict[str, Any],
        _loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        super().__init__(config, server_state, app_state, _loop)
        self.ended = False  # a bound was reached: the rest of what arrives is dropped
        self.parting = False  # the port goes down: the next answer is the last
        self.head_since: float | None = None  # a request's head is awaited since then
        self.body_since: float | None = None
        self.stalled_since: float | None = None
        self.idle_since: float | None = None  # nothing is under way since then
        self.head_bytes = 0
        self.active: RequestResponseCycle | None = None
        self.fast_app: FastPathApp | None = cast(FastPathApp, config.app) if hasattr(config.app, "serve_fast") else None
        self.on_drained: Callable[[], None] | None = None  # of a stream that others write to
        self.gathering: RequestResponseCycle | None = None  # for `serve_fast`: its body is not whole yet
        self.answering: ResponseWriter | None = None  # of the last request that was served directly
        self.unlike = 0  # requests in a row whose head was new

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as uvicorn's own
        super().connection_made(transport)
        if len(self.connections) > self.limits.max_connections and not self._make_room():
            why = f"this member serves {self.limits.max_connections} connections a port: close some, or use another"
            self.end("too_many_connections", ApiError("too_many_connections", why, retryable=True))
            return
        self.head_since = self.loop.time()
        self._rest()

    def connection_lost(self, exc: Exception | None) -> None:
        self.head_since = self.body_since = self.stalled_since = None
        self._wake()
        self._let_go()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self.ended:
            return
        rested = self.idle_since is not None and self.unlike < MAX_UNLIKE and not self.parting
        if rested and self.answering is not None:
            known = self.heads.find(data)
            fits = not self.flow.write_paused and len(data) <= self.limits.max_head_bytes
            if known is not None and fits and self.fast_app is not None and self.fast_app.knows_caller(known[0]):
                self._repeat(self.answering, known[0], known[1])
                return
        answering = self.answering
        self._parse(data)
        if rested and self.answering is not answering and self.answering is not None and self.cycle.keep_alive:
            self.unlike += 1
            self.heads.remember(data, self.answering.scope)

    def _repeat(self, answering: ResponseWriter, scope: Scope, body: bytes) -> None:
        """A request with a known head, on a connection where the last one of its kind has been answered."""
        self.idle_since = None
        self.resting.pop(self, None)
        self.unlike = 0
        self.active = self.cycle = answering.again(self.server_state.default_headers)
        # Writes gain nothing in a burst. Python calls a method faster than an object.
        answer = partial(self.burst.add, answering) if scope["method"] == "GET" else answering.__call__
        self.fast_app.serve_fast(scope, body, answer)  # type: ignore[union-attr]  # as the one before

    def _parse(self, data: bytes) -> None:
        head_only = self.head_since is not None
        try:
            try:
                self.parser.feed_data(data)
            except httptools.HttpParserUpgrade as change:
                self._go_on(memoryview(data)[change.args[0] :])
        except httptools.HttpParserError:
            self.send_400_response("")
        if head_only and self.head_since is not None and not self.ended:
            self.head_bytes += len(data)
            if self.head_bytes > self.limits.max_head_bytes:
                self._head_too_large()

    def _go_on(self, rest: memoryview) -> None:
        """A client offers to change to HTTP/2, as Java's does by itself, and goes on as it is if nobody takes that up.
        The parser believes in the change, and does not read the request's body. So another one reads the request,
        without the offer. (RFC 9110, 7.8) `rest`: what has come behind the head."""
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
            except httptools.HttpParserUpgrade as change:  # of the next request
                rest = rest[change.args[0] :]

    def eof_received(self) -> bool:  # type: ignore[override]  # uvicorn's closes, whatever is under way
        """The client sends nothing more, but may still listen: each whole request is answered before it closes."""
        last = self._close_after_responses()
        if last is not None:
            return UNTIL_CLOSED not in last.scope
        in_body = self.active is not None and not self.active.response_complete
        if in_body or (self.head_since is not None and self.scope is not None):
            self.end("cut_short", malformed("the client closed its sending side before its request was whole"))
        return False

    def _close_after_responses(self) -> RequestResponseCycle | None:
        """Makes the connection close after the response to its last complete request, and returns that request.
        Returns None if no complete request is waiting for its response."""
        if self.pipeline and self.pipeline[0][0].more_body:
            self.pipeline.popleft()
        last = self.pipeline[0][0] if self.pipeline else self.active
        if last is None or last.response_complete or last.more_body or last.disconnected:
            return None
        last.keep_alive = False
        return last

    def send_400_response(self, msg: str) -> None:
        """What the parser refuses: garbage, two lengths, a length beside chunks, a bare line feed."""
        self.end("malformed", malformed())

    def on_message_begin(self) -> None:
        self.idle_since = None
        self.resting.pop(self, None)
        super().on_message_begin()
        self.head_since = self.loop.time()
        self.head_bytes = 0

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.head_since is None:  # a trailer must not act as a header (RFC 9110, 6.5.1)
            return
        if value[-1:] in (b" ", b"\t"):  # the parser strips only the leading whitespace
            value = value.rstrip(b" \t")
        name = name.lower()
        if name == b"expect" and value.lower() == b"100-continue":
            self.expect_100_continue = True
        self.headers.append((name, value))

    def on_headers_complete(self) -> None:
        if self.parser.should_upgrade():
            return
        size = len(self.url) + sum([len(name) + len(value) + 4 for name, value in self.headers])
        if size > self.limits.max_head_bytes:
            self._head_too_large()
        version = self.parser.get_http_version()
        error = head_error(self.parser.get_method(), version, self.headers)
        if error is not None:
            self.end("malformed", error)
        if version == "1.0":
            self.expect_100_continue = False  # it knows no interim answers (RFC 9110, 10.1.1)
        if self.ended:
            return
        self.head_since = None
        self.body_since = self.loop.time()
        super().on_headers_complete()
        if self.parting:
            self.cycle.keep_alive = False

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: ASGI3Application) -> None:
        self.active = cycle
        if self._goes_directly(cycle):
            if cycle.more_body:
                self.gathering = cycle
            else:  # it waited behind another; in a turn of its own, as the answer before it is just being written
                self.loop.call_soon(self._serve_directly, cycle)
            return
        if self.scheme == "https":
            cycle.scope[CERTIFICATE] = self.transport.get_extra_info("peercert")  # type: ignore[literal-required]
        cycle.scope[SCOPE_KEY] = ResponseWriter(cycle)  # type: ignore[literal-required]  # ASGI lets servers add keys
        if cycle.scope["http_version"] == "1.0":
            app = unchunked(app, cycle)
        super()._start_asgi_task(cycle, app)

    def _goes_directly(self, cycle: RequestResponseCycle) -> bool:
        if self.fast_app is None or cycle.waiting_for_100_continue or (cycle.more_body and cycle is not self.cycle):
            return False
        # Its answer must find room: a client that takes none of those before is made to wait, the usual way.
        return not cycle.flow.write_paused and self.fast_app.has_fast_path(_mutable(cycle))

    def _serve_directly(self, cycle: RequestResponseCycle) -> None:
        if self.fast_app is not None and not cycle.disconnected:
            self.answering = ResponseWriter(cycle)
            self.fast_app.serve_fast(_mutable(cycle), bytes(cycle.body), self.answering)

    def on_body(self, body: bytes) -> None:
        if not self.ended:
            super().on_body(body)

    def on_message_complete(self) -> None:
        if self.parser.should_upgrade():
            return
        self.body_since = None
        if self.ended:
            return
        super().on_message_complete()
        self.cycle.more_body = False  # uvicorn leaves it set if the response did not wait for the body
        cycle, self.gathering = self.gathering, None
        if cycle is not None:
            self._serve_directly(cycle)
        elif self.cycle.response_complete and not self.pipeline:  # the answer did not wait for the body's end
            self._rest()

    def on_response_complete(self) -> None:
        """As uvicorn's, but for its timer, which would be made and dropped for every request: the sweep looks."""
        self.server_state.total_requests += 1
        if self.transport.is_closing():
            return
        if self.flow.read_paused:
            self.flow.resume_reading()
        if self.pipeline:
            self._start_asgi_task(*self.pipeline.pop())
        elif self.head_since is None and self.body_since is None:
            self.idle_since = self.loop.time()
            self.resting[self] = None

    def shutdown(self) -> None:
        """The port goes down. A request may be on its way: cut off, its client would not know what became of it."""
        self.parting = True
        if self.cycle is not None:
            self.cycle.keep_alive = False
        self.loop.call_later(PARTING_SECONDS, super().shutdown)

    def pause_writing(self) -> None:
        self.stalled_since = self.loop.time()
        super().pause_writing()

    def resume_writing(self) -> None:
        self.stalled_since = None
        super().resume_writing()
        if self.on_drained is not None:
            self.on_drained()

    def sweep(self, now: float) -> None:
        """Ends the connection if it has used up a time-out. Called once a second."""
        limits = self.limits
        if self.stalled_since is not None and now - self.stalled_since > limits.stalled_write_seconds:
            self.ended, self.stalled_since = True, None
            self.rejected["stalled_answer"] += 1
            self.transport.abort()
        elif self.ended:
            return
        elif self.idle_since is not None and now - self.idle_since > limits.idle_seconds:
            self.transport.close()
        elif self.head_since is not None and now - self.head_since > limits.head_seconds:
            why = f"the request's head was not complete after {limits.head_seconds:g} s"
            self.end("slow_head", ApiError("request_timeout", why, retryable=True))
        elif self.body_since is not None and now - self.body_since > limits.body_seconds:
            if self.flow.read_paused:  # the body waits for us, not we for it
                return
            if self.cycle is not None and OWN_TIME in self.cycle.scope:
                return
            why = f"the request's body was not complete after {limits.body_seconds:g} s"
            self.end("slow_body", ApiError("request_timeout", why, retryable=True))

    def _head_too_large(self) -> None:
        why = f"the request line and headers have more than {self.limits.max_head_bytes} bytes"
        self.end("head_too_large", ApiError("headers_too_large", why))

    def end(self, reason: str, error: ApiError) -> None:
        """Drops all further input and closes the connection. `error` is sent only if the client will take it for the
        response to the incomplete request: a client assigns responses to requests by their order."""
        if self.ended:
            return
        self.ended = True
        self.rejected[reason] += 1
        self.head_since = self.body_since = None
        self._wake()
        if self._close_after_responses() is not None:
            self.flow.resume_reading()  # to notice when the client disconnects
            return
        answered = self.active is not None and self.active.more_body and self.active.response_started
        if not answered and not self.transport.is_closing():
            body = problem_body(error)
            head = [STATUS_LINE[error.status], encode_headers(self.server_state.default_headers)]
            head += [b"content-type: application/problem+json\r\n"]
            head += [b"content-length: %d\r\n" % len(body), b"connection: close\r\n\r\n", body]
            self.transport.write(b"".join(head))
        self._let_go()
        self.transport.close()

    def _rest(self) -> None:
        """Nothing is under way from now on."""
        self.idle_since = self.loop.time()
        self.resting[self] = None

    def _wake(self) -> None:
        self.idle_since = None
        self.resting.pop(self, None)

    def _make_room(self) -> bool:
        """Closes the connection of this port that has been idle longest. False: all have something to do."""
        settled = self.loop.time() - SETTLED_SECONDS
        for other in self.resting:
            if other.idle_since is None or other.idle_since > settled:
                return False
            if other.stalled_since is None:  # or it is still taking its last answer
                other.ended = True
                other.rejected["idle_longest"] += 1
                other._wake()
                other.transport.close()
                return True
        return False

    def _let_go(self) -> None:
        """The request that is worked on writes nothing any more, and those behind it do not begin. (uvicorn tells only
        the last one that came; an earlier, pipelined one would write to a transport that is closed.)"""
        self.pipeline.clear()
        self.gathering = None
        for cycle in (self.active, self.cycle):
            if cycle is not None and not cycle.response_complete:
                cycle.disconnected = True
                cycle.message_event.set()


def _mutable(cycle: RequestResponseCycle) -> Scope:
    return cycle.scope  # type: ignore[return-value]  # a TypedDict is a dictionary


def protocol_for(limits: Limits, rejected: dict[str, int]) -> type[BoundedProtocol]:
    """A protocol class for one port; `rejected` counts, by reason, what it turned away."""
    for reason in REASONS:
        rejected.setdefault(reason, 0)
    port = {"limits": limits, "rejected": rejected, "resting": {}, "heads": HeaderCache(), "burst": ResponseBatch()}
    return type("PortProtocol", (BoundedProtocol,), port)


async def sweep_connections(state: ServerState) -> None:
    """Looks at every connection of one server, once a second, until cancelled."""
    loop = asyncio.get_running_loop()
    while True:
        await asyncio.sleep(SWEEP_SECONDS)
        now = loop.time()
        for connection in list(state.connections):
            if isinstance(connection, BoundedProtocol):
                try:
                    connection.sweep(now)
                except Exception:  # of one connection: the others are looked at all the same
                    log.exception("connection_check_failed")
