"""Decides when a leader gives up its leadership without having seen a later term. See safety rule 57 (slow members).

Invariants:
* A leader that is in contact with a quorum leaves only if the other voters may be able to elect a successor.
* The decision affects only timing. It is always safe to leave, and always safe not to.

Details of safety rule 57 (slow members):

* The leader's disk is stalled if it has finished no sync for five election timeouts, or for one timeout and four times
  as long as the others needed. Without that factor, jitter would count. The leader then transfers its leadership to a
  voter that hears a quorum without it. A failed transfer can depose it too, so each one doubles the wait for the next.
  The successor sends it entries without a probe, so that it keeps serving its clients.
* After five timeouts, it resigns without a transfer if it cannot commit. It stays if the reports show that the others
  cannot elect anyone.
* The leader resigns if a quorum of the other voters lacks entries, has been neither receiving nor writing any for three
  timeouts, and may elect a successor. It then does not campaign for three timeouts, because it has the longest log.
  Each such resignation doubles its next wait, in case all links have the fault.
* Leaving can cost reads and leases if a second fault is invisible: it started within the last timeout, or it is the
  slow disk of a follower that receives nothing, or a follower receives no entries from the successor either.
* The leader waits 1.5 timeouts for a quorum's replies, because their delay is the sum of both directions.
"""

from oarlock.raft import quorum, transfer
from oarlock.raft.leadership_events import LossCause
from oarlock.raft.options import HUNG_TIMEOUTS, SILENT_TIMEOUTS, SLOWER_FACTOR
from oarlock.raft.progress import PeerProgress
from oarlock.raft.replication import has_quorum_contact, in_contact
from oarlock.raft.roles import become_follower
from oarlock.raft.state import RaftState
from oarlock.raft.types import NOBODY, NodeId

STARVED_TIMEOUTS = 3
ABSTAINING_TIMEOUTS = 3
HANDOVER_PAUSE_TIMEOUTS = 3
MAX_BACKOFF = 32
BACKOFF_RESET_TIMEOUTS = 600


def check(state: RaftState) -> None:
    """Makes the leader a follower or starts a transfer, if it has lost its quorum or the others can do better."""
    if not has_quorum_contact(state, SILENT_TIMEOUTS):
        become_follower(state, state.term, NOBODY, LossCause.MAJORITY_LOST)
    elif state.commit < state.log.last_index and _starves_quorum(state):
        state.link_backoff = min(2 * _backoff(state), MAX_BACKOFF)
        # This member has the longest log, so it would win the next election.
        state.abstains_until = state.now + ABSTAINING_TIMEOUTS * state.options.election_timeout_seconds
        become_follower(state, state.term, NOBODY, LossCause.REPLICATION_FAILED)
    elif (since := state.durability.pending_since) is not None and state.now - since >= state.options.heartbeat_seconds:
        _check_disk(state, state.now - since)


def _check_disk(state: RaftState, waited_seconds: float) -> None:
    timeout = state.options.election_timeout_seconds
    others_have = quorum.agreed_value(state.halves, {peer.id: peer.match for peer in state.peers.values()})
    others_took = state.durability.time_others(others_have, state.now)
    is_worse = state.disk_hangs and others_took is not None and waited_seconds >= SLOWER_FACTOR * others_took
    # The comparison may never come, because a follower can be out of this leader's reach, or be waiting for this disk.
    is_hung = waited_seconds >= HUNG_TIMEOUTS * timeout
    if not (is_worse or is_hung) or state.transferring != NOBODY:
        return
    is_committing = _is_committing(state)
    able = [peer for peer in _other_voters(state) if not _is_stuck_too(state, peer, is_committing=is_committing)]
    electable = [peer for peer in able if _may_win(state, peer, able)]
    if state.now >= state.handover_after and (successors := [peer for peer in electable if _can_lead(state, peer)]):
        # A failed transfer can depose this leader too. The backoff ends when another member leads.
        state.handover_backoff = min(2 * state.handover_backoff, MAX_BACKOFF)
        state.handover_after = state.now + HANDOVER_PAUSE_TIMEOUTS * state.handover_backoff * timeout
        transfer.begin(state, max(successors, key=lambda peer: peer.match).id, LossCause.DISK_HUNG.value)
    elif is_hung and electable and not is_committing:
        become_follower(state, state.term, NOBODY, LossCause.DISK_HUNG)


def _other_voters(state: RaftState) -> list[PeerProgress]:
    return [state.peers[node] for node in quorum.voters(state.halves) if node != state.id]


def _is_committing(state: RaftState) -> bool:
    """Returns whether writes succeed without this leader's disk. They stop when its unwritten entries reach a limit."""
    if state.durability.pending_bytes > state.options.max_uncommitted_bytes // 2:
        return False
    oldest = state.log.entries(state.commit + 1, min(state.commit + 1, state.log.last_index))
    return not oldest or state.cluster_time_ms() - oldest[0].time_ms < 1000 * state.options.election_timeout_seconds


def _is_stuck_too(state: RaftState, peer: PeerProgress, *, is_committing: bool) -> bool:
    """Returns whether a responding peer is impaired, or is still writing an entry for which this leader is waiting."""
    finished = max(state.durability.durable_index, 0 if is_committing else state.commit)
    is_writing = not peer.is_idle and peer.match <= finished < peer.next - 1
    return in_contact(state, peer.id) and (peer.is_impaired or is_writing)


def _may_win(state: RaftState, candidate: PeerProgress, voters: list[PeerProgress]) -> bool:
    """Returns False if the current reports show that `candidate` cannot reach a quorum among `voters`."""

    def is_deaf(peer: PeerProgress, other: PeerProgress) -> bool:
        return in_contact(state, peer.id) and other.id in (peer.unheard or ())

    reached = {voter.id for voter in voters if not is_deaf(candidate, voter) and not is_deaf(voter, candidate)}
    return quorum.agreed(state.halves, reached.__contains__)


def _can_lead(state: RaftState, peer: PeerProgress) -> bool:
    """Returns whether a peer reports whom it hears, has a usable state, and has all committed entries."""
    is_current = in_contact(state, peer.id) and peer.unheard is not None and peer.match >= state.commit
    return is_current and bool(peer.applied) and peer.id in transfer.eligible_targets(state)


def _starves_quorum(state: RaftState) -> bool:
    """Returns whether a quorum of followers has been receiving heartbeats but no entries, and may elect a leader."""
    if all(peer.starved_since is None for peer in state.peers.values()):
        return False
    limit = STARVED_TIMEOUTS * _backoff(state) * state.options.election_timeout_seconds

    def is_starved(node: NodeId) -> bool:
        peer = state.peers.get(node)
        if peer is None or peer.starved_since is None or peer.contact_at is None:
            return False
        return peer.contact_at - peer.starved_since >= limit and in_contact(state, node)

    others = _other_voters(state)
    return quorum.agreed(state.halves, is_starved) and any(_may_win(state, peer, others) for peer in others)


def _backoff(state: RaftState) -> int:
    """Returns how many times longer than usual this leader waits, because its recent resignations did not help."""
    is_recent = state.now - state.abstains_until < BACKOFF_RESET_TIMEOUTS * state.options.election_timeout_seconds
    return state.link_backoff if is_recent else 1
