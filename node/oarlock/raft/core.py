"""Defines `Core`, which takes the inputs of one Raft member and returns the resulting work as a `Ready`.

Invariants:
* Every input goes through the same three steps: store the current time, update the state, and run `_settle` to take the
  actions that the new state allows. `_settle` looks only at the resulting state, so a handler does not have to know
  which actions its change makes possible.
* The only clock is the `now` argument, and the only source of randomness is `rng`.
* A peer's message never causes the core to raise an exception other than InvariantViolated. After InvariantViolated,
  the core must not be used again.

    step, tick, propose, ...  ──>  handlers update the state  ──>  _settle  ──>  ready()
                                   (election, following,           (commit, membership, transfer,
                                    replication, reads, ...)        reads, appends)
"""

import random
from collections import Counter
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

import msgspec

from oarlock.raft import (
    election,
    following,
    membership,
    quorum,
    reads,
    replication,
    resignation,
    snapshots,
    stored_log,
    terms,
    transfer,
)
from oarlock.raft.configurations import Configurations, placed_in
from oarlock.raft.durability import Durability
from oarlock.raft.effects import LogRead, PersistToken, Ready
from oarlock.raft.errors import Busy, LocalError, NotLeader, RemoteError
from oarlock.raft.leadership_events import LeadershipEvent
from oarlock.raft.log import Log, base_of, size_of
from oarlock.raft.messages import (
    Append,
    AppendReply,
    CommitNotice,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    SnapshotRefusal,
    TimeoutNow,
    Vote,
    VoteReply,
)
from oarlock.raft.options import Options
from oarlock.raft.progress import PeerProgress
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import (
    NOBODY,
    Entry,
    EntryKind,
    HardState,
    LogBase,
    Member,
    NodeId,
    PlacedConfiguration,
    SnapshotMeta,
)

type Outline = tuple[NodeId, int, PlacedConfiguration, PlacedConfiguration, int, bool]
"""The leader, the term, the active configuration, the committed configuration, the number of peers that this member
replicates to, and whether this member was removed."""

MAX_NUMBER = 2**62
"""The upper limit for an index, a term or a heartbeat round number in a message.

Real values stay far below the limit. It prevents a peer from sending a number that is too large to store.
"""

HANDLERS: dict[type, Callable[[RaftState, Any], None]] = {
    PreVote: election.on_pre_vote,
    PreVoteReply: election.on_pre_vote_reply,
    Vote: election.on_vote,
    VoteReply: election.on_vote_reply,
    TimeoutNow: election.on_timeout_now,
    Append: following.on_append,
    AppendReply: replication.on_append_reply,
    Heartbeat: following.on_heartbeat,
    HeartbeatReply: replication.on_heartbeat_reply,
    SnapshotOffer: snapshots.on_offer,
    SnapshotRefusal: snapshots.on_refusal,
    ReadIndex: reads.on_read_index,
    ReadIndexReply: reads.on_read_index_reply,
    CommitNotice: following.on_commit_notice,
}

# "term" is listed twice, because attrgetter does not return a tuple for a single field.
_NUMBERS: dict[type, Callable[[RaftMessage], tuple[int, ...]]] = {
    kind: attrgetter("term", *(field.name for field in msgspec.structs.fields(kind) if field.type is int))
    for kind in HANDLERS
}


