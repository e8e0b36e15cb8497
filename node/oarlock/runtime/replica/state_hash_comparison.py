"""Checks that members have the same state after they have applied the same entries.

This module implements safety rule 26 (state hash comparison) with pure functions and small tables. Followers report
their state hashes to the leader, and only the leader compares them.

* A witness is a voter whose hash counts as evidence that another member's state is wrong. A member that installs a
  snapshot inherits any error in it, so a witness must have computed its state by applying the log itself. A voter
  qualifies if it has applied the whole log. It also qualifies if it had the same hash as the suspected member at some
  index, and has applied the log itself since that index.
* A member's state is declared wrong only if enough witnesses have recently reported the same hash, and the member's
  hash differs from it. These witnesses must form a majority of the voters, and there must be at least two of them. With
  fewer witnesses, a mismatch only raises an alarm.
* A member records a hash after each apply job, which is a batch of entries that it applies in one transaction. The
  members group entries into jobs independently, so they usually record their hashes at different indices. However, a
  job always ends at a checkpoint, which is an index that is a multiple of CHECKPOINT_ENTRIES. Every member therefore
  records a hash at each checkpoint. In an idle cluster, every member also has a hash for the last log index.

Details of safety rule 26 (state hash comparison):

* Every state machine updates its hash with each change.
* When a new class version is activated, each differing member takes the leader's state, and keeps its log and its votes
  (see `runtime/custom/old_states.py`).
"""

import math
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from oarlock.raft.quorum import majority
from oarlock.raft.types import Configuration, NodeId

CHECKPOINT_ENTRIES = 256
CHECKPOINTS_KEPT = 64  # If a follower lags by more than this many checkpoints, its state cannot be compared yet.
# checkpoints per report; at one report a second, this covers 8192 entries a second without a gap
CHECKPOINTS_REPORTED = 32
RECENT_KEPT = 64  # hashes between checkpoints, needed because checkpoints are minutes apart at low write rates
RECENT_REPORTED = 16
MAX_HASHES_ACCEPTED = 64  # the most hashes that are accepted from one report; see safety rule 33 (bounded resources)
# If a member has not reported for this long, it may be down and does not count as a witness. The reason is that a
# quorum must remain after the member with the wrong state is disabled.
REPORT_VALID_SECONDS = 10.0


def job_length(first: int) -> int:
    """Returns how many entries from index `first` can be applied in one transaction without passing a checkpoint."""
    return CHECKPOINT_ENTRIES - (first - 1) % CHECKPOINT_ENTRIES


class StateHashes:
    """A member's state hashes since it started, or since it last installed a snapshot.

    A checkpoint is a log index at which every member records a hash. The table keeps the latest hashes from checkpoints
    and, separately, the latest hashes from other indices. The leader also builds such a table for each peer from the
    peer's reports.
    """

    def __init__(self, since: int | None = None) -> None:
        """`since` is the log index from which the member has applied entries itself.

        The default is the index of the first hash that is recorded.
        """
        self.since = since
        self._checkpoints: dict[int, str] = {}
        self._recent: dict[int, str] = {}

    def note(self, index: int, state_hash: str) -> None:
        """Records the hash at `index`. Indices must not decrease, and an existing hash is not overwritten."""
        if self.since is None:
            self.since = index
        table, limit = (
            (self._recent, RECENT_KEPT) if index % CHECKPOINT_ENTRIES else (self._checkpoints, CHECKPOINTS_KEPT)
        )
        table.setdefault(index, state_hash)
        if len(table) > limit:
            del table[next(iter(table))]

    def at(self, index: int) -> str | None:
        """Returns the hash at `index`, or None if it was never recorded or has been evicted."""
        return self._checkpoints.get(index) or self._recent.get(index)

    @property
    def known(self) -> dict[int, str]:
        """All recorded state hashes, keyed by log index. The hashes taken at checkpoints are last in the dictionary."""
        return self._recent | self._checkpoints

    def latest(self) -> tuple[tuple[int, str], ...]:
        """Returns the latest (index, hash) pairs, for a report to the leader.

        The hashes at checkpoints come first, followed by the hashes between checkpoints. Each group is in log order.
        """
        checkpoints, recent = [*self._checkpoints.items()], [*self._recent.items()]
        return (*checkpoints[-CHECKPOINTS_REPORTED:], *recent[-RECENT_REPORTED:])


