"""What must hold after every step, checked in tests and in simulation (after LogCabin's RaftConsensusInvariants.cc).

Two rules of this module: it changes nothing, and it looks at everything, so it costs as much as the log is long and has
no place on the hot path. Each check raises InvariantViolated with what it found.

    check_basic     one core, now
    check_delta     one core, before and after an input
    Witness         the cluster, over its whole history (paper, figure 3)
"""

from msgspec import Struct

from oarlock.raft import quorum
from oarlock.raft.configurations import placed_of
from oarlock.raft.core import Core
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.leadership_events import LeaderLoss, LossCause
from oarlock.raft.log import size_of
from oarlock.raft.progress import ProgressState
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, Entry, EntryKind, NodeId

CONFIGURATION = int(EntryKind.CONFIGURATION)


def _require(holds: bool, what: str, core: Core) -> None:
    if not holds:
        raise InvariantViolated(f"{core.node_id}: {what}")


def kept(before: list[Entry], entries: list[Entry]) -> int:
    """How many of `entries` were there `before`, if the log has only grown; else 0. Comparing lists of the same objects
    costs next to nothing, and an entry cannot change."""
    return len(before) if entries[: len(before)] == before else 0


def check_basic(core: Core, checked: CoreSummary | None = None) -> None:
    """`checked`: has passed this check, so the order among its entries is known."""
    state: RaftState = core._state
    log = state.log
    start = log.start_index
    _require(
        max(start, state.handed_out) <= state.commit <= log.last_index, "start, handed out <= commit <= last", core
    )
    _require(state.applied <= state.handed_out, "applied <= handed out", core)
    _require(start <= max(core.durable_index, log.installed_index), "only durable entries leave memory", core)
    _require(state.durability.durable_index <= log.last_index, "durable <= last", core)
    _require(start < log.next_to_persist <= log.last_index + 1, "next to persist in the log", core)
    entries = core.entries(log.first_index, log.last_index)
    _check_log(core, entries, kept(checked.entries, entries) if checked else 0)
    _require(state.halves == quorum.halves(core.placed.configuration), "the halves are those in force", core)
    _require(
        state.removed == (core.node_id in core.committed_placed.configuration.tombstones),
        "removed by a committed tombstone, only",
        core,
    )
    _check_role(core, state)


def _check_log(core: Core, full_log: list[Entry], known: int) -> None:
    """Of the first `known` entries, the first and the last stand for all."""
    log = core._state.log
    entries, indices = full_log, list(range(log.first_index, log.first_index + len(full_log)))
    if known > 2:
        entries, indices = full_log[:1] + full_log[known - 1 :], indices[:1] + indices[known - 1 :]
    terms = [log.start_term, *[entry.term for entry in entries]]
    if entries:  # a snapshot that was fetched may be of a later term than this core has heard of
        terms.append(core.term)
    times = [log.start_time_ms, *[entry.time_ms for entry in entries]]
    _require([entry.index for entry in entries] == indices, "indices are contiguous", core)
    _require(terms == sorted(terms), "terms never decrease, nor pass the current one", core)
    _require(times == sorted(times), "cluster time never goes back", core)
    placed = [entry for entry in full_log if entry.kind == CONFIGURATION]
    if placed:
        _require(placed_of(placed[-1]) == core.placed, "the last configuration of the log is in force", core)
    else:
        _require(core.placed.index <= log.start_index, "else one from before it", core)


def _check_role(core: Core, state: RaftState) -> None:
    match core.role:
        case Role.FOLLOWER:
            _require(core.leader != core.node_id, "a follower does not follow itself", core)
        case Role.PRE_CANDIDATE:
            _require(core.leader == NOBODY, "a pre-candidate knows no leader", core)
        case Role.CANDIDATE:
            _require(core.leader == NOBODY and core.vote == core.node_id, "a candidate votes for itself", core)
        case Role.LEADER:
            _require(core.leader == core.node_id == core.vote, "a leader voted for itself", core)
            uncommitted = core.entries(core.commit_index + 1, core.last_index)
            _require(core.uncommitted_bytes == sum(map(size_of, uncommitted)), "uncommitted bytes add up", core)
            for node in state.members():
                _require(node == core.node_id or node in core.peers, "a leader has a progress for each member", core)
            for peer in core.peers.values():
                _require(0 <= peer.match < peer.next <= core.last_index + 1, "match < next <= last + 1", core)
                _require(peer.inflight_bytes == sum(size for _, size in peer.inflight), "the window adds up", core)
                _require(len(peer.inflight) <= core.options.max_inflight_appends, "the window has a limit", core)
                _require(
                    peer.state is ProgressState.REPLICATE or not peer.inflight, "only a pipeline has a window", core
                )
                _require((peer.offer is not None) == (peer.state is ProgressState.SNAPSHOT), "an offer is out", core)
    if core.role is not Role.LEADER:
        _require(
            not core.peers and not state.queued_reads and state.read_round is None, "only a leader has followers", core
        )
    _require(
        not state.forwarded_reads or core.leader not in (NOBODY, core.node_id), "only a follower asks its leader", core
    )