class Core:
    """The consensus state of one member. `now` is in seconds, and all calls must use the same monotonic clock.

    The recovered state must already be durable. It consists of `hard_state` and the `entries` after `base`.
    `snapshot` is the snapshot that can be offered to peers, and is also the default for `base`. If the log on disk
    starts before `entries`, `stored_from` is its first index. `applied` is the last index that the state machine has
    applied, and defaults to the index of `base`. If it is lower, the missing entries are read from disk.

    A member without recovered state does not participate until it receives entries from a leader. The first
    member of a cluster starts with HardState(term=1, commit=1) and one CONFIGURATION entry with index 1 and term 1.

    Raises LocalError if the recovered state is inconsistent.
    """

    __slots__ = ("_state",)

    def __init__(
        self,
        node_id: NodeId,
        *,
        rng: random.Random,
        now: float,
        options: Options | None = None,
        hard_state: HardState | None = None,
        snapshot: SnapshotMeta | None = None,
        entries: Sequence[Entry] = (),
        applied: int | None = None,
        base: LogBase | None = None,
        stored_from: int | None = None,
    ) -> None:
        hard_state = hard_state or HardState()
        base = base or base_of(snapshot)
        log = Log(base.index, base.term, base.time_ms, entries)
        if stored_from is not None:
            log.stored_from = min(stored_from, log.first_index)
        applied = base.index if applied is None else applied
        if not (start := log.stored_from - 1) <= applied <= log.last_index:
            raise LocalError(f"the applied index {applied} is outside the log range {start}..{log.last_index}")
        if hard_state.term < log.last_term:
            raise LocalError(f"the last log term {log.last_term} is higher than the stored term {hard_state.term}")
        state = RaftState(
            id=node_id,
            rng=rng,
            options=options or Options(),
            now=now,
            log=log,
            configurations=Configurations(base.placed, placed_in(entries)),
            durability=Durability(hard_state.term, hard_state.vote, log.last_index),
            term=hard_state.term,
            vote=hard_state.vote,
            # Applied entries are always committed. After a torn tail is truncated, the stored commit index can be ahead
            # of the log, so it is capped at the last index.
            commit=max(min(hard_state.commit, log.last_index), applied, base.index),
            handed_out=applied,
            applied=applied,
            snapshot=snapshot,
        )
        state.configuration_changed()
        state.notice_removal()
        state.reset_election_deadline()
        if state.halves == ((node_id,),):
            state.election_deadline = now  # The only voter can campaign immediately.
        self._state = state

    # -- inputs ---------------------------------------------------------------------------------------------------

    def step(self, message: RaftMessage, now: float) -> None:
        """Handles a message from a peer. An invalid message is dropped and counted in `remote_errors`."""
        state = self._state
        state.now = now
        try:
            _check_numbers(state, message)
            if terms.admit(state, message):
                HANDLERS[type(message)](state, message)
        except RemoteError as error:
            state.remote_errors[str(error)] += 1
        self._settle()

    def tick(self, now: float) -> None:
        """Handles expired timers. Call this method at `deadline`; calling it at any other time is harmless."""
        state = self._state
        state.now = now
        if state.role is Role.LEADER:
            resignation.check(state)
            transfer.expire(state)
        if state.role is Role.LEADER:
            if now >= state.next_heartbeat:
                replication.regular_heartbeat(state)
            if state.notice_at is not None and now >= state.notice_at:
                replication.send_commit_heartbeats(state)
        elif now >= state.election_deadline:
            election.on_timeout(state)
        self._settle()

    def propose(self, data: bytes, now: float, kind: int = EntryKind.COMMANDS) -> tuple[int, int]:
        """Appends an entry and returns its (index, term).

        The write takes effect only if an entry with that index and term is committed (safety rule 8, write outcomes).

        Raises NotLeader if this member is not the leader, and Busy during a leadership transfer. Also raises Busy if
        the new entry would exceed a size limit. One limit covers the uncommitted entries, and the other covers the
        entries that are not yet on this member's disk (safety rule 6, segment deletion). The limits apply only to
        client commands. A single entry may be larger than a limit if no other entry counts toward that limit. Raises
        LocalError for a CONFIGURATION entry, which only `change_configuration` may append.
        """
        state = self._state
        state.now = now
        if kind == EntryKind.CONFIGURATION:
            raise LocalError("a CONFIGURATION entry cannot be proposed; use change_configuration")
        if state.role is not Role.LEADER:
            raise NotLeader(state.leader)
        if state.transferring != NOBODY:
            raise Busy("a leadership transfer is in progress; retry shortly")
        if kind == EntryKind.COMMANDS:
            byte_limit = state.options.max_uncommitted_bytes - size_of(Entry(0, 0, kind, 0, data))
            if 0 < state.uncommitted_bytes > byte_limit:
                raise Busy("too much data is waiting to be committed; retry shortly")
            # Followers with faster disks may have committed these entries.
            if 0 < state.durability.pending_bytes > byte_limit:
                raise Busy("too much data is waiting to be written to the leader's disk; retry shortly")
        entry = replication.append_entry(state, kind, data)
        self._settle()
        return entry.index, entry.term

    def advance_time(self, time_ms: int, now: float) -> None:
        """On the leader, moves the cluster time forward to `time_ms` if it is behind (safety rule 28, cluster time)."""
        state = self._state
        state.now = now
        state.time_base_ms += max(0, time_ms - state.cluster_time_ms())

    def read(self, context: int, now: float) -> None:
        """Requests a read index for a linearizable read. Any member can do this.

        `context` is a number that the caller chooses to identify the request. The core later returns one ReadReady with
        that number. If a follower's request or its reply is lost, that takes a later request or a change of the leader.
        All reads of one event loop iteration should share a context. Raises NotLeader if no leader is known, or Busy if
        too many reads are waiting.
        """
        state = self._state
        state.now = now
        reads.read(state, context)
        self._settle()

    def change_configuration(
        self, voters: Sequence[Member], learners: Sequence[Member], if_config: str, now: float
    ) -> tuple[int, int]:
        """Starts a change from the configuration with ID `if_config`. Returns the (index, term) of the first new entry.

        The change is complete when a final (non-joint) configuration is committed. That configuration is either in the
        first new entry or in a later entry. Raises NotLeader, Busy or ConfigurationRefused without appending anything.
        """
        state = self._state
        state.now = now
        position = membership.change(state, voters, learners, if_config)
        self._settle()
        return position

    def transfer(self, target: NodeId, now: float, reason: str = "request") -> None:
        """Starts a leadership transfer to `target`. See transfer.py for its time limit.

        `reason` is only recorded. Raises NotLeader or TransferRefused.
        """
        state = self._state
        state.now = now
        transfer.start(state, target, str(reason))
        self._settle()

    def abstain(self, abstains: bool) -> None:
        """Keeps this member from campaigning. It still votes. See safety rule 51 (damage never spreads)."""
        self._state.abstains = abstains

    def set_can_serve(self, can_serve: bool) -> None:
        """Records whether the state is intact and has space to grow. Otherwise, a learner is not promoted."""
        self._state.can_serve = can_serve

    def set_impaired(self, is_impaired: bool) -> None:
        """Records the runtime's judgment, which heartbeat replies carry. See safety rule 58 (impaired members)."""
        self._state.is_impaired = is_impaired

    def set_unheard(self, peers: tuple[NodeId, ...]) -> None:
        """Records the peers with which this member cannot exchange votes. See safety rule 57 (slow members)."""
        self._state.unheard = peers

    def set_watched(self, is_watched: bool, now: float) -> None:
        """Records whether a client of this member is waiting for changes. See safety rule 62 (commit notices)."""
        state = self._state
        state.now, state.is_watched = now, is_watched
        if is_watched:
            following.request_notices(state)

    def time_others(self, now: float) -> float | None:
        """Returns how long the others needed to commit this member's oldest unfinished write, or None if unknown.

        The result is only as precise as the interval between the calls.
        """
        state = self._state
        return state.durability.time_others(max(state.commit, state.known_commit or 0), now)

    def persisted(self, token: PersistToken, now: float) -> None:
        """Records that every Ready up to and including the Ready with `token` is durable."""
        state = self._state
        state.now = now
        was_voting = state.leader == NOBODY and state.is_storing_vote
        if not state.durability.persisted(token, state.term, now):
            return
        if was_voting:
            election.on_vote_stored(state)
        if state.held:
            done = state.durability.durable_sequence
            state.messages.extend(
                message for sequence, message in state.held if sequence <= done and message.term >= state.term
            )
            state.held = [waiting for waiting in state.held if waiting[0] > done]
        self._settle()

    def disk_progressed(self, now: float) -> None:
        """Records that the disk has finished work without a token, behind which a write may have been waiting."""
        self._state.durability.progressed_at = now

    def receiving(self, now: float) -> None:
        """Records that data from the leader is arriving, although no message may be complete yet."""
        self._state.receiving_at = now

    def applied(self, index: int) -> None:
        """Records that the state machine has applied the log up to `index`, including any snapshot installation.

        A replaced state can be ahead of the delivered entries. The delivery then continues after `index`.
        """
        state = self._state
        if index > state.handed_out:
            if index > state.commit:
                raise LocalError(f"index {index} was reported as applied, but the commit index is {state.commit}")
            stored_log.skip_to(state, index)
        state.applied = max(state.applied, index)
        while state.delivered and state.delivered[0][0] <= index:
            state.delivered_bytes -= state.delivered.popleft()[1]
        if state.installing is not None and index >= state.installing.index:
            state.installing = None

    def snapshot_taken(self, meta: SnapshotMeta) -> None:
        """Records that a local snapshot is durable.

        When a follower needs a snapshot, the leader offers the one with the highest index. If two snapshots have that
        index, it offers the one that was recorded last. Raises LocalError if the snapshot covers entries that have not
        been applied.
        """
        state = self._state
        if meta.index > state.applied:
            raise LocalError(f"the snapshot index {meta.index} is higher than the applied index {state.applied}")
        if state.snapshot is None or meta.index >= state.snapshot.index:
            state.snapshot = meta

    def snapshot_deleted(self, meta: SnapshotMeta) -> None:
        """Stops offering a snapshot to further peers. A peer that can no longer fetch it rejects its offer."""
        if self._state.snapshot == meta:
            self._state.snapshot = None

    def trim_memory(self, trailing_bytes: int, backlog_bytes: int) -> None:
        """Drops the oldest committed and durable entries from memory. They can still be read from disk.

        Applied entries are dropped while the log takes more than `trailing_bytes`. Entries that are not applied yet are
        dropped while it also takes more than `backlog_bytes`. See safety rule 48 (log tail).
        """
        state, log = self._state, self._state.log
        wanted = min(log.start_within(trailing_bytes), max(state.applied, log.start_within(backlog_bytes)))
        log.compact(min(wanted, state.commit, state.durability.durable_index))
        if not any(peer.leaving for peer in state.peers.values()):  # Only an old configuration has its address.
            state.configurations.compact(log.start_index)

    def limit_stored_log(self, first: int, *, prefer_snapshots: bool = False, copy_to_new_peers: bool = False) -> None:
        """Records that no entry before `first` can be read from disk for a peer.

        With `prefer_snapshots`, a peer receives an existing snapshot rather than the entries on disk that it covers.
        With `copy_to_new_peers`, a peer with an empty log waits for a snapshot that covers all earlier terms.
        """
        state = self._state
        state.log.stored_from = max(state.log.stored_from, first)
        state.prefers_snapshots, state.copies_to_new_peers = prefer_snapshots, copy_to_new_peers

    def log_read(self, request: LogRead, entries: Sequence[Entry], now: float) -> None:
        """Takes the result of a read from `Ready.log_reads`. Raises LocalError if it does not match the request."""
        state = self._state
        state.now = now
        last = request.first + len(entries) - 1
        if not entries or (entries[0].index, entries[-1].index) != (request.first, last) or last > request.last:
            raise LocalError(f"the entries that were read do not match the range {request.first}..{request.last}")
        if request.peer == NOBODY:
            stored_log.on_reloaded(state, request, entries)
        else:
            replication.on_log_read(state, request, entries)
        self._settle()

    def log_read_failed(self, request: LogRead, resumes_at: int, now: float) -> bool:
        """Records that entries before `resumes_at` are missing or damaged. A peer that needs them gets a snapshot.

        Returns False if the state machine needs the entries, in which case this member cannot continue.
        """
        state = self._state
        state.now = now
        state.log.stored_from = max(state.log.stored_from, request.first + 1, min(resumes_at, request.last + 1))
        replication.on_log_read(state, request, ())
        self._settle()
        return request != state.reloading

    def compact(self, index: int) -> None:
        """Stops sending the log up to `index`, from memory or disk. Raises LocalError unless it is applied and durable.

        While a peer is fetching a snapshot (`peers[id].snapshot`), the caller should keep the log after that snapshot,
        up to a size limit. Otherwise the peer cannot continue from the log once it has installed the snapshot, and must
        fetch another snapshot (safety rule 19, snapshot retention). The core does not enforce this.
        """
        state = self._state
        if index > min(state.applied, max(state.durability.durable_index, state.log.start_index)):
            raise LocalError(f"cannot compact the log up to index {index}, which is not both applied and durable")
        state.log.stored_from = max(state.log.stored_from, index + 1)
        state.log.compact(index)
        state.configurations.compact(index)

    def install(self, meta: SnapshotMeta, now: float) -> bool:
        """Installs a fetched snapshot, which must be verified and durable.

        Returns True if the next Ready will carry the snapshot, ahead of any later entries. Returns False if the
        snapshot is not needed because the log is sufficient.
        """
        state = self._state
        state.now = now
        useful = snapshots.install(state, meta)
        self._settle()
        return useful

    def refuse_snapshot(self, meta: SnapshotMeta, now: float) -> None:
        """Reports that an offered snapshot could not be fetched or verified, so that the leader makes a new offer."""
        state = self._state
        state.now = now
        snapshots.reject(state, meta)
        self._settle()

    def peer_connected(self, peer: NodeId, now: float) -> None:
        state = self._state
        state.now = now
        replication.peer_connected(state, peer)
        state.has_reported_watchers &= peer != state.leader
        election.on_connected(state)
        self._settle()

    def peer_disconnected(self, peer: NodeId, now: float) -> None:
        state = self._state
        state.now = now
        replication.peer_disconnected(state, peer)
        self._settle()

    def peer_gone(self, peer: NodeId, now: float) -> None:
        """Reports that the host of `peer` refuses connections, so its process has probably exited.

        If `peer` was the leader, this member campaigns early.
        """
        state = self._state
        state.now = now
        election.on_gone(state, peer)
        self._settle()

    # -- follow-up actions ----------------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Takes every action that has become possible, such as concluding an election or committing entries.

        Each step examines the current state rather than the latest input. A step that was blocked earlier therefore
        runs as soon as it becomes possible. This method runs after every input and must be fast. The `if` statements
        around the steps therefore skip calls that would do nothing.
        """
        state = self._state
        if state.role is not Role.LEADER:
            election.conclude(state)
        while state.role is Role.LEADER:
            if state.commit < state.log.last_index:
                replication.advance_commit(state)
            if not state.membership_is_stable and membership.advance(state):
                continue  # The new configuration may commit entries that the old configuration could not.
            if state.transferring != NOBODY:
                transfer.advance(state)
            if state.role is Role.LEADER:
                if state.queued_reads or state.read_round is not None:
                    reads.advance(state)
                replication.send_appends(state)
            return

    # -- outputs --------------------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        state = self._state
        return bool(
            state.messages
            or state.promises
            or state.reads
            or (state.commit > state.handed_out and stored_log.can_deliver(state))
            or state.log_reads
            or state.log.next_to_persist <= state.log.last_index
            or state.install is not None
            or state.fetch is not None
            or state.suspect_snapshot is not None
            or state.durability.issued_state != (state.term, state.vote)
        )

    def ready(self, now: float) -> Ready:
        """Returns all pending work and clears it. See effects.py for the order in which to carry out the work."""
        state = self._state
        state.now = now
        durability = state.durability
        ready = Ready(
            messages=state.messages,
            reads=state.reads,
            install=state.install,
            fetch=state.fetch,
            suspect_snapshot=state.suspect_snapshot,
        )
        if state.log.next_to_persist <= state.log.last_index:
            ready.entries = state.log.take_unpersisted()
        if ready.entries or ready.install or durability.issued_state != (state.term, state.vote):
            size_bytes = sum(map(size_of, ready.entries))
            ready.token = durability.issue(state.term, state.vote, state.log.last_index, size_bytes, now)
            ready.hard_state = HardState(state.term, state.vote, state.commit)
        for message in state.promises:
            if message.term < state.term:
                continue  # The message's term ended before it could be sent, so it is dropped.
            if self._is_durable(message):
                ready.messages.append(message)
            elif ready.token is not None:
                ready.messages_after_persist.append(message)
            else:  # The message depends on the data of an earlier Ready, which is still being written.
                state.held.append((durability.last_sequence, message))
        if state.commit > state.handed_out and stored_log.can_deliver(state):
            ready.committed = stored_log.deliver(state)
        if state.log_reads:
            ready.log_reads, state.log_reads = state.log_reads, []
        state.messages, state.promises, state.reads = [], [], []
        state.install = state.fetch = state.suspect_snapshot = None
        return ready

    def take_leadership_events(self) -> list[LeadershipEvent]:
        """Returns the lost leaders and the started transfers since the previous call, oldest first.

        They are not part of `Ready`, so that an ordinary iteration does not have to check for them.
        """
        events = list(self._state.leadership_events)
        self._state.leadership_events.clear()
        return events

    def _is_durable(self, promise: RaftMessage) -> bool:
        state = self._state
        if not state.durability.state_is_durable(state.term, state.vote):
            return False
        if isinstance(promise, AppendReply) and promise.accepted:
            return promise.index <= state.durability.durable_index
        return True

    # -- read-only access -----------------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The time at which `tick` should be called next."""
        state = self._state
        if state.role is not Role.LEADER:
            return state.election_deadline
        deadline = state.next_heartbeat
        if state.notice_at is not None and state.notice_at < deadline:
            deadline = state.notice_at
        if state.transferring != NOBODY:
            deadline = min(deadline, state.transfer_deadline)
        return deadline

    @property
    def node_id(self) -> NodeId:
        return self._state.id

    @property
    def options(self) -> Options:
        return self._state.options

    @property
    def term(self) -> int:
        return self._state.term

    @property
    def vote(self) -> NodeId:
        return self._state.vote

    @property
    def role(self) -> Role:
        return self._state.role

    @property
    def leader(self) -> NodeId:
        return self._state.leader

    @property
    def known_commit(self) -> int | None:
        """The highest commit index that a leader has reported to this process, or None if none has been reported."""
        return self._state.known_commit

    @property
    def awaited_snapshot(self) -> SnapshotMeta | None:
        """The snapshot that is being fetched from a leader or installed in the state machine, if any."""
        fetching = self._state.fetching
        return self._state.installing or (fetching[1] if fetching is not None else None)

    @property
    def leader_contact_at(self) -> float | None:
        """The time of the last message from a leader. It is None on the leader and before the first such message."""
        return self._state.leader_contact_at

    @property
    def commit_index(self) -> int:
        return self._state.commit

    @property
    def applied_index(self) -> int:
        return self._state.applied

    @property
    def durable_index(self) -> int:
        return self._state.durability.durable_index

    def disk_wait_seconds(self, now: float) -> float:
        """Returns for how long a write has been waiting without any progress of the disk, or 0 if none is waiting."""
        since = self._state.durability.pending_since
        return 0.0 if since is None else now - since

    @property
    def disk_progressed_at(self) -> float:
        return self._state.durability.progressed_at

    @property
    def is_spare(self) -> bool:
        """Whether this member has a leader, which reports that a quorum works well without this member."""
        return self._state.is_spare

    @property
    def is_starved(self) -> bool:
        """Whether the leader reports that committed entries do not reach this member."""
        return self._state.is_starved

    @property
    def delivered_index(self) -> int:
        """The last index that was delivered to the state machine. It is below the commit index during a backlog."""
        return self._state.handed_out

    @property
    def installed_index(self) -> int:
        """The index of the last snapshot that replaced the log since this core was created, or 0."""
        return self._state.log.installed_index

    @property
    def memory_bytes(self) -> int:
        """The approximate memory that the log takes."""
        return self._state.log.memory_bytes

    @property
    def needs_snapshot(self) -> bool:
        """Whether a responsive peer needs a snapshot, and this leader has none that the log continues from."""
        return stored_log.needs_snapshot(self._state)

    @property
    def first_index(self) -> int:
        """The first index of the log in memory."""
        return self._state.log.first_index

    @property
    def last_index(self) -> int:
        return self._state.log.last_index

    @property
    def last_term(self) -> int:
        return self._state.log.last_term

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The newest snapshot that is known to be durable on this member."""
        return self._state.snapshot

    @property
    def placed(self) -> PlacedConfiguration:
        """The active configuration, which is the latest in the log."""
        return self._state.configurations.latest

    @property
    def term_and_leader(self) -> tuple[int, NodeId]:
        """The current term and leader."""
        return self._state.term, self._state.leader

    @property
    def committed_placed(self) -> PlacedConfiguration:
        return self._state.configurations.at(self._state.commit)

    @property
    def outline(self) -> Outline:
        """The leader, the term, the active and the committed configuration, the peer count, and the `removed` flag.

        These values rarely change. The caller checks them for changes after each event loop iteration.
        """
        state = self._state
        placed = committed = state.configurations.latest
        if placed.index > state.commit:
            committed = state.configurations.at(state.commit)
        return state.leader, state.term, placed, committed, len(state.peers), state.removed

    @property
    def removed(self) -> bool:
        """Whether a committed configuration has permanently removed this member."""
        return self._state.removed

    @property
    def cluster_time_ms(self) -> int:
        """The cluster time of the last log entry."""
        return self._state.log.last_time_ms

    @property
    def next_time_ms(self) -> int:
        """The cluster time that this leader's next entry would have (safety rule 28, cluster time)."""
        return self._state.cluster_time_ms()

    def time_ms_at(self, now: float) -> int:
        """Returns the cluster time that an entry would have if this leader appended it at `now`."""
        state = self._state
        return max(state.log.last_time_ms, state.time_base_ms + int((now - state.elected_at) * 1000))

    @property
    def uncommitted_bytes(self) -> int:
        """The size of the leader's uncommitted entries. It is 0 on other members."""
        return self._state.uncommitted_bytes

    @property
    def unwritten_bytes(self) -> int:
        """The size of the entries that are still being written to this member's disk."""
        return self._state.durability.pending_bytes

    @property
    def noop_committed(self) -> bool:
        """Whether this member is the leader and has committed an entry in its term.

        Only then may it serve reads and change the membership.
        """
        return self._state.noop_committed

    @property
    def transferring(self) -> NodeId:
        return self._state.transferring

    @property
    def peers(self) -> dict[NodeId, PeerProgress]:
        """The replication progress of each peer, which callers must not modify. It is empty except on the leader."""
        return self._state.peers

    def contacts(self) -> dict[NodeId, bool]:
        """Returns whether each other configured member is responding. The result is empty except on the leader."""
        state = self._state
        return {node: replication.in_contact(state, node) for node, peer in state.peers.items() if not peer.leaving}

    @property
    def failure_tolerance(self) -> int:
        """The number of additional voters that can fail without losing quorum. It is valid only on the leader."""
        return quorum.tolerance(self._state.halves, lambda node: replication.is_working(self._state, node))

    @property
    def remote_errors(self) -> Counter[str]:
        return self._state.remote_errors

    @property
    def elections_started(self) -> int:
        return self._state.elections_started

    @property
    def elections_won(self) -> int:
        return self._state.elections_won

    @property
    def leader_changes(self) -> int:
        return self._state.leader_changes

    def participants(self) -> dict[NodeId, Member]:
        """Returns the members to stay connected to, including this member.

        The result includes the members of the committed configuration and of every later configuration. It also
        includes removed members until the leader has notified them of their removal. The result changes only when the
        active or the committed configuration changes, or when a peer is deleted from `peers`.
        """
        return self._state.participants()

    def is_caught_up(self, node: NodeId) -> bool:
        """Returns whether the leader could promote this learner now (rule 13, unique peer URLs and promotion)."""
        return membership.is_caught_up(self._state, node)

    def term_at(self, index: int) -> int | None:
        """Returns the term of the entry at `index`, or None if the index is compacted or beyond the end of the log."""
        return self._state.log.term_at(index)

    def entries(self, low: int, high: int) -> list[Entry]:
        """Returns the entries from `low` to `high` inclusive. Raises LocalError if any of them is not in the log."""
        return self._state.log.entries(low, high)

    def committed_entries(self, first: int, max_bytes: int) -> list[Entry]:
        """Returns about `max_bytes` of committed entries from `first`. Raises LocalError if it has left memory."""
        state = self._state
        if first < state.log.first_index:
            raise LocalError(f"entry {first} was requested, but the log in memory starts at {state.log.first_index}")
        return state.log.limited(first, state.commit, max_bytes)[0] if first <= state.commit else []


def _check_numbers(state: RaftState, message: RaftMessage) -> None:
    """Raises RemoteError if the message has the wrong recipient, an invalid sender, or an out-of-range number."""
    if message.to != state.id:
        raise RemoteError("not for this member")
    if message.sender in (NOBODY, state.id):
        raise RemoteError("impossible sender")
    least = -1 if message.__class__ is ReadIndexReply else 0
    numbers = _NUMBERS[message.__class__](message)
    if min(numbers) < least or max(numbers) > MAX_NUMBER:
        raise RemoteError("impossible number")
