"""Implements the follower's side of log replication (paper, figure 2, AppendEntries).

Invariants:
* The log is truncated only at an entry that conflicts with the leader's entry, because a delayed or duplicated append
  must not remove entries that were acknowledged.
* An entry at or below the commit index is never replaced. If a leader sends a conflicting entry for such an index, the
  member becomes `Corrupt`.
* A message from the leader advances the commit index only as far as the two logs are known to match.

Details of safety rule 62 (commit notices):

* A follower commits up to a commit notice only if its entry at that index has the leader's term, because only then are
  the logs known to match. Otherwise, it waits for the next append.
* A follower never concludes by itself that an entry is committed. Reads and keepalives rely on the leader knowing every
  acknowledged write.
"""

from collections.abc import Sequence

from oarlock.raft.configurations import placed_in
from oarlock.raft.errors import InvariantViolated, RemoteError
from oarlock.raft.messages import Append, AppendReply, CommitNotice, Heartbeat, HeartbeatReply
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, Entry


def on_append(state: RaftState, message: Append) -> None:
    _check(message)
    if state.is_watched:
        request_notices(state)
    commit = state.record_leader_commit(message.commit)
    previous, previous_term, entries = message.prev_index, message.prev_term, message.entries
    if previous < state.commit:
        # The append is duplicated or delayed. Entries up to the commit index must match the log. Later ones may be new.
        skipped = entries[: state.commit - previous]
        _must_match(state, skipped)
        if len(skipped) < state.commit - previous or len(entries) == len(skipped):
            _accept(state, message, state.commit)
            return
        previous, previous_term, entries = state.commit, skipped[-1].term, entries[len(skipped) :]
    if not state.log.matches(previous, previous_term):
        if previous == state.commit:
            raise InvariantViolated(
                f"the leader has term {previous_term} at log index {previous}, but this member committed an entry with"
                " a different term at that index"
            )
        hint_index, hint_term = state.log.last_not_above(previous, previous_term)
        state.promise(
            AppendReply(state.id, message.sender, state.term, False, message.prev_index, hint_index, hint_term)
        )
        return
    _take(state, entries)
    last_new = previous + len(entries)
    state.commit_to(min(commit, last_new))
    _accept(state, message, last_new)


def _check(message: Append) -> None:
    """Raises RemoteError if the append is malformed."""
    index, term, time_ms = message.prev_index, message.prev_term, 0
    if term > message.term or (index == 0) != (term == 0):
        raise RemoteError("impossible anchor of an append")
    for entry in message.entries:
        if entry.index != index + 1 or not max(term, 1) <= entry.term <= message.term or entry.time_ms < time_ms:
            raise RemoteError("entries out of order")
        index, term, time_ms = entry.index, entry.term, entry.time_ms


def _must_match(state: RaftState, entries: Sequence[Entry]) -> None:
    for entry in entries:
        known = state.log.term_at(entry.index)
        if known is not None and known != entry.term:
            raise InvariantViolated(
                f"the leader has term {entry.term} at log index {entry.index}, but this member committed an entry with"
                f" term {known} at that index"
            )


def _take(state: RaftState, entries: Sequence[Entry]) -> None:
    """Appends the entries that are new. If an entry conflicts with the log, first truncates the log at that entry."""
    for position, entry in enumerate(entries):
        known = state.log.term_at(entry.index)
        if known == entry.term:
            continue
        placed = placed_in(entries[position:])  # This can raise, so it runs before the state is changed.
        changed = bool(placed)
        if known is not None:
            state.durability.cap(entry.index - 1)
            state.log.truncate(entry.index)
            changed = state.configurations.truncate(entry.index) or changed
        state.log.append(entries[position:])
        for configuration in placed:
            state.configurations.append(configuration)
        if changed:
            state.configuration_changed()
        return


def _accept(state: RaftState, message: Append, index: int) -> None:
    state.promise(AppendReply(state.id, message.sender, state.term, True, index, 0, 0))


def on_heartbeat(state: RaftState, message: Heartbeat) -> None:
    if message.commit > state.log.last_index:
        raise RemoteError("commit beyond the log")
    state.commit_to(message.commit)
    state.is_spare, state.is_starved = message.is_spare, message.is_starved
    _report(state, message.round)


def request_notices(state: RaftState) -> None:
    """Asks the leader for commit notices, unless the last reply did. No read is confirmed by the round 0."""
    if state.role is Role.FOLLOWER and state.leader != NOBODY and not state.has_reported_watchers:
        _report(state, 0)


def _report(state: RaftState, round_number: int) -> None:
    """The reply does not wait for a durable term (safety rule 9, linearizable reads)."""
    applied = state.applied if state.can_serve and state.installing is None else 0
    state.has_reported_watchers = state.is_watched
    flags = _is_idle(state), state.is_impaired, state.is_watched
    state.send(HeartbeatReply(state.id, state.leader, state.term, round_number, applied, *flags, state.unheard))


def on_commit_notice(state: RaftState, message: CommitNotice) -> None:
    if message.sender == state.leader:
        learn_commit(state, message.index)


def learn_commit(state: RaftState, index: int) -> None:
    """Handles the leader's commit index from a message without a consistency check (safety rule 62, commit notices)."""
    if index > state.commit:
        state.record_leader_commit(index)
        if state.log.term_at(index) == state.term:  # This leader sent the entry, so the logs match up to it.
            state.commit_to(index)


def _is_idle(state: RaftState) -> bool:
    if state.durability.durable_index < state.log.last_index or state.fetching or state.installing:
        return False
    return not state.within_election_timeout(state.receiving_at)
