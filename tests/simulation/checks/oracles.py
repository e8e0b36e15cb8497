"""Checks the invariants that must hold after every event, under any faults. Such a check is called an oracle.

Oracles never change a member's behavior. They count quorums with a reference implementation, independently of the Raft
core. Each oracle has a name, which starts its failure message, and a test in test_oracles.py that makes it fail.
Messages identify a log entry as TERM.INDEX.
"""

from collections.abc import Iterable, Sequence

from tests.simulation.checks import coverage
from tests.simulation.checks.ledger import Ledger
from tests.simulation.infrastructure.process import DIVERGENCE_KEY, Process
from tests.simulation.infrastructure.scheduler import Violated, World
from tests.support.raft.invariants import CoreSummary, Witness, check_basic, check_delta, kept, summarize_core
from tests.support.raft.outgoing import check_durable
from tests.support.raft.reference_quorum import has_majorities

from oarlock.machine import idempotency
from oarlock.machine.environment import Environment
from oarlock.peers.messages import PeerMessage
from oarlock.raft.core import Core
from oarlock.raft.errors import InvariantViolated
from oarlock.raft.messages import RaftMessage
from oarlock.raft.state import Role
from oarlock.raft.types import Configuration, Entry, NodeId, PlacedConfiguration
from oarlock.runtime.host.wal_thread import Submission
from oarlock.runtime.node import Node

STEP_DOWN_SECONDS = 4.5  # more than two election timeouts, even on a slow clock
ROUNDING_MS = 1.5  # the tolerance for rounding the cluster time to milliseconds


def violated(oracle: str, what: str) -> Violated:
    return Violated(f"[{oracle}] {what}")


