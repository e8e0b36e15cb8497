"""Defines the stages of a member's life, their transitions, and what the member reports in each. It does no I/O."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum, auto
from typing import Final, Literal

from oarlock.runtime.errors import Disabled, RequestError, member_failed, not_running, removed
from oarlock.runtime.lifecycle.client_lifecycle import Phase
from oarlock.runtime.startup.log_summary import LogSummary

LAG_ENTRIES = 10_000  # A voter is Lagging if it is more than this many entries behind the known commit index.

State = Literal[
    "Idle",
    "Replaying",
    "Participating",
    "Lagging",
    "Isolated",
    "Removed",
    "Stale",
    "Corrupt",
    "Outdated",
    "Copied",
    "Frozen",
    "Draining",
]
"""The states that the status reports. Released programs reject any other name."""


class Stage(StrEnum):
    OPENING = auto()  # The member is reading its data directory, and has no driver yet.
    RUNNING = auto()
    DISABLED = auto()  # The member does not run Raft until an administrator or a repair restarts it.
    RESTARTING = auto()  # The driver is closing or closed, so that a procedure can change the data directory.
    FAILED = auto()  # Only an embedded member remains in this stage, because `oarlock serve` exits.
    STOPPING = auto()  # The driver transfers its leadership and finishes its writes, and is then closed.
    STOPPED = auto()


TRANSITIONS: Final[dict[Stage, tuple[Stage, ...]]] = {
    Stage.OPENING: (Stage.RUNNING, Stage.DISABLED, Stage.RESTARTING, Stage.FAILED, Stage.STOPPING),
    Stage.RUNNING: (Stage.DISABLED, Stage.RESTARTING, Stage.FAILED, Stage.STOPPING),
    Stage.DISABLED: (Stage.RESTARTING, Stage.FAILED, Stage.STOPPING),
    Stage.RESTARTING: (Stage.OPENING, Stage.DISABLED, Stage.FAILED, Stage.STOPPING),
    Stage.FAILED: (Stage.STOPPING,),
    Stage.STOPPING: (Stage.STOPPED,),
    Stage.STOPPED: (),
}

SHUTDOWN_STAGES: Final = (Stage.STOPPING, Stage.STOPPED)
FINAL_STAGES: Final = (Stage.FAILED, *SHUTDOWN_STAGES)
"""A member never returns to service from these stages."""


def next_stage(current: Stage, requested: Stage) -> Stage:
    """Returns the stage after a requested transition. Raises AssertionError if the request is a bug.

    A failure or a shutdown can interrupt any procedure, so a final stage ignores that procedure's later requests.
    """
    if requested in TRANSITIONS[current]:
        return requested
    assert requested is current or current in FINAL_STAGES, f"the stage {requested} cannot follow {current}"
    return current


@dataclass(frozen=True, slots=True)
class Participation:
    """The member's stage, and the facts that outlast a stage. Only a restart clears `disabled` and `removed`."""

    stage: Stage = Stage.OPENING
    activity: str = ""  # why the member is restarting, or what delays its start
    disabled: Disabled | None = None
    failure: str | None = None
    copied_from: str | None = None  # see `copy_detection`
    log_summary: LogSummary | None = None  # set for a frozen or copied member, once its log has been read
    stale: str | None = None  # set to an explanation if the data belongs to a different cluster than the peers' data
    removed: bool = False
    stop_requested: bool = False  # The member is about to stop, but still serves requests.


@dataclass(frozen=True, slots=True)
class Appearance:
    """What the status, the client gate and a request get. Where a field is None, the running driver decides."""

    state: State | None = None
    reason: str = ""
    phase: Phase | None = None
    error: Callable[[], RequestError] | None = None


def appearance_of(participation: Participation) -> Appearance:
    """Returns the appearance for the most lasting fact that applies."""
    stage, disabled, failure = participation.stage, participation.disabled, participation.failure
    if failure is not None:  # The state Corrupt would invite a reset, although the data may be intact.
        return Appearance("Lagging", failure, Phase.STOPPED, lambda: member_failed(failure))
    # These phases reject connections, whatever the state is.
    closed = Phase.STOPPED if stage in SHUTDOWN_STAGES else Phase.REMOVED if participation.removed else None
    if disabled is not None and not (participation.removed and disabled.state == "Outdated"):
        return Appearance(disabled.state, disabled.why, closed or Phase.INACTIVE, lambda: disabled.rejection)
    if participation.removed:
        reason = "this member was removed from the cluster, and cannot rejoin with the same node ID"
        return Appearance("Removed", reason, closed, removed)
    appearance = Appearance(phase=closed)
    if stage in (Stage.OPENING, Stage.RESTARTING):
        reason = participation.activity or "reading the snapshot and the log"
        appearance = Appearance("Replaying", reason, Phase.LOADING, not_running)
    if participation.stop_requested or stage in SHUTDOWN_STAGES:
        return replace(appearance, state="Draining", reason="this member is stopping")
    if participation.stale is not None:
        return replace(appearance, state="Stale", reason=participation.stale)
    return appearance
