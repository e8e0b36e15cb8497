"""Implements leader election with pre-vote (paper 5.2 and 5.4.1, thesis 9.6).

Invariants:
* The configuration determines whether this member may campaign, but not whether it may grant a vote. A member never
  denies a vote because it or the candidate is missing from the configuration (safety rule 10, membership never blocks
  votes).
* A vote counts only when it is durable. This includes a candidate's vote for itself.
* A pre-vote reply is never counted as a vote, and a reply from one term is never counted in a different term.
* A timeout adds a pre-vote to an unfinished election, but the votes of that election still count. Otherwise, voters
  with slow disks could never elect anyone (safety rule 57, slow members).

Details of safety rules 11 (heartbeats before data) and 57 (slow members):

* No follower of a silent leader campaigns before the minimum timeout, or it would depose a slow leader. The first
  attempts follow the order of the configuration within twice that timeout, so a dead voter costs one step. The order
  starts after the leader, or two unreliable voters could keep replacing each other. In that period, a candidate repeats
  its pre-vote at each heartbeat interval, because a voter that heard the leader later still rejects it. Later timeouts
  are random, which resolves a split vote.
* If the leader's host refuses connections, a follower immediately stops following it. The follower campaigns after one
  heartbeat interval plus at most a quarter of the election timeout. This is safe, because neither reads nor leases rely
  on that timeout.
* An election timeout starts again when a slow vote is durable, and grows by twice that sync. A transfer's deadline
  grows by four syncs. A member ignores pre-votes while it stores a vote, and a candidate still counts votes during its
  next pre-vote, or a fast candidate would keep outrunning a slow voter.
"""

from oarlock.raft import quorum
from oarlock.raft.leadership_events import LossCause
from oarlock.raft.messages import PreVote, PreVoteReply, TimeoutNow, Vote, VoteReply
from oarlock.raft.quorum import VoteOutcome
from oarlock.raft.roles import become_candidate, become_follower, become_leader, become_pre_candidate
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, NodeId

# -- campaigning ---------------------------------------------------------------------------------------------------


def may_campaign(state: RaftState) -> bool:
    """Returns whether this member is a voter, is not installing a snapshot, and has a working disk.

    In a joint configuration, both old and new voters may campaign. A voter must also be able to campaign while its
    removal is still *uncommitted* (thesis 4.2.2). For example, suppose that the only voter A is being replaced by B.
    A has appended the configuration that lists only B, but B has not appended it yet. Then both members restart. B
    needs the vote of A, but A denies the vote because B's log is shorter. Only A can win the election and commit the
    configuration that removes A.
    """
    if state.abstains or state.now < state.abstains_until:
        return False
    committed = quorum.halves(state.configurations.at(state.commit).configuration)
    has_seat = state.is_voter(state.id) or any(state.id in half for half in committed)
    return has_seat and not state.removed and state.installing is None and not state.disk_hangs


def on_timeout(state: RaftState) -> None:
    """Starts a pre-vote, if this member may campaign, after an election timeout without a message from a leader."""
    if state.leader == NOBODY and state.is_storing_vote:
        state.reset_election_deadline()
    elif may_campaign(state):
        become_pre_candidate(state, LossCause.LEADER_SILENT)
        state.votes[state.id] = True
        for voter in _others(state):
            state.send(PreVote(state.id, voter, state.term + 1, state.log.last_index, state.log.last_term))
        _repeat_pre_vote_soon(state)
    else:
        become_follower(state, state.term, NOBODY, LossCause.LEADER_SILENT)


def on_vote_stored(state: RaftState) -> None:
    """Restarts the timeout after a slow sync of a vote, with time for the other voters to finish two such syncs."""
    if state.slow_sync_seconds:
        state.reset_election_deadline()
        state.election_deadline += 2 * state.slow_sync_seconds


def _repeat_pre_vote_soon(state: RaftState) -> None:
    """Repeats the pre-vote after a heartbeat interval, until the leader has been silent for two election timeouts.

    A voter that heard the leader later than this member did rejects the pre-vote for a little longer.
    """
    if state.leader_contact_at is None:
        return
    timeout, soon = state.options.election_timeout_seconds, state.now + state.options.heartbeat_seconds
    if not state.within_election_timeout(state.leader_contact_at) and soon < state.leader_contact_at + 2 * timeout:
        state.election_deadline = soon


def on_gone(state: RaftState, peer: NodeId) -> None:
    """Handles the exit of `peer`'s process. If `peer` was the leader, this member campaigns early.

    It is safe to campaign before the election timeout has passed. If the leader is in fact alive, either its next
    heartbeat arrives first, or the other voters deny the pre-vote. This function is called repeatedly while the peer is
    down, because the first pre-vote can fail if the other voters have not detected the failure yet.
    """
    if state.role is Role.FOLLOWER and state.leader == peer:
        become_follower(state, state.term, NOBODY, LossCause.CONNECTION_CLOSED)
    if state.role in (Role.FOLLOWER, Role.PRE_CANDIDATE) and state.leader == NOBODY and state.last_leader == peer:
        state.hurry_election()


