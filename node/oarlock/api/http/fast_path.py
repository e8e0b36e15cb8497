"""A small write, or the read of a key, without a task of its own: the overhead of a request, halved.

    head and body parsed --> command proposed --> [disks, quorum, machine] --> result: the answer is written at once

The driver hands a result to whoever waits. Here that is not a future, which would wake a task a turn later, but an
object that writes the answer. Three rules: nothing that goes wrong here leaves this module, since the parser or the
driver stands below; every request gets one answer; what is said is what the application says.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter
from typing import Any, Protocol, TypeAlias

from oarlock.api.http.asgi import NO_STORE, Scope
from oarlock.api.http.auth import RequestHeaders
from oarlock.api.http.counters import OTHER
from oarlock.api.http.deadlines import Deadlines
from oarlock.api.http.errors import CONTENT_TYPE, ApiError, body_of, from_refused, timed_out
from oarlock.api.http.header_bytes import Lines, lines_of
from oarlock.api.http.response_writer import AnswerWhole
from oarlock.logs import log
from oarlock.machine import Result
from oarlock.runtime.errors import Refused

MAX_BODY_BYTES = 16 << 10
"""Larger bodies go the usual way: uvicorn reads no more than 64 KiB of a body until somebody takes them."""

NO_HEADERS = RequestHeaders()


Answer: TypeAlias = tuple[int, Lines, bytes, int]
"""Status, headers, body, and the revision of the state that it tells of, or 0."""


class Says(Protocol):
    """What is asked of the application."""

    deadlines: Deadlines
    count: Callable[[str, int, float], None]  # route, status, seconds

    def common_lines(self, request_headers: RequestHeaders, revision: int) -> Lines: ...


def is_small(scope: Scope) -> bool:
    """Does the head announce a body that may be kept in memory until it is whole?"""
    length = b""
    for name, value in scope["headers"]:
        if name == b"content-length":
            length = value
    return length.isdigit() and len(length) < 9 and int(length) <= MAX_BODY_BYTES


def has_no_body(scope: Scope) -> bool:
    told = [value for name, value in scope["headers"] if name in (b"content-length", b"transfer-encoding")]
    return not told or told == [b"0"]


def _nothing(result: Any) -> Answer:
    raise AssertionError("what was refused has no result")


class DirectAnswer:
    """A request that waits for its result. To the driver and to the deadlines it is what a future would be."""

    __slots__ = ("_answer", "_app", "_done", "_since", "headers", "route", "says", "writes")

    def __init__(self, app: Says, answer: AnswerWhole) -> None:
        self._app, self._answer = app, answer
        self._since = perf_counter()
        self._done = False
        self.headers = NO_HEADERS
        self.route = OTHER
        self.writes = True
        self.says: Callable[[Any], Answer] = _nothing  # of a write's result, or of the index at which a read may begin

    def done(self) -> bool:
        return self._done

    def set_result(self, result: Result | int) -> None:
        try:
            status, lines, body, revision = self.says(result)
        except Exception as e:
            self.set_exception(e)
        else:
            self._write(status, lines + self._app.common_lines(self.headers, revision), body)

    def set_exception(self, error: Exception) -> None:
        if isinstance(error, Refused):
            error = from_refused(error)
        elif not isinstance(error, ApiError):
            log.error("request_failed", exc_info=error)
            why = "the member failed at this request; its log says why"
            error = ApiError(500, "internal", why, outcome="unknown" if self.writes else "not_applied")
        lines = self._app.common_lines(self.headers, error.revision)
        self._write(error.status, lines + lines_of([CONTENT_TYPE, NO_STORE, *error.headers]), body_of(error))

    def cancel(self, msg: object = None) -> None:
        """Its time is over."""
        self.set_exception(timed_out(write=self.writes, seconds=self._app.deadlines.seconds))

    def _write(self, status: int, lines: Lines, body: bytes) -> None:
        if self._done:
            return  # what is written now would be the answer to the next request of the connection
        self._done = True
        self._app.deadlines.forget(self)
        try:
            if not self._answer(status, lines, body, False):
                log.error("answer_not_written")
            self._app.count(self.route, status, perf_counter() - self._since)
        except Exception:
            log.exception("answer_not_written")
