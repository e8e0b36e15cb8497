"""Keeps the client from repeating a slow query on other members. This module does no I/O.

The client normally starts another attempt when a member stays silent. For a query, it first sends that member a cheap
request. If the member responds and has a leader, it is working on the query, so the client continues to wait.
"""

from __future__ import annotations

import time
from typing import TypeVar

import httpx

from oarlock.client.retries import AttemptResult, AttemptStep, PauseStep, Steps

T = TypeVar("T")

PROBE_PATH = "/v1/permissions"
QUICK_SECONDS = 0.1


def wait_while_responsive(steps: Steps[T], path: str) -> Steps[T]:
    """Performs `steps`, whose attempts are POST requests for `path`, and extends the wait for each attempt."""
    try:
        step = next(steps)
        while True:
            reply = (yield from _attempt(step, path)) if isinstance(step, AttemptStep) else (yield step)
            step = steps.send(None if reply is None or _is_probe(reply) else reply)
    except StopIteration as end:
        result: T = end.value
        return result


def _attempt(attempt: AttemptStep, path: str) -> Steps[AttemptResult | None]:
    reply = yield attempt
    url = attempt.url.removesuffix(path) + PROBE_PATH
    while (reply is None or _is_probe(reply)) and (seconds := _next_wait(attempt)) > 0:
        reply = yield AttemptStep("GET", url, {}, b"", seconds / 2, attempt.deadline, attempt.call)
        if reply is None or not _is_probe(reply) or not _has_leader(reply):
            break
        reply = yield PauseStep(_next_wait(attempt), attempt.call)
    return reply


def _next_wait(attempt: AttemptStep) -> float:
    return max(0.0, min(attempt.seconds, attempt.deadline - time.monotonic()))


def _is_probe(reply: AttemptResult) -> bool:
    return reply.request.method == "GET"


def _has_leader(reply: AttemptResult) -> bool:
    response = reply.result
    return isinstance(response, httpx.Response) and response.is_success and bool(response.headers.get("oarlock-leader"))
