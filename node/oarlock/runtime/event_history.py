"""Remembers a member's latest elections, membership changes and snapshots, for the timeline of the cluster overview.

* The history is kept in memory only, and nothing is recorded for an ordinary write.
* Each kind of event has its own limit, so frequent snapshots never evict an election. See safety rule 33 (bounded
  resources).
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from oarlock.raft.leadership_events import LeaderLoss, LossCause
from oarlock.raft.types import NOBODY, Configuration, NodeId, PlacedConfiguration

EVENTS_PER_KIND = 20

Kind = Literal[
    "started",
    "leader_lost",
    "transferred",
    "superseded",
    "elected",
    "membership",
    "snapshot_taken",
    "snapshot_installed",
]

# Every release shows `leader_lost` as a failure, so the losses that indicate no failure have their own kinds.
_KINDS_WITHOUT_FAILURE: dict[LossCause, Kind] = {LossCause.TRANSFER: "transferred", LossCause.SUPERSEDED: "superseded"}


@dataclass(frozen=True, slots=True)
class MembershipChange:
    voters: tuple[NodeId, ...] = ()  # the members that became voters
    learners: tuple[NodeId, ...] = ()  # the members that became learners
    removed: tuple[NodeId, ...] = ()


NO_CHANGE = MembershipChange()


@dataclass(frozen=True, slots=True)
class Event:
    id: str  # unique among all events of this member, even across restarts
    kind: Kind
    at: float  # seconds on the member's monotonic clock
    term: int
    index: int
    leader: NodeId
    change: MembershipChange
    cause: str = ""  # why `leader` was lost
    reason: str = ""  # why this member transferred its leadership


class EventHistory:
    def __init__(self, monotonic: Callable[[], float], started_ms: int) -> None:
        self._monotonic, self._started_ms = monotonic, started_ms
        self._events: dict[Kind, deque[Event]] = {}
        self._count = 0
        self._leader: tuple[NodeId, int] = (NOBODY, 0)  # the last known leader and its term
        self._configuration: PlacedConfiguration | None = None
        self.leader_lost_at: float | None = None  # None while there is a leader, and before the first leader is known
        self.last_loss: Event | None = None
        self.record("started")

    @property
    def last_id(self) -> str:
        return f"{self._started_ms}.{self._count}"

    def events(self) -> list[Event]:
        """Returns the events, oldest first."""
        return sorted((event for events in self._events.values() for event in events), key=lambda event: event.at)

    def record(
        self, kind: Kind, term: int = 0, index: int = 0, leader: NodeId = NOBODY, change: MembershipChange = NO_CHANGE
    ) -> None:
        self._count += 1
        self._add(Event(self.last_id, kind, self._monotonic(), term, index, leader, change))

    def leader_lost(self, loss: LeaderLoss) -> None:
        self._count += 1
        kind, cause = _KINDS_WITHOUT_FAILURE.get(loss.cause, "leader_lost"), loss.cause.value
        self.last_loss = Event(self.last_id, kind, loss.at, loss.term, 0, loss.leader, NO_CHANGE, cause, loss.reason)
        self._add(self.last_loss)

    def _add(self, event: Event) -> None:
        self._events.setdefault(event.kind, deque(maxlen=EVENTS_PER_KIND)).append(event)

    def leader_changed(self, own_id: NodeId, leader: NodeId, term: int) -> None:
        """Records an election, or the start of a period without a leader.

        The first leader that a member finds after its start may have been elected long ago, so no election is recorded
        for that leader, unless it is this member.
        """
        previous, previous_term = self._leader
        if leader:
            if term > previous_term and (previous or leader == own_id):
                self.record("elected", term, leader=leader)
            self._leader, self.leader_lost_at = (leader, term), None
        elif previous and self.leader_lost_at is None:
            self.leader_lost_at = self._monotonic()

    def configuration_changed(self, own_id: NodeId, placed: PlacedConfiguration) -> None:
        """Records a membership change. Changes from before this member joined the cluster are ignored."""
        previous, self._configuration = self._configuration, placed
        if previous is None or own_id not in _members(previous.configuration):
            return
        change = membership_change(previous.configuration, placed.configuration)
        if change != NO_CHANGE:
            self.record("membership", placed.term, placed.index, change=change)


def membership_change(before: Configuration, after: Configuration) -> MembershipChange:
    """Returns the difference between two configurations, ignoring the old voters of a joint configuration."""
    return MembershipChange(
        voters=tuple(sorted({m.id for m in after.voters} - {m.id for m in before.voters})),
        learners=tuple(sorted({m.id for m in after.learners} - {m.id for m in before.learners})),
        removed=tuple(sorted(_members(before) - _members(after))),
    )


def _members(configuration: Configuration) -> set[NodeId]:
    return {member.id for member in (*configuration.voters, *configuration.learners)}
