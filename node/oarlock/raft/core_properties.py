"""Provides cheap, read-only access to the state of the consensus core.

`Core` in core.py inherits these properties and adds the methods that change the state.
"""

from __future__ import annotations

from collections import Counter
from typing import TypeAlias

from oarlock.raft import membership, quorum, replication, stored_log
from oarlock.raft.errors import LocalError
from oarlock.raft.options import Options
from oarlock.raft.progress import PeerProgress
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, Entry, Member, NodeId, PlacedConfiguration, SnapshotMeta

Outline: TypeAlias = tuple[NodeId, int, PlacedConfiguration, PlacedConfiguration, int, bool]
"""The leader, the term, the active configuration, the committed configuration, the number of peers that this member
replicates to, and whether this member was removed."""


class Views:
    __slots__ = ("_state",)

    def __init__(self, state: RaftState) -> None:
        self._state = state

    @property
    def deadline(self) -> float:
        """The time at which `tick` should be called next."""
        state = self._state
        if state.role is not Role.LEADER:
            oldest = next(iter(state.forwarded_reads.values()), None)
            if oldest is None:
                return state.election_deadline
            return min(state.election_deadline, oldest + state.options.election_timeout_seconds)
        deadline = state.next_heartbeat
        if state.notice_at is not None and state.notice_at < deadline:
            deadline = state.notice_at
        if state.transferring != NOBODY:
            deadline = min(deadline, state.transfer_deadline)
        return deadline

    @property
    def node_id(self) -> NodeId:
        return self._state.id

    @property
    def options(self) -> Options:
        return self._state.options

    @property
    def term(self) -> int:
        return self._state.term

    @property
    def vote(self) -> NodeId:
        return self._state.vote

    @property
    def role(self) -> Role:
        return self._state.role

    @property
    def leader(self) -> NodeId:
        return self._state.leader

    @property
    def known_commit(self) -> int | None:
        """The highest commit index that a leader has reported to this process, or None if none has been reported."""
        return self._state.known_commit

    @property
    def awaited_snapshot(self) -> SnapshotMeta | None:
        """The snapshot that is being fetched from a leader or installed in the state machine, if any."""
        fetching = self._state.fetching
        return self._state.installing or (fetching[1] if fetching is not None else None)

    @property
    def leader_contact_at(self) -> float | None:
        """The time of the last message from a leader. It is None on the leader and before the first such message."""
        return self._state.leader_contact_at

    @property
    def commit_index(self) -> int:
        return self._state.commit

    @property
    def applied_index(self) -> int:
        return self._state.applied

    @property
    def durable_index(self) -> int:
        return self._state.durability.durable_index

    @property
    def delivered_index(self) -> int:
        """The last index that was delivered to the state machine. It is below the commit index during a backlog."""
        return self._state.handed_out

    @property
    def installed_index(self) -> int:
        """The index of the last snapshot that replaced the log since this core was created, or 0."""
        return self._state.log.installed_index

    @property
    def memory_bytes(self) -> int:
        """The approximate memory that the log takes."""
        return self._state.log.memory_bytes

    @property
    def needs_snapshot(self) -> bool:
        """Whether a responsive peer needs a snapshot, and this leader has none that the log continues from."""
        return stored_log.needs_snapshot(self._state)

    @property
    def first_index(self) -> int:
        """The first index of the log in memory."""
        return self._state.log.first_index

    @property
    def last_index(self) -> int:
        return self._state.log.last_index

    @property
    def last_term(self) -> int:
        return self._state.log.last_term

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The newest snapshot that is known to be durable on this member."""
        return self._state.snapshot

    @property
    def placed(self) -> PlacedConfiguration:
        """The active configuration, which is the latest in the log."""
        return self._state.configurations.latest

    @property
    def term_and_leader(self) -> tuple[int, NodeId]:
        """The current term and leader."""
        return self._state.term, self._state.leader

    @property
    def committed_placed(self) -> PlacedConfiguration:
        return self._state.configurations.at(self._state.commit)

    @property
    def outline(self) -> Outline:
        """The leader, the term, the active and the committed configuration, the peer count, and the `removed` flag.

        These values rarely change. The caller checks them for changes after each event loop iteration.
        """
        state = self._state
        placed = committed = state.configurations.latest
        if placed.index > state.commit:
            committed = state.configurations.at(state.commit)
        return state.leader, state.term, placed, committed, len(state.peers), state.removed

    @property
    def removed(self) -> bool:
        """Whether a committed configuration has permanently removed this member."""
        return self._state.removed

    @property
    def cluster_time_ms(self) -> int:
        """The cluster time of the last log entry."""
        return self._state.log.last_time_ms

    @property
    def next_time_ms(self) -> int:
        """The cluster time that this leader's next entry would have (safety rule 28, cluster time)."""
        return self._state.cluster_time_ms()

    def time_ms_at(self, now: float) -> int:
        """Returns the cluster time that an entry would have if this leader appended it at `now`."""
        state = self._state
        return max(state.log.last_time_ms, state.time_base_ms + int((now - state.elected_at) * 1000))

    @property
    def uncommitted_bytes(self) -> int:
        """The size of the leader's uncommitted entries. It is 0 on other members."""
        return self._state.uncommitted_bytes

    @property
    def unwritten_bytes(self) -> int:
        """The size of the entries that are still being written to this member's disk."""
        return self._state.durability.pending_bytes

    @property
    def noop_committed(self) -> bool:
        """Whether this member is the leader and has committed an entry in its term.

        Only then may it serve reads and change the membership.
        """
        return self._state.noop_committed

    @property
    def transferring(self) -> NodeId:
        return self._state.transferring

    @property
    def peers(self) -> dict[NodeId, PeerProgress]:
        """The replication progress of each peer, which callers must not modify. It is empty except on the leader."""
        return self._state.peers

    def contacts(self) -> dict[NodeId, bool]:
        """Returns whether each other configured member is responding. The result is empty except on the leader."""
        state = self._state
        return {node: replication.in_contact(state, node) for node, peer in state.peers.items() if not peer.leaving}

    @property
    def failure_tolerance(self) -> int:
        """The number of additional voters that can fail without losing quorum. It is valid only on the leader."""
        return quorum.tolerance(self._state.halves, lambda node: replication.in_contact(self._state, node))

    @property
    def remote_errors(self) -> Counter[str]:
        return self._state.remote_errors

    @property
    def elections_started(self) -> int:
        return self._state.elections_started

    @property
    def elections_won(self) -> int:
        return self._state.elections_won

    @property
    def leader_changes(self) -> int:
        return self._state.leader_changes

    def participants(self) -> dict[NodeId, Member]:
        """Returns the members to stay connected to, including this member.

        The result includes the members of the committed configuration and of every later configuration. It also
        includes removed members until the leader has notified them of their removal. The result changes only when the
        active or the committed configuration changes, or when a peer is deleted from `peers`.
        """
        return self._state.participants()

    def is_caught_up(self, node: NodeId) -> bool:
        """Returns whether the leader could promote this learner now (rule 13, unique peer URLs and promotion)."""
        return membership.is_caught_up(self._state, node)

    def term_at(self, index: int) -> int | None:
        """Returns the term of the entry at `index`, or None if the index is compacted or beyond the end of the log."""
        return self._state.log.term_at(index)

    def entries(self, low: int, high: int) -> list[Entry]:
        """Returns the entries from `low` to `high` inclusive. Raises LocalError if any of them is not in the log."""
        return self._state.log.entries(low, high)

    def committed_entries(self, first: int, max_bytes: int) -> list[Entry]:
        """Returns about `max_bytes` of committed entries from `first`. Raises LocalError if it has left memory."""
        state = self._state
        if first < state.log.first_index:
            raise LocalError(f"entry {first} was requested, but the log in memory starts at {state.log.first_index}")
        return state.log.limited(first, state.commit, max_bytes)[0] if first <= state.commit else []