def on_connected(state: RaftState) -> None:
    """Shortens the election timeout if this voter has seen no leader since it started, as after a cluster restart."""
    if state.role is Role.FOLLOWER and state.last_leader == NOBODY and state.is_voter(state.id):
        state.hurry_election()


def on_timeout_now(state: RaftState, message: TimeoutNow) -> None:
    """Campaigns immediately, without a pre-vote, because the leader is transferring leadership (thesis 3.10)."""
    if state.role is Role.FOLLOWER and state.leader in (NOBODY, message.sender) and may_campaign(state):
        _campaign(state, transfer=True)
        state.handed_over_by = message.sender


def _campaign(state: RaftState, *, transfer: bool) -> None:
    become_candidate(state, LossCause.TRANSFER if transfer else None)
    for voter in _others(state):
        # The request waits until this member's own vote is durable. Otherwise a restart could allow a second vote.
        state.promise(Vote(state.id, voter, state.term, state.log.last_index, state.log.last_term, transfer))


def _others(state: RaftState) -> list[NodeId]:
    return [voter for voter in quorum.voters(state.halves) if voter != state.id]


def conclude(state: RaftState) -> None:
    """Counts the votes, and changes the role if the pre-vote or the election is decided."""
    if state.earlier_votes is not None and quorum.verdict(state.halves, state.earlier_votes) is VoteOutcome.WON:
        become_leader(state)
    if state.role is Role.PRE_CANDIDATE:
        match quorum.verdict(state.halves, state.votes):
            case VoteOutcome.WON:
                _campaign(state, transfer=False)
            case VoteOutcome.LOST:
                become_follower(state, state.term, NOBODY, cause=None)
                _repeat_pre_vote_soon(state)
            case VoteOutcome.OPEN:
                pass
    if state.role is Role.CANDIDATE:
        if state.durability.state_is_durable(state.term, state.vote):
            state.votes[state.id] = True
        match quorum.verdict(state.halves, state.votes):
            case VoteOutcome.WON:
                become_leader(state)
            case VoteOutcome.LOST:
                become_follower(state, state.term, NOBODY, cause=None)
            case VoteOutcome.OPEN:
                pass


# -- voting --------------------------------------------------------------------------------------------------------


def _is_up_to_date(state: RaftState, message: PreVote | Vote) -> bool:
    """Compares logs as the paper does: by the last term first, and by length only if the terms are equal."""
    return (message.last_term, message.last_index) >= (state.log.last_term, state.log.last_index)


def on_pre_vote(state: RaftState, message: PreVote) -> None:
    """Responds to a pre-vote without changing this member's term, vote or election timer.

    If the pre-vote is granted, the reply carries the requested term. Otherwise the reply carries this member's term, so
    that an outdated candidate can catch up to that term.
    """
    if state.is_storing_vote:
        return  # A new term would discard that vote, and the next vote would take just as long.
    granted = (
        not state.has_leader_lease
        and (message.term > state.term or (message.term == state.term and _vote_is_free_for(state, message.sender)))
        and _is_up_to_date(state, message)
    )
    if granted:
        state.send(PreVoteReply(state.id, message.sender, message.term, True))
    else:
        state.promise(PreVoteReply(state.id, message.sender, state.term, False))


def _vote_is_free_for(state: RaftState, candidate: NodeId) -> bool:
    return state.vote == candidate or (state.vote == NOBODY and state.leader == NOBODY)


def on_vote(state: RaftState, message: Vote) -> None:
    granted = _vote_is_free_for(state, message.sender) and _is_up_to_date(state, message)
    if granted:
        state.vote = message.sender
        state.has_voted = True
        state.reset_election_deadline()
    state.promise(VoteReply(state.id, message.sender, state.term, granted))


# -- replies -------------------------------------------------------------------------------------------------------


def on_pre_vote_reply(state: RaftState, message: PreVoteReply) -> None:
    if state.role is Role.PRE_CANDIDATE and (not message.granted or message.term == state.term + 1):
        _count(state, message.sender, message.granted)


def on_vote_reply(state: RaftState, message: VoteReply) -> None:
    if state.role is Role.CANDIDATE:
        _count(state, message.sender, message.granted)
    elif state.earlier_votes is not None:
        state.earlier_votes.setdefault(message.sender, message.granted)


def _count(state: RaftState, voter: NodeId, granted: bool) -> None:
    if state.is_voter(voter):
        state.votes.setdefault(voter, granted)
