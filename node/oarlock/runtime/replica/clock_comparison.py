"""Compares the leader's wall clock with those of the other members, from the times in Report and Compared.

A message that is dated after its arrival proves that the sender's clock is ahead. A message with an old date proves
nothing, because a slow link or a paused process may have delayed it. Each side therefore measures only how far the
other side is ahead, and a follower reports its result to the leader. No delay can increase such a result.

See safety rule 36 (replicated permissions) for what a leader does if its clock is far ahead.

Details of safety rule 36 (replicated permissions):

* Creating a token or a user deletes the expired tokens. A leader rejects these commands if its clock is provably five
  minutes ahead of a majority of the voters.
* If clock reports are outstanding and a token may be deleted, such a command waits up to three seconds for them.
  Without proof, it is proposed.
"""

from collections.abc import Callable
from typing import NamedTuple

from oarlock.peers.messages import Compared, Report
from oarlock.raft.core import Core
from oarlock.raft.quorum import majority
from oarlock.raft.state import Role
from oarlock.raft.types import NodeId
from oarlock.runtime.replica.state_hash_comparison import REPORT_VALID_SECONDS

SKEW_MS = 30_000  # A larger difference is reported as a problem.
FAR_AHEAD_MS = 300_000
COMPARISON_SECONDS = 3.0  # the time that the reports need after an election or a step of the leader's clock


class _Reading(NamedTuple):
    """A peer's latest report."""

    at: float
    wall_ms: int | None
    peer_ahead_ms: int
    leader_ahead_ms: int


class ClockComparison:
    def __init__(self, core: Core, wall_ms: Callable[[], int]) -> None:
        self._core, self.wall_ms = core, wall_ms
        self._readings: dict[NodeId, _Reading] = {}
        self._leader_ahead = (0, 0)  # on a follower, a term and the milliseconds by which its leader was ahead

    # -- on a follower ----------------------------------------------------------------------------------------------

    @property
    def leader_ahead_ms(self) -> int:
        term, ahead_ms = self._leader_ahead
        return ahead_ms if term == self._core.term else 0

    def on_compared(self, message: Compared) -> bool:
        """Returns True if the leader's clock has just turned out to be far ahead, which the leader must learn now."""
        before_ms = self.leader_ahead_ms
        self._leader_ahead = message.term, self._ahead_ms(message.wall_ms)
        return before_ms <= FAR_AHEAD_MS < self.leader_ahead_ms

    def _ahead_ms(self, sent_ms: int | None) -> int:
        return 0 if sent_ms is None else max(0, sent_ms - self.wall_ms())

    # -- on the leader ----------------------------------------------------------------------------------------------

    def on_report(self, report: Report, now: float) -> None:
        reading = _Reading(now, report.wall_ms, self._ahead_ms(report.wall_ms), report.leader_ahead_ms)
        self._readings = self._recent(now) | {report.sender: reading}

    def skew_seconds(self, now: float) -> dict[NodeId, int]:
        """Returns how far each peer with a skewed clock is ahead of this leader. The number is negative if behind."""
        offsets = {peer: one.peer_ahead_ms or -self._lead_ms(one, now)[0] for peer, one in self._recent(now).items()}
        return {peer: round(offset_ms / 1000) for peer, offset_ms in offsets.items() if abs(offset_ms) > SKEW_MS}

    def is_far_ahead(self, now: float) -> bool | None:
        """Returns whether this clock is far ahead of a majority of the voters, or None if more reports could tell."""
        voters, readings = self._core.placed.configuration.voters, self._recent(now)
        peers = [voter.id for voter in voters if voter.id != self._core.node_id]
        leads = [self._lead_ms(readings[peer], now) for peer in peers if peer in readings]
        if sum(least_ms > FAR_AHEAD_MS for least_ms, _ in leads) >= majority(len(voters)):
            return True
        agreeing = sum(most_ms <= FAR_AHEAD_MS for _, most_ms in leads)
        return None if len(peers) - agreeing >= majority(len(voters)) else False

    def _lead_ms(self, reading: _Reading, now: float) -> tuple[int, int]:
        """Returns the least and the most by which this clock is ahead of a peer's. A peer without a time gives 0."""
        if reading.wall_ms is None:
            return 0, 0
        most_ms = max(0, self.wall_ms() - reading.wall_ms - int((now - reading.at) * 1000))
        return min(reading.leader_ahead_ms, most_ms), most_ms  # A clock may have been corrected since the measurement.

    def _recent(self, now: float) -> dict[NodeId, _Reading]:
        if self._core.role is not Role.LEADER:
            return {}
        ids, since = self._core.placed.configuration.member_ids, now - REPORT_VALID_SECONDS
        return {peer: reading for peer, reading in self._readings.items() if peer in ids and reading.at >= since}
