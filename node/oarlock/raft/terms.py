"""Checks the term of every incoming message before it reaches a handler (paper 5.1).

Invariants:
* Except for pre-votes and their replies, a handler receives only messages from this member's current term.
* A request from an older term gets a reply with the current term, so that its sender can update its own term.
"""

from oarlock.raft.leadership_events import LossCause
from oarlock.raft.messages import (
    Append,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    RaftMessage,
    ReadIndex,
    ReadIndexReply,
    SnapshotOffer,
    Vote,
    VoteReply,
)
from oarlock.raft.replication import has_quorum_contact
from oarlock.raft.roles import become_follower, follow
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY

FROM_LEADERS = (Append, Heartbeat, SnapshotOffer)


def admit(state: RaftState, message: RaftMessage) -> bool:
    """Returns whether the message should be handled. Raises RemoteError if two members claim to lead the same term."""
    if message.__class__ is PreVote:
        return True  # A pre-vote is about a future term, and never changes this member's state.
    if message.term > state.term:
        if isinstance(message, PreVoteReply) and message.granted:
            return True  # A granted pre-vote echoes the requested term, which has not started yet.
        if isinstance(message, Vote) and not message.transfer and state.has_leader_lease:
            return False  # The term is not adopted either, so that a partitioned member cannot depose a healthy leader.
        leader = message.sender if isinstance(message, FROM_LEADERS) else NOBODY
        become_follower(state, message.term, leader, _explain_later_term(state, message))
    elif message.term < state.term:
        _reject_old_term(state, message)
        return False
    if message.__class__ in FROM_LEADERS:
        follow(state, message.sender)
    return True


def _explain_later_term(state: RaftState, message: RaftMessage) -> LossCause:
    """Returns what this member knows about the end of its term, when `message` shows that a later term has started."""
    if isinstance(message, Vote) and message.transfer and message.term == state.term + 1:
        return LossCause.TRANSFER
    if state.role is not Role.LEADER:
        return LossCause.SUPERSEDED if state.has_leader_lease else LossCause.LEADER_SILENT
    if state.transferring != NOBODY and state.transfer_sent:
        return LossCause.TRANSFER  # Another message has overtaken the target's vote request.
    return LossCause.SUPERSEDED if has_quorum_contact(state) else LossCause.MAJORITY_LOST


def _reject_old_term(state: RaftState, message: RaftMessage) -> None:
    """Rejects a request from an older term with a reply that carries the current term.

    A follower can have a higher term than its leader if it campaigned during a partition or a leadership transfer.
    Without a reply, that follower could never rejoin. It would ignore the leader because of the leader's lower term,
    and the other members would deny its pre-votes because they have a leader. The reply makes the leader step down, and
    the next leader has a higher term. See TestFreeStuckCandidate in etcd.
    """
    me, to, term = state.id, message.sender, state.term
    match message:
        case Append():
            state.promise(AppendReply(me, to, term, False, message.prev_index, 0, 0))
        case SnapshotOffer():
            state.promise(AppendReply(me, to, term, False, message.meta.index, 0, 0))
        case Heartbeat():
            state.promise(HeartbeatReply(me, to, term, message.round))
        case Vote():
            state.promise(VoteReply(me, to, term, False))
        case ReadIndex():
            state.send(ReadIndexReply(me, to, term, message.context, -1))
        case _:
            pass  # The message is a reply from an earlier term, so it is ignored.
