"""Implements the leader's side of log replication: appends, commits and heartbeats (paper 5.3, thesis 10.2).

Invariants:
* A leader only appends to its log, and never overwrites or truncates it.
* Only an entry of the leader's own term is committed by counting replicas. Earlier entries are committed along with it
  (paper, figure 8).
* In a joint configuration, the old and the new voters are counted separately. A member counts only toward the majority
  of a voter set that it belongs to.

Details of safety rule 62 (commit notices):

* A commit notice announces the commit index immediately. A follower requests notices in its heartbeat replies. For its
  first watcher, it sends an extra reply with the round 0, which confirms no read. The request ends with the connection.
* A read index and the reply to a forwarded write are also notices.
* Other followers learn of a commit from the next append, or from an extra heartbeat after 10 ms.
* Batching may use the time that work is waiting anyway. A follower needs notices while it has a watcher, a live query,
  a subscriber to events or a waiting call.
"""

from collections.abc import Sequence

from oarlock.raft import quorum, snapshots, stored_log
from oarlock.raft.configurations import placed_of
from oarlock.raft.effects import LogRead
from oarlock.raft.errors import RemoteError
from oarlock.raft.log import batch_of, size_of
from oarlock.raft.messages import Append, AppendReply, CommitNotice, Heartbeat, HeartbeatReply
from oarlock.raft.progress import PeerProgress, ProgressState
from oarlock.raft.state import RaftState
from oarlock.raft.types import Entry, EntryKind, NodeId


def append_entry(state: RaftState, kind: int, data: bytes) -> Entry:
    entry = Entry(state.log.last_index + 1, state.term, kind, state.cluster_time_ms(), data)
    state.log.append((entry,))
    state.uncommitted_bytes += size_of(entry)
    if kind == EntryKind.CONFIGURATION:
        state.configurations.append(placed_of(entry))
        state.configuration_changed()
    return entry


# -- sending -------------------------------------------------------------------------------------------------------


def send_appends(state: RaftState) -> None:
    """Sends each peer as many entries as flow control allows, and the commit index if the peer is waiting for it.

    This function runs after every input, so it must be fast when there is nothing to send.
    """
    for peer in state.peers.values():
        if peer.state is ProgressState.REPLICATE:
            if peer.next <= state.log.last_index:
                _send_pipelined(state, peer)
            if peer.is_watched and peer.sent_commit < state.commit < peer.next:
                peer.sent_commit = state.commit
                state.send(CommitNotice(state.id, peer.id, state.term, state.commit))
        elif peer.state is ProgressState.PROBE and not peer.paused:
            peer.paused = _send_append(state, peer, with_entries=True)


def _send_pipelined(state: RaftState, peer: PeerProgress) -> None:
    options = state.options
    while peer.next <= state.log.last_index:
        if peer.window_is_full(options.max_inflight_appends, options.max_inflight_bytes):
            return
        if not _send_append(state, peer, with_entries=True):
            return


def _send_append(state: RaftState, peer: PeerProgress, *, with_entries: bool) -> bool:
    """Sends one append from `peer.next`.

    If that entry has left memory, requests it from disk or tries to offer a snapshot, and returns False.
    """
    previous = peer.next - 1
    previous_term = state.log.term_at(previous)
    if previous_term is None or (previous == 0 and state.copies_to_new_peers):
        if stored_log.serves_from_log(state, peer, previous):
            stored_log.read_for_peer(state, peer)
        else:
            snapshots.offer(state, peer)
        return False
    entries: tuple[Entry, ...] = ()
    if with_entries and peer.next <= state.log.last_index:
        entries = state.log.batch(peer.next, state.options.max_append_bytes)
    _send_entries(state, peer, previous_term, entries)
    return True


def _send_entries(state: RaftState, peer: PeerProgress, previous_term: int, entries: tuple[Entry, ...]) -> None:
    previous = peer.next - 1
    state.send(Append(state.id, peer.id, state.term, previous, previous_term, state.commit, entries))
    sent_commit = entries[-1].index if entries else previous
    if sent_commit > state.commit:
        sent_commit = state.commit
    if sent_commit > peer.sent_commit:
        peer.sent_commit = sent_commit
    if entries and peer.state is ProgressState.REPLICATE:
        peer.sent(entries[-1].index, sum(map(size_of, entries)))


