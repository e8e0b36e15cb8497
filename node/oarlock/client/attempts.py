"""How one request is tried on the members until one of them responds, or the timeout expires.

This module does no I/O: it yields steps, which `threads.py` and `aio.py` perform.

* The timeout covers all attempts. An attempt gets only a part of it, so that a frozen member cannot use it up.
* All attempts of a write carry the same idempotency key, so the write is applied at most once.
* An error has the outcome `not_applied` only if none of the attempts can have been applied.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Generator
from typing import Any, NamedTuple, TypeAlias, TypeVar

import httpx

from oarlock.client.answers import (
    error_of,
    is_from_member,
    is_members_error,
    is_temporary,
    is_wrong_address,
    unreachable,
)
from oarlock.client.endpoints import Endpoints
from oarlock.errors import Error

T = TypeVar("T")

CONNECT_SECONDS = 2.0
FIRST_ATTEMPT_SECONDS = 2.0
"""How long a member may stay silent. The limit doubles after each silent attempt, so that slow requests complete."""
LONGEST_ATTEMPT_SECONDS = 300.0
FIRST_PAUSE_SECONDS = 0.05
LAST_PAUSE_SECONDS = 1.0

HEARTBEAT_SECONDS = 1
HEARTBEAT = {"oarlock-heartbeat": str(HEARTBEAT_SECONDS)}
"""Asks a member to send something at this interval while a watch is idle or a lock is not yet granted."""

_BEFORE_THE_LOG = (401, 403, 507)
"""A member returns these statuses without looking up the idempotency key, so they say nothing about other attempts."""


class Request(NamedTuple):
    method: str
    url: str
    headers: dict[str, str]
    content: bytes
    seconds: float  # for which the member may stay silent
    deadline: float = float("inf")  # for the complete response, on the monotonic clock

    @property
    def timeout(self) -> httpx.Timeout:
        return httpx.Timeout(self.seconds, connect=min(self.seconds, CONNECT_SECONDS))


class Pause(NamedTuple):
    seconds: float


Steps: TypeAlias = Generator[Request | Pause, Any, T]
"""Yields what to do next. For a Request, it is sent the httpx.Response or the httpx.HTTPError."""


class Write:
    """The identity of one write across its attempts."""

    def __init__(self) -> None:
        self.key = uuid7()
        self.created_at = time.monotonic()
        self.may_be_applied = False  # true while an attempt is in flight, so it is also correct after a cancellation


class Attempts:
    def __init__(self, endpoints: Endpoints, timeout: float) -> None:
        if not timeout > 0:
            raise ValueError(f"timeout must be a positive number of seconds, not {timeout!r}")
        self.endpoints, self.timeout = endpoints, timeout

    def send(
        self,
        method: str,
        path: str,
        content: bytes | Callable[[], bytes] = b"",
        headers: dict[str, str] | None = None,
        *,
        write: Write | None = None,
        wait: float = 0.0,
        longest: float = LONGEST_ATTEMPT_SECONDS,
        timeout: float | None = None,
    ) -> Steps[httpx.Response]:
        """Returns a member's response, which may be an error. Raises Error if no member gives a final response.

        `content` may be a function, which is called for each attempt. `wait` is how long a healthy member may hold the
        request. `longest` limits each attempt, and `timeout` replaces the client's timeout.
        """
        timeout = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + timeout + wait
        headers = {**(headers or {}), **({"idempotency-key": write.key} if write else {})}
        patience = min(FIRST_ATTEMPT_SECONDS, timeout / 3, longest / 2)
        unknown = write is not None and write.may_be_applied
        pause, errors = FIRST_PAUSE_SECONDS, dict[str, Error]()
        while True:
            for url in self.endpoints.in_order():
                sent_at = time.monotonic()
                if errors and sent_at >= deadline:
                    break
                if write:
                    write.may_be_applied = True
                body = content() if callable(content) else content
                seconds = max(0.001, min(wait + patience, deadline - sent_at))
                result = yield Request(method, url + path, headers, body, seconds, deadline)
                error = _failure(url, result)
                if error is None:
                    self.endpoints.responded(url, result.headers)
                    if write and result.status_code in _BEFORE_THE_LOG:
                        write.may_be_applied = unknown
                        raise _with_outcome(error_of(result), unknown)
                    result.extensions["sent_at"] = sent_at
                    response: httpx.Response = result
                    return response
                timed_out = isinstance(result, httpx.TimeoutException)
                self.endpoints.failed(url, timed_out=timed_out)
                patience = min(2 * patience, longest) if timed_out else patience
                errors.pop(url, None)
                errors[url] = error
                if write:
                    write.may_be_applied = unknown = unknown or error.outcome == "unknown"
            error = most_telling(list(errors.values()))
            if time.monotonic() + pause >= deadline or not is_temporary(error):
                raise _with_outcome(error, unknown)
            yield Pause(jittered(pause))
            pause = min(2 * pause, LAST_PAUSE_SECONDS)


def sent_at(response: httpx.Response) -> float:
    """Returns when the successful attempt started, on the monotonic clock."""
    moment: float = response.extensions["sent_at"]
    return moment


def _failure(url: str, result: httpx.Response | httpx.HTTPError) -> Error | None:
    """Returns the reason to try another endpoint, or None if this response is final."""
    if isinstance(result, httpx.HTTPError):
        return unreachable(url, result)
    if result.is_success and is_from_member(result):
        return None
    error = error_of(result)
    return error if is_temporary(error) or is_wrong_address(error) else None


def most_telling(errors: list[Error]) -> Error:
    """Returns the latest error, but prefers a member's own explanation to a network error or a proxy's error page."""
    if not errors:
        return Error("no endpoint is given; pass the URL of a member, or set OARLOCK_ENDPOINTS", code="no_endpoint")
    return max(reversed(errors), key=lambda error: (is_members_error(error), is_temporary(error)))


def _with_outcome(error: Error, unknown: bool) -> Error:
    error.outcome = "unknown" if unknown else "not_applied"
    return error


def jittered(seconds: float) -> float:
    return seconds * (0.5 + secrets.randbelow(1000) / 2000)


def uuid7() -> str:
    """Returns a UUID of version 7 (RFC 9562, 5.7), which contains its creation time and sorts by it."""
    number = (time.time_ns() // 1_000_000) << 80 | secrets.randbits(80)
    number = number & ~(0xF << 76) | 7 << 76
    number = number & ~(0x3 << 62) | 2 << 62
    text = f"{number:032x}"
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))