class CoreSummary(Struct, frozen=True):
    """What `check_delta` remembers of a core."""

    term: int
    vote: NodeId
    role: Role
    commit: int
    applied: int
    entries: list[Entry]


def summarize_core(core: Core) -> CoreSummary:
    held = core.entries(core.first_index, core.last_index)
    return CoreSummary(core.term, core.vote, core.role, core.commit_index, core.applied_index, held)


def check_delta(before: CoreSummary, core: Core) -> None:
    _require(core.term >= before.term, "the term never goes back", core)
    if core.term == before.term:
        _require(before.vote in (NOBODY, core.vote), "one vote a term", core)
    _require(core.commit_index >= before.commit, "the commit index never goes back", core)
    _require(core.applied_index >= before.applied, "applied never goes back", core)
    stays_leader = before.role is Role.LEADER is core.role and core.term == before.term
    if stays_leader and core.commit_index > before.commit:
        _require(core.term_at(core.commit_index) == core.term, "only the own term is committed by counting", core)
    first, last = core.first_index, core.last_index
    if kept(before.entries, core.entries(first, last)):
        return
    stay = [e for e in before.entries if first <= e.index and (stays_leader or e.index <= before.commit)]
    held = core.entries(first, last)[: len(stay)]
    _require(held == stay, f"{len(stay)} entries from {first} on must stay, and the log ends at {last}", core)


def check_loss_recorded(term: int, leader: NodeId, losses: list[LeaderLoss], core: Core) -> None:
    """Checks the `losses` that one input recorded. Before that input, the core had `leader` in `term`."""
    expected = [(term, leader)] if leader != NOBODY and core.term_and_leader != (term, leader) else []
    _require([(loss.term, loss.leader) for loss in losses] == expected, "each loss of a leader has one cause", core)
    if leader == core.node_id:
        impossible = {LossCause.LEADER_SILENT, LossCause.CONNECTION_CLOSED}
    else:
        impossible = {LossCause.MAJORITY_LOST, LossCause.DISK_HUNG, LossCause.REPLICATION_FAILED, LossCause.REMOVED}
    _require(not any(loss.cause in impossible for loss in losses), "a member records only a cause it can know", core)


class Witness:
    """The cluster-wide properties of the paper's figure 3, over everything ever seen.

    Log Matching is checked by induction: the same (index, term) always has the same data and the same predecessor.
    """

    def __init__(self) -> None:
        self.leaders: dict[int, NodeId] = {}
        self.entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        self.committed: dict[int, int] = {}  # index -> its entry's term
        self._committed_in: dict[int, int] = {}  # index -> the term in which that was first seen
        self._seen: dict[NodeId, CoreSummary] = {}

    def observe(self, core: Core) -> None:
        """To be called after each input of each core. Raises InvariantViolated."""
        seen = summarize_core(core)
        before = self._seen.get(core.node_id)
        if before is not None and before == seen:
            return
        for entry in seen.entries[kept(before.entries, seen.entries) if before else 0 :]:
            self._match(core, entry)
        for index in range(max(core.first_index, before.commit + 1 if before else 0), seen.commit + 1):
            term = core.term_at(index)
            if term is not None:
                agreed = self.committed.setdefault(index, term)
                self._committed_in.setdefault(index, core.term)
                _require(agreed == term, f"{term}.{index} committed, {agreed}.{index} elsewhere", core)
        if core.role is Role.LEADER and (before is None or before.role is not Role.LEADER or before.term != core.term):
            self._check_leader(core)
        self._seen[core.node_id] = seen

    def forget(self, node: NodeId) -> None:
        """`node` restarts: what was not durable may be gone."""
        self._seen.pop(node, None)

    def _match(self, core: Core, entry: Entry) -> None:
        previous_term = core.term_at(entry.index - 1)
        if previous_term is None:
            return
        known, known_previous = self.entries.setdefault((entry.index, entry.term), (entry, previous_term))
        same = known == entry and known_previous == previous_term
        _require(same, f"log matching at {entry.term}.{entry.index}", core)

    def _check_leader(self, core: Core) -> None:
        elected = self.leaders.setdefault(core.term, core.node_id)
        _require(elected == core.node_id, f"two leaders in term {core.term}: {elected} too", core)
        for index, term in self.committed.items():
            if core.first_index <= index and self._committed_in[index] < core.term:
                _require(core.term_at(index) == term, f"leader completeness: {term}.{index} is missing", core)
