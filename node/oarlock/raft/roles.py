"""Implements role transitions. Each transition is one function, so that no state of the previous role is left behind.

Invariants:
* Entering a new term always discards the vote of the previous term.
* A member picks a new election timeout whenever it becomes a follower, pre-candidate or candidate. Without a leader,
  the timeout is random, so a split vote is unlikely to repeat (paper 5.2).
* Every transition that can end a leadership takes a cause, and records it if the member had a leader or was the leader.
  The cause may be None only where the member cannot have a leader.
"""

from oarlock.raft import reads
from oarlock.raft.errors import RemoteError
from oarlock.raft.leadership_events import LeaderLoss, LossCause
from oarlock.raft.log import size_of
from oarlock.raft.replication import append_entry
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, EntryKind, NodeId


def become_follower(state: RaftState, term: int, leader: NodeId, cause: LossCause | None) -> None:
    _record_loss(state, cause, term)
    if term > state.term:
        state.term, state.vote = term, NOBODY
    if state.role is Role.LEADER or leader != state.leader:
        reads.fail_all(state)
    _leave_role(state)
    state.role, state.has_reported_watchers = Role.FOLLOWER, False
    _set_leader(state, leader)
    if leader != NOBODY:
        state.leader_contact_at = state.now
    state.reset_election_deadline()


def follow(state: RaftState, leader: NodeId) -> None:
    """Handles a message from the leader of the current term. Raises RemoteError if the term has a different leader."""
    if state.role is Role.LEADER or state.leader not in (NOBODY, leader):
        raise RemoteError("a second leader in one term")
    if state.role is not Role.FOLLOWER or state.leader != leader:
        become_follower(state, state.term, leader, cause=None)
    else:
        state.leader_contact_at = state.now
        state.reset_election_deadline()


def become_pre_candidate(state: RaftState, cause: LossCause) -> None:
    """Starts a pre-vote. The term and the vote do not change until a majority has granted the pre-vote (thesis 9.6)."""
    _record_loss(state, cause, state.term)
    reads.fail_all(state)
    earlier_votes = state.votes if state.role is Role.CANDIDATE else state.earlier_votes
    _leave_role(state)
    state.role, state.earlier_votes = Role.PRE_CANDIDATE, earlier_votes
    _set_leader(state, NOBODY)
    state.reset_election_deadline()


def become_candidate(state: RaftState, cause: LossCause | None) -> None:
    _record_loss(state, cause, state.term + 1)
    reads.fail_all(state)
    _leave_role(state)
    state.role = Role.CANDIDATE
    state.term, state.vote = state.term + 1, state.id
    _set_leader(state, NOBODY)
    state.elections_started += 1
    state.reset_election_deadline()


def become_leader(state: RaftState) -> None:
    predecessor = state.handed_over_by
    _leave_role(state)
    state.role = Role.LEADER
    state.elections_won += 1
    _set_leader(state, state.id)
    state.leader_contact_at = None
    state.elected_at = state.now
    state.time_base_ms = state.log.last_time_ms
    state.round = 0
    state.next_heartbeat = state.now + state.options.heartbeat_seconds
    state.noop_index = state.caught_up_from = state.log.last_index + 1
    state.commit_at_heartbeat = state.commit
    state.uncommitted_bytes = sum(map(size_of, state.log.entries(state.commit + 1, state.log.last_index)))
    state.match_peers()
    if predecessor in state.peers:  # It has this member's whole log, and needs the new entries to serve its clients.
        state.peers[predecessor].assume_match()
    _track_leaving_peers(state)
    append_entry(state, EntryKind.NOOP, state.id.encode())


def _track_leaving_peers(state: RaftState) -> None:
    """On a new leader, tracks the members whose removal is in the log but is not known to be committed.

    This leader can then notify those members of their removal.
    """
    latest, previous = state.configurations.latest, state.configurations.previous
    if latest.index <= state.commit:
        return
    before, after = previous.configuration, latest.configuration
    kept = after.member_ids
    for member in before.members:
        if member.id not in kept and member.id not in state.peers and member.id != state.id:
            state.add_peer(member.id).leaving = latest.index


def _record_loss(state: RaftState, cause: LossCause | None, next_term: int) -> None:
    if state.leader == NOBODY or cause is None:
        return
    silent_seconds = None if state.leader_contact_at is None else state.now - state.leader_contact_at
    reason = state.transfer_reason if cause is LossCause.TRANSFER else ""
    if reason == LossCause.DISK_HUNG:  # The metric must not count this as a planned transfer.
        cause, reason = LossCause.DISK_HUNG, ""
    loss = LeaderLoss(state.leader, state.term, next_term, cause, state.now, silent_seconds, reason)
    state.leadership_events.append(loss)


def _leave_role(state: RaftState) -> None:
    state.votes, state.earlier_votes, state.handed_over_by = {}, None, NOBODY
    state.peers = {}
    state.uncommitted_bytes = 0
    state.notice_at = None
    state.transferring = NOBODY
    state.transfer_reason = ""
    state.membership_is_stable = False


def _set_leader(state: RaftState, leader: NodeId) -> None:
    state.leader = leader
    state.is_spare = state.is_starved = False
    state.choose_election_slot()
    if leader != NOBODY:
        state.has_voted = False
    if leader not in (NOBODY, state.id):
        state.handover_after, state.handover_backoff = state.now, 1
    if leader not in (NOBODY, state.last_leader):
        state.last_leader = leader
        state.leader_changes += 1
