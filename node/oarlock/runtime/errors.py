"""Defines the errors of the runtime.

Every `RequestError` states whether the request may have taken effect, as safety rule 8 (write outcomes) requires.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar, Literal, Self

from oarlock.cluster.error_codes import Variant
from oarlock.cluster.remedies import CORRUPT_MEMBER
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.machine.errors import CannotApply, NewerState, UnknownEntry
from oarlock.raft.types import NOBODY, NodeId
from oarlock.storage.errors import SPACE_ERRNOS, NewerFormat

Outcome = Literal["not_applied", "unknown"]


class StateDiverged(Exception):
    """This member applied the same log as a majority of the voters, but reached a different state."""

    def __init__(self, index: int, own_hash: str, majority_hash: str) -> None:
        super().__init__(
            f"the state at index {index} differs from that of a majority of the voters "
            f"(this member's state hash is {own_hash}, the majority's is {majority_hash})"
        )


class RequestError(Exception):
    """A request that was not carried out, or whose result is not known.

    `code` is stable, and `oarlock.cluster.error_codes` explains it. The outcome `not_applied` guarantees that the
    command will never take effect. `retry_after_seconds` suggests how long to wait before a retry, and is 0 if there is
    no suggestion. When a member rejects a request because it is not the leader, `leader` names the leader if it is
    known.
    """

    variant: ClassVar[Variant] = ""

    def __init__(
        self,
        code: str,
        message: str,
        *,
        outcome: Outcome = "not_applied",
        retryable: bool = True,
        retry_after_seconds: float = 0.0,
        leader: str = "",
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.outcome: Outcome = outcome
        self.retryable = retryable
        self.retry_after_seconds = retry_after_seconds
        self.leader = leader

    def with_unknown_outcome(self) -> Self:
        """Returns a copy with the outcome `unknown`. The original is unchanged, because requests may share it."""
        copy = type(self).__new__(type(self), self.message)
        copy.__dict__.update(self.__dict__, outcome="unknown")
        return copy


class WriteInterrupted(RequestError):
    """The write was proposed, and this member cannot find out whether it will be applied."""

    variant = "interrupted"


class DamagedState(RequestError):
    """The request needs a part of this member's state that is damaged. See safety rule 51 (damage never spreads)."""

    def __init__(self, why: str = "the request needs data that is damaged on this member") -> None:
        super().__init__("state_damaged", f"{why}; use another member, or try again later", retry_after_seconds=1.0)


class AdminConflict(RequestError):
    """An admin request that the member cannot carry out in its current state.

    The admin API returns this error with the HTTP status 409. The client API returns the same error codes with 503, so
    that the client tries another member.
    """

    variant = "conflict"


OUTDATED = (UnknownEntry, NewerState, NewerFormat, CannotApply)
"""These errors mean that the data was written by a newer version or by a different state machine.

The data is intact and must not be discarded. See safety rule 34 (mixed versions).
"""


@dataclass(frozen=True, slots=True)
class Disabled:
    """The reason why a member does not participate until an administrator intervenes. `why` ends with the remedy."""

    state: Literal["Corrupt", "Outdated", "Frozen", "Copied"]
    why: str
    # True if the problem must be stored in the identity file, because a restart would miss it
    survives_restart: bool = False

    @property
    def rejection(self) -> RequestError:
        code = self.state.lower()
        return RequestError(code, f"this member is disabled: {self.why}")


FROZEN = Disabled(
    "Frozen",
    "it was frozen for a quorum recovery, so it does not vote or serve clients; run `oarlock cluster recover` to"
    " continue the recovery, or `oarlock cluster recover --cancel` to cancel it",
)


def disabled_by(error: Exception) -> Disabled:
    """Returns the `Disabled` value that explains why `error` keeps this member from participating.

    Its `state` is Outdated if a newer release or a different state machine wrote the data, and Corrupt otherwise.
    """
    if isinstance(error, CannotApply):
        return Disabled("Outdated", str(error))
    if isinstance(error, OUTDATED):
        return Disabled("Outdated", f"{error}; run a newer version")
    return Disabled("Corrupt", f"{error}; {CORRUPT_MEMBER}", survives_restart=isinstance(error, StateDiverged))


def no_leader(why: str = "no leader is known, and an election may be in progress; try again shortly") -> RequestError:
    return RequestError("no_leader", why, retry_after_seconds=1.0)


def version_not_active() -> RequestError:
    why = (
        f"the cluster accepts no write until cluster version {OLDEST_SERVED_VERSION} is active; try again shortly, and"
        " if this persists, see the leader's reason in `oarlock member status`"
    )
    return RequestError("version_not_in_force", why, retry_after_seconds=1.0)


def clock_ahead(leader: NodeId) -> RequestError:
    why = (
        f"the clock of the leader {leader} is far ahead of the majority's, so this change could delete valid tokens as"
        " expired; synchronize the clocks, or transfer the leadership"
    )
    return RequestError("clock_skew", why, retry_after_seconds=1.0)


def leader_changed() -> RequestError:
    return no_leader("the leader changed while the write was being forwarded; try again")


def not_leader(leader: str) -> RequestError:
    return RequestError(
        "not_leader", f"only the leader can handle this request; the leader is {leader or 'not known'}", leader=leader
    )


def client_left() -> RequestError:
    why = (
        "this write was dropped, because the client closed its side of the connection while the write was waiting;"
        " retry, and keep the connection open until the response arrives"
    )
    return RequestError("client_left", why)


def overloaded(why: str) -> RequestError:
    return RequestError("overloaded", why, retry_after_seconds=1.0)


def unknown_outcome(code: str, why: str) -> RequestError:
    """Returns the error for a write with an unknown outcome: it may have been applied, or may be applied later."""
    return WriteInterrupted(code, why, outcome="unknown", retryable=False)


def out_of_space(full_member: NodeId = NOBODY) -> RequestError:
    """Returns the error for a write that needs more space than the cluster has.

    `full_member` names a member whose host has no virtual address space left to map a larger state file. If no
    member is named, the error reports that too many voters are low on disk space.
    """
    why = (
        "too many voters are low on disk space; expand the volumes, or delete keys of the key-value store (reads and"
        " deletes of keys still work)"
    )
    if full_member:
        why = (
            f"the host of {full_member} has no address space (virtual memory) left for a larger state; delete keys, or"
            " replace that member with one whose host has more address space (reads and deletes still work)"
        )
    return RequestError("out_of_space", why, retryable=False)


def disk_error(context: str, error: OSError) -> RequestError:
    code = "out_of_space" if error.errno in SPACE_ERRNOS else "disk_failed"
    return RequestError(code, f"{context}: {error}", outcome="unknown")


@contextmanager
def thread_failure_as_os_error() -> Iterator[None]:
    """Converts the RuntimeError that Python raises when it cannot start a thread into an OSError."""
    try:
        yield
    except RuntimeError as e:
        raise OSError(errno.EAGAIN, str(e)) from e


def stopping() -> RequestError:
    return RequestError("stopping", "this member is stopping; use another member", retry_after_seconds=0.1)


def not_running() -> RequestError:
    why = "this member is starting or stopping; use another member, or try again shortly"
    return RequestError("not_ready", why, retry_after_seconds=1.0)


def member_failed(failure: str) -> RequestError:
    return RequestError("not_ready", failure, retry_after_seconds=1.0)


def removed() -> RequestError:
    return RequestError("removed", "this member was removed from the cluster; use another member")
