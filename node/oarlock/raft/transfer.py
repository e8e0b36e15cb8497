"""Implements leadership transfer (thesis 3.10).

During a transfer, the leader appends neither proposals nor membership changes, so that the target can catch up with
the last entry. A transfer ends when the target is elected, or after one election timeout. On slow disks, it also gets
the time of four syncs: two for the last entries, and two for the target's vote.
"""

from oarlock.raft.errors import NotLeader, TransferRefused
from oarlock.raft.leadership_events import LossCause, TransferStart
from oarlock.raft.messages import TimeoutNow
from oarlock.raft.roles import become_follower
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, NodeId


def start(state: RaftState, target: NodeId, reason: str) -> None:
    """Starts a transfer to `target`, replacing any transfer to a different member.

    Raises NotLeader, or TransferRefused if the target is this member or is not a voter.
    """
    if state.role is not Role.LEADER:
        raise NotLeader(state.leader)
    if target == state.id:
        raise TransferRefused("this member is already the leader")
    if target not in eligible_targets(state):
        raise TransferRefused(f"cannot transfer leadership to {target}, because it is not a voter")
    if target != state.transferring:
        begin(state, target, reason)


def begin(state: RaftState, target: NodeId, reason: str) -> None:
    state.leadership_events.append(TransferStart(target, state.term, reason))
    state.transfer_reason = reason
    state.transferring = target
    state.transfer_deadline = state.now + state.options.election_timeout_seconds + 4 * state.slow_sync_seconds
    state.transfer_sent = False


def advance(state: RaftState) -> None:
    """Sends TimeoutNow once, as soon as the target has all entries.

    The target is still a voter, because the membership cannot change during a transfer.
    """
    if state.transferring == NOBODY or state.transfer_sent:
        return
    if state.peers[state.transferring].match == state.log.last_index:
        state.send(TimeoutNow(state.id, state.transferring, state.term))
        state.transfer_sent = True
        if leads_from_outside(state):
            become_follower(state, state.term, NOBODY, LossCause.TRANSFER)


def expire(state: RaftState) -> None:
    """Aborts a leadership transfer that timed out. If the leader is no longer a voter, it also steps down."""
    if state.transferring != NOBODY and state.now >= state.transfer_deadline:
        state.transferring = NOBODY
        if leads_from_outside(state):
            become_follower(state, state.term, NOBODY, LossCause.REMOVED)


def leads_from_outside(state: RaftState) -> bool:
    """Returns whether the latest configuration is committed and does not list this leader as a voter.

    Such a leader must transfer leadership and step down (safety rule 14, joint consensus).
    """
    latest = state.configurations.latest
    return latest.index <= state.commit and not state.is_voter(state.id)


def eligible_targets(state: RaftState) -> list[NodeId]:
    return [voter.id for voter in state.configurations.latest.configuration.voters if voter.id != state.id]
