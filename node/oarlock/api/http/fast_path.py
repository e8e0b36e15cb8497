"""Implements the fast path, which serves small writes, keepalives and single-key reads without an asyncio task.

The fast path halves the overhead of a request. All other requests take the ASGI path, which creates a task for each
request.

    request parsed --> operation started --> [disks, quorum, state machine] --> callback writes the response

A task that awaits a future wakes up one event loop iteration after the result is ready. The fast path avoids that
delay: it gives the service layer a callback object instead of a future. That object, a `FastRequest`, writes the
response as soon as it gets the result. `FastRequest` is called from the HTTP parser or the Raft driver, so it must not
raise any exception. It responds exactly once.
"""

from collections.abc import Callable
from time import perf_counter
from typing import Any, Protocol

from oarlock.api.counters import OTHER
from oarlock.api.http.asgi import NO_STORE, Scope, WriteResponse
from oarlock.api.http.errors import CONTENT_TYPE, problem_body, to_problem
from oarlock.api.http.header_bytes import HeaderBytes, encode_headers
from oarlock.api.http.recording import RequestRecorder
from oarlock.api.http.request_headers import NO_HEADERS, RequestHeaders
from oarlock.base.event_logging import log
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.sharing.usage import LARGE_BYTES, RequestUsage
from oarlock.service.deadlines import DeadlineExceeded, Deadlines
from oarlock.service.types import Prepared

MAX_BODY_BYTES = 16 << 10
"""Bodies above this size take the ASGI path, because uvicorn buffers only 64 KiB of a body until the application reads
it."""

type Response = tuple[int, HeaderBytes, bytes, int]
"""The status, the headers, the body, and the revision to report in the response (0 if there is none)."""

type PreparedCall = tuple[Prepared[Any], Callable[[Any], Response]]
"""An operation of the service layer, and the function that encodes its result. The fast path and the ASGI path both use
this pair to serve a request."""


class FastPathOwner(Protocol):
    """The interface that a FastRequest requires from its application."""

    deadlines: Deadlines
    recorder: RequestRecorder

    def common_lines(self, request_headers: RequestHeaders, revision: int) -> HeaderBytes: ...


def is_small(scope: Scope) -> bool:
    """Returns True if the request has a Content-Length of at most MAX_BODY_BYTES, so that its whole body can be
    buffered."""
    length = b""
    for name, value in scope["headers"]:
        if name == b"content-length":
            length = value
    return length.isdigit() and len(length) < 9 and int(length) <= MAX_BODY_BYTES


def has_no_body(scope: Scope) -> bool:
    framing_headers = [value for name, value in scope["headers"] if name in (b"content-length", b"transfer-encoding")]
    return not framing_headers or framing_headers == [b"0"]


class FastRequest:
    """A fast-path request whose result is pending. It implements `service.consensus.Callback`."""

    __slots__ = (
        "_app",
        "_done",
        "_started_at",
        "_write_response",
        "encode",
        "finish",
        "headers",
        "route",
        "usage",
        "writes",
    )

    finish: Callable[[Any], Any]  # `finish` and `encode` are set before the operation starts.
    encode: Callable[[Any], Response]

    def __init__(self, app: FastPathOwner, write_response: WriteResponse, usage: RequestUsage) -> None:
        self._app, self._write_response, self.usage = app, write_response, usage
        self._started_at = perf_counter()
        self._done = False
        self.headers = NO_HEADERS
        self.route = OTHER
        self.writes = True

    def done(self) -> bool:
        return self._done

    def set_result(self, result: Any) -> None:
        try:
            status, lines, body, revision = self.encode(self.finish(result))
            if (size := len(body)) > LARGE_BYTES and not self.writes:
                self.usage.check_response(size)
            self.usage.response_bytes = size
        except ColdRead as cold:
            cold.retry_for(self, result)
        except Exception as error:
            self.set_exception(error)
        else:
            self._respond(status, lines + self._app.common_lines(self.headers, revision), body)

    def set_exception(self, error: Exception) -> None:
        has_key = b"idempotency-key" in self.headers
        problem = to_problem(error, writes=self.writes, is_proposed=self.usage.is_proposed, has_key=has_key)
        lines = self._app.common_lines(self.headers, problem.revision)
        lines += encode_headers([CONTENT_TYPE, NO_STORE, *problem.headers])
        self._respond(problem.status, lines, problem_body(problem))

    def cancel(self, msg: object = None) -> None:
        """Responds with a timeout error. This method is called when the deadline has passed."""
        self.set_exception(DeadlineExceeded(self._app.deadlines.seconds))

    def _respond(self, status: int, lines: HeaderBytes, body: bytes) -> None:
        if self._done:
            return  # The client would read a second response as the response to its next request.
        self._done = True
        self._app.deadlines.forget(self)
        try:
            if not self._write_response(status, lines, body, False):
                log.error("answer_not_written")
            self._app.recorder.finish(self.usage, self.route, status, self._started_at)
        except Exception:
            log.exception("answer_not_written")
