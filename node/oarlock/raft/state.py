"""Defines `RaftState`, the in-memory state of a member, and the basic operations that the handlers share.

These operations queue a message, advance the commit index, or inspect the active configuration.

Invariants:
* This module makes no protocol decisions. The handlers make them (see core.py).
* `now` is the time of the current input, and there is no other clock.
* Nothing iterates over a set, so that the same inputs always produce the same outputs.
"""

import random
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from math import inf

from msgspec import Struct

from oarlock.raft import quorum
from oarlock.raft.configurations import Configurations
from oarlock.raft.durability import Durability
from oarlock.raft.effects import LogRead, ReadReady
from oarlock.raft.leadership_events import MAX_LEADERSHIP_EVENTS, LeadershipEvent
from oarlock.raft.log import Log, size_of
from oarlock.raft.messages import RaftMessage
from oarlock.raft.options import HUNG_TIMEOUTS, Options
from oarlock.raft.progress import PeerProgress
from oarlock.raft.types import NOBODY, Entry, Member, NodeId, SnapshotMeta

ANY_SLOT = (1.0, 1.0)
MIN_SLOTS = 4
"""The followers' first attempts are at most a quarter of an election timeout apart, which is enough for an election."""


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Read(Struct, frozen=True):
    """A read in the leader's queue. It waits until a round of heartbeats has confirmed the leadership.

    `origin` is the member that requested the read, which may be the leader itself.
    """

    origin: NodeId
    context: int


class Round(Struct, frozen=True):
    """A round of heartbeats that the leader has sent to confirm a batch of reads.

    It is safe to read at `index` once a quorum has replied to heartbeat `number` or to a later heartbeat.
    """

    number: int
    index: int
    reads: list[Read]