class Oracles:
    def __init__(self, world: World) -> None:
        self.world = world
        self.witness = Witness()
        self.ledger = Ledger(idempotency.LIFETIME_MS)
        self.hashes: dict[int, tuple[str, str]] = {}  # applied index -> (state hash, first member with that hash)
        self.votes: dict[tuple[int, NodeId], set[NodeId]] = {}  # (term, candidate) -> who durably voted for it
        self.durable: dict[NodeId, dict[int, int]] = {}  # each member's durable log, as index -> term
        self.compacted: dict[NodeId, int] = {}  # each member's last index that is durable but has left its memory
        self.terms: dict[NodeId, int] = {}  # each member's highest durable term
        self.voted: dict[tuple[NodeId, int], NodeId] = {}  # (voter, term) -> candidate, for durable votes
        self.removed_ids: set[NodeId] = set()  # dropped by a committed configuration
        self.committed_placed = PlacedConfiguration(0, 0, Configuration())  # the latest committed configuration
        self.appended: dict[tuple[int, int], float] = {}  # (index, term) -> `fastest_clock_ms` at its append
        self._ahead_ms = float("inf")  # the smallest difference so far between the cluster time and `fastest_clock_ms`
        self._seen: dict[str, tuple[Core, CoreSummary, int]] = {}
        self._without_quorum: dict[str, tuple[float, int]] = {}  # leader without a quorum -> (start time, term)
        self._late: dict[NodeId, dict[int, int]] = {}  # durable entries that the core does not count yet: index -> term
        self._on_disk: dict[NodeId, list[Entry]] = {}  # the entries from which `durable` was built
        self._watched: dict[str, Node] = {}  # the nodes whose outgoing messages are checked
        self._last_observed: dict[str, tuple[object, ...]] = {}
        self._placed: dict[str, tuple[Core, PlacedConfiguration]] = {}

    def observe(self, process: Process) -> None:
        """Checks the process after one of its events, if its Raft state or applied index has changed."""
        node = process.node
        if not process.up or node is None or node.driver is None or node.driver.halted:
            return
        if self._watched.get(process.name) is not node:
            self._watched[process.name] = node
            self._check_messages(process, node)
        driver = node.driver
        core, environment = driver.replica.core, driver.environment
        if (log_thread := process.log) is not None and log_thread.written:
            self._remember_late_writes(core, log_thread.written)
            log_thread.written.clear()
        state, log, disk = core._state, core._state.log, core._state.durability
        quick = (core, state.term, state.vote, state.role, state.commit, state.applied, log.last_index, log.last_term,
                 log.start_index, disk.durable_index, environment._committed.position.index, state.leader,
                 state.configurations.latest, disk.durable_sequence)  # fmt: skip
        if self._last_observed.get(process.name) == quick:
            return
        self._last_observed[process.name] = quick
        try:
            self._check_core(process.name, core)
        except InvariantViolated as error:
            raise violated("invariant", f"{node.node_id} violates a Raft invariant: {error}") from error
        self._check_applied(process.name, node.node_id, environment)

    def _check_messages(self, process: Process, node: Node) -> None:
        """Checks each Raft message that the node sends from now on against its disk."""
        send = node.transport.send

        def check_and_send(message: PeerMessage) -> bool:
            if isinstance(message, RaftMessage) and process.node is node and (log := process.log) is not None:
                try:
                    check_durable(message, *log.stored)
                except InvariantViolated as error:  # The member would catch an exception.
                    self.world.violation = violated(
                        "message", f"{node.node_id} sent a message that is ahead of its disk: {error}"
                    )
            return send(message)

        node.transport.send = check_and_send

    def _check_core(self, name: str, core: Core) -> None:
        before = self._seen.get(name)
        check_basic(core, before[1] if before else None)
        if before is None or before[0] is not core:
            self.witness.forget(core.node_id)
            self._late.pop(core.node_id, None)
            if core.term < self.terms.get(core.node_id, 0):
                raise violated(
                    "vote",
                    f"{core.node_id} restarted in term {core.term}, but had persisted term {self.terms[core.node_id]}",
                )
            self._trace(name, core, None)
            elected = core.role is Role.LEADER
        else:
            check_delta(before[1], core)
            self._trace(name, core, before[1])
            elected = core.role is Role.LEADER and (before[1].role is not Role.LEADER or before[1].term != core.term)
        placed = self._placed.get(name)
        coverage.record_configuration(self.world, name, core, placed[1] if placed and placed[0] is core else None)
        self._placed[name] = (core, core.placed)
        seen = summarize_core(core)
        if self._remember_disk(core):
            self._check_acknowledged_is_durable()
        if elected:
            self._check_election_quorum(core)
            if core._state.elections_won > 1:
                self.world.reach("raft: a leader was elected again")
        self._remember_appending(core)
        advanced = before is not None and before[0] is core and core.commit_index > before[1].commit
        if advanced and core.role is Role.LEADER:
            self._check_commit_quorum(core, placed[1] if placed else core.placed)
        self.witness.observe(core)
        self._check_configuration(core.committed_placed)
        while (term := self.witness.committed.get(self.ledger.index + 1)) is not None:
            floor = self.ledger.floor
            entry = self.witness.entries[self.ledger.index + 1, term][0]
            self._check_cluster_time(entry)
            self.ledger.apply(entry, self.appended[entry.index, term])
            if self.ledger.floor > floor:
                self.world.reach("machine: the history was compacted")
        self._seen[name] = (core, seen, core.durable_index)

    def _remember_appending(self, core: Core) -> None:
        """Records when each entry first appears. The role is ignored, as the leader may already have stepped down."""
        for index in range(core.last_index, core.first_index - 1, -1):
            term = core.term_at(index)
            if term is None or (index, term) in self.appended:
                return
            self.appended[index, term] = self.world.fastest_clock_ms()

    def _check_cluster_time(self, entry: Entry) -> None:
        """Checks that the cluster time neither decreases nor outruns the fastest clock. See rule 28 (cluster time)."""
        if entry.time_ms < self.ledger.time_ms:
            raise violated(
                "cluster time",
                f"the cluster time decreased from {self.ledger.time_ms} ms to {entry.time_ms} ms at entry "
                f"{entry.term}.{entry.index}",
            )
        ahead_ms = entry.time_ms - self.appended[entry.index, entry.term]
        if ahead_ms > self._ahead_ms + ROUNDING_MS:
            excess_ms = ahead_ms - self._ahead_ms
            raise violated(
                "cluster time",
                f"entry {entry.term}.{entry.index} has the cluster time {entry.time_ms} ms, which is {excess_ms:.0f} "
                "ms ahead of the fastest clock",
            )
        self._ahead_ms = min(self._ahead_ms, ahead_ms)

    def _check_configuration(self, placed: PlacedConfiguration) -> None:
        """Checks that no removed ID is in a newly committed configuration. See rule 15 (IDs are never reused)."""
        if placed.index <= self.committed_placed.index:
            return
        before, now = (set(one.configuration.member_ids) for one in (self.committed_placed, placed))
        self.removed_ids |= before - now
        self.committed_placed = placed
        self.world.reach("raft: a configuration was committed")
        self._check_acknowledged_is_durable()
        if returned := sorted(self.removed_ids & now):
            raise violated("removed", f"the removed members {returned} reappear in configuration {placed.id}")

    def check_isolated_leaders(self, processes: Sequence[Process], cut: set[tuple[str, str]]) -> None:
        """Checks that a leader without a reachable quorum steps down (CheckQuorum). Runs once a second."""
        running = {p.name for p in processes if p.up and not p.loop.paused}
        for process in processes:
            node = process.node
            leads = process.name in running and node is not None and node.driver is not None and not node.driver.halted
            core = node.driver.core if leads and node is not None and node.driver is not None else None
            if core is None or core.role is not Role.LEADER:
                self._without_quorum.pop(process.name, None)
                continue
            names = {id: id.rpartition("-")[0] for id in participants(core.placed.configuration)}
            here = process.name
            reached = [
                id
                for id, name in names.items()
                if name == here or (name in running and (name, here) not in cut and (here, name) not in cut)
            ]
            if has_majorities(core.placed.configuration, reached):
                self._without_quorum.pop(here, None)
                continue
            since, term = self._without_quorum.setdefault(here, (self.world.now, core.term))
            if term == core.term and self.world.now - since > STEP_DOWN_SECONDS:
                raise violated(
                    "check quorum",
                    f"{core.node_id} still leads term {term} after {STEP_DOWN_SECONDS} s without a quorum; it "
                    f"can reach only {reached}",
                )

    def check_no_leaked_peers(self, processes: Iterable[Process]) -> None:
        """Checks that members forget disconnected peers outside the configuration. See rule 33 (bounded resources)."""
        for process in processes:
            if process.up and process.node is not None and not process.node.stopping:
                leaked = [p.node_id for p in process.node.transport.statuses() if not p.configured and not p.outgoing]
                if leaked:
                    raise violated(
                        "guests",
                        f"{process.name} still tracks the peers {leaked}, which are neither configured nor connected",
                    )

    def check_no_false_alarms(self, processes: Sequence[Process]) -> None:
        """Checks that members report only divergence that a fault has caused. See rule 26 (state hash comparison).

        Only a diverged member may be disabled, and an alarm must involve a member that has diverged at some time.
        """
        diverged, ever_diverged = self.world.diverged, self.world.ever_diverged
        for node in [p.node for p in processes if p.up and p.node is not None]:
            is_excluded = node.participation.disabled is not None and node.participation.disabled.survives_restart
            alarms = (
                []
                if node.node_id in ever_diverged
                else [peer for peer, _ in node.housekeeping.reported.divergence if peer not in ever_diverged]
            )
            if (is_excluded and node.node_id not in diverged) or alarms:
                raise violated(
                    "false alarm",
                    f"{node.node_id} reports a divergence that no fault caused; disabled: "
                    f"{node.participation.disabled}; reported peers: {sorted(node.housekeeping.reported.divergence)};"
                    f" ever diverged: {sorted(ever_diverged)}",
                )

    def _remember_disk(self, core: Core) -> bool:
        """Records the member's durable log and vote. Returns whether a durable entry was lost or replaced."""
        first = core.first_index
        entries, before = core.entries(first, core.durable_index), self.durable.get(core.node_id, {})
        known = kept(self._on_disk.get(core.node_id, []), entries)
        self._on_disk[core.node_id] = entries
        if known and known == len(before):
            lost = False
            before.update({entry.index: entry.term for entry in entries[known:]})
        else:
            held = self.durable[core.node_id] = {entry.index: entry.term for entry in entries}
            lost = any(held.get(index) != term for index, term in before.items() if index >= first)
        if core.snapshot is not None:
            self.compacted[core.node_id] = max(self.compacted.get(core.node_id, 0), core.snapshot.index)
        if first - 1 <= core.durable_index:  # Committed entries have left memory, but remain durable.
            self.compacted[core.node_id] = max(self.compacted.get(core.node_id, 0), first - 1)
        state = core._state
        if state.durability.state_is_durable(core.term, core.vote):
            self._remember_vote(core.node_id, core.term, core.vote)
        return lost

    def _remember_late_writes(self, core: Core, written: Sequence[Submission]) -> None:
        """Records the writes that finished after the member had entered a newer term.

        The core ignores them. They are durable nevertheless, so the member has sent the messages that waited for them.
        """
        for submission in written:
            frame, late = submission.frame, self._late.get(core.node_id, {})
            if frame.marker is not None:
                late = {}
            elif frame.entries:
                late = {index: term for index, term in late.items() if index < frame.entries[0].index}
            if submission.token.term < core.term:
                self._remember_vote(core.node_id, frame.hard_state.term, frame.hard_state.vote)
                late |= {entry.index: entry.term for entry in frame.entries}
            self._late[core.node_id] = late

    def _remember_vote(self, id: NodeId, term: int, vote: NodeId) -> None:
        self.terms[id] = term
        if vote:
            self.votes.setdefault((term, vote), set()).add(id)
            known = self.voted.setdefault((id, term), vote)
            if known != vote:
                raise violated("vote", f"{id} voted for both {known} and {vote} in term {term}")

    def _holds(self, id: NodeId, index: int, term: int | None) -> bool:
        """Returns whether the entry is on the member's disk, in its log or in a snapshot."""
        terms = self.durable.get(id, {}).get(index), self._late.get(id, {}).get(index, -1)
        return term in terms or self.compacted.get(id, 0) >= index

    def _check_acknowledged_is_durable(self) -> None:
        """Checks that the voters that lack the latest acknowledged write do not form a quorum."""
        index, configuration = self.ledger.acknowledged, self.committed_placed.configuration
        term = self.witness.committed.get(index)
        lacking = [id for id in participants(configuration) if not self._holds(id, index, term)]
        if index and has_majorities(configuration, lacking):
            raise violated(
                "lost", f"the acknowledged entry {term}.{index} is missing on {lacking}, which form a quorum"
            )

    def _check_election_quorum(self, core: Core) -> None:
        placed = core.placed.configuration
        voters = self.votes.get((core.term, core.node_id), set())
        if not has_majorities(placed, sorted(voters)):
            raise violated(
                "election quorum",
                f"{core.node_id} became the leader of term {core.term} with durable votes from {sorted(voters)}, "
                f"which is not a quorum of {list(participants(placed))}",
            )

    def _check_commit_quorum(self, core: Core, before: PlacedConfiguration) -> None:
        """Checks that a newly committed entry is durable on a quorum (Raft paper, figure 8; thesis, section 3.6).

        One event can commit an entry and then append configurations, so a quorum of any configuration since `before` is
        accepted.
        """
        active = [one for one in core._state.configurations.newest_first() if one.index >= before.index]
        ids = dict.fromkeys(id for one in active for id in participants(one.configuration))
        index, term = core.commit_index, core.term_at(core.commit_index)
        holders = [id for id in ids if self._holds(id, index, term)]
        if not any(has_majorities(one.configuration, holders) for one in active):
            raise violated(
                "commit quorum",
                f"{core.node_id} committed entry {term}.{index}, but it is durable only on {holders}, which is not a "
                f"quorum of {list(ids)}",
            )

    def _check_applied(self, name: str, node_id: NodeId, environment: Environment) -> None:
        applied = environment.applied
        self._check_state_hash(name, node_id, environment)
        if applied.index > self.ledger.index:
            raise violated(
                "apply", f"{name} applied index {applied.index}, but the highest committed index is {self.ledger.index}"
            )
        if applied.index and self.witness.committed[applied.index] != applied.term:
            raise violated(
                "apply",
                f"{name} applied entry {applied.term}.{applied.index}, but the committed entry at that index has term "
                f"{self.witness.committed[applied.index]}",
            )
        if applied.index == self.ledger.index:
            self._check_revision(name, environment)

    def _check_revision(self, name: str, environment: Environment) -> None:
        if environment.revision != self.ledger.revision:
            raise violated(
                "revision",
                f"{name} is at revision {environment.revision} at index {self.ledger.index}, but the committed log "
                f"yields revision {self.ledger.revision}",
            )

    def _check_state_hash(self, name: str, node_id: NodeId, environment: Environment) -> None:
        """Checks that all members have the same state hash at the same index.

        A state with injected divergence is exempt, and so are its copies, because the members must detect those
        themselves. The exemption ends when the member gets a correct state.
        """
        index, state_hash = environment.applied.index, environment.state_hash
        diverged, diverged_hashes = self.world.diverged, self.world.diverged_hashes
        if diverged.get(node_id) is not environment:
            diverged.pop(node_id, None)
        if node_id in diverged:
            diverged_hashes.add((index, state_hash))
        elif (index, state_hash) in diverged_hashes or DIVERGENCE_KEY in environment._committed.head.digest:
            # A defragmented copy can reach an index at which no diverged hash has been recorded.
            diverged[node_id] = environment
            self.world.ever_diverged.add(node_id)
        else:
            known = self.hashes.setdefault(index, (state_hash, name))
            if known[0] != state_hash:
                raise violated(
                    "state hash",
                    f"{name} has the state hash {state_hash} at index {index}, but {known[1]} had {known[0]}",
                )

    def _trace(self, name: str, core: Core, before: CoreSummary | None) -> None:
        world = self.world
        if before is None:
            world.note(name, f"is {core.node_id}, term {core.term}, log {core.first_index}..{core.last_index}")
            return
        if (before.role, before.term) != (core.role, core.term):
            world.note(name, f"{core.role} in term {core.term}, log to {core.last_term}.{core.last_index}")
            world.reach(f"raft: became {core.role}")
        if before.role is Role.LEADER and core.role is Role.FOLLOWER and before.term == core.term:
            world.reach("raft: a leader stepped down in its own term")
            if core._state.disk_hangs:
                world.reach("raft: a leader stepped down for its disk")
        if core.leader and core.leader != core.node_id and not core.placed.configuration.voters:
            world.reach("raft: a new member learned of its first leader")
        if before.entries and core.first_index <= before.entries[-1].index:
            last = before.entries[-1].index
            if core.term_at(last) != before.entries[-1].term:
                world.note(name, f"truncated below {last}, log to {core.last_term}.{core.last_index}")
                world.reach("raft: the log was truncated")
        if core.commit_index > before.commit:
            world.mark(f"{name} commit {core.commit_index}")


def participants(configuration: Configuration) -> Iterable[NodeId]:
    return {m.id: None for m in (*configuration.voters, *configuration.outgoing)}
