"""Lets one member at a time defragment automatically, and the leader last (safety rule 52, defragmentation).

A follower states its stage in each `Report`, and the leader grants the turn in its reply. The turns only keep a
majority's disks from being busy at once. No data depends on them, so a member that stops reporting loses its turn.

Details of safety rule 52 (defragmentation):

* A requested run needs no turn. A leader grants turns even if its own runs are off.
"""

import math
from enum import IntEnum

from oarlock.raft.types import NodeId
from oarlock.runtime.replica.state_hash_comparison import REPORT_VALID_SECONDS

GRANT_SECONDS = 3.0  # A follower must start within this time. A new leader waits twice as long for the reports.


class Stage(IntEnum):
    IDLE = 0
    WAITING = 1
    RUNNING = 2


class Turns:
    def __init__(self) -> None:
        self.stage = Stage.IDLE  # this member's stage
        self._granted_until = -math.inf
        self._led_term, self._leads_since = 0, math.inf
        self._peers: dict[NodeId, tuple[int, float]] = {}  # each busy peer's stage and report time, in order of arrival

    def note_leadership(self, term: int, now: float) -> None:
        """Records the term in which this member is the leader, or 0 if it is not the leader."""
        if term != self._led_term:
            self._led_term, self._leads_since, self._peers = term, now if term else math.inf, {}

    def on_report(self, sender: NodeId, stage: int, now: float) -> None:
        self._peers[sender] = stage, now
        self._peers = {peer: self._peers[peer] for peer in self._busy_peers(now)}

    def grants(self, peer: NodeId, now: float) -> bool:
        """On the leader, returns whether `peer` has waited longest, and no member is defragmenting."""
        busy = self._busy_peers(now)
        is_free = Stage.RUNNING not in (self.stage, *busy.values())
        return self._knows_peers(now) and is_free and next(iter(busy), None) == peer

    def on_reply(self, now: float, *, is_granted: bool) -> None:
        self._granted_until = now + GRANT_SECONDS if is_granted else -math.inf

    def may_start(self, now: float) -> bool:
        if self._led_term:
            return self._knows_peers(now) and not self._busy_peers(now)
        return now < self._granted_until

    def _knows_peers(self, now: float) -> bool:
        return now - self._leads_since >= 2 * GRANT_SECONDS

    def _busy_peers(self, now: float) -> dict[NodeId, int]:
        return {peer: stage for peer, (stage, at) in self._peers.items() if stage and now - at <= REPORT_VALID_SECONDS}
