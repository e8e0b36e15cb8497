"""Sends and evaluates the reports that tell the leader about each follower's disk space, state hashes and clock.

Each follower reports once a second. Only the leader compares states, and it notifies the affected members of the
result. The leader keeps reports from at most `PEERS_REMEMBERED` peers, and drops the oldest first. See safety rules 26
(state hash comparison) and 33 (bounded resources).
"""

from collections.abc import Callable

from oarlock.peers.messages import Compared, Diverged, Report
from oarlock.raft.core import Core
from oarlock.raft.quorum import majority
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.errors import StateDiverged
from oarlock.runtime.replica.clock_comparison import ClockComparison
from oarlock.runtime.replica.defragmentation_turns import Turns
from oarlock.runtime.replica.outputs import Outputs
from oarlock.runtime.replica.state_hash_comparison import (
    CHECKPOINT_ENTRIES,
    CHECKPOINTS_REPORTED,
    REPORT_VALID_SECONDS,
    DivergenceFinding,
    StateHashes,
    compare,
    merge_reported,
)

PEERS_REMEMBERED = 256


class PeerReports:
    def __init__(
        self, core: Core, outputs: Outputs, report_seconds: float, now: float, wall_ms: Callable[[], int]
    ) -> None:
        self.low_on_space = False  # whether this member's disk is low on space
        self.low_on_address_space = False  # whether this member's host lacks the address space for a larger state
        self.state_budget: int | None = None  # see `disk_space.state_budget`; None until the disk has been measured
        self.states = StateHashes()  # this member's state hashes
        self.origin = (0, "")  # the active state machine version, and the state hash when that version became active
        # Whether the states of all members match. It stays False after a mismatch, and is None if no leader reports it.
        self.states_alike: bool | None = None
        self.turns = Turns()
        self.clocks = ClockComparison(core, wall_ms)
        self._core, self._outputs, self._report_seconds = core, outputs, report_seconds
        self._peers_low_on_space: dict[NodeId, bool] = {}
        self._peers_low_on_address_space: dict[NodeId, bool] = {}
        self._budgets: dict[NodeId, tuple[int, int | None]] = {}  # the term of the last report, and its state budget
        self._states: dict[NodeId, StateHashes] = {}
        self._origins: dict[NodeId, tuple[int, str]] = {}
        self._received_at: dict[NodeId, float] = {}
        self._finding = (0, DivergenceFinding())  # the term and the result of this member's last comparison as leader
        self._ticked_at = self._reported_at = self._compared_at = now

    def tick(self, now: float) -> None:
        """If this member is a follower, periodically reports its disk space and state hashes to the leader."""
        self._ticked_at = now
        core = self._core
        self.turns.note_leadership(core.term if core.role is Role.LEADER else 0, now)
        if core.role is Role.LEADER or not core.leader or now - self._reported_at < self._report_seconds:
            return
        self._send_report(now)
        if self.states_alike and now - self._compared_at > REPORT_VALID_SECONDS:
            self.states_alike = None  # Without results from the leader, a mismatch would go unnoticed here.

    def _send_report(self, now: float) -> None:
        self._reported_at = now
        core, states = self._core, self.states
        fields = (self.low_on_space, states.latest(), states.since, self.low_on_address_space)
        self._outputs.send(
            Report(
                core.node_id,
                core.leader,
                *fields,
                asks=True,
                origin=self.origin,
                state_budget=self.state_budget,
                defragmentation=int(self.turns.stage),
                wall_ms=self.clocks.wall_ms(),
                leader_ahead_ms=self.clocks.leader_ahead_ms,
            )
        )

    def damage_report(self, peer: NodeId) -> Report:
        """Returns a report that asks `peer` for its condition."""
        return Report(
            self._core.node_id,
            peer,
            self.low_on_space,
            outgrown=self.low_on_address_space,
            state_budget=self.state_budget,
            is_damaged=True,
        )

    def on_report(self, report: Report, now: float) -> None:
        """Records a peer's report. Raises StateDiverged if this member is the leader and its own state is wrong."""
        sender = report.sender
        remember(self._peers_low_on_space, sender, report.low_on_space)
        remember(self._peers_low_on_address_space, sender, report.outgrown)
        remember(self._budgets, sender, (self._core.term, report.state_budget))
        remember(self._states, sender, merge_reported(self._states.get(sender), report.since, report.states))
        remember(self._origins, sender, report.origin)
        remember(self._received_at, sender, now)
        self.turns.on_report(sender, report.defragmentation, now)
        self.clocks.on_report(report, now)
        self._compare_states(now)
        self._send_comparison(report, now)

    def installed(self) -> None:
        """Drops this member's state hashes after a snapshot is installed, because they describe the old state."""
        self.states = StateHashes()

    # -- space ------------------------------------------------------------------------------------------------------

    def cluster_low_on_space(self) -> bool:
        """Returns whether fewer than a majority of the voters have enough disk space to commit a put.

        See safety rule 5 (disk failures and full disks).
        """
        if not self.low_on_space and True not in self._peers_low_on_space.values():
            return False
        own_id, voters = self._core.node_id, self._core.placed.configuration.voters
        low = [
            m.id for m in voters if (self.low_on_space if m.id == own_id else self._peers_low_on_space.get(m.id, False))
        ]
        return bool(low) and len(voters) - len(low) < majority(len(voters))

    def first_over_budget(self, state_bytes: int) -> NodeId:
        """Returns a member whose size budget is smaller than `state_bytes`, or NOBODY.

        A member's budget is the largest state size that still leaves disk space for a long history. Each member reports
        its own budget. If the state exceeds a budget, the leader compacts all history older than five minutes. A
        compaction cannot be undone, so a missing or outdated report must not trigger one. This method considers only
        the budgets that were reported in the current term.
        """
        core = self._core
        budgets = {peer: budget for peer, (term, budget) in self._budgets.items() if term == core.term}
        budgets[core.node_id] = self.state_budget
        configuration = core.placed.configuration
        for member in (*configuration.voters, *configuration.learners):
            budget = budgets.get(member.id)
            if budget is not None and state_bytes > budget:
                return member.id
        return NOBODY

    def first_low_on_address_space(self) -> NodeId:
        """Returns a recently active voter that lacks the virtual address space for a larger state file, or NOBODY.

        One such voter is enough to block puts, because every voter must apply every entry. Unlike a disk, an address
        space cannot be expanded. See safety rule 5 (disk failures and full disks).
        """
        if not self.low_on_address_space and True not in self._peers_low_on_address_space.values():
            return NOBODY
        own_id, since = self._core.node_id, self._ticked_at - REPORT_VALID_SECONDS
        for voter in self._core.placed.configuration.voters:
            is_active = voter.id == own_id or self._received_at.get(voter.id, since) > since
            if is_active and (
                self.low_on_address_space
                if voter.id == own_id
                else self._peers_low_on_address_space.get(voter.id, False)
            ):
                return voter.id
        return NOBODY

    # -- states -----------------------------------------------------------------------------------------------------

    @property
    def finding(self) -> DivergenceFinding:
        """The state hash mismatches that this leader found in its latest comparison.

        A comparison from an earlier term is ignored. Members that have been removed since the comparison are left out.
        """
        term, finding = self._finding
        if self._core.role is not Role.LEADER or term != self._core.term:
            return DivergenceFinding()
        ids = self._core.placed.configuration.member_ids
        return DivergenceFinding(
            {peer: at for peer, at in finding.differing.items() if peer in ids},
            {peer: outlier for peer, outlier in finding.outliers.items() if peer in ids},
        )

    def matches(self, member: NodeId) -> bool:
        """On the leader, returns whether the member's state hash matches the leader's.

        The hashes are compared at the latest index for which both members have a hash.
        """
        if member == self._core.node_id:
            return True
        own_hashes, peer_hashes = self.states.known, self._states.get(member, StateHashes()).known
        last = max(own_hashes.keys() & peer_hashes.keys(), default=None)
        if last is None or last < max(own_hashes) - CHECKPOINTS_REPORTED * CHECKPOINT_ENTRIES:
            return False
        # All empty states are equal.
        return own_hashes[last] == peer_hashes[last] and (last > 0 or max(own_hashes) == 0)

    @property
    def peers_with_other_origin(self) -> list[NodeId]:
        """The members that must replace their state with this leader's snapshot.

        A member is listed if its state hash differs from the leader's now, and also differed when the current version
        of the state machine class was activated.
        """
        version, state_hash = self.origin
        origins = {peer: self._origins.get(peer, (0, "")) for peer in self.finding.differing}
        return [
            peer
            for peer, (peer_version, peer_hash) in origins.items()
            if peer_version == version and peer_hash != state_hash
        ]

    def _compare_states(self, now: float) -> None:
        """On the leader, compares the state hashes of all members, and notifies each member whose state is wrong.

        Raises StateDiverged if a majority of the voters agrees on a hash that differs from the leader's own.
        """
        core = self._core
        if core.role is not Role.LEADER:
            return
        present = {peer for peer, at in self._received_at.items() if now - at <= REPORT_VALID_SECONDS}
        before, configuration = self.finding.differing, core.placed.configuration
        finding = compare(core.node_id, self.states, self._states, present, configuration, before)
        self._finding = (core.term, finding)
        for member, (index, state_hash) in finding.outliers.items():
            if member != core.node_id:
                self._outputs.send(Diverged(core.node_id, member, core.term, index, state_hash))
            else:
                raise StateDiverged(index, self.states.at(index) or "", state_hash)

    def _send_comparison(self, report: Report, now: float) -> None:
        """Tells the sender of `report` whether the state hashes of all members match.

        The leader replies only if `report.asks` is set. It can confirm a match only after it has compared the sender's
        state with its own, which requires its own hash for at least one log index in the report. Without such a hash,
        the leader replies only to report a known mismatch.
        """
        core = self._core
        if core.role is not Role.LEADER:
            return
        finding = self.finding
        alike = not finding.differing and not finding.outliers
        if alike and not any(self.states.at(index) for index, _ in report.states):
            return
        self._record_comparison(alike, now)
        if report.asks:
            known = self.states_alike is True  # This stays False even after a mismatch has been resolved.
            may_defragment = self.turns.grants(report.sender, now)
            self._outputs.send(
                Compared(core.node_id, report.sender, core.term, known, may_defragment, self.clocks.wall_ms())
            )

    def on_compared(self, message: Compared, now: float) -> None:
        if self._is_from_leader(message):
            self._record_comparison(message.alike, now)
            self.turns.on_reply(now, is_granted=message.may_defragment)
            if self.clocks.on_compared(message):
                self._send_report(now)

    def _record_comparison(self, alike: bool, now: float) -> None:
        self._compared_at = now
        self.states_alike = alike and self.states_alike is not False

    def on_diverged(self, message: Diverged) -> None:
        """Handles the leader's notice that this member's state is wrong.

        The notice has a log index and the correct hash at that index. Raises StateDiverged if this member has recorded
        a different hash there.
        """
        own_hash = self.states.at(message.index)
        if self._is_from_leader(message) and own_hash not in (None, message.state_hash):
            raise StateDiverged(message.index, own_hash or "", message.state_hash)

    def _is_from_leader(self, message: Compared | Diverged) -> bool:
        """Returns whether the message comes from the leader of the current term."""
        return (message.sender, message.term) == (self._core.leader, self._core.term)


def remember[T](table: dict[NodeId, T], peer: NodeId, value: T) -> None:
    """Stores the latest value for `peer`. If the table is full, evicts the peer that was updated least recently."""
    table.pop(peer, None)
    table[peer] = value
    if len(table) > PEERS_REMEMBERED:
        del table[next(iter(table))]
