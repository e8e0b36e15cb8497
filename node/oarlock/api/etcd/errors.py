"""Converts errors to the statuses that etcd's clients expect. The clients recognize an error by its exact text.

* etcd's Go client repeats any call, including a write, after `DeadlineExceeded`, `Canceled` or an authentication error.
  A write could then be applied twice. To prevent this, a failed request that may have taken effect gets the code
  `Unavailable`, or `Internal` after an unexpected exception (safety rule 8, write outcomes). A member without a leader
  uses that retry to send the client elsewhere with a write that it never proposed (`redirects.py`).
* The Go client resumes a stream only after `Unavailable`, so every temporary failure of a stream has that code.
"""

from typing import Final

from oarlock.api.rpc import Code, RpcError
from oarlock.base.event_logging import log
from oarlock.cluster.error_codes import http_status
from oarlock.machine.auth.permission_sizes import TOO_LARGE
from oarlock.machine.auth.roles import MAX_BOUND_BYTES, MAX_GRANTS, MAX_ROLES
from oarlock.machine.auth.tokens import MAX_NAME_BYTES, MAX_TOKENS
from oarlock.machine.auth.user_commands import Reason, UserError
from oarlock.runtime.errors import Outcome, RequestError
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.errors import CompactedDuringRead, ResultTooLarge
from oarlock.service.users import SetupNotAllowed

OUTCOME_TRAILER: Final = b"oarlock-outcome"
TIMED_OUT: Final = "request timed out"

