"""Decides when a leader steps down without having seen a later term. See safety rule 57 (slow members).

Invariants:
* A leader that is in contact with a quorum resigns only if the other voters are a quorum without it.
* The decision affects only timing. It is always safe to resign, and always safe not to.
"""

from __future__ import annotations

from oarlock.raft import quorum
from oarlock.raft.leadership_events import LossCause
from oarlock.raft.options import HUNG_TIMEOUTS, SILENT_TIMEOUTS, SLOWER_FACTOR
from oarlock.raft.replication import has_quorum_contact, in_contact
from oarlock.raft.roles import become_follower
from oarlock.raft.state import RaftState
from oarlock.raft.types import NOBODY, NodeId

STARVED_TIMEOUTS = 3
ABSTAINING_TIMEOUTS = 3
MAX_BACKOFF = 32
BACKOFF_RESET_TIMEOUTS = 600


def check(state: RaftState) -> None:
    """Makes the leader a follower if it has lost its quorum, or if the others can do better."""
    if _disk_is_worse(state):
        become_follower(state, state.term, NOBODY, LossCause.DISK_HUNG)
    elif not has_quorum_contact(state, SILENT_TIMEOUTS):
        become_follower(state, state.term, NOBODY, LossCause.MAJORITY_LOST)
    elif state.commit < state.log.last_index and _starves_quorum(state):
        state.link_backoff = min(2 * _backoff(state), MAX_BACKOFF)
        # This member has the longest log, so it would win the next election.
        state.abstains_until = state.now + ABSTAINING_TIMEOUTS * state.options.election_timeout_seconds
        become_follower(state, state.term, NOBODY, LossCause.REPLICATION_FAILED)


def _disk_is_worse(state: RaftState) -> bool:
    since = state.durability.pending_since
    if since is None or (waited := state.now - since) < state.options.heartbeat_seconds:
        return False
    others_have = quorum.agreed_value(state.halves, {peer.id: peer.match for peer in state.peers.values()})
    others_took = state.durability.time_others(others_have, state.now)
    if state.disk_hangs and others_took is not None and waited >= SLOWER_FACTOR * others_took:
        return True
    # The evidence may never come, because a follower can be out of this leader's reach, or be waiting for this disk.
    return waited >= HUNG_TIMEOUTS * state.options.election_timeout_seconds and quorum.agreed(
        state.halves, lambda node: node != state.id and not _is_stuck_too(state, node)
    )


def _is_stuck_too(state: RaftState, node: NodeId) -> bool:
    """Returns whether a responding peer is impaired, or is still writing entries that this leader is writing too."""
    peer = state.peers[node]
    is_writing = not peer.is_idle and peer.match <= state.durability.durable_index < peer.next - 1
    return in_contact(state, node) and (peer.is_impaired or is_writing)


def _starves_quorum(state: RaftState) -> bool:
    """Returns whether a quorum of followers responds to heartbeats, but has not been receiving the entries."""
    if all(peer.starved_since is None for peer in state.peers.values()):
        return False
    limit = STARVED_TIMEOUTS * _backoff(state) * state.options.election_timeout_seconds

    def is_starved(node: NodeId) -> bool:
        peer = state.peers.get(node)
        if peer is None or peer.starved_since is None or peer.contact_at is None:
            return False
        return peer.contact_at - peer.starved_since >= limit and in_contact(state, node)

    return quorum.agreed(state.halves, is_starved)


def _backoff(state: RaftState) -> int:
    """Returns how many times longer than usual this leader waits, because its recent resignations did not help."""
    is_recent = state.now - state.abstains_until < BACKOFF_RESET_TIMEOUTS * state.options.election_timeout_seconds
    return state.link_backoff if is_recent else 1