def on_log_read(state: RaftState, request: LogRead, entries: Sequence[Entry]) -> None:
    """Sends entries that were read from disk, if the peer still needs them. `entries` is empty if the read failed."""
    peer = state.peers.get(request.peer)
    if peer is None or peer.reading != request:
        return
    peer.reading = None
    previous, offset = peer.next - 1, peer.next - request.first
    if not entries or not 0 <= offset <= len(entries) or not stored_log.serves_from_log(state, peer, previous):
        return
    term = entries[offset - 1].term if offset else stored_log.known_term(state, peer, previous)
    if term is None:
        return
    options = state.options
    if peer.state is ProgressState.PROBE and not peer.paused:
        _send_entries(state, peer, term, batch_of(entries, offset, options.max_append_bytes))
        peer.paused = True
    elif peer.state is ProgressState.REPLICATE:
        window = (options.max_inflight_appends, options.max_inflight_bytes)
        if peer.window_is_full(*window):  # The read was for a stalled peer (see `on_heartbeat_reply`).
            _send_entries(state, peer, term, ())
        while offset < len(entries) and not peer.window_is_full(*window):
            batch = batch_of(entries, offset, options.max_append_bytes)
            _send_entries(state, peer, term, batch)
            offset, term = offset + len(batch), batch[-1].term
        peer.continues_after = (peer.next - 1, term)


def send_heartbeats(state: RaftState) -> None:
    """Sends a new, numbered round of heartbeats to all peers (safety rule 9, linearizable reads).

    The commit index in a heartbeat is capped at the peer's match index. A heartbeat has no log consistency check, so a
    higher value could make the peer commit entries that differ from the leader's.
    """
    state.round += 1
    for peer in state.peers.values():
        commit = min(state.commit, peer.match)
        peer.sent_commit = max(peer.sent_commit, commit)
        if peer.leaving and not peer.removal_round and commit >= peer.leaving:
            peer.removal_round = state.round
        is_starved = peer.starved_since is not None and peer.match < state.commit
        state.send(Heartbeat(state.id, peer.id, state.term, commit, state.round, peer.is_spare, is_starved))


def regular_heartbeat(state: RaftState) -> None:
    """Sends the periodic heartbeat.

    Also updates the index that a learner must reach to count as caught up, and records which peers have stalled.
    """
    _find_spare_peers(state)
    send_heartbeats(state)
    state.next_heartbeat = state.now + state.options.heartbeat_seconds
    state.notice_at = None
    state.caught_up_from = max(state.noop_index, state.commit_at_heartbeat)
    state.commit_at_heartbeat = state.commit
    for peer in state.peers.values():
        peer.stalled = peer.match == peer.match_at_heartbeat and peer.match < state.log.last_index
        peer.match_at_heartbeat = peer.match


def _find_spare_peers(state: RaftState) -> None:
    """No peer is spare while the leader's own disk is slow, because all disks may then be slow."""
    is_fast = state.durability.sync_seconds < state.options.election_timeout_seconds and not state.disk_hangs
    heard = [peer.id for peer in state.peers.values() if peer.contact_at is not None]  # A grace period is no evidence.
    working = {node for node in (state.id, *heard) if is_working(state, node)} if is_fast else set()
    for peer in state.peers.values():
        peer.is_spare = quorum.agreed(state.halves, (working - {peer.id}).__contains__)


def send_commit_heartbeats(state: RaftState) -> None:
    """Sends extra heartbeats to announce the commit index, if a follower has not received that index yet."""
    state.notice_at = None
    if state.owes_notice():
        send_heartbeats(state)


# -- commit and quorum checks --------------------------------------------------------------------------------------


def advance_commit(state: RaftState) -> None:
    """Commits the entries that are durable on a majority. The leader counts itself only up to its own durable index."""
    commit = state.commit
    match_indices = {state.id: state.durability.durable_index}
    ahead_count = int(match_indices[state.id] > commit)
    for peer in state.peers.values():
        match_indices[peer.id] = peer.match
        ahead_count += peer.match > commit
    if ahead_count < state.smallest_majority:
        return  # Too few members are past the commit index. The shortcut saves time on every input.
    index = quorum.agreed_value(state.halves, match_indices)
    if index > commit and state.log.term_at(index) == state.term:
        state.commit_to(index)


def in_contact(state: RaftState, node: NodeId, timeouts: float = 1) -> bool:
    """Returns whether `node` responded within this many election timeouts. A new peer gets them as a grace period."""
    if node == state.id:
        return True
    peer = state.peers.get(node)
    if peer is None:
        return False
    silent_seconds = state.now - (peer.created_at if peer.contact_at is None else peer.contact_at)
    return silent_seconds < timeouts * state.options.election_timeout_seconds


def is_working(state: RaftState, node: NodeId) -> bool:
    """Returns whether `node` is in contact, and is not impaired (safety rule 58, impaired members)."""
    if node == state.id:
        return not state.is_impaired
    return in_contact(state, node) and not state.peers[node].is_impaired and not state.peers[node].is_only_assumed