@dataclass(slots=True)
class RaftState:
    id: NodeId
    rng: random.Random
    options: Options
    now: float
    log: Log
    configurations: Configurations
    durability: Durability
    term: int
    vote: NodeId
    commit: int
    handed_out: int  # The last index that was delivered to the state machine.
    applied: int  # The last index that the state machine reported as applied.
    snapshot: SnapshotMeta | None

    role: Role = Role.FOLLOWER
    leader: NodeId = NOBODY
    last_leader: NodeId = NOBODY
    abstains: bool = False  # See `Core.abstain`.
    abstains_until: float = -inf  # This is set when the member resigns because its entries reach no quorum.
    link_backoff: int = 1  # This doubles with each such resignation.
    handover_after: float = -inf  # Before this time, a stalled disk starts no further transfer.
    handover_backoff: int = 1
    is_impaired: bool = False  # See `Core.set_impaired`.
    unheard: tuple[NodeId, ...] | None = None  # See `Core.set_unheard`.
    is_spare: bool = False  # This and the next flag are from the leader's last heartbeat.
    is_starved: bool = False
    receiving_at: float | None = None  # See `Core.receiving`.
    can_serve: bool = True  # See `Core.set_can_serve`.
    is_watched: bool = False  # See `Core.set_watched`.
    has_reported_watchers: bool = False  # The leader knows of `is_watched` from the last `HeartbeatReply`.
    leader_contact_at: float | None = None
    known_commit: int | None = None  # The highest commit index that a leader reported. It can be beyond the local log.
    removed: bool = False
    halves: quorum.Halves = ()
    smallest_majority: int = 0  # The number of voters that form a majority in the smaller half of the configuration.
    membership_is_stable: bool = False  # The leader has found that the active configuration requires no further step.

    # The log on disk, and the delivery to the state machine (see stored_log.py)
    prefers_snapshots: bool = False
    copies_to_new_peers: bool = False  # A peer with an empty log gets a snapshot that covers all earlier terms.
    delivered: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes) of each unapplied delivery
    delivered_bytes: int = 0
    reloading: LogRead | None = None  # The read that is in progress for the state machine.
    reloaded: Sequence[Entry] = ()  # The result of that read, which follows `handed_out`.

    # Election state
    votes: dict[NodeId, bool] = field(default_factory=dict)
    earlier_votes: dict[NodeId, bool] | None = (
        None  # A pre-candidate's votes in its unfinished election, if it has one.
    )
    election_deadline: float = 0.0
    election_slot: tuple[float, float] = ANY_SLOT  # The shortest wait and its random spread, in election timeouts.
    handed_over_by: NodeId = NOBODY  # The leader whose transfer has started this candidacy.
    has_voted: bool = False  # This member has voted for another member, and has not learned of a leader since.

    # Leader state
    peers: dict[NodeId, PeerProgress] = field(default_factory=dict)
    elected_at: float = 0.0
    time_base_ms: int = 0
    noop_index: int = 0
    round: int = 0
    next_heartbeat: float = 0.0
    notice_at: float | None = None
    notice_commit: int = 0
    # The commit index one regular heartbeat ago (safety rule 13, unique peer URLs and promotion).
    caught_up_from: int = 0
    commit_at_heartbeat: int = 0
    uncommitted_bytes: int = 0
    transferring: NodeId = NOBODY
    transfer_deadline: float = 0.0
    transfer_sent: bool = False
    transfer_reason: str = ""  # It outlasts the deadline, because the target may still campaign afterward.
    queued_reads: list[Read] = field(default_factory=list)
    read_round: Round | None = None

    # Follower state
    # The time at which each read context was sent to the leader.
    forwarded_reads: dict[int, float] = field(default_factory=dict)
    fetching: tuple[NodeId, SnapshotMeta] | None = None
    installing: SnapshotMeta | None = None  # A snapshot that was delivered to the state machine but is not applied yet.

    # Output for the next Ready
    messages: list[RaftMessage] = field(default_factory=list)
    promises: list[RaftMessage] = field(default_factory=list)  # Messages that depend on durable state.
    # Messages from `promises` that are waiting for a persist token. Each is paired with that token's sequence number.
    held: list[tuple[int, RaftMessage]] = field(default_factory=list)
    reads: list[ReadReady] = field(default_factory=list)
    log_reads: list[LogRead] = field(default_factory=list)
    fetch: tuple[NodeId, SnapshotMeta] | None = None
    install: SnapshotMeta | None = None
    suspect_snapshot: SnapshotMeta | None = None

    remote_errors: Counter[str] = field(default_factory=Counter)
    elections_started: int = 0
    elections_won: int = 0
    leader_changes: int = 0
    leadership_events: deque[LeadershipEvent] = field(default_factory=lambda: deque(maxlen=MAX_LEADERSHIP_EVENTS))

    # -- sending --------------------------------------------------------------------------------------------------

    def send(self, message: RaftMessage) -> None:
        """Queues a message that may be sent immediately."""
        self.messages.append(message)

    def promise(self, message: RaftMessage) -> None:
        """Queues a message that is held back until the term, the vote and any acknowledged entries are durable."""
        self.promises.append(message)

    # -- time -----------------------------------------------------------------------------------------------------

    def reset_election_deadline(self) -> None:
        """Sets the next election timeout. It is between one and two times the configured timeout."""
        earliest, spread = self.election_slot
        self.election_deadline = self.now + self.options.election_timeout_seconds * (
            earliest + self.rng.random() * spread
        )

    def choose_election_slot(self) -> None:
        """Orders the followers' first attempts to replace their leader. Call this when the leader or the voters change.

        With random timeouts, the first of two followers would campaign after 1.33 timeouts on average. Without a
        leader, the members may disagree about the order, so the timeout is random (paper 5.2). The order starts after
        the leader, or two unreliable voters could take the leadership from each other indefinitely.
        """
        followers = quorum.voters(self.halves)
        if self.leader in followers:
            position = followers.index(self.leader)
            followers = followers[position + 1 :] + followers[:position]
        if self.leader == NOBODY or self.id not in followers:
            self.election_slot = ANY_SLOT
            return
        step = 1 / max(len(followers), MIN_SLOTS)
        self.election_slot = (1 + step * (followers.index(self.id) + 0.1), step * 0.1)

    def hurry_election(self) -> None:
        """Shortens the wait for the next election, because there is probably no leader.

        The member still waits for one heartbeat interval, in case a leader does exist. It adds a random delay to make a
        split vote unlikely. A member that has voted keeps its election deadline, to give its chosen candidate time to
        win.
        """
        if self.has_voted:
            return
        soon = self.now + self.options.heartbeat_seconds + self.rng.random() * self.options.election_timeout_seconds / 4
        self.election_deadline = min(self.election_deadline, soon)

    def record_leader_commit(self, index: int) -> int:
        """Records a commit index that a leader reported, which may be beyond the end of the local log.

        Returns the highest such index. The current leader's log has every entry up to it (paper 5.4).
        """
        self.known_commit = index if self.known_commit is None else max(self.known_commit, index)
        return self.known_commit

    def within_election_timeout(self, moment: float | None) -> bool:
        return moment is not None and self.now - moment < self.options.election_timeout_seconds

    @property
    def disk_hangs(self) -> bool:
        """Whether the disk has made no progress for an election timeout. If so, this member does not campaign."""
        pending_since = self.durability.pending_since
        return pending_since is not None and not self.within_election_timeout(pending_since)

    @property
    def slow_sync_seconds(self) -> float:
        """The duration of the last sync if timeouts must allow for it, and 0 if that sync was fast or hung."""
        seconds, options = self.durability.sync_seconds, self.options
        return (
            seconds if options.heartbeat_seconds < seconds < HUNG_TIMEOUTS * options.election_timeout_seconds else 0.0
        )

    @property
    def is_storing_vote(self) -> bool:
        return self.vote != NOBODY and not self.durability.state_is_durable(self.term, self.vote)

    @property
    def has_leader_lease(self) -> bool:
        """Whether this member was recently in contact with a leader.

        If so, the member rejects vote requests, which would only disrupt a working cluster (thesis 4.2.3).
        """
        if self.role is Role.LEADER:
            return True  # Check-quorum makes a leader step down if it loses contact with a majority.
        return self.leader != NOBODY and self.within_election_timeout(self.leader_contact_at)

    def cluster_time_ms(self) -> int:
        """Returns the cluster time for an entry that is appended now (safety rule 28, cluster time).

        When a leader is elected, it starts from the cluster time of its last log entry. The result is that time plus
        the time that has elapsed since the election, plus any amount that `Core.advance_time` has added.
        """
        elapsed_ms = int((self.now - self.elected_at) * 1000)
        return max(self.log.last_time_ms, self.time_base_ms + elapsed_ms)

    # -- active configuration -------------------------------------------------------------------------------------

    def is_voter(self, node: NodeId) -> bool:
        """Returns whether `node` is a voter. In a joint configuration, both the old and the new voters count."""
        return any(node in half for half in self.halves)

    def members(self) -> dict[NodeId, Member]:
        """Returns the members of the latest configuration, in order and without duplicates."""
        return {member.id: member for member in self.configurations.latest.configuration.members}

    def participants(self) -> dict[NodeId, Member]:
        """Returns the members that this member may still need to contact.

        These are the members of the committed configuration and of every later configuration. The latest configuration
        alone is not enough, because an uncommitted configuration may be rolled back. On a leader, the result also
        includes removed members that have not yet been notified of their removal.
        """
        found = self.members()
        committed = self.configurations.at(self.commit).index
        for placed in self.configurations.newest_first():
            for member in placed.configuration.members:
                if placed.index >= committed or member.id in self.peers:
                    found.setdefault(member.id, member)
        return found

    def configuration_changed(self) -> None:
        """Updates derived state. Call this when the latest configuration changes (append, truncation or snapshot)."""
        self.halves = quorum.halves(self.configurations.latest.configuration)
        self.smallest_majority = min([quorum.majority(len(half)) for half in self.halves], default=0)
        self.membership_is_stable = False
        self.choose_election_slot()
        if self.role is Role.LEADER:
            self.match_peers()

    def match_peers(self) -> None:
        """Tracks the progress of every other member. A removed member stays tracked until it knows of its removal."""
        members = self.members()
        for node in members:
            if node == self.id:
                continue
            peer = self.peers.get(node)
            if peer is None:
                self.add_peer(node)
            else:
                peer.leaving = 0
                peer.apply_target = None  # A learner that has just been marked for promotion needs a recent target.
        for node, peer in self.peers.items():
            if node not in members and not peer.leaving:
                peer.leaving = self.configurations.latest.index

    def add_peer(self, node: NodeId) -> PeerProgress:
        peer = PeerProgress(node, next=self.log.last_index + 1, created_at=self.now)
        self.peers[node] = peer
        return peer

    # -- commit ---------------------------------------------------------------------------------------------------

    @property
    def noop_committed(self) -> bool:
        return self.role is Role.LEADER and self.commit >= self.noop_index

    def commit_to(self, index: int) -> None:
        """Advances the commit index to `index`. The commit index never decreases."""
        if index <= self.commit:
            return
        if self.role is Role.LEADER:
            if index == self.log.last_index:
                self.uncommitted_bytes = 0
            else:
                self.uncommitted_bytes -= sum(map(size_of, self.log.entries(self.commit + 1, index)))
            # Under load, appends carry the commit index, so each commit postpones the heartbeat that would announce it.
            if self.notice_at is None or not self.owes_notice():
                self.notice_at = self.now + self.options.commit_notice_seconds
                self.notice_commit = index
        before, self.commit = self.commit, index
        if self.configurations.latest.index > before:  # Otherwise the committed configuration cannot have changed.
            self.notice_removal()

    def owes_notice(self) -> bool:
        """Returns True if the leader still has to tell a follower that some of the follower's entries are committed.

        Only the entries up to the index `notice_commit` are considered.
        """
        for peer in self.peers.values():
            if peer.sent_commit < self.notice_commit and peer.sent_commit < peer.match:
                return True
        return False

    def notice_removal(self) -> None:
        """Sets `removed` if the committed configuration has a tombstone for this member.

        A member that is merely missing from a configuration does not count as removed (safety rule 10, membership never
        blocks votes).
        """
        self.removed = self.id in self.configurations.at(self.commit).configuration.tombstones
