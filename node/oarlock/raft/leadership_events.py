"""Defines the records that explain a change of leader. They never influence a decision of the core.

To add a cause, add it to `LossCause`, pass it to the role transition, and describe it in `wire/leader_losses.py` and in
the runbook. The log, the counter, the timeline and the operator's Events then show it.
"""

from enum import StrEnum

from msgspec import Struct

from oarlock.raft.types import NodeId

MAX_LEADERSHIP_EVENTS = 16
"""The core keeps this many events until the driver takes them. See safety rule 33 (bounded resources)."""


class LossCause(StrEnum):
    """Why a member stopped following its leader, or stopped leading. The values are labels of a metric."""

    TRANSFER = "transfer"
    SUPERSEDED = "superseded"  # The member learned of a later term without having noticed a fault.
    REMOVED = "removed"  # The member is no longer a voter. A leader has this cause if its transfer timed out.

    # Causes on a follower
    CONNECTION_CLOSED = "connection_closed"  # The leader's streams have closed, and its host refuses connections.
    LEADER_SILENT = "leader_silent"

    # Causes on the leader
    MAJORITY_LOST = "majority_lost"
    DISK_HUNG = "disk_hung"
    REPLICATION_FAILED = "replication_failed"

    # The core cannot know these causes. `runtime/leadership_reporter.py` substitutes them.
    PAUSED = "paused"
    ISOLATED = "isolated"
    FAILED = "failed"  # The leader has had a fatal error, or has been disabled.


class LeaderLoss(Struct, frozen=True):
    """The end of a leadership, as one member observed it."""

    leader: NodeId  # This is the member itself if it was the leader.
    term: int  # The term of `leader`.
    next_term: int  # The member's term directly after the loss.
    cause: LossCause
    at: float
    silent_seconds: float | None = None  # The time since the leader's last message. It is None on the leader.
    reason: str = ""  # The reason for a transfer, which only the leader knows.


class TransferStart(Struct, frozen=True):
    target: NodeId
    term: int
    reason: str


type LeadershipEvent = LeaderLoss | TransferStart
