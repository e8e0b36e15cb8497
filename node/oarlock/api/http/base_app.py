"""What the applications without a framework have in common: the headers of every answer, and every error as a problem.

A request costs its parsing, one future and two sends. A FastAPI route alone costs three times that.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Mapping
from hashlib import blake2b
from itertools import count
from time import perf_counter
from typing import NamedTuple, TypeAlias, TypeVar
from urllib.parse import quote

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import (
    CLIENT_CLOSED,
    Bodies,
    Disconnected,
    Receive,
    Scope,
    Send,
    body_too_large,
    read_body,
    refuse_body,
    respond,
    respond_problem,
)
from oarlock.api.http.auth import EVERYBODY, Callers, RequestHeaders, check_still, ending, is_over, unauthorized
from oarlock.api.http.counters import OTHER, HttpCounts
from oarlock.api.http.deadlines import DeadlineExceeded, Deadlines
from oarlock.api.http.errors import ApiError, BodyRefused, Headers, after_effect, bad_request, from_refused, timed_out
from oarlock.api.http.fast_path import NO_HEADERS, Answer, DirectAnswer
from oarlock.api.http.header_bytes import Lines, pairs_of
from oarlock.api.http.json_body import check_names, check_size
from oarlock.api.http.limits import Limits
from oarlock.api.http.parsing import MAX_REVISION, content_length, idempotency_key, number, request_id, stale_allowed
from oarlock.api.http.response_writer import SCOPE_KEY, STREAM_KEY, AnswerWhole
from oarlock.logs import log
from oarlock.machine.command import Command
from oarlock.runtime.errors import Refused, stopping
from oarlock.runtime.node import Node

T = TypeVar("T", bound=Struct)
NOTHING: Mapping[str, type[Struct]] = {}

CATCH_UP_SECONDS = 0.01  # between two looks whether a revision has come

_HEADERS = frozenset(
    {
        *(b"content-length", b"if-match", b"if-none-match", b"idempotency-key", b"x-request-id", b"accept"),
        *(b"origin", b"host", b"oarlock-fence", b"last-event-id", b"authorization", b"content-encoding", b"upgrade"),
        *(b"oarlock-heartbeat", b"oarlock-queue-entry"),
    }
)
_ONCE = frozenset(
    {b"if-match", b"if-none-match", b"idempotency-key", b"oarlock-fence", b"last-event-id", b"authorization"}
)

_CHANGE_A_WRITE = frozenset({b"if-match", b"if-none-match", b"idempotency-key", b"oarlock-fence"})

_STANDING = b"oarlock-revision: %d\r\noarlock-term: %d\r\noarlock-leader: %s\r\noarlock-member: %s\r\n"
_ID_LINE = b"x-request-id: %s\r\n"

HEADERS_KEY = "oarlock.headers"
"""Where the scope of a request that is served directly keeps them: the next one may have the same (header_cache.py)."""

Handler: TypeAlias = Callable[[Scope, RequestHeaders, Receive, Send], Awaitable[Answer | int]]
"""Returns the answer, or the status of one that it has sent itself."""


class Found(NamedTuple):
    """What serves a request. `route`: its name for the counters."""

    route: str
    handler: Handler
    writes: bool = False
    streams: bool = False


class PlainApp:
    """One a member; `counts` are shared with the other applications of the process."""

    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        self.node = node
        self.limits = limits
        self._counts = counts
        self.count: Callable[[str, int, float], None] = counts.add
        self._bodies = Bodies(limits.max_bodies_bytes, counts)
        self.deadlines = Deadlines(limits.request_seconds)
        self.callers = Callers(node)
        self._standing = (-1, (0, ""), "")  # `_standing_lines` was formatted from this
        self._standing_lines = b""
        self._id_line = _ID_LINE % (os.urandom(6).hex().encode() + b"-%x")
        self._request_numbers = count(1)

    def find(self, scope: Scope) -> Found:
        """Raises ApiError."""
        raise NotImplementedError

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = perf_counter()
        head = scope["method"] == "HEAD"
        route, writes = OTHER, False
        headers = NO_HEADERS
        access = self.node.access
        # Taken out of the scope, which it refers to: a cycle a request keeps the garbage collector busy.
        whole: AnswerWhole | None = scope.pop(SCOPE_KEY, None)
        error: ApiError
        try:
            if self.node.stopping:
                raise stopping()
            headers = headers_of(scope)
            if access.on:
                await self.identify(headers)
            route, handler, writes, streams = self.find(scope)
            if streams:
                scope[STREAM_KEY] = getattr(whole, "stream", None)
            if scope["method"] == "DELETE":
                await self.skip_body(receive)
            answer = await handler(scope, headers, receive, send)
            if isinstance(answer, int):
                self._counts.add(route, answer, perf_counter() - started)
                return
            # A token may have expired while the request waited, which does not change `access`.
            if not writes and (headers.caller is not EVERYBODY or access is not self.node.access):
                check_still(self.node, headers.caller)
            status, lines, body, revision = answer
            lines += self.common_lines(headers, revision)
            if whole is None or not whole(status, lines, body, head):
                await respond(send, status, pairs_of(lines), body, head=head)
            self._counts.add(route, status, perf_counter() - started)
            return
        # Without their tracebacks: those lead to this frame, and to the body, in a cycle that waits for the collector.
        except ApiError as e:
            error = e.with_traceback(None)
        except Refused as e:
            error = from_refused(e.with_traceback(None))
        except DeadlineExceeded:
            error = timed_out(write=writes, seconds=self.limits.request_seconds)
        except Disconnected:
            self._counts.add(route, CLIENT_CLOSED, perf_counter() - started)
            return
        except Exception:
            log.exception("request_failed")
            outcome = "unknown" if writes else "not_applied"
            error = ApiError(500, "internal", "the member failed at this request; its log says why", outcome=outcome)
        may_be_over = headers.caller is not EVERYBODY or access is not self.node.access
        if may_be_over and not writes and is_over(self.node, headers.caller):
            error = ending(self.node, headers.caller)
        if headers.took_effect:
            error = after_effect(error, repeatable=not writes or b"idempotency-key" in headers)
        self._counts.add(route, error.status, perf_counter() - started)
        if isinstance(error, BodyRefused):
            await refuse_body(scope, receive, send, error, self.common(headers))
        else:
            await respond_problem(send, error, self.common(headers, error.revision))

    async def identify(self, headers: RequestHeaders) -> None:
        """Finds out who sends a request. Raises 401, and 503 where this member cannot tell."""
        given = headers.get(b"authorization")
        caller = self.callers.find(given)
        if caller is None and given is not None:  # it may have been issued a moment ago
            await self.deadlines.wait(self.node.read())
            caller = self.callers.find(given)
        if caller is None:
            raise unauthorized(given=given is not None)
        headers.caller = caller

    def common(self, request_headers: RequestHeaders = NO_HEADERS, revision: int = 0) -> Headers:
        """`common_lines`, for ASGI."""
        return pairs_of(self.common_lines(request_headers, revision))

    def common_with_cluster(self, request_headers: RequestHeaders) -> Headers:
        """For lists and streams. The cluster ID lets a watcher notice that it has reached a different cluster."""
        return [
            *self.common(request_headers),
            (b"oarlock-cluster", quote(self.node.cluster_id or "", safe="+").encode()),
        ]

    def common_lines(self, request_headers: RequestHeaders, revision: int) -> Lines:
        """The headers of every answer: revision, term, leader, member and request id.

        `revision`: what the answer tells of it. Of a write that was forwarded it may be ahead of this member's state.
        """
        standing = self.node.standing
        if revision > standing[0]:
            standing = (revision, *standing[1:])
        if standing != self._standing:  # it is the same for all answers of a batch
            self._standing = revision, (term, leader), member = standing
            self._standing_lines = _STANDING % (revision, term, leader.encode(), member.encode())
        return self._standing_lines + (request_headers.id_line or self._id_line % next(self._request_numbers))

    async def body(self, headers: RequestHeaders, receive: Receive) -> bytes:
        """Raises 413 before it reads anything, where the size is announced."""
        limit = self.limits.max_body_bytes
        announced = headers.get(b"content-length")
        if announced is not None and content_length(announced) > limit:
            raise body_too_large(limit)
        body = await read_body(receive, limit, self._bodies)
        if not body and b"upgrade" in headers:
            # Our own protocol takes the header away. uvicorn's, in a program that embeds a member, loses the body.
            why = "an Upgrade header has taken the body along: send none (in Java: HttpClient.Version.HTTP_1_1)"
            raise bad_request(why, "malformed_request")
        return body

    async def skip_body(self, receive: Receive) -> None:
        """Waits for the end of a body that the handler does not use. An incomplete request must change nothing, because
        the protocol reports `not_applied` if the rest is malformed or never arrives."""
        await read_body(receive, self.limits.max_body_bytes, self._bodies)

    async def reached(self, revision: int | None) -> None:
        """Waits until this member has applied it. Raises 504."""
        if revision is None:
            return
        end = self.node.loop.time() + self.limits.request_seconds
        while self.node.revision < revision:
            if self.node.loop.time() > end:
                why = f"this member is at revision {self.node.revision}, and has not reached {revision} in time"
                raise ApiError(504, "timeout", why, retryable=True)
            self.node.apply_now()
            if self.node.revision < revision:
                await asyncio.sleep(CATCH_UP_SECONDS)

    async def fresh(self, parameters: Mapping[str, bytes]) -> None:
        """Waits until this member may answer a read: it has all that was committed, unless a stale answer will do, and
        `min_revision`. Raises 400 and 504."""
        if stale_allowed(parameters):
            self.node.apply_now()
        else:
            await self.deadlines.wait(self.node.read())
        await self.reached(number(parameters, "min_revision", 1, MAX_REVISION))

    # -- small writes, without a task of their own (fast_path.py)
    # --------------------------------------------------------

    def takes(self, scope: Scope) -> bool:
        """May `direct` serve this request, once its body is there?"""
        raise NotImplementedError

    def begin(self, scope: Scope, headers: RequestHeaders, body: bytes, waiter: DirectAnswer) -> Command | bytes | None:
        """The command that a small write stands for, a question to the leader's memory, or None for a read. Sets the
        request's route and what its result says. Raises ApiError."""
        raise NotImplementedError

    def direct(self, scope: Scope, body: bytes, answer: AnswerWhole) -> None:
        """The same as a call, answered by a callback. Raises nothing."""
        waiter, node = DirectAnswer(self, answer), self.node
        try:
            if node.stopping:
                raise stopping()
            headers: RequestHeaders | None = scope.get(HEADERS_KEY)
            if headers is None:
                headers = scope[HEADERS_KEY] = headers_of(scope)
            waiter.headers = headers
            headers.caller = EVERYBODY  # they may have been another request's
            if len(body) > self.limits.max_body_bytes:
                raise body_too_large(self.limits.max_body_bytes)
            signs = node.access.on
            if signs:
                given = headers.get(b"authorization")
                caller = self.callers.find(given)
                if caller is None:
                    raise unauthorized(given=given is not None)
                headers.caller = caller
            command = self.begin(scope, headers, body, waiter)
            self.deadlines.watch(waiter)
            if type(command) is Command:
                if signs:
                    command = Command(command.payload, command.key, command.fingerprint, headers.caller.number)
                node.submit(command, waiter, grows=True)
            elif type(command) is bytes:
                node.ask_for(command, waiter, headers.caller.number)
            else:
                node.read_for(waiter)
        except Exception as e:
            waiter.set_exception(e)


