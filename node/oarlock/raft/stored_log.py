"""Decides when to read entries that are only on disk, and limits the entries that wait for the state machine.

The core asks for a read in `Ready.log_reads`. The driver responds with `Core.log_read` or `Core.log_read_failed`.

Invariants (safety rule 48, log tail):
* Only committed and durable entries leave memory. No truncation can change them, so a read is never out of date.
* Each peer and the state machine wait for at most one read. A result that nobody waits for is ignored.
"""

from collections.abc import Sequence

from oarlock.raft.effects import LogRead
from oarlock.raft.log import memory_of
from oarlock.raft.progress import PeerProgress, ProgressState
from oarlock.raft.state import RaftState
from oarlock.raft.types import NOBODY, Entry, SnapshotMeta

# -- peers ---------------------------------------------------------------------------------------------------------


def usable_snapshot(state: RaftState, peer: PeerProgress) -> SnapshotMeta | None:
    """Returns the newest snapshot, provided that the peer can continue from it with the log in memory or on disk."""
    meta, log = state.snapshot, state.log
    if meta is None or (state.copies_to_new_peers and peer.next == 1 and meta.index < state.noop_index):
        return None
    return meta if meta.index + 1 >= min(log.first_index, log.stored_from) else None


def known_term(state: RaftState, peer: PeerProgress, index: int) -> int | None:
    """Returns the term of an entry that has left memory, or None if the entry must be read to find its term."""
    if index == 0:
        return 0
    if peer.continues_after is not None and peer.continues_after[0] == index:
        return peer.continues_after[1]
    return state.snapshot.term if state.snapshot is not None and state.snapshot.index == index else None


def serves_from_log(state: RaftState, peer: PeerProgress, previous: int) -> bool:
    """Returns whether the peer receives the entries after the index `previous`, rather than a snapshot."""
    if previous == 0 and state.copies_to_new_peers:
        return False
    if previous >= state.log.start_index:
        return True
    if _first_to_read(state, peer, previous) < state.log.stored_from:
        return False
    meta = usable_snapshot(state, peer)
    if meta is None or meta.index <= previous:
        return True
    if previous == 0:
        return False  # Installing an existing snapshot is faster than applying the cluster's whole history.
    return not state.prefers_snapshots or (peer.continues_after is not None and peer.continues_after[0] == previous)


def needs_snapshot(state: RaftState) -> bool:
    return any(
        peer.state is not ProgressState.SNAPSHOT
        and not peer.leaving
        and state.within_election_timeout(peer.contact_at)
        and not serves_from_log(state, peer, peer.next - 1)
        and usable_snapshot(state, peer) is None
        for peer in state.peers.values()
    )


def read_for_peer(state: RaftState, peer: PeerProgress) -> None:
    """Requests as many of the peer's next entries as flow control allows, unless a read is already in progress."""
    if peer.reading is not None:
        return
    options = state.options
    appends = options.max_inflight_appends - len(peer.inflight) if peer.state is ProgressState.REPLICATE else 1
    max_bytes = min(appends * options.max_append_bytes, options.max_inflight_bytes - peer.inflight_bytes)
    peer.reading = LogRead(peer.id, _first_to_read(state, peer, peer.next - 1), state.log.start_index, max_bytes)
    state.log_reads.append(peer.reading)


def _first_to_read(state: RaftState, peer: PeerProgress, previous: int) -> int:
    return previous if known_term(state, peer, previous) is None else previous + 1


# -- the state machine ---------------------------------------------------------------------------------------------


def can_deliver(state: RaftState) -> bool:
    """Returns whether `deliver` has work to do. Requires a committed entry that has not been delivered."""
    return state.reloading is None and state.delivered_bytes < state.options.max_delivered_bytes


def deliver(state: RaftState) -> list[Entry]:
    """Returns the next committed entries for the state machine. If they are only on disk, requests them instead."""
    log, first, limit = state.log, state.handed_out + 1, state.options.max_delivered_bytes
    reloaded, state.reloaded = state.reloaded, ()
    if reloaded:
        entries, size_bytes = list(reloaded), sum(map(memory_of, reloaded))
    elif first > log.start_index:
        entries, size_bytes = log.limited(first, state.commit, limit - state.delivered_bytes)
    else:
        # A read fills only a part of the limit, so that the next read overlaps with applying.
        state.reloading = LogRead(NOBODY, first, log.start_index, limit // 4)
        state.log_reads.append(state.reloading)
        return []
    state.handed_out = entries[-1].index
    state.delivered.append((state.handed_out, size_bytes))
    state.delivered_bytes += size_bytes
    return entries


def on_reloaded(state: RaftState, request: LogRead, entries: Sequence[Entry]) -> None:
    if request == state.reloading:
        state.reloading, state.reloaded = None, entries


def skip_to(state: RaftState, index: int) -> None:
    """Continues the delivery after `index`, because a replacement of the state covers the entries up to it."""
    state.handed_out = index
    state.reloading, state.reloaded = None, ()
