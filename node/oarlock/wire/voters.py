"""Decides from the members' statuses which voters work, how many can be spared, and who should lead next.

The operator, the overview, `kubectl raft` and the commands all use this definition, so their reports and decisions
agree. The Raft core keeps its own view. This module does no I/O. See safety rule 59 (working voters).

Details of safety rule 59 (working voters):

* If a leader has never heard a voter, the silence counts from the start of the leadership.
* The operator neither counts nor restarts a voter that only the leader hears. The overview counts such a voter.
* A successor is the most up-to-date unimpaired voter that the leader hears.
"""

import math
from collections.abc import Collection, Container, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from oarlock.cluster.quorum_size import spare_voters
from oarlock.cluster.transfer_target import choose_transfer_target
from oarlock.wire.admin_models import ConfigurationModel, PeerModel, Role, State, StatusResponse
from oarlock.wire.facts import facts_of
from oarlock.wire.serving import is_intact

_PASSING_STATES = (State.REPLAYING, State.DRAINING)


class Standing(Enum):
    """Only a `WORKING` voter counts before a disruptive step. Most of the others may still vote."""

    WORKING = auto()  # It participates, follows the leader, has a healthy disk, and the leader hears it.
    UNCONFIRMED = auto()  # It reports no problem, but there is no leader, or a new leader has not heard it yet.
    HIDDEN = auto()  # The leader hears it, but the observer has no status from it.
    STARTING = auto()  # It is replaying its log, catching up or stopping. A healthy learner has this standing.
    IMPAIRED = auto()  # It is slow or hung. See safety rule 58 (impaired members).
    BLOCKED = auto()  # Its disk blocks its event loop, so it cannot vote, and only its stand-in responds.
    FAILING = auto()  # Its storage is full, damaged or incomplete, so a restart could lose its data.
    CUT_OFF = auto()  # It responds to the observer, but has lost contact with the leader in at least one direction.
    SILENT = auto()  # Neither the observer nor the leader hears it.
    DISABLED = auto()  # It responds, and is in a state in which it cannot vote.


@dataclass(frozen=True, slots=True)
class Assessment:
    """`reason` is a clause about a member that does not work. It contains no measurement, so it stays the same.

    `silent_seconds` is the time since the last contact with the leader, in the worse direction. It is 0 if unknown.
    """

    standing: Standing
    reason: str = ""
    silent_seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class Voters:
    """The assessments of all configured members by node ID, and the voters of each half of the configuration."""

    members: Mapping[str, Assessment] = field(default_factory=dict)
    halves: tuple[frozenset[str], ...] = ()

    @property
    def ids(self) -> frozenset[str]:
        return frozenset().union(*self.halves)

    def having(self, *standings: Standing) -> frozenset[str]:
        return frozenset(id_ for id_ in self.ids if self.members[id_].standing in standings)

    @property
    def working(self) -> frozenset[str]:
        return self.having(Standing.WORKING)

    @property
    def spare(self) -> int:
        """How many working voters can fail without losing the quorum. It is negative if they are not a quorum."""
        return self.count_spare(self.working)

    def count_spare(self, available: Collection[str]) -> int:
        """Works like `spare` for the given voters. A joint configuration needs a majority of both halves."""
        return min((spare_voters(len(half), available=len(half & {*available})) for half in self.halves), default=-1)


def is_isolated(status: StatusResponse, contact_seconds: float) -> bool:
    """Returns True if the member has no contact with a leader. An impaired member then still reports Lagging."""
    return facts_of(status, contact_seconds).is_isolated


def assess_voters(
    configuration: ConfigurationModel | None,
    statuses: Mapping[str, StatusResponse],
    leader_id: str | None,
    contact_seconds: float,
) -> Voters:
    """Assesses the configured members. `statuses` has the responses by node ID, and may lack the leader's.

    A member has lost contact after `contact_seconds`, which should be twice the election timeout.
    """
    if configuration is None:
        return Voters()
    leader = statuses.get(leader_id or "")
    leader = leader if leader is not None and leader.role is Role.LEADER else None
    members = {
        id_: _assess(id_, statuses.get(id_), leader_id, leader, contact_seconds) for id_ in configuration.member_ids
    }
    return Voters(members, tuple(frozenset(voter.id for voter in half) for half in configuration.halves))


def _assess(
    node_id: str, status: StatusResponse | None, leader_id: str | None, leader: StatusResponse | None, limit: float
) -> Assessment:
    peer = leader.peers.get(node_id) if leader is not None and node_id != leader_id else None
    silent = 0.0 if leader is None or node_id == leader_id else _count_silent_seconds(peer)
    is_heard = peer is not None and peer.contact_age_seconds is not None and silent <= limit
    if status is None and not is_heard:
        return Assessment(Standing.SILENT, "it does not respond", silent)
    if status is not None:
        facts = facts_of(status, limit)
        if facts.loop_blocked_seconds is not None:  # This also explains why the leader does not hear the member.
            if facts.disk == "failed":
                return Assessment(Standing.FAILING, "its storage has failed", silent)
            return Assessment(Standing.BLOCKED, "its disk hangs or its file system is frozen", silent)
        # A new learner is Idle until the leader has reached it.
        if not facts.can_vote and status.state not in (*_PASSING_STATES, State.IDLE):
            return Assessment(Standing.DISABLED, "it has failed" if status.failed else f"it is {status.state}", silent)
        if not status.storage.healthy:
            return Assessment(Standing.FAILING, "its storage has failed", silent)
        if facts.is_isolated:
            return Assessment(Standing.CUT_OFF, "it is Isolated", max(silent, status.leader_contact_age_seconds or 0))
        if silent > limit and status.state not in _PASSING_STATES:
            return Assessment(Standing.CUT_OFF, "the leader receives nothing from it", silent)
    # The leader's status may be newer than the member's own.
    if (status is not None and status.impairment) or (peer is not None and peer.impaired):
        return Assessment(Standing.IMPAIRED, "it is impaired", silent)
    if status is None:
        return Assessment(Standing.HIDDEN, "it responds only to the leader", silent)
    if not facts.can_store:
        return Assessment(
            Standing.FAILING, f"its {'disk is full' if is_intact(status) else 'state is damaged'}", silent
        )
    if status.state is not State.PARTICIPATING:
        return Assessment(Standing.STARTING, f"it is {status.state}", silent)
    if leader_id is None or status.leader != leader_id or (peer is not None and not is_heard):
        return Assessment(Standing.UNCONFIRMED, "it has had no contact with the current leader yet", silent)
    return Assessment(Standing.WORKING, silent_seconds=silent)


def _count_silent_seconds(peer: PeerModel | None) -> float:
    """If the leader has never heard the peer, the silence counts from the start of the leadership or the membership."""
    if peer is None:
        return math.inf
    return peer.tracked_seconds if peer.contact_age_seconds is None else peer.contact_age_seconds


def choose_successor(leader: StatusResponse, contact_seconds: float, among: Container[str] | None = None) -> str | None:
    """Returns the most up-to-date unimpaired voter that the leader hears, optionally only `among` some node IDs."""
    voters = leader.configuration.voters if leader.configuration is not None else ()
    candidates = {voter.id for voter in voters if among is None or voter.id in among} - {leader.node_id}
    peers = ((id_, peer.match_index, peer.contact_age_seconds, peer.impaired) for id_, peer in leader.peers.items())
    return choose_transfer_target(peers, candidates, contact_seconds)