def headers_of(scope: Scope) -> RequestHeaders:
    """Those that the applications know. Raises 400 for one that is given twice and must not be, and 415 for a body that
    is packed: nobody unpacks it here, and whoever reads the key would not learn that it is."""
    headers = RequestHeaders()
    for name, value in scope["headers"]:
        if name in _HEADERS:
            if name in headers and name in _ONCE:
                raise bad_request(f"the header {name.decode()} is given twice")
            if name == b"content-encoding" and value.lower() != b"identity":
                raise ApiError(415, "packed_body", "bodies are taken as they are: send it without Content-Encoding")
            headers[name] = value
    headers.plain = _CHANGE_A_WRITE.isdisjoint(headers)
    headers.accepts_json = b"application/json" in headers.get(b"accept", b"")
    if b"x-request-id" in headers and (given := request_id(headers[b"x-request-id"])):
        headers.id_line = _ID_LINE % given
    return headers


def decoded(body: bytes, shape: type[T], inner: Mapping[str, type[Struct]] = NOTHING) -> T:
    """A JSON body, whatever its Content-Type says; an empty one is `{}`. `inner`: the objects in its lists. Raises 400,
    and tells what is known instead of what is not."""
    check_size(body)
    try:
        found = msgspec.json.decode(body.strip() or b"{}", type=shape)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as e:
        why = str(e)
        if "unknown field" in why:
            within = re.search(r"(\w+)\[[^]]*\]`$", why)
            kind: type[Struct] = inner.get(within[1], shape) if within and not why.endswith(".txn`") else shape
            why += f"; known are {', '.join(field.encode_name for field in msgspec.structs.fields(kind))}"
        raise bad_request(f"the body: {why}") from None
    check_names(body)
    return found


def check_origin(headers: RequestHeaders) -> None:
    """A page of another site could send a JSON body with a plain form. Raises 403."""
    origin = headers.get(b"origin")
    if origin is not None and origin.partition(b"://")[2] != headers.get(b"host"):
        raise ApiError(403, "foreign_origin", "a page of another site may not call this member")


def once(payload: bytes, headers: RequestHeaders) -> tuple[str, bytes]:
    """The Idempotency-Key and the fingerprint of what it stands for; both empty without one."""
    given = headers.get(b"idempotency-key")
    if given is None:
        return "", b""
    return idempotency_key(given), blake2b(payload, digest_size=16).digest()
