"""What a caller of Oarlock sees when something did not happen. For programs: nothing of the server is imported here."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Literal, TypeAlias

Outcome: TypeAlias = Literal["not_applied", "unknown"]

_CODE = re.compile(r"[a-z][a-z0-9_]{0,63}")


class Error(Exception):
    """`code` is stable, for programs. `outcome` is a promise: `not_applied` means that nothing was changed, and never
    will be. `retryable`: the same call may succeed later. `status` is the HTTP status that fits."""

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
    """A command says no: it changes nothing, and the caller gets the message and the code."""

    code = "rejected"
    status = 409

    def __init__(self, message: str, *, code: str = "rejected") -> None:
        if not isinstance(message, str):
            raise TypeError("Rejected takes a message")
        if not _CODE.fullmatch(code):
            raise ValueError(f"a code has up to 64 lower-case letters, digits and underscores, not {code!r}")
        super().__init__(message, code=code)


class MachineError(Error):
    """A command raised an exception that is not `Rejected`. It has changed nothing; the members' logs say why."""

    code = "machine_error"


class Conflict(Error):
    """The key is not as the write wants it: somebody else has changed it. Read it again."""

    code = "precondition_failed"
    status = 412


class Held(Error):
    """Another holds the lock, or leads the election. `owner`: who."""

    code = "held"
    status = 409
    owner = ""


class Lost(Error):
    """The lock, the lead or the lease has ended, or may have: stop what you do under it."""

    code = "stale_fence"
    status = 412


class Compacted(Error):
    """History does not reach back to the revision asked for: read what there is, and go on from there."""

    code = "compacted"
    status = 410


class CallError(Exception):
    """A failed call of the admin client or of the commands' client. It is not part of the public API.

    `reason` names the error in snake case. `problem` is the member's response, which has a code of its own. `unknown`
    is True if the call may have changed something.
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
