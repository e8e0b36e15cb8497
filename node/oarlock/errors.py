"""Defines the exceptions that callers of Oarlock catch. This module imports no server code."""

import re
from collections.abc import Mapping
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any, Literal

from oarlock.base.delays import delay_seconds

type Outcome = Literal["not_applied", "unknown"]

CODE_PATTERN = re.compile(r"[a-z][a-z0-9_]{0,63}")


class Error(Exception):
    """The base class of the errors in Oarlock's public API.

    `code` is a stable identifier that programs can compare. If `outcome` is `not_applied`, the call is guaranteed to
    have changed nothing, and it will never take effect later. `retryable` is True if the same call may succeed later.
    `status` is the corresponding HTTP status.
    """

    code = "error"
    status = 500

    def __init__(
        self,
        message: str,
        *,
        code: str = "",
        outcome: Outcome = "not_applied",
        retryable: bool = False,
        status: int = 0,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code or type(self).code
        self.outcome: Outcome = outcome
        self.retryable = retryable
        self.status = status or type(self).status


class Rejected(Error):
    """A command raises this exception to reject a call.

    The state is unchanged, and the caller receives the message and code.

    A code consists of up to 64 lowercase letters, digits and underscores, and defaults to `rejected`. If a command
    raises a subclass, the caller receives a plain `Rejected`.
    """

    code = "rejected"
    status = 409

    def __init__(self, message: str, *, code: str = "rejected") -> None:
        if not isinstance(message, str):
            raise TypeError("the message of Rejected must be a string")
        if not CODE_PATTERN.fullmatch(code):
            raise ValueError(
                f"{code!r} is not a valid error code: use up to 64 lowercase letters, digits and underscores, starting"
                " with a letter"
            )
        super().__init__(message, code=code)


class NotYet(Rejected):
    """A command raises this exception if it cannot succeed until the state has changed, as in `raise NotYet`.

    The state is unchanged. If the caller asked to wait, the command is executed again after a change to the data that
    the command read. The caller receives this exception if it did not ask to wait, or when its wait times out.

    If the command can succeed once enough time has passed, set `retry_after` to a number of seconds, a `timedelta`, or
    a `datetime` with a time zone. A waiting command or a timer then runs again at that time. In the exception that a
    caller receives, the attribute `retry_after` is the delay in seconds, or None.

    Without `retry_after`, a command that read the time from `self.context` is tried again periodically. Oarlock does
    not notice changes to other inputs, such as `time.time()`. The oldest waiting command is tried first, but a new
    command can overtake it.
    """

    code = "not_yet"
    retry_after: float | None = None
    _retry_at: datetime | None = None  # The leader converts this time to a delay, by using its own clock.

    def __init__(
        self,
        message: str = "the command cannot be carried out yet; try again later",
        *,
        retry_after: float | timedelta | datetime | None = None,
    ) -> None:
        super().__init__(message, code="not_yet")
        if retry_after is not None:
            seconds = delay_seconds(retry_after, 0, "`retry_after`")
            if isinstance(retry_after, datetime):
                self._retry_at = retry_after
            else:
                self.retry_after = seconds


class MachineError(Error):
    """A command raised an exception other than `Rejected`. The state is unchanged, and the leader logs the cause."""

    code = "machine_error"


class Conflict(Error):
    """The precondition of a write failed because another client changed the key. Read the key again."""

    code = "precondition_failed"
    status = 412


class Held(Error):
    """Another client holds the lock or leads the election. `owner` identifies that client."""

    code = "held"
    status = 409
    owner = ""


class Lost(Error):
    """The client has lost a lock, a lease or its leadership of an election, or could not renew it in time.

    Stop the work that depends on the lock, lease or leadership.
    """

    code = "stale_fence"
    status = 412


class Compacted(Error):
    """The requested revision has been compacted. Read the current state, and resume from its revision."""

    code = "compacted"
    status = 410


class Canceled(Error):
    """A `Cancellation` has ended the wait for a lock or an election. The client has left the queue."""

    code = "canceled"
    status = 499


class BulkError(Error):
    """Some writes of `put_many` or `delete_many` failed. All other writes were applied.

    `failures` maps each failed key to its `Error`, which has its own `outcome`. This error has the code of the first
    failure. Its outcome is `not_applied` only if no write was applied.
    """

    failures: Mapping[str, Error] = MappingProxyType({})


class CallError(Exception):
    """A call by the admin client or the CLI's client failed. This class is not part of the public API.

    `reason` is a short identifier for the error, such as `wrong_url`. `problem` is the member's error response, whose
    error code may differ from `reason`. `unknown` is True if the call may have changed something.
    """

    def __init__(
        self, message: str, *, reason: str = "failed", problem: Mapping[str, Any] | None = None, unknown: bool = False
    ) -> None:
        super().__init__(message)
        self.reason = reason
        self.problem = problem or {}
        self.unknown = unknown


class WrongEndpoint(CallError):
    """A URL, a certificate or the cluster token is wrong, so a retry cannot help."""
