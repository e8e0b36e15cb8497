"""Defines the errors of the service, and maps the status of a failed command to an error.

An error has a stable `code` and an `outcome` (safety rule 8, write outcomes). The subclasses add typed details. Each
protocol maps these errors to its own responses.
"""

from typing import Final

from oarlock import kv
from oarlock.cluster.remedies import IDEMPOTENCY_FULL
from oarlock.machine import Result, Status
from oarlock.runtime.errors import Outcome, RequestError
from oarlock.service.types import Contender

PERMISSIONS_CHANGED: Final = "the token's permissions changed while the request was in progress; retry the request"
UNKNOWN_TOKEN: Final = (
    "the token is not valid; it may be mistyped, expired or revoked, or it may have been issued before a restore; "
    "an administrator can issue a new one with `oarlock token create`"
)


class ServiceError(RequestError):
    """An error of the service.

    `revision` is the store's revision when the store rejected the request, or 0 if the request never reached the store.
    """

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
    """A write's condition was not met. `current_revision` is the key's revision, or 0 if the key does not exist."""

    def __init__(self, current_revision: int, revision: int) -> None:
        key_state = f"the key is at revision {current_revision}" if current_revision else "the key does not exist"
        super().__init__("precondition_failed", f"the precondition failed because {key_state}", revision=revision)
        self.current_revision = current_revision


class RevisionCompacted(ServiceError):
    """The requested revision has been compacted. `compact_revision` is the oldest revision that can be read."""

    def __init__(self, message: str, compact_revision: int) -> None:
        super().__init__("compacted", message)
        self.compact_revision = compact_revision


class CompactedDuringRead(RevisionCompacted):
    """A compaction has overtaken a read that outlasted its pin. The client may not have named any revision."""


class WatchCompacted(RevisionCompacted):
    """A watch needs history that has been compacted.

    `first_revision` is the oldest revision at which a new watch can start. A watch that also asks for each key's
    previous value may have to start later. The previous value is older than the event, so it may already be compacted
    while the event still exists.
    """

    def __init__(self, revision: int, compact_revision: int, first_revision: int, cause: str = "") -> None:
        cause = cause or f"the changes of revision {revision} have been compacted"
        message = f"{cause}; read the watched keys again, and start a new watch after the revision of that read"
        super().__init__(message, compact_revision)
        self.first_revision = first_revision


class RevisionInFuture(ServiceError):
    def __init__(self, message: str, current_revision: int) -> None:
        super().__init__("future_revision", message)
        self.current_revision = current_revision


