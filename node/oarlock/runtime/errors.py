"""The errors of the runtime. Each states whether its write may have been applied (rule 8, truthful outcomes)."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar, Literal, Self

from oarlock.error_codes import Variant
from oarlock.machine.errors import CannotApply, NewerState, UnknownEntry
from oarlock.raft.types import NOBODY, NodeId
from oarlock.storage.errors import SPACE_ERRNOS, NewerFormat

Outcome = Literal["not_applied", "unknown"]


class StateDiverged(Exception):
    """This member applied the same log to another state than the majority of the voters."""

    def __init__(self, index: int, found: str, right: str) -> None:
        super().__init__(
            f"the state at index {index} differs from that of a majority of the voters "
            f"(state hash {found}, theirs {right})"
        )


class RequestError(Exception):
    """A request that was not carried out, or whose result is not known.

    `code` is stable, and `oarlock.error_codes` explains it. The outcome `not_applied` guarantees that the command will
    never take effect. `retry_after_seconds` is a hint, or 0. `leader` is set if only the leader can serve the request.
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
        """Returns a copy, because one error may have been given to many requests."""
        copy = type(self).__new__(type(self), self.message)
        copy.__dict__.update(self.__dict__, outcome="unknown")
        return copy


class WriteInterrupted(RequestError):
    """The write was proposed, and this member cannot find out whether it will be applied."""

    variant = "interrupted"


class AdminConflict(RequestError):
    """The member's state forbids an administrative request. The same code tells a client to use another member."""

    variant = "conflict"


OUTDATED = (UnknownEntry, NewerState, NewerFormat, CannotApply)
"""What a program meets that is older than its data: the data is sound, and must not be thrown away (rule 34)."""


@dataclass(frozen=True, slots=True)
class Disabled:
    """Why a member takes no part until somebody helps. `why` ends with what helps."""

    state: Literal["Corrupt", "Outdated", "Frozen", "Copied"]
    why: str
    lasting: bool = False  # the next start would not see it by itself: it is to be remembered

    @property
    def rejection(self) -> RequestError:
        code = self.state.lower()
        return RequestError(code, f"this member is disabled: {self.why}")


FROZEN = Disabled(
    "Frozen",
    "it was frozen to recover a lost quorum, and neither votes nor serves: `oarlock cluster recover` goes on with it,"
    " `oarlock cluster recover --cancel` ends it",
)


def disabled_by(error: Exception) -> Disabled:
    """A member whose data a newer version or another machine wrote is Outdated; any other that cannot go on is
    Corrupt."""
    if isinstance(error, CannotApply):
        return Disabled("Outdated", str(error))
    if isinstance(error, OUTDATED):
        return Disabled("Outdated", f"{error}: run a newer version")
    return Disabled("Corrupt", f"{error}: replace this member", lasting=isinstance(error, StateDiverged))


def no_leader(why: str = "no leader is known; an election may be under way: try again shortly") -> RequestError:
    return RequestError("no_leader", why, retry_after_seconds=1.0)


def leader_changed() -> RequestError:
    return no_leader("the leader changed while the write was forwarded: try again")


def not_leader(leader: str) -> RequestError:
    return RequestError("not_leader", f"only the leader does this; it is {leader or 'not known'}", leader=leader)


def overloaded(why: str) -> RequestError:
    return RequestError("overloaded", why, retry_after_seconds=1.0)


def unknown_outcome(code: str, why: str) -> RequestError:
    """The write was handed over and may yet be applied, or already is."""
    return WriteInterrupted(code, why, outcome="unknown", retryable=False)


def out_of_space(outgrown: NodeId = NOBODY) -> RequestError:
    """`outgrown`: the member that is short of addresses, where it is not a majority that is short of disk."""
    why = "a majority of members is low on disk space: delete keys or grow the volumes; reads and deletes go on"
    if outgrown:
        why = (
            f"the machine of {outgrown} has no addresses for a larger state: delete keys, or replace that member by one"
            " on a machine that has more; reads and deletes go on"
        )
    return RequestError("out_of_space", why, retryable=False)


def disk_error(what: str, error: OSError) -> RequestError:
    code = "out_of_space" if error.errno in SPACE_ERRNOS else "disk_failed"
    return RequestError(code, f"{what}: {error}", outcome="unknown")


@contextmanager
def starting_a_thread() -> Iterator[None]:
    """Python raises RuntimeError where the machine refuses a thread. This makes it the OSError that it is."""
    try:
        yield
    except RuntimeError as e:
        raise OSError(errno.EAGAIN, str(e)) from e


def stopping() -> RequestError:
    return RequestError("stopping", "this member is stopping: use another one", retry_after_seconds=0.1)