def has_quorum_contact(state: RaftState, timeouts: float = 1) -> bool:
    return quorum.agreed(state.halves, lambda node: in_contact(state, node, timeouts))


# -- replies -------------------------------------------------------------------------------------------------------


def on_append_reply(state: RaftState, message: AppendReply) -> None:
    peer = state.peers.get(message.sender)
    if peer is None:
        return  # The peer was removed from the configuration and is not tracked anymore.
    if message.accepted and message.index > state.log.last_index:
        raise RemoteError("acknowledges entries that were never sent")
    peer.contact_at, peer.starved_since = state.now, None
    if not message.accepted:
        # The hint is the last entry at which the follower's log could match. The leader also skips its own entries
        # if their term is higher than the hint's term. A repair then needs only one probe per term.
        try_at, _ = state.log.last_not_above(message.hint_index, message.hint_term)
        if message.hint_index == message.index and state.log.stored_from < try_at <= state.log.start_index:
            # The terms on disk are unknown, so the steps double instead. A probe that is too early does no harm.
            if peer.refused(message.index, max(try_at - peer.probe_stride, state.log.stored_from)):
                peer.probe_stride *= 2
        else:
            peer.refused(message.index, try_at)
        return
    advanced = peer.accepted(message.index)
    found = peer.state is ProgressState.PROBE and (advanced or message.index == peer.match)
    # The peer does not have to reach the offered snapshot. The leader resumes sending appends as soon as its log has
    # all entries after the peer's match index.
    arrived = peer.state is ProgressState.SNAPSHOT and stored_log.serves_from_log(state, peer, peer.match)
    if found or arrived:
        peer.become_replicate()
    elif peer.state is ProgressState.SNAPSHOT and peer.match >= peer.snapshot:
        # The peer installed the offered snapshot, but the leader has since compacted its log further, so the peer needs
        # a newer snapshot. Without this branch, the leader would repeat the same offer forever.
        peer.become_probe()


def on_heartbeat_reply(state: RaftState, message: HeartbeatReply) -> None:
    peer = state.peers.get(message.sender)
    if peer is None:
        return
    if message.round > state.round:
        raise RemoteError("echoes a heartbeat that was never sent")
    peer.is_idle, peer.is_impaired, peer.is_watched = message.is_idle, message.is_impaired, message.is_watched
    peer.unheard = message.unheard
    _note_starvation(state, peer)
    peer.contact_at = state.now
    peer.acked_round = max(peer.acked_round, message.round)
    peer.reported(message.applied or 0, max(state.commit, state.noop_index))
    peer.paused = False
    if peer.state is ProgressState.SNAPSHOT:
        snapshots.repeat_offer(state, peer)
    elif peer.stalled and peer.state is ProgressState.REPLICATE:
        # The peer responds to heartbeats but acknowledges no entries, so the appends in flight may have been lost. If
        # the window is full or no entries are left to send, the leader would send no further append. It therefore sends
        # an empty append, which triggers a reply.
        peer.stalled = False
        _send_append(state, peer, with_entries=False)


def _note_starvation(state: RaftState, peer: PeerProgress) -> None:
    """A peer is not starved while the leader is still preparing its snapshot, or reading its entries from disk."""
    is_waiting = peer.is_idle and peer.match < state.log.last_index and peer.state is not ProgressState.SNAPSHOT
    if not is_waiting or peer.reading is not None or not stored_log.serves_from_log(state, peer, peer.next - 1):
        peer.starved_since = None
    elif peer.starved_since is None or not in_contact(state, peer.id):  # A pause or a partition is no evidence.
        peer.starved_since = state.now


# -- connections ---------------------------------------------------------------------------------------------------


def peer_connected(state: RaftState, node: NodeId) -> None:
    """Probes `node` after a stream to it opens, because earlier appends or a snapshot offer may have been lost."""
    peer = state.peers.get(node)
    if peer is not None:
        _restart_probing(peer)
        peer.paused = False


def peer_disconnected(state: RaftState, node: NodeId) -> None:
    peer = state.peers.get(node)
    if peer is not None:
        _restart_probing(peer)
        peer.paused = True  # Probing resumes when the peer reconnects or responds to a heartbeat.


def _restart_probing(peer: PeerProgress) -> None:
    peer.is_watched = False  # A restarted peer has no watchers, and asks again if it needs notices.
    if peer.state is not ProgressState.PROBE:  # A probe that is in progress keeps its position.
        peer.become_probe()