def merge_reported(before: StateHashes | None, since: int | None, reported: Sequence[tuple[int, str]]) -> StateHashes:
    """Adds the hashes that a peer has reported (`latest`) to its earlier hashes (`before`), and returns the result.

    If the peer has restarted or installed a snapshot, its earlier hashes are dropped, because they do not describe its
    current state.
    """
    same = before is not None and before.since == since
    if before is None or not same or any(before.at(index) not in (None, state_hash) for index, state_hash in reported):
        before = StateHashes(since)  # A changed hash reveals a restart, even if `since` is unchanged.
    for index, state_hash in reported[-MAX_HASHES_ACCEPTED:]:
        before.note(index, state_hash)
    return before


class Outlier(NamedTuple):
    """The evidence that one member's state is wrong: a log index, and the hash that most voters have at that index."""

    at: int  # the log index
    state_hash: str


class DivergenceFinding(NamedTuple):
    differing: Mapping[NodeId, int] = {}  # members whose state differs from the leader's, with the last index compared
    outliers: Mapping[NodeId, Outlier] = {}  # members that a majority of the voters contradicts, possibly the leader


def compare(
    leader: NodeId,
    own: StateHashes,
    reports: Mapping[NodeId, StateHashes],
    present: Container[NodeId],
    configuration: Configuration,
    before: Mapping[NodeId, int],
) -> DivergenceFinding:
    """Compares the state hashes of the members of `configuration`.

    A voter's hash counts as evidence against another member only if that voter is in `present`, which means that it
    reported recently. No member is declared wrong during a joint configuration, which is short-lived.

    `before` holds the mismatches that the previous comparison returned in `DivergenceFinding.differing`. To compare a
    member with the leader, both must have a hash for the same log index. If there is no such index, the member's
    mismatch from `before` is reported again. That old mismatch is dropped once the member or the leader restarts or
    installs a snapshot.
    """
    own_hashes = own.known
    members = (m.id for m in (*configuration.voters, *configuration.learners) if m.id in reports and m.id != leader)
    known = {peer: reports[peer].known for peer in members}
    differing = {}
    for peer, table in known.items():
        last = max(table.keys() & own_hashes.keys(), default=None)
        if last is None:
            if (differed_at := before.get(peer)) is not None and differed_at >= max(
                reports[peer].since or 0, own.since or 0
            ):
                differing[peer] = differed_at
        elif table[last] != own_hashes[last]:
            differing[peer] = last
    if not any(own_hashes.get(index, hash_) != hash_ for table in known.values() for index, hash_ in table.items()):
        return DivergenceFinding(differing)
    if configuration.outgoing:
        return DivergenceFinding(differing)
    voters = [m.id for m in configuration.voters]
    witnesses = {v: reports[v] for v in voters if v in known and v in present} | {leader: own}
    if leader not in voters:
        del witnesses[leader]
    outliers = {}
    for member, table in (*known.items(), (leader, own_hashes)):
        others = {v: states for v, states in witnesses.items() if v != member}
        if (outlier := _find_outlier(table, others.values(), max(2, majority(len(voters))))) is not None:
            outliers[member] = outlier
    return DivergenceFinding(differing, outliers)


def _find_outlier(table: Mapping[int, str], witnesses: Iterable[StateHashes], needed: int) -> Outlier | None:
    """Looks for evidence that the member with the hashes in `table` has a wrong state.

    The evidence is a log index at which `needed` witnesses have the same hash, and `table` has a different hash.
    Returns that index and the witnesses' hash, or None. The search goes from the latest index to the oldest, first
    through the checkpoints and then through the other indices.
    """
    evidence = [(states.known, _first_matching_index(states, table)) for states in witnesses]
    for index in sorted(table, key=lambda i: (i % CHECKPOINT_ENTRIES == 0, i), reverse=True):
        hash_counts = Counter(
            t[index] for t, matched_at in evidence if matched_at < index and t.get(index, table[index]) != table[index]
        )
        for state_hash, count in hash_counts.most_common(1):
            if count >= needed:
                return Outlier(index, state_hash)
    return None


def _first_matching_index(witness: StateHashes, table: Mapping[int, str]) -> float:
    """Returns the log index after which the hashes of the voter `witness` count as evidence against `table`.

    `table` holds another member's hashes. If the voter started from a snapshot, it may have inherited an error from
    that snapshot. Its hashes therefore count only after the first index at which its hash matches `table`. The result
    is infinity if there is no such index. It is -1 if the voter has applied the whole log itself.
    """
    if witness.since == 0:
        return -1
    return min((i for i, state_hash in witness.known.items() if table.get(i) == state_hash), default=math.inf)
