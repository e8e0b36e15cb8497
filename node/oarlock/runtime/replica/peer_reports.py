"""What members report to their leader once a second: room on their disks, and a hash of their states.

Rules of this module: only the leader compares states (rule 26), and tells what it found to those whom it concerns; what
peers say is kept for the last `PEERS_REMEMBERED` of them (rule 33).
"""

from __future__ import annotations

from typing import TypeVar

from oarlock.peers.messages import Compared, Diverged, Report
from oarlock.raft.core import Core
from oarlock.raft.quorum import majority
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.errors import StateDiverged
from oarlock.runtime.replica.outputs import Outputs
from oarlock.runtime.replica.state_hash_comparison import (
    WITNESS_SECONDS,
    DivergenceFinding,
    StateHashes,
    compare,
    heard,
)

PEERS_REMEMBERED = 256

T = TypeVar("T")


class PeerReports:
    def __init__(self, core: Core, outputs: Outputs, report_seconds: float, now: float) -> None:
        self.low_on_space = False  # this member's own disk
        self.outgrown = False  # its machine has no addresses for a larger state
        self.states = StateHashes()  # its own
        self.origin = (0, "")  # of its own state: see Report
        self.states_alike: bool | None = None  # False for good once there was an alarm; None: no leader says
        self._core, self._outputs, self._report_seconds = core, outputs, report_seconds
        self._space: dict[NodeId, bool] = {}
        self._outgrown: dict[NodeId, bool] = {}
        self._states: dict[NodeId, StateHashes] = {}
        self._origins: dict[NodeId, tuple[int, str]] = {}
        self._heard_at: dict[NodeId, float] = {}
        self._found = (0, DivergenceFinding())  # as leader of a term: whose state is another
        self._ticked_at = self._reported_at = self._compared_at = now

    def tick(self, now: float) -> None:
        """A follower reports when it is time."""
        self._ticked_at = now
        core = self._core
        if core.role is Role.LEADER or not core.leader or now - self._reported_at < self._report_seconds:
            return
        self._reported_at = now
        states = self.states
        mine = (self.low_on_space, states.told(), states.since, self.outgrown)
        self._outputs.send(Report(core.node_id, core.leader, *mine, asks=True, origin=self.origin))
        if self.states_alike and now - self._compared_at > WITNESS_SECONDS:
            self.states_alike = None  # an older version leads, which would not say either if there were an alarm

    def reported(self, report: Report, now: float) -> None:
        """Raises StateDiverged where this leader's own state is wrong."""
        sender = report.sender
        remember(self._space, sender, report.low_on_space)
        remember(self._outgrown, sender, report.outgrown)
        remember(self._states, sender, heard(self._states.get(sender), report.since, report.states))
        remember(self._origins, sender, report.origin)
        remember(self._heard_at, sender, now)
        self._compare_states(now)
        self._tell_compared(report, now)

    def installed(self) -> None:
        """A snapshot replaced the state: what was known of the state before says nothing of this one."""
        self.states = StateHashes()

    # -- space ------------------------------------------------------------------------------------------------------

    def cluster_low_on_space(self) -> bool:
        """Fewer than a majority of voters have room: a put could be committed by nobody (rule 5)."""
        if not self.low_on_space and True not in self._space.values():
            return False
        me, voters = self._core.node_id, self._core.placed.configuration.voters
        low = [m.id for m in voters if (self.low_on_space if m.id == me else self._space.get(m.id, False))]
        return bool(low) and len(voters) - len(low) < majority(len(voters))

    def first_outgrown(self) -> NodeId:
        """A voter that takes part and has no addresses for a larger state, or NOBODY. Puts wait for it: what others
        apply it must apply, too, and addresses do not grow as a disk can (rule 5)."""
        if not self.outgrown and True not in self._outgrown.values():
            return NOBODY
        me, since = self._core.node_id, self._ticked_at - WITNESS_SECONDS
        for voter in self._core.placed.configuration.voters:
            there = voter.id == me or self._heard_at.get(voter.id, since) > since
            if there and (self.outgrown if voter.id == me else self._outgrown.get(voter.id, False)):
                return voter.id
        return NOBODY

    # -- states -----------------------------------------------------------------------------------------------------

    @property
    def finding(self) -> DivergenceFinding:
        """What this leader found out in its term; nothing of who is no member any more."""
        term, found = self._found
        if self._core.role is not Role.LEADER or term != self._core.term:
            return DivergenceFinding()
        placed = self._core.placed.configuration
        ids = {m.id for m in (*placed.voters, *placed.learners, *placed.outgoing)}
        return DivergenceFinding(
            {peer: at for peer, at in found.differing.items() if peer in ids},
            {peer: odd for peer, odd in found.odd.items() if peer in ids},
        )

    @property
    def of_other_origin(self) -> list[NodeId]:
        """On the leader: whose state is another, and was when the class version in force began."""
        version, state_hash = self.origin
        told = {peer: self._origins.get(peer, (0, "")) for peer in self.finding.differing}
        return [peer for peer, (theirs, found) in told.items() if theirs == version and found != state_hash]

    def _compare_states(self, now: float) -> None:
        """Raises StateDiverged where a majority of the voters contradicts this leader."""
        core = self._core
        if core.role is not Role.LEADER:
            return
        present = {peer for peer, at in self._heard_at.items() if now - at <= WITNESS_SECONDS}
        before, configuration = self.finding.differing, core.placed.configuration
        found = compare(core.node_id, self.states, self._states, present, configuration, before)
        self._found = (core.term, found)
        for member, (index, state_hash) in found.odd.items():
            if member != core.node_id:
                self._outputs.send(Diverged(core.node_id, member, core.term, index, state_hash))
            else:
                raise StateDiverged(index, self.states.at(index) or "", state_hash)

    def _tell_compared(self, report: Report, now: float) -> None:
        """An alarm in any case; that there is none only to a member whose state this leader could compare."""
        core = self._core
        if core.role is not Role.LEADER:
            return
        finding = self.finding
        alike = not finding.differing and not finding.odd
        if alike and not any(self.states.at(index) for index, _ in report.states):
            return
        self._note_compared(alike, now)
        if report.asks:
            known = self.states_alike is True  # False as well where an alarm is over
            self._outputs.send(Compared(core.node_id, report.sender, core.term, known))

    def compared(self, message: Compared, now: float) -> None:
        if self._is_of_leader(message):
            self._note_compared(message.alike, now)

    def _note_compared(self, alike: bool, now: float) -> None:
        self._compared_at = now
        self.states_alike = alike and self.states_alike is not False

    def diverged(self, message: Diverged) -> None:
        """Raises StateDiverged, but only for a state that this member had."""
        mine = self.states.at(message.index)
        if self._is_of_leader(message) and mine not in (None, message.state_hash):
            raise StateDiverged(message.index, mine or "", message.state_hash)

    def _is_of_leader(self, message: Compared | Diverged) -> bool:
        """Only the word of this term's leader counts."""
        return (message.sender, message.term) == (self._core.leader, self._core.term)


def remember(table: dict[NodeId, T], peer: NodeId, value: T) -> None:
    """The newest word of each peer, of those that spoke last."""
    table.pop(peer, None)
    table[peer] = value
    if len(table) > PEERS_REMEMBERED:
        del table[next(iter(table))]