_ETCD_ERRORS: Final = {
    "no_leader": (Code.UNAVAILABLE, "no leader"),
    "superseded": (Code.UNAVAILABLE, "leader changed"),
    "stopping": (Code.UNAVAILABLE, "server stopped"),
    "removed": (Code.UNAVAILABLE, "server stopped"),
    "timeout": (Code.UNAVAILABLE, TIMED_OUT),
    "overloaded": (Code.RESOURCE_EXHAUSTED, "too many requests"),
    "out_of_space": (Code.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
    "rights_changed": (Code.INVALID_ARGUMENT, "revision of auth store is old"),
    "unauthenticated": (Code.UNAUTHENTICATED, "invalid auth token"),
    "forbidden": (Code.PERMISSION_DENIED, "permission denied"),
    "compacted": (Code.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    "future_revision": (Code.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    "empty_key": (Code.INVALID_ARGUMENT, "key is not provided"),
    "key_not_found": (Code.INVALID_ARGUMENT, "key not found"),
    "duplicate_key": (Code.INVALID_ARGUMENT, "duplicate key given in txn request"),
    "lease_not_found": (Code.NOT_FOUND, "requested lease not found"),
    "lease_exists": (Code.FAILED_PRECONDITION, "lease already exists"),
    "not_leader": (Code.FAILED_PRECONDITION, "not leader"),
    "bad_target": (Code.FAILED_PRECONDITION, "bad leader transferee"),
}
"""Maps Oarlock's error codes to the equivalent errors of etcd."""

_USER_ERRORS: Final = {
    Reason.EMPTY_USER: (Code.INVALID_ARGUMENT, "etcdserver: user name is empty"),
    Reason.EMPTY_ROLE: (Code.INVALID_ARGUMENT, "etcdserver: role name is empty"),
    Reason.USER_EXISTS: (Code.FAILED_PRECONDITION, "etcdserver: user name already exists"),
    Reason.ROLE_EXISTS: (Code.FAILED_PRECONDITION, "etcdserver: role name already exists"),
    Reason.NO_USER: (Code.FAILED_PRECONDITION, "etcdserver: user name not found"),
    Reason.NO_ROLE: (Code.FAILED_PRECONDITION, "etcdserver: role name not found"),
    Reason.ROLE_NOT_GRANTED: (Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user"),
    Reason.PERMISSION_NOT_GRANTED: (Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role"),
    Reason.NO_ROOT_USER: (Code.FAILED_PRECONDITION, "etcdserver: root user does not exist"),
    Reason.NO_ROOT_ROLE: (Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role"),
    Reason.INVALID_CHANGE: (Code.INVALID_ARGUMENT, "etcdserver: invalid auth management"),
    Reason.WRONG_PASSWORD: (Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password"),
    Reason.NOT_A_USER: (
        Code.FAILED_PRECONDITION,
        "oarlock: this name belongs to a token, which cannot have a password; delete the token, and add a user",
    ),
    Reason.LONG_NAME: (Code.INVALID_ARGUMENT, f"oarlock: a name can have at most {MAX_NAME_BYTES} bytes"),
    Reason.LONG_BOUND: (
        Code.INVALID_ARGUMENT,
        f"oarlock: the key and the range end of a permission can each have at most {MAX_BOUND_BYTES} bytes",
    ),
    Reason.TOO_MANY_USERS: (
        Code.FAILED_PRECONDITION,
        f"oarlock: the limit of {MAX_TOKENS} users and tokens has been reached; delete unused users",
    ),
    Reason.TOO_MANY_ROLES: (
        Code.FAILED_PRECONDITION,
        f"oarlock: the limit of {MAX_ROLES} roles has been reached; delete unused roles",
    ),
    Reason.TOO_MANY_GRANTS: (
        Code.FAILED_PRECONDITION,
        f"oarlock: a role or a user would have more than {MAX_GRANTS} permissions; grant fewer, larger ranges",
    ),
    Reason.TOO_MANY_BYTES: (Code.FAILED_PRECONDITION, f"oarlock: {TOO_LARGE}"),
}

_CODES: Final = {
    400: Code.INVALID_ARGUMENT,
    403: Code.UNAUTHENTICATED,  # A required client certificate is missing.
    404: Code.NOT_FOUND,
    409: Code.FAILED_PRECONDITION,
    412: Code.FAILED_PRECONDITION,
    413: Code.INVALID_ARGUMENT,
    429: Code.RESOURCE_EXHAUSTED,
    500: Code.INTERNAL,
}
"""Maps an HTTP status to a gRPC code, for errors that have no equivalent in etcd. The default is `Unavailable`."""


def etcd_error(code: Code, text: str, outcome: Outcome = "not_applied") -> RpcError:
    """Returns one of etcd's own errors. `text` must match etcd's text exactly."""
    return own_error(code, f"etcdserver: {text}", outcome)


def own_error(code: Code, message: str, outcome: Outcome = "not_applied") -> RpcError:
    return RpcError(code, message, ((OUTCOME_TRAILER, outcome.encode()),))


def to_status(
    error: Exception, *, writes: bool = False, took_effect: bool = False, is_proposed: bool = True
) -> RpcError:
    """Converts an exception to the status of a call, and logs the exception if it is unexpected.

    After a lack of resources, a write has the outcome `unknown`, unless `is_proposed` is False.
    """
    if (lack := lack_of_resources(error)) is not None:
        error = lack.with_unknown_outcome() if writes and is_proposed else lack
    if isinstance(error, RpcError):
        return error
    if isinstance(error, UserError):
        return own_error(*_USER_ERRORS[error.reason])
    if isinstance(error, SetupNotAllowed):
        return own_error(Code.PERMISSION_DENIED, f"oarlock: {error.message}")
    if isinstance(error, DeadlineExceeded):
        return etcd_error(Code.UNAVAILABLE, TIMED_OUT, "unknown" if writes or took_effect else "not_applied")
    if not isinstance(error, RequestError):
        log.error("request_failed", exc_info=error)
        message = "oarlock: the member failed unexpectedly; see its log for the cause"
        return own_error(Code.INTERNAL, message, "unknown" if writes or took_effect else "not_applied")
    if took_effect or error.outcome == "unknown":
        return etcd_error(Code.UNAVAILABLE, TIMED_OUT, "unknown")
    if isinstance(error, CompactedDuringRead):  # etcd's unary reads never fail this way, so clients would not retry.
        return etcd_error(Code.UNAVAILABLE, TIMED_OUT)
    if isinstance(error, ResultTooLarge):
        return own_error(Code.RESOURCE_EXHAUSTED, f"oarlock: {error.message}")
    if error.code in _ETCD_ERRORS:
        return etcd_error(*_ETCD_ERRORS[error.code])
    return own_error(_CODES.get(http_status(error.code, error.variant), Code.UNAVAILABLE), f"oarlock: {error.message}")


def to_stream_status(error: Exception, *, requires_leader: bool) -> RpcError:
    """Converts an exception to the status of a stream.

    etcd's Go client does not reopen a stream that failed with etcd's `no leader` error. The member therefore sends that
    error only if the client asked to fail when there is no leader (`requires_leader`). Other streams get `Unavailable`
    with a different message.
    """
    error = lack_of_resources(error) or error
    if isinstance(error, RequestError) and (
        error.code in ("overloaded", "rights_changed") or (error.code == "no_leader" and not requires_leader)
    ):
        return own_error(Code.UNAVAILABLE, f"oarlock: {error.message}", error.outcome)
    return to_status(error)


def to_retried_status(error: Exception, *, requires_leader: bool) -> RpcError:
    """Converts an exception to the status of `Authenticate` or `LeaseKeepAlive`.

    If one of these methods fails with any of etcd's own errors, the Go client gives up the watch that it was reopening,
    or fails `KeepAliveOnce`. A temporary failure therefore never has etcd's text, unless the client requires a leader.
    """
    status = to_stream_status(error, requires_leader=requires_leader)
    if status.code is not Code.UNAVAILABLE or status.message == "etcdserver: no leader":
        return status
    return RpcError(status.code, status.message.replace("etcdserver: ", "oarlock: ", 1), status.trailers)
