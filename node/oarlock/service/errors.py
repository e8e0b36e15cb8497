"""The errors of the service, and the error that each status of a command stands for.

An error has a stable `code` and an `outcome` (rule 8, truthful outcomes). The subclasses add typed details. Each
protocol maps these to its own responses.
"""

from __future__ import annotations

from typing import Final

from oarlock import kv
from oarlock.machine import Result, Status
from oarlock.runtime.errors import Outcome, RequestError
from oarlock.service.types import Contender

PERMISSIONS_CHANGED: Final = "the token's permissions changed while the request was in progress: try again"
UNKNOWN_TOKEN: Final = "this token is not known: it is misspelt, has expired, or was revoked"


class ServiceError(RequestError):
    """`revision` is the store's revision when it rejected the request, or 0 if the request never reached the store."""

    def __init__(
        self,
        code: str,
        message: str,
        *,
        outcome: Outcome = "not_applied",
        retryable: bool = False,
        retry_after_seconds: float = 0.0,
        revision: int = 0,
    ) -> None:
        super().__init__(code, message, outcome=outcome, retryable=retryable, retry_after_seconds=retry_after_seconds)
        self.revision = revision


class PreconditionFailed(ServiceError):
    """`current_revision` is the key's revision, or 0 if the key does not exist."""

    def __init__(self, current_revision: int, revision: int) -> None:
        found = f"the key is at revision {current_revision}" if current_revision else "there is no such key"
        super().__init__("precondition_failed", f"the condition does not hold: {found}", revision=revision)
        self.current_revision = current_revision


class RevisionCompacted(ServiceError):
    """`compact_revision` is the oldest revision that can be read."""

    def __init__(self, message: str, compact_revision: int) -> None:
        super().__init__("compacted", message)
        self.compact_revision = compact_revision


class RevisionInFuture(ServiceError):
    def __init__(self, message: str, current_revision: int) -> None:
        super().__init__("future_revision", message)
        self.current_revision = current_revision


class IdempotencyKeyExpired(ServiceError):
    """`age_seconds` is the key's age by the leader's clock. It is 0 if the leader runs an earlier version."""

    def __init__(self, age_seconds: int) -> None:
        hours, minutes = divmod(age_seconds // 60, 60)
        days, hours = divmod(hours, 24)
        parts = [f"{number} {unit}" for number, unit in ((days, "d"), (hours, "h"), (minutes, "min")) if number]
        age = " ".join(parts) or "more than 5 min"
        message = (
            f"this Idempotency-Key was made {age} ago by the leader's clock, and keys are remembered for 5 min: whether"
            " its write was applied is not known, so read before you write again. If the key is new, a clock is wrong:"
            f" that of the client which made it is {age} behind the leader's"
        )
        super().__init__("idempotency_expired", message, outcome="unknown")
        self.age_seconds = age_seconds


class LockHeld(ServiceError):
    """`holder` is None if the lock was released in the meantime."""

    def __init__(self, holder: Contender | None) -> None:
        message = "another client holds the lock: wait with wait_seconds, or try again later"
        super().__init__("held", message, retryable=True)
        self.holder = holder


class WatcherTooSlow(ServiceError):
    def __init__(self, seconds: float, resume_from: int) -> None:
        message = f"nothing of this watch was read for {seconds:g} s: watch again, from revision {resume_from}"
        super().__init__("too_slow", message, retryable=True)
        self.resume_from = resume_from


def invalid_argument(message: str, code: str = "invalid_argument") -> ServiceError:
    return ServiceError(code, message)


def revision_error(error: kv.RevisionUnavailable) -> ServiceError:
    if isinstance(error, kv.Compacted):
        return RevisionCompacted(str(error), error.floor)
    return RevisionInFuture(str(error), error.current if isinstance(error, kv.FutureRevision) else 0)


RETRY_AFTER_SECONDS: Final = 5.0

STATUS_ERRORS: Final[dict[int, tuple[str, bool, str]]] = {
    Status.NOT_FOUND: ("key_not_found", False, "there is no such key"),
    Status.KEY_REUSED: (
        "idempotency_key_reused",
        False,
        "this Idempotency-Key was used for another request: use a new key for a new request",
    ),
    Status.KEYS_FULL: (
        "idempotency_full",
        True,
        "too many idempotency keys are remembered: try again in some seconds, or write without a key",
    ),
    Status.LEASE_NOT_FOUND: ("lease_not_found", False, "there is no such lease: it has expired, or never existed"),
    Status.LEASE_EXISTS: ("lease_exists", True, "the randomly generated lease ID is in use: try again"),
    Status.TOO_MANY_LEASES: ("too_many_leases", True, "there are 100,000 leases: revoke some, or let them expire"),
    Status.STALE_FENCE: ("stale_fence", False, "this token does not hold the lock: stop the work that it protects"),
    Status.UNAUTHORIZED: ("unauthenticated", False, "this token is not known: it has expired, or was revoked"),
    Status.REPLACED: ("rights_changed", True, PERMISSIONS_CHANGED),
    Status.FORBIDDEN: ("forbidden", False, "this token may not do that: the lease belongs to others"),
    Status.TOKEN_EXISTS: ("token_exists", False, "there is a token of that name: revoke it, or take another name"),
    Status.TOO_MANY_TOKENS: ("too_many_tokens", False, "there are 10,000 tokens: revoke some"),
    Status.INVALID: ("invalid_argument", False, "the store does not accept this command"),
}
"""The code, whether a retry can succeed, and the message."""

_QUOTAS: Final = frozenset({Status.KEYS_FULL, Status.TOO_MANY_LEASES, Status.TOO_MANY_TOKENS})


def error_for(result: Result) -> ServiceError:
    """Returns the error for a command's result that is not one of the successes that the caller expects."""
    if result.status == Status.PRECONDITION:
        return PreconditionFailed(kv.result_number(result.body), result.revision)
    if result.status == Status.KEY_EXPIRED:
        return IdempotencyKeyExpired(kv.result_number(result.body) // 1000)
    if result.status not in STATUS_ERRORS:
        message = f"the store returned a status that this member does not know ({result.status}): upgrade it"
        return ServiceError("unknown_status", message, outcome="unknown")
    code, retryable, message = STATUS_ERRORS[result.status]
    wait = RETRY_AFTER_SECONDS if result.status in _QUOTAS else 0.0
    return ServiceError(code, message, retryable=retryable, retry_after_seconds=wait, revision=result.revision)


def check_ok(result: Result) -> Result:
    if result.status != Status.OK:
        raise error_for(result)
    return result
