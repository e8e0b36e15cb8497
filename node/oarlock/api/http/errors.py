"""Turns errors into RFC 9457 problem details, which have the same form on every port.

`to_problem` is the only place where an error of the service or the runtime becomes an HTTP response. The status of that
response comes from the table in `oarlock.cluster.error_codes`.

* The outcome `not_applied` guarantees that the write will never take effect. See safety rule 8 (write outcomes).
* `detail` tells the user what to do. It never repeats the client's input unescaped or at full length.
"""

import math
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

import msgspec

from oarlock.api.http.json_values import text_fields
from oarlock.base.event_logging import log
from oarlock.cluster.error_codes import http_status
from oarlock.runtime.errors import RequestError
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.service import errors as service
from oarlock.service.deadlines import DeadlineExceeded

Headers = list[tuple[bytes, bytes]]

CONTENT_TYPE: Final = (b"content-type", b"application/problem+json")
CHALLENGE: Final = (b"www-authenticate", b'Bearer realm="oarlock"')


class ApiError(Exception):
    """An error response. `extra` adds fields to its body. `revision` is the revision of the store, or 0 if the error
    did not involve the store.

    Pass `status` only if the error code is not in the table in `oarlock.cluster.error_codes`. An example is a code that
    a user's state machine defines.
    """

    def __init__(
        self,
        code: str,
        detail: str,
        *,
        status: int = 0,
        retryable: bool = False,
        outcome: str = "not_applied",
        extra: Mapping[str, Any] | None = None,
        headers: Headers | None = None,
        revision: int = 0,
    ) -> None:
        super().__init__(detail)
        self.status = status or http_status(code)
        self.code = code
        self.detail = detail
        self.retryable = retryable
        self.outcome = outcome
        self.extra = extra or {}
        self.headers = headers or []
        self.revision = revision


class BodyRejected(ApiError):
    """An error that leaves the rest of the request body unread. The connection therefore closes after the response. See
    `asgi.reject_body`."""

    def __init__(self, code: str, detail: str, *, retryable: bool = False, wait: bool = False) -> None:
        headers = [(b"connection", b"close"), *([(b"retry-after", b"1")] if wait else [])]
        super().__init__(code, detail, retryable=retryable, headers=headers)


def bad_request(detail: str, code: str = "invalid_argument") -> ApiError:
    return ApiError(code, detail)


def too_large(detail: str) -> BodyRejected:
    return BodyRejected("request_too_large", detail)


def to_problem(error: Exception, *, writes: bool = False, is_proposed: bool = True, has_key: bool = False) -> ApiError:
    """Converts an exception to an ApiError, and logs the exception if it is unexpected.

    Set `writes` if the failed request was a write. Unexpected exceptions and timeouts then have the outcome `unknown`,
    because the write may still take effect. So does a lack of resources, unless `is_proposed` is False. Such a write
    is retryable only if it has an idempotency key (`has_key`).
    """
    if isinstance(error, ApiError):
        return error
    if isinstance(error, RequestError):
        return _from_request_error(error)
    if isinstance(error, DeadlineExceeded):
        return _timeout(error.seconds, writes=writes)
    if (lack := lack_of_resources(error)) is not None:
        problem = _from_request_error(lack)
        return after_effect(problem, repeatable=has_key) if writes and is_proposed else problem
    log.error("request_failed", exc_info=error)
    detail = "the member failed unexpectedly; see its log for the cause"
    return ApiError("internal", detail, outcome="unknown" if writes else "not_applied")


def _from_request_error(error: RequestError) -> ApiError:
    headers: Headers = [CHALLENGE] if error.code == "unauthenticated" else []
    if error.retry_after_seconds > 0:
        headers.append((b"retry-after", b"%d" % max(1, math.ceil(error.retry_after_seconds))))
    return ApiError(
        error.code,
        error.message,
        status=http_status(error.code, error.variant),
        retryable=error.retryable,
        outcome=error.outcome,
        extra=_fields(error),
        headers=headers,
        revision=error.revision if isinstance(error, service.ServiceError) else 0,
    )


def _fields(error: RequestError) -> dict[str, Any]:
    match error:
        case service.PreconditionFailed():
            return {"current_mod_revision": error.current_revision}
        case service.RevisionCompacted():
            return {"compact_revision": error.compact_revision}
        case service.RevisionInFuture():
            return {"current_revision": error.current_revision}
        case service.IdempotencyKeyExpired() if error.age_seconds:
            return {"key_age_seconds": error.age_seconds}
        case service.WatcherTooSlow():
            return {"from": error.resume_from}
    return {"leader": error.leader} if error.leader or error.code == "not_leader" else {}


def lock_held(error: service.LockHeld, field: str) -> ApiError:
    """Returns the error for a held lock, with the holder's fencing token and value. `field` is the JSON name of the
    holder's value: `owner` for a lock, and `value` for an election."""
    problem = to_problem(error)
    if error.holder is not None:
        text, encoded = text_fields(error.holder.value)
        value = {field: text} if encoded is msgspec.UNSET else {f"{field}_b64": encoded}
        problem.extra = {**value, "token": error.holder.token}
    return problem


def _timeout(seconds: float, *, writes: bool) -> ApiError:
    if writes:
        detail = (
            f"the cluster did not respond within {seconds:g} s; the write may have been applied or may still be"
            " applied, so read the data before you repeat the write"
        )
        return ApiError("timeout", detail, outcome="unknown")
    detail = f"the read was not confirmed by a majority within {seconds:g} s; try again"
    return ApiError("timeout", detail, retryable=True)


def after_effect(error: ApiError, *, repeatable: bool) -> ApiError:
    """Changes the outcome of an error to `unknown`, because its request may already have taken effect.

    `repeatable` is True if a retry cannot apply the request twice.
    """
    if error.outcome == "not_applied":
        error.outcome = "unknown"
        error.retryable = error.retryable and repeatable
        error.detail = f"the request may have taken effect before this error occurred: {error.detail}"
    return error


def title_of(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:
        return "Error"


def problem_body(error: ApiError) -> bytes:
    """Encodes an error as RFC 9457 problem details. `wire.problem.Problem` describes the fields."""
    return msgspec.json.encode(
        {
            "type": "about:blank",
            "title": title_of(error.status),
            "status": error.status,
            "detail": error.detail,
            "code": error.code,
            "retryable": error.retryable,
            "outcome": error.outcome,
            **error.extra,
        }
    )
