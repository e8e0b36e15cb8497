"""Tracks the leader's replication progress for one peer, like etcd's tracker package (thesis 10.2.1).

    PROBE      The leader sends one append at a time until it finds the index at which the logs match.
    REPLICATE  The leader pipelines appends. `next` runs ahead of the acknowledgments, limited by a window.
    SNAPSHOT   The peer needs entries that are no longer stored. The leader offers a snapshot instead of appends.

Invariant: 0 <= match < next, and all entries up to `match` are durable on the peer.

Details of safety rule 13 (unique peer URLs and promotion):

* A learner is caught up if it responds, has applied the log up to a target, and has a log that has reached the commit
  index of one heartbeat interval ago. Under load, it might never reach the current commit index.
* The target is fixed. Heartbeat replies report the applied index, or 0 while the member installs a snapshot, is damaged
  or has no space. The target is the commit index at the first report that is not 0. A report of 0, a restart of the
  replication or a new configuration clears the target.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import StrEnum

from oarlock.raft.effects import LogRead
from oarlock.raft.types import NodeId, SnapshotMeta


class ProgressState(StrEnum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@dataclass(slots=True)
class PeerProgress:
    id: NodeId
    next: int
    created_at: float
    match: int = 0
    state: ProgressState = ProgressState.PROBE
    paused: bool = False  # In PROBE, the leader is waiting for an append reply or a heartbeat reply.
    contact_at: float | None = None  # The time of the peer's last reply in this term.
    acked_round: int = 0  # The highest heartbeat round that the peer acknowledged.
    sent_commit: int = 0  # The highest commit index that was sent to the peer.
    offer: SnapshotMeta | None = None  # In SNAPSHOT, the snapshot that the peer is fetching.
    offered_at: float = 0.0
    declined: SnapshotMeta | None = None  # The last snapshot that the peer failed to fetch or verify.
    declined_at: float = 0.0
    leaving: int = 0  # The log index of the configuration that removed the peer, or 0 if it is still a member.
    removal_round: int = 0  # The heartbeat round in which the peer was notified that its removal is committed.
    leave_at: float | None = None  # The time at which the leader stops trying to notify the removed peer.
    stalled: bool = False  # The peer is behind and made no progress between the last two regular heartbeats.
    match_at_heartbeat: int = 0
    is_idle: bool = False  # This and the next three fields are from the last `HeartbeatReply`.
    is_impaired: bool = False
    is_watched: bool = False
    unheard: tuple[NodeId, ...] | None = None
    is_spare: bool = False  # The value of `Heartbeat.is_spare`, as of the last regular heartbeat.
    starved_since: float | None = None  # Since then, the peer has been idle although entries were sent to it.
    inflight: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes) of each unacknowledged append
    inflight_bytes: int = 0
    reading: LogRead | None = None  # The read from disk that is in progress for this peer.
    # The (index, term) of the last offered snapshot, or of the last entry that was sent from disk.
    continues_after: tuple[int, int] | None = None
    assumed_next: int = 1  # Probing restarts here until the peer has acknowledged an entry. See `assume_match`.
    probe_stride: int = 1  # How far the next probe steps back after a conflict with an entry on disk.
    applied: int = 0  # The last value of `HeartbeatReply.applied`.
    apply_target: int | None = None  # The index that a learner must apply before its promotion.

    @property
    def has_state(self) -> bool:
        """Whether the peer has applied its target."""
        return self.apply_target is not None and self.applied >= self.apply_target

    @property
    def is_only_assumed(self) -> bool:
        """Whether the peer has handed the leadership over, and has not shown since that its disk works."""
        return not self.match and self.assumed_next > 1

    def reported(self, applied: int, commit: int) -> None:
        """Records the applied index in a heartbeat reply.

        The first report of a usable state fixes the target at `commit`. Later writes do not move the target, so a
        learner reaches it under any load. The target is dropped if the state becomes unusable or replication restarts.
        """
        self.applied = applied
        if not applied:
            self.apply_target = None
        elif self.apply_target is None:
            self.apply_target = commit

    @property
    def snapshot(self) -> int:
        """The index of the offered snapshot, or 0 if there is no offer."""
        return self.offer.index if self.offer else 0

    def become_probe(self) -> None:
        """Forgets the appends in flight and starts probing after the last index that is known to match."""
        self.state = ProgressState.PROBE
        self.next = self.match + 1 if self.match else self.assumed_next
        self.paused = False
        self._clear()

    def assume_match(self) -> None:
        """Pipelines appends without a probe, which a stalled disk could not acknowledge. Nothing counts as durable."""
        self.state, self.assumed_next = ProgressState.REPLICATE, self.next

    def become_replicate(self) -> None:
        self.state = ProgressState.REPLICATE
        self.next = self.match + 1
        self.paused = False
        self._clear()

    def become_snapshot(self, meta: SnapshotMeta, now: float) -> None:
        self.state = ProgressState.SNAPSHOT
        self.paused = False
        self._clear()
        self.offer = meta
        self.continues_after = (meta.index, meta.term)
        self.offered_at = now

    def _clear(self) -> None:
        self.offer = self.apply_target = None
        self.stalled = False
        self.inflight.clear()
        self.inflight_bytes = 0

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Records a pipelined append up to `last_index`, and advances `next` on the assumption that it will arrive."""
        self.inflight.append((last_index, size_bytes))
        self.inflight_bytes += size_bytes
        self.next = last_index + 1

    def window_is_full(self, max_appends: int, max_bytes: int) -> bool:
        return len(self.inflight) >= max_appends or self.inflight_bytes >= max_bytes

    def accepted(self, index: int) -> bool:
        """Records an acknowledgment up to `index`. Returns whether `match` advanced; a stale reply changes nothing."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        advanced = index > self.match
        if advanced:
            self.match = index
            self.stalled = False
        if index >= self.next:
            self.next = index + 1
        return advanced

    def refused(self, index: int, try_at: int) -> bool:
        """Handles the rejection of an append whose `prev_index` was `index`. Returns False if the rejection is stale.

        `try_at` is the index to probe next. Rejections can be reordered or duplicated, so while the leader is probing,
        only a rejection of the current probe moves `next`. `next` always stays above `match`. This follows etcd's
        MaybeDecrTo.
        """
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or self.next - 1 != index:
            return False
        self.next = max(min(index, try_at + 1), self.match + 1)
        self.paused = False
        return True