class IdempotencyKeyExpired(ServiceError):
    """The request's idempotency key is so old that the cluster cannot tell whether it has already applied the request.

    `age_seconds` is the key's age by the leader's clock.
    """

    def __init__(self, age_seconds: int) -> None:
        hours, minutes = divmod(age_seconds // 60, 60)
        days, hours = divmod(hours, 24)
        parts = [f"{number} {unit}" for number, unit in ((days, "d"), (hours, "h"), (minutes, "min")) if number]
        age = " ".join(parts) or "more than 5 min"
        message = (
            f"this Idempotency-Key was created {age} ago according to the leader's clock, and keys are kept for only"
            " 5 min. The write may already have been applied, so read the current state before you write again. If the"
            f" key is new, check the clocks: the client's clock is {age} behind the leader's"
        )
        super().__init__("idempotency_expired", message, outcome="unknown")
        self.age_seconds = age_seconds


class LockHeld(ServiceError):
    """Another client held the lock. `holder` is None if that client has released the lock since the attempt failed.

    `is_stored` means that every repeat with the request's idempotency key gets this result.
    """

    def __init__(self, holder: Contender | None, *, has_key: bool = False, is_stored: bool = False) -> None:
        message = "another client holds the lock; set wait_seconds to wait for it, or retry later"
        if is_outdated := is_stored and holder is None:
            message = "this is the stored result for this Idempotency-Key, and the lock has been released since then"
        if has_key:
            message += "; a new attempt needs a new Idempotency-Key"
        super().__init__("held", message, retryable=not is_outdated)
        self.holder = holder


class WatcherTooSlow(ServiceError):
    def __init__(self, seconds: float, resume_from: int) -> None:
        message = (
            f"the watch was closed because the client read nothing for {seconds:g} s; "
            f"start a new watch from revision {resume_from}"
        )
        super().__init__("too_slow", message, retryable=True)
        self.resume_from = resume_from


class ResultTooLarge(ServiceError):
    """The result of a read exceeds a limit on memory or size. The message names the limit."""

    def __init__(self, message: str) -> None:
        super().__init__("overloaded", message)


def invalid_argument(message: str, code: str = "invalid_argument") -> ServiceError:
    return ServiceError(code, message)


def revision_error(error: kv.RevisionUnavailable) -> ServiceError:
    if isinstance(error, kv.Compacted):
        return RevisionCompacted(str(error), error.floor)
    return RevisionInFuture(str(error), error.current if isinstance(error, kv.FutureRevision) else 0)


RETRY_AFTER_SECONDS: Final = 5.0

STATUS_ERRORS: Final[dict[int, tuple[str, bool, str]]] = {
    Status.NOT_FOUND: ("key_not_found", False, "the key does not exist"),
    Status.KEY_REUSED: (
        "idempotency_key_reused",
        False,
        "this Idempotency-Key was already used for a different request; use a new key for each new request",
    ),
    Status.KEYS_FULL: ("idempotency_full", True, IDEMPOTENCY_FULL),
    Status.LEASE_NOT_FOUND: (
        "lease_not_found",
        False,
        "the lease does not exist; it may have expired or been revoked",
    ),
    Status.LEASE_EXISTS: ("lease_exists", True, "the randomly generated lease ID is already in use; retry the request"),
    Status.TOO_MANY_LEASES: (
        "too_many_leases",
        True,
        "the limit of 100,000 leases has been reached; revoke some leases, or wait for them to expire",
    ),
    Status.TOO_MANY_TTL_KEYS: (
        "too_many_leases",
        True,
        "the limit of 1,000,000 keys with a TTL has been reached; delete some of them, or wait for them to expire",
    ),
    Status.STALE_FENCE: (
        "stale_fence",
        False,
        "the lock is not held with this fencing token; stop the work that the lock protects",
    ),
    Status.UNAUTHORIZED: ("unauthenticated", False, "the token is not valid because it has expired or been revoked"),
    Status.REPLACED: ("rights_changed", True, PERMISSIONS_CHANGED),
    Status.FORBIDDEN: (
        "forbidden",
        False,
        "this token may not use the lease, because it lacks permission for the keys that are attached to the lease",
    ),
    Status.TOKEN_EXISTS: (
        "token_exists",
        False,
        "a token or a user with this name already exists; revoke it, or choose a different name",
    ),
    Status.TOO_MANY_TOKENS: (
        "too_many_tokens",
        False,
        "the limit of 10,000 tokens has been reached; revoke unused tokens",
    ),
    Status.NOT_AN_INTEGER: (
        "not_an_integer",
        False,
        "the key was not incremented, because its value is not a decimal signed 64-bit integer; put a number such as 0,"
        " or delete the key",
    ),
    Status.INTEGER_OVERFLOW: (
        "integer_overflow",
        False,
        "the key was not incremented, because the result would not fit into a signed 64-bit integer; put a smaller"
        " number, or delete the key",
    ),
    Status.INVALID: ("invalid_argument", False, "the key-value store rejected the command as invalid"),
}
"""Maps a status to a tuple of the error code, whether a retry can succeed, and the message."""

_QUOTAS: Final = frozenset({Status.KEYS_FULL, Status.TOO_MANY_LEASES, Status.TOO_MANY_TTL_KEYS, Status.TOO_MANY_TOKENS})


def error_for(result: Result) -> ServiceError:
    """Converts the result of a failed command into an error. The caller decides which statuses are failures."""
    if result.status == Status.PRECONDITION:
        return PreconditionFailed(kv.result_number(result.body), result.revision)
    if result.status == Status.KEY_EXPIRED:
        return IdempotencyKeyExpired(kv.result_number(result.body) // 1000)
    if result.status not in STATUS_ERRORS:
        message = f"the cluster returned status {result.status}, which this member does not know; upgrade this member"
        return ServiceError("unknown_status", message, outcome="unknown")
    code, retryable, message = STATUS_ERRORS[result.status]
    wait = RETRY_AFTER_SECONDS if result.status in _QUOTAS else 0.0
    return ServiceError(code, message, retryable=retryable, retry_after_seconds=wait, revision=result.revision)


def check_ok(result: Result) -> Result:
    if result.status != Status.OK:
        raise error_for(result)
    return result
