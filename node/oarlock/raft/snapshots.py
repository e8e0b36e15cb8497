"""Implements the offer and the installation of snapshots (paper 7; safety rule 19, snapshot retention).

The snapshot file is transferred outside the core, and an offer only identifies the file. After installing the snapshot,
the follower replies with a successful AppendReply for the snapshot index. It sends the same reply if it does not need
the snapshot.

    leader                              follower
      | -- SnapshotOffer(meta) ---------> |  Ready.fetch; the driver downloads and verifies
      |                                   |  install(meta): log restarts, Ready.install
      | <-------- AppendReply(accepted) - |  when the restart of the log is durable

Details of safety rule 19 (snapshot retention):

* A new leader continues from the old leader's snapshot that a peer has installed, if it has all later entries.
"""

from oarlock.raft import stored_log
from oarlock.raft.errors import RemoteError
from oarlock.raft.messages import AppendReply, SnapshotOffer, SnapshotRefusal
from oarlock.raft.progress import PeerProgress, ProgressState
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, SnapshotMeta

# -- the leader's side ---------------------------------------------------------------------------------------------


def offer(state: RaftState, peer: PeerProgress) -> None:
    """Offers the newest snapshot to a peer that needs compacted entries. Does nothing if there is no usable snapshot.

    If the peer rejects a snapshot, the leader waits one election timeout before offering it again. An immediate retry
    would probably fail for the same reason, such as a full disk on the peer or a damaged file on the leader.
    """
    meta = stored_log.usable_snapshot(state, peer)
    if meta is None or peer.leaving:
        return
    if meta == peer.declined and state.within_election_timeout(peer.declined_at):
        return
    peer.become_snapshot(meta, state.now)
    state.send(SnapshotOffer(state.id, peer.id, state.term, meta))


def repeat_offer(state: RaftState, peer: PeerProgress) -> None:
    """Repeats an offer in case it was lost.

    The leader offers the same snapshot again, because a newer snapshot would make the peer restart its download.
    """
    if peer.offer is not None and not state.within_election_timeout(peer.offered_at):
        peer.offered_at = state.now
        state.send(SnapshotOffer(state.id, peer.id, state.term, peer.offer))


def on_refusal(state: RaftState, message: SnapshotRefusal) -> None:
    peer = state.peers.get(message.sender)
    if peer is None or peer.state is not ProgressState.SNAPSHOT or peer.snapshot != message.index:
        return
    peer.contact_at = peer.declined_at = state.now
    peer.declined = state.suspect_snapshot = peer.offer
    peer.become_probe()


# -- the follower's side -------------------------------------------------------------------------------------------


def on_offer(state: RaftState, message: SnapshotOffer) -> None:
    meta = message.meta
    if meta.index < 1 or meta.term < 1 or meta.term > message.term or meta.placed.index > meta.index:
        raise RemoteError("impossible snapshot")
    state.record_leader_commit(meta.index)
    if _is_redundant(state, meta):
        acknowledge(state, min(meta.index, state.commit))
        return
    if state.fetching == (message.sender, meta) or state.installing is not None:
        return
    state.fetching = state.fetch = (message.sender, meta)


def _is_redundant(state: RaftState, meta: SnapshotMeta) -> bool:
    """Returns whether the snapshot is unnecessary, because this member already has every entry that it covers.

    If the log has an entry with the snapshot's index and term, this function also commits that entry.
    """
    if meta.index <= state.commit:
        return True
    if state.log.matches(meta.index, meta.term):
        state.commit_to(meta.index)
        return True
    return False


def install(state: RaftState, meta: SnapshotMeta) -> bool:
    """Installs a downloaded, verified and durable snapshot. Returns False if the snapshot is not needed."""
    state.fetching = None
    if state.role is Role.LEADER:
        return False
    if _is_redundant(state, meta):
        acknowledge(state, min(meta.index, state.commit))
        return False
    # The entries before the snapshot index are discarded too, because a log that conflicts at that index may conflict
    # earlier. Committed entries remain valid, so outstanding persist tokens can still confirm up to the commit index.
    state.durability.cap(state.commit)
    state.log.restart(meta.index, meta.term, meta.time_ms)
    state.configurations.restart(meta.placed)
    state.configuration_changed()
    state.commit = meta.index
    stored_log.skip_to(state, meta.index)
    state.notice_removal()
    state.snapshot = meta
    state.install = state.installing = meta
    acknowledge(state, meta.index)
    return True


def reject(state: RaftState, meta: SnapshotMeta) -> None:
    """Notifies the leader that the snapshot could not be fetched or verified."""
    state.fetching = None
    if state.leader not in (NOBODY, state.id):
        state.send(SnapshotRefusal(state.id, state.leader, state.term, meta.index))


def acknowledge(state: RaftState, index: int) -> None:
    """Notifies the leader that the log matches up to the snapshot's `index`.

    The reply goes to the current leader, even if an earlier leader offered the snapshot.
    """
    if state.leader not in (NOBODY, state.id):
        state.promise(AppendReply(state.id, state.leader, state.term, True, index, 0, 0))
