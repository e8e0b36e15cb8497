"""Sends several calls in one request to `/v1/batch`, and gives each call its own outcome. This module does no I/O.

* A batch has only reads or only writes, and no call joins it once it exists. A read therefore never shares a response
  that may be older than the read.
* The first attempt freezes the body and the idempotency key. A write moves to a different request only if no attempt
  of the frozen request can apply it (safety rule 8, write outcomes).
* If an older member rejects a batch, it cannot tell whether an earlier attempt was applied. Before its first batch of
  writes, a client therefore sends an empty batch, to learn without risk whether the cluster accepts such batches.
* A `Batch` holds all its state, so a different task or thread can continue if its sender is interrupted.
"""

import copy
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import httpx
import msgspec

from oarlock.client.calls import JSON, Calls
from oarlock.client.cluster_identity import CLUSTER_HEADER, only_in
from oarlock.client.operations import ALONE, Call, Origin, Result
from oarlock.client.responses import error_in, error_of, foreign_response, is_temporary, with_argument_names
from oarlock.client.retries import (
    BEFORE_THE_LOG,
    FIRST_PAUSE_SECONDS,
    LAST_ATTEMPT_SECONDS,
    LAST_PAUSE_SECONDS,
    PauseStep,
    Steps,
    WriteIdentity,
    is_undecided,
    jittered,
)
from oarlock.errors import Error

PATH = "/v1/batch"
MAX_BYTES = 256 * 1024
RECHECK_SECONDS = 30.0  # how long a client sends single requests after the cluster has rejected a batch


class _Response(msgspec.Struct, gc=False):
    results: list[Result | None]
    revision: int


_decode = msgspec.json.Decoder(_Response).decode


class BatchSupport:
    """What a client knows about its cluster's support for batches. Threads share this object without a mutex."""

    def __init__(self) -> None:
        self.max_bytes = MAX_BYTES  # This shrinks if a member or a proxy rejects a batch as too large.
        self.accepts_writes = False
        self._rechecked_at = [float("-inf")] * 2  # for reads and for writes

    def can_merge(self, call: Call[Any], now: float) -> bool:
        return bool(call.operation) and now >= self._rechecked_at[call.is_write]

    def rejected(self, *, is_write: bool) -> None:
        self._rechecked_at[is_write] = time.monotonic() + RECHECK_SECONDS
        self.accepts_writes &= not is_write


class _Request(NamedTuple):
    calls: Sequence[Call[Any]]
    body: bytes
    write: WriteIdentity | None
    cluster: str

    def can_be_replaced(self) -> bool:
        """Returns False if a proxy may have repeated the request, and hidden the first attempt (`retries.py`)."""
        return self.write is None or not self.write.may_have_hidden_attempt


