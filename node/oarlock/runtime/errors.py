"""How the runtime says no. Every refusal says whether the write may have happened (rule 8)."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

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


class Refused(Exception):
    """A request that was not, or perhaps not, carried out.

    `code` is stable and machine readable, `status` the HTTP status that fits it, `outcome` a promise: `not_applied`
    means that the command will never take effect. `retry_after_seconds` is a hint, 0 for none. `leader` is the node
    id of the leader where only the leader can do it.
    """

    def __init__(
        self,
        code: str,
        why: str,
        *,
        status: int,
        outcome: Outcome = "not_applied",
        retryable: bool = True,
        retry_after_seconds: float = 0.0,
        leader: str = "",
    ) -> None:
        super().__init__(why)
        self.code = code
        self.why = why
        self.status = status
        self.outcome: Outcome = outcome
        self.retryable = retryable
        self.retry_after_seconds = retry_after_seconds
        self.leader = leader


OUTDATED = (UnknownEntry, NewerState, NewerFormat, CannotApply)
"""What a program meets that is older than its data: the data is sound, and must not be thrown away (rule 34)."""


@dataclass(frozen=True, slots=True)
class OutOfOrder:
    """Why a member takes no part until somebody helps. `why` ends with what helps."""

    state: Literal["Corrupt", "Outdated", "Frozen", "Copied"]
    why: str
    lasting: bool = False  # the next start would not see it by itself: it is to be remembered

    @property
    def refusal(self) -> Refused:
        code = self.state.lower()
        return Refused(code, f"this member is disabled: {self.why}", status=503)


FROZEN = OutOfOrder(
    "Frozen",
    "it was frozen to recover a lost quorum, and neither votes nor serves: `oarlock cluster recover` goes on with it,"
    " `oarlock cluster recover --cancel` ends it",
)


def out_of_order(error: Exception) -> OutOfOrder:
    """A member whose data a newer version or another machine wrote is Outdated; any other that cannot go on is
    Corrupt."""
    if isinstance(error, CannotApply):
        return OutOfOrder("Outdated", str(error))
    if isinstance(error, OUTDATED):
        return OutOfOrder("Outdated", f"{error}: run a newer version")
    return OutOfOrder("Corrupt", f"{error}: replace this member", lasting=isinstance(error, StateDiverged))


def no_leader(why: str = "no leader is known; an election may be under way: try again shortly") -> Refused:
    return Refused("no_leader", why, status=503, retry_after_seconds=1.0)


def leader_changed() -> Refused:
    return no_leader("the leader changed while the write was forwarded: try again")


def not_leader(leader: str) -> Refused:
    return Refused("not_leader", f"only the leader does this; it is {leader or 'not known'}", status=421, leader=leader)


def overloaded(why: str) -> Refused:
    return Refused("overloaded", why, status=429, retry_after_seconds=1.0)


def unknown_outcome(code: str, why: str) -> Refused:
    """The write was handed over and may yet be applied, or already is."""
    return Refused(code, why, status=504, outcome="unknown", retryable=False)


def out_of_space(outgrown: NodeId = NOBODY) -> Refused:
    """`outgrown`: the member that is short of addresses, where it is not a majority that is short of disk."""
    why = "a majority of members is low on disk space: delete keys or grow the volumes; reads and deletes go on"
    if outgrown:
        why = (
            f"the machine of {outgrown} has no addresses for a larger state: delete keys, or replace that member by one"
            " on a machine that has more; reads and deletes go on"
        )
    return Refused("out_of_space", why, status=507, retryable=False)


def disk_refused(what: str, error: OSError) -> Refused:
    full = error.errno in SPACE_ERRNOS
    code, status = ("out_of_space", 507) if full else ("disk_failed", 500)
    return Refused(code, f"{what}: {error}", status=status, outcome="unknown")


@contextmanager
def starting_a_thread() -> Iterator[None]:
    """Python raises RuntimeError where the machine refuses a thread. This makes it the OSError that it is."""
    try:
        yield
    except RuntimeError as e:
        raise OSError(errno.EAGAIN, str(e)) from e


def stopping() -> Refused:
    return Refused("stopping", "this member is stopping: use another one", status=503, retry_after_seconds=0.1)