class Batch:
    """Calls that share one timeout, which starts now. Perform `send` for as long as `has_callers` is true."""

    def __init__(self, client: Calls, support: BatchSupport, calls: Sequence[Call[Any]]) -> None:
        self.calls, self._client, self._support = calls, client, support
        self._is_write = calls[0].is_write
        self._deadline = time.monotonic() + client.timeout
        self._shortest_seconds = min(LAST_ATTEMPT_SECONDS, client.timeout / 4)
        self._request: _Request | None = None  # the frozen request, until its response has been distributed
        self._pause_seconds = 0.0
        self.failure = ""  # the message of the temporary error that has ended the batch

    def has_callers(self) -> bool:
        return not all(call.waiter.done() for call in self.calls)

    def send(self) -> Steps[None]:
        """Sends one request with its retries. The calls that need a further request keep waiting."""
        try:
            if self._request is None:
                yield from self._prepare()
            if self._request is not None:
                yield from self._send(self._request)
        except Error as error:
            self._request_failed(error)
        self._request = None

    def fail(self, error: Exception) -> None:
        """Ends all remaining calls, each with a copy of `error`."""
        self._fail(self.calls, error)

    def _prepare(self) -> Steps[None]:
        """Freezes the next request, unless the calls have to be sent alone."""
        if self._pause_seconds:
            yield PauseStep(jittered(self._pause_seconds))
        if not self._support.can_merge(self.calls[0], time.monotonic()):
            return self._send_alone(self.calls)
        if self._is_write and not self._support.accepts_writes:
            response = yield from self._post(b'{"writes":[]}', None, "")
            if response.status_code == 401:
                raise error_of(response)
            if not response.is_success:
                return self._rejected()
            self._support.accepts_writes = True
        own_cluster = self._client.endpoints.cluster.id
        self._send_alone([call for call in self.calls if call.cluster and call.cluster != own_cluster])
        calls, room, cluster = list[Call[Any]](), self._support.max_bytes, ""
        for call in self.calls:
            if not call.waiter.done():
                room -= len(call.operation)
                if room < 0 and calls:
                    break
                calls.append(call)
                cluster = cluster or call.cluster
        if calls:
            operations = b",".join([call.operation for call in calls])
            body = b'{"%s":[%s]}' % (b"writes" if self._is_write else b"reads", operations)
            self._request = _Request(calls, body, WriteIdentity() if self._is_write else None, cluster)
        return None

    def _post(self, body: bytes, write: WriteIdentity | None, cluster: str) -> Steps[httpx.Response]:
        headers, timeout = JSON | only_in(cluster), self._seconds_left()
        return self._client.send("POST", PATH, body, headers, write=write, timeout=timeout, is_final=_rejects_batches)

    def _seconds_left(self) -> float:
        """A request always gets a moment, because a deadline that interrupts a write makes its outcome unknown."""
        return max(self._deadline - time.monotonic(), self._shortest_seconds)

    def _send(self, request: _Request) -> Steps[None]:
        response = yield from self._post(request.body, request.write, request.cluster)
        may_be_applied = request.write is not None and is_undecided(response)
        if response.is_success:
            self._distribute(request, response, may_be_applied=may_be_applied)
        elif may_be_applied:
            raise _unconfirmed(error_of(response))
        elif response.status_code == 401:
            raise error_of(response)
        elif response.status_code == 413 and len(request.calls) > 1:
            self._support.max_bytes = min(self._support.max_bytes, len(request.body) // 2)
        elif response.status_code == 413:
            self._send_alone(request.calls)
        elif (error := error_of(response)).outcome == "not_applied" and request.can_be_replaced():
            self._rejected()
        else:
            raise _unconfirmed(error)

    def _request_failed(self, error: Error) -> None:
        writes = self._request.calls if self._request is not None and self._is_write else ()
        if error.code == "cluster_changed" and error.outcome == "not_applied":  # This concerns only some of the calls.
            self._send_alone(self.calls)
        elif is_temporary(error) or error.status == 401:
            self.failure = error.message if is_temporary(error) else ""
            self._fail(writes, error)
            error.outcome = "not_applied"
            self.fail(error)
        elif writes:
            self._fail(writes, error)
        else:
            self._rejected()

    def _rejected(self) -> None:
        """An old member or a proxy may still accept single requests. Otherwise, they get their own errors."""
        self._support.rejected(is_write=self._is_write)
        self._send_alone(self.calls)

    def _distribute(self, request: _Request, response: httpx.Response, *, may_be_applied: bool) -> None:
        try:
            body = _decode(response.content)
        except msgspec.DecodeError:
            raise foreign_response(response) from None
        if len(body.results) != len(request.calls):
            raise foreign_response(response)
        pause_seconds = min(max(2 * self._pause_seconds, FIRST_PAUSE_SECONDS), LAST_PAUSE_SECONDS)
        can_retry = request.can_be_replaced() and self._seconds_left() > pause_seconds + self._shortest_seconds
        origin, self._pause_seconds = Origin(body.revision, response.headers.get(CLUSTER_HEADER, "")), 0.0
        for call, result in zip(request.calls, body.results, strict=True):
            if call.waiter.done():
                continue
            if result is None or not (result.error or result.omitted):
                call.waiter.set_result(call.convert(call.key, result, origin))
            elif result.error is None:
                if result.omitted != "response_full":
                    self._send_alone([call])
            elif not self._is_write:
                self._read_failed(call, error_in(result.error, result.error["status"]))
            else:
                error = with_argument_names(error_in(result.error, result.error["status"]))
                if may_be_applied and (error.status in BEFORE_THE_LOG or is_temporary(error)):
                    call.waiter.set_exception(_unconfirmed(error))
                elif can_retry and is_temporary(error) and error.outcome == "not_applied":
                    self._pause_seconds = pause_seconds
                else:
                    call.waiter.set_exception(error)

    def _read_failed(self, call: Call[Any], error: Error) -> None:
        """A request of its own can try the other members, and can wait for a future revision."""
        if is_temporary(error) or error.code == "future_revision":
            self._send_alone([call])
        else:
            call.waiter.set_exception(error)

    def _send_alone(self, calls: Sequence[Call[Any]]) -> None:
        for call in calls:
            if not call.waiter.done():
                call.seconds_left = self._seconds_left()
                call.waiter.set_result(ALONE)

    def _fail(self, calls: Sequence[Call[Any]], error: Exception) -> None:
        for call in calls:
            if not call.waiter.done():
                call.waiter.set_exception(_copy(error))


def _rejects_batches(error: Error) -> bool:
    """Returns True for the errors after which smaller or single requests are better than a retry."""
    return error.code == "version_not_in_force" or error.status == 413


def _copy(error: Exception) -> Exception:
    """Gives each caller its own exception, because raising an exception changes it."""
    try:
        return copy.copy(error).with_traceback(None if isinstance(error, Error) else error.__traceback__)
    except TypeError:  # The class of an unexpected exception may not support copying.
        return error


def _unconfirmed(error: Error) -> Error:
    """Marks a rejection that does not reveal whether an earlier attempt was applied."""
    error.outcome = "unknown"
    return error


class Outcome:
    """A `Waiter` that only stores the outcome."""

    __slots__ = ("error", "is_done", "result")

    def __init__(self) -> None:
        self.is_done = False
        self.result: Any = None
        self.error: BaseException | None = None

    def done(self) -> bool:
        return self.is_done

    def set_result(self, result: Any, /) -> None:
        self.result, self.is_done = result, True

    def set_exception(self, error: BaseException, /) -> None:
        self.error, self.is_done = error, True
