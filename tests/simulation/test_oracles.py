"""Shows that each oracle can fail, by falsifying its records or a member's state in an otherwise correct run."""

from collections.abc import Iterator
from dataclasses import replace

import msgspec
import pytest
from tests.simulation import clients, runs
from tests.simulation.checks import linearizability
from tests.simulation.checks.ledger import Occurrence
from tests.simulation.checks.oracles import participants
from tests.simulation.infrastructure.http_exchange import Response
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop, Violated, World
from tests.simulation.operations import Operation, Rejection, record_response
from tests.simulation.scenario import Scenario, opened

from oarlock.kv import KeyValue
from oarlock.machine.command import Result
from oarlock.peers.transport import PeerAddresses, _Peer
from oarlock.raft.core import Core
from oarlock.raft.messages import AppendReply
from oarlock.runtime.errors import StateDiverged, disabled_by

SEED = 3


@pytest.fixture
def quiet() -> Iterator[Scenario]:
    """A healthy cluster under load, without faults."""
    with opened(SEED) as one:
        one.faults.enabled = []
        one.admin.change_probability = 0.0
        assert one.world.run(60_000, until=lambda: one.clients.acknowledged > 40 and one.is_healthy())
        yield one


def leader_of(one: Scenario) -> tuple[Process, Core]:
    process = one.admin.leader()
    assert process is not None
    assert process.node is not None
    assert process.node.driver is not None
    return process, process.node.driver.core


def found_by(oracle: str) -> pytest.RaisesExc[Violated]:
    return pytest.raises(Violated, match=rf"^\[{oracle}\]")


def acknowledged(one: Scenario, kind: str = "put") -> Operation:
    """Runs the scenario until an operation has changed or read a key, and returns that operation."""

    def fitting() -> list[Operation]:
        done = [
            op for op in one.clients.done if op.kind == kind and op.outcome == "acknowledged" and not op.idempotency
        ]
        return [op for op in done if not op.pinned and (op.changes or op.item or op.items or op.count)]

    assert fitting() or one.world.run(60_000, until=lambda: bool(fitting()))
    return fitting()[-1]


def test_oracle_detects_a_commit_without_a_majority(quiet: Scenario) -> None:
    _, core = leader_of(quiet)
    quiet.oracles.durable.clear()
    quiet.oracles.compacted.clear()
    with found_by("commit quorum"):
        quiet.oracles._check_commit_quorum(core, core.placed)


def test_oracle_detects_a_message_that_is_ahead_of_the_disk(quiet: Scenario) -> None:
    process, core = leader_of(quiet)
    process.node.transport.send(AppendReply(core.node_id, "m8-1", core.term, True, core.last_index + 1, 0, 0))
    with found_by("message"):
        quiet.world.run(1)


def test_oracle_detects_a_leader_without_votes(quiet: Scenario) -> None:
    _, core = leader_of(quiet)
    quiet.oracles.votes.clear()
    with found_by("election quorum"):
        quiet.oracles._check_election_quorum(core)


def test_oracle_detects_two_votes_in_one_term(quiet: Scenario) -> None:
    _, core = leader_of(quiet)
    quiet.oracles.voted[core.node_id, core.term] = "m8-1"
    with found_by("vote"):
        quiet.oracles._remember_disk(core)


def test_oracle_detects_a_restart_in_an_earlier_term(quiet: Scenario) -> None:
    process, core = leader_of(quiet)
    quiet.oracles.terms[core.node_id] = core.term + 1
    del quiet.oracles._seen[process.name]
    with found_by("vote"):
        quiet.oracles._check_core(process.name, core)


def test_oracle_detects_an_acknowledged_write_that_a_quorum_lacks(quiet: Scenario) -> None:
    oracles, ids = quiet.oracles, list(participants(quiet.oracles.committed_placed.configuration))
    last = oracles.ledger.acknowledged
    assert last, "a write was acknowledged"
    oracles.compacted.clear()
    del oracles.durable[ids[0]][last]
    oracles._check_acknowledged_is_durable()  # A minority may lack the entry.
    for id in ids[1:]:
        oracles.durable[id].pop(last, None)
    with found_by("lost"):
        oracles._check_acknowledged_is_durable()


def test_oracle_notices_entries_missing_from_the_disk_after_a_restart(quiet: Scenario) -> None:
    _, core = leader_of(quiet)
    oracles = quiet.oracles
    assert not oracles._remember_disk(core)
    oracles.durable[core.node_id][core.last_index + 1] = core.term
    assert oracles._remember_disk(core)


def test_oracle_detects_an_isolated_leader_that_does_not_step_down(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    others = [p.name for p in quiet.processes if p is not process]
    cut = {(process.name, name) for name in others}
    quiet.oracles.check_isolated_leaders(quiet.processes, cut)
    quiet.world.now += 6.0
    with found_by("check quorum"):
        quiet.oracles.check_isolated_leaders(quiet.processes, cut)


def test_oracle_detects_a_decreasing_commit_index(quiet: Scenario) -> None:
    process, core = leader_of(quiet)
    core._state.commit -= 1
    with found_by("invariant"):
        quiet.oracles.observe(process)


def test_oracle_detects_a_committed_entry_that_differs_between_members(quiet: Scenario) -> None:
    process, core = leader_of(quiet)
    known = quiet.oracles.witness.entries
    position = (core.last_index, core.last_term)
    entry, previous = known[position]
    known[position] = (msgspec.structs.replace(entry, data=b"another"), previous)
    quiet.oracles.witness.forget(core.node_id)
    quiet.oracles._last_observed.clear()
    with found_by("invariant"):
        quiet.oracles.observe(process)


def test_oracle_detects_different_state_hashes_at_one_index(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    assert process.node is not None
    index = process.node.environment.applied.index
    quiet.oracles.hashes[index] = ("another", "m9")
    with found_by("state hash"):
        quiet.oracles._check_applied(process.name, process.node.node_id, process.node.environment)


def test_oracle_detects_an_entry_applied_before_it_is_committed(quiet: Scenario) -> None:
    quiet.oracles.ledger.index -= 1
    process, _ = leader_of(quiet)
    assert process.node is not None
    with found_by("apply"):
        quiet.oracles._check_applied(process.name, process.node.node_id, process.node.environment)


def test_oracle_detects_a_revision_that_differs_from_the_model(quiet: Scenario) -> None:
    quiet.oracles.ledger.model.revision += 1
    process, _ = leader_of(quiet)
    assert process.node is not None
    with found_by("revision"):
        quiet.oracles._check_applied(process.name, process.node.node_id, process.node.environment)


def test_oracle_detects_an_acknowledged_write_missing_from_the_log(quiet: Scenario) -> None:
    op = acknowledged(quiet)
    del quiet.oracles.ledger.occurrences[op.mark]
    with found_by("acknowledged"):
        quiet.clients._check_now(op)
    with found_by("lost"):
        quiet.clients.check_at_end()


def test_oracle_detects_a_write_that_gets_the_result_of_another_write(quiet: Scenario) -> None:
    op = acknowledged(quiet)
    assert op.result is not None
    wrong = Result(op.result.status, op.result.revision - 1, op.result.body)
    with found_by("acknowledged"):
        quiet.clients._check_now(replace(op, result=wrong))


@pytest.mark.parametrize("kind", ["put", "read"])
def test_oracle_detects_an_operation_that_violates_real_time_order(quiet: Scenario, kind: str) -> None:
    with found_by("linearizable"):
        quiet.clients._check_now(replace(acknowledged(quiet, kind), stale=False, seen_revision=10**6))


@pytest.mark.parametrize("stale", [False, True])
def test_oracle_detects_a_read_of_a_value_that_never_existed(quiet: Scenario, stale: bool) -> None:
    """A stale read may return an old revision, but the value must be correct for that revision."""
    op = replace(acknowledged(quiet, "read"), stale=stale)
    quiet.oracles.ledger.history[op.key] = [(1, KeyValue(op.key, b"x", 1, 1, 1))]
    with found_by("read"):
        quiet.clients._check_now(op)


def test_oracle_detects_an_available_revision_rejected_as_compacted(quiet: Scenario) -> None:
    op = replace(acknowledged(quiet, "read"), pinned=quiet.oracles.ledger.floor + 1, revision=0)
    quiet.clients._on_rejection(0, replace(op, pinned=-1), Rejection("compacted", "not_applied"))
    with found_by("read"):
        quiet.clients._on_rejection(0, op, Rejection("compacted", "not_applied"))


@pytest.mark.parametrize("kind", ["list", "stream", "count"])
@pytest.mark.parametrize("stale", [False, True])
def test_oracle_detects_a_list_that_matches_no_revision(quiet: Scenario, kind: str, stale: bool) -> None:
    """Such a list would result if its pages came from different revisions."""
    op = acknowledged(quiet, kind)
    quiet.clients._check_now(op)
    quiet.oracles.ledger.history[op.key + b"1x"] = [(1, KeyValue(op.key, b"x", 1, 1, 1))]
    with found_by("list"):
        quiet.clients._check_now(replace(op, stale=stale or op.stale))


def test_oracle_detects_a_self_contradictory_response() -> None:
    op = Operation(b"m1", "put", b"a", 0)
    headers = {b"oarlock-revision": b"7", b"etag": b'"7"'}
    record_response(op, Response(200, headers, b'{"key":"a","revision":7,"version":2}'))
    for wrong in (
        Response(200, {**headers, b"etag": b'"6"'}, b'{"key":"a","revision":7,"version":2}'),
        Response(200, {**headers, b"oarlock-revision": b"6"}, b'{"key":"a","revision":7,"version":2}'),
        Response(200, headers, b'{"key":"b","revision":7,"version":2}'),
        Response(500, headers, b'{"code":"internal","outcome":"unknown"}'),
    ):
        with found_by("answer"):
            record_response(op, wrong)


def test_oracle_detects_an_idempotent_write_that_is_applied_twice(quiet: Scenario) -> None:
    """The write may be applied again only after its idempotency record has expired."""
    op = next(op for op in quiet.clients.done if op.idempotency and op.changes)
    occurrences, lifetime_ms = quiet.oracles.ledger.occurrences[op.mark], quiet.oracles.ledger.lifetime_ms
    (first,) = [occurrence for occurrence in occurrences if occurrence.newly_applied]
    occurrences.append(replace(first, at_ms=first.at_ms + lifetime_ms))
    quiet.clients.check_at_end()
    occurrences.append(replace(first, at_ms=first.at_ms + 2 * lifetime_ms - 10))
    with found_by("doubled"):
        quiet.clients.check_at_end()


def test_oracle_detects_a_rejected_write_that_was_applied(quiet: Scenario) -> None:
    quiet.clients.done.append(replace(acknowledged(quiet), outcome="not_applied"))
    with found_by("outcome"):
        quiet.clients.check_at_end()


def test_oracle_detects_a_write_that_is_in_the_log_twice(quiet: Scenario) -> None:
    occurrences = quiet.oracles.ledger.occurrences[acknowledged(quiet).mark]
    occurrences.append(Occurrence(occurrences[0].index + 1, 0, 10**6, b""))
    with found_by("doubled"):
        quiet.clients.check_at_end()


@pytest.mark.parametrize("by_ms", [-1, 10_000])
def test_oracle_detects_an_impossible_cluster_time(quiet: Scenario, by_ms: int) -> None:
    oracles = quiet.oracles
    last = oracles.witness.entries[oracles.ledger.index, oracles.witness.committed[oracles.ledger.index]][0]
    oracles._check_cluster_time(last)
    with found_by("cluster time"):
        oracles._check_cluster_time(msgspec.structs.replace(last, time_ms=last.time_ms + by_ms))


def test_oracle_detects_a_key_missing_from_a_member(quiet: Scenario) -> None:
    quiet.oracles.ledger.store[b"another"] = KeyValue(b"another", b"x", 1, 1, 1)
    with found_by("state"):
        quiet._compare_states()


def test_oracle_detects_an_uncaught_exception(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    process.loop.call_soon(lambda: 1 // 0)
    with found_by("uncaught"):
        quiet.world.run(1000)


def test_oracle_detects_a_cluster_that_never_becomes_available_again(
    quiet: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.simulation.scenario.HEALING_SECONDS", 15.0)
    monkeypatch.setattr(quiet.faults, "heal", lambda: None)
    for process in quiet.processes:
        process.kill()
    with found_by("liveness"):
        quiet.run(2000)


def test_oracle_detects_a_cluster_that_never_converges(quiet: Scenario, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.simulation.scenario.HEALING_SECONDS", 15.0)
    monkeypatch.setattr(quiet, "is_healthy", lambda: False)
    with found_by("convergence"):
        quiet.run(2000)


def test_oracle_detects_virtual_time_that_does_not_advance() -> None:
    world = World(1)
    loop = Loop(world, "m0")

    def again() -> None:
        loop.call_soon(again)

    again()
    with pytest.raises(Violated, match="time stands still"):
        world.run(10**6)


def test_shrinking_keeps_the_failure_and_drops_unneeded_faults_and_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrinking keeps the oracle, and drops faults and events that it does not need."""

    def suspicious(self: clients.Clients, op: Operation) -> None:
        if len(self.done) > 20:
            raise Violated("[read] planted")

    monkeypatch.setattr(clients.Clients, "_check_now", suspicious)
    result = runs.run(SEED, 8000)
    assert result.oracle == "read"
    assert result.faults
    shrunk = runs.shrink(result, 8000)
    assert shrunk.result.oracle == "read"
    assert set(shrunk.without) == set(result.faults)
    assert shrunk.events < 8000
    assert f"--from {SEED} --events {shrunk.events} --without" in shrunk.command


def test_members_detect_and_replace_a_diverged_member(quiet: Scenario) -> None:
    """Covers all steps from the comparison of hashes to the replacement. See rule 26 (state hash comparison)."""
    others = [p for p in quiet.processes if p.name in quiet.admin.wanted and p is not quiet.admin.leader()]
    quiet.world.rng.choice = lambda _: others[0]  # type: ignore[assignment, method-assign]
    quiet.faults.go_astray()
    del quiet.world.rng.choice
    (diverged,) = quiet.world.diverged
    quiet.world.run(20, seconds=0.01)
    assert not quiet.is_healthy()  # The state hashes differ.
    reset = quiet.world.reached["admin: a member was reset"]
    assert quiet.world.run(200_000, 60.0, lambda: quiet.world.reached["admin: a member was reset"] > reset)
    assert any(
        "member_disabled state=Corrupt" in line and "majority of the voters" in line for line in quiet.world.lines
    )
    assert quiet.world.run(200_000, 60.0, quiet.is_healthy)
    configuration = quiet.admin.configuration()
    assert configuration is not None
    assert diverged in configuration.tombstones


def test_oracle_tracks_injected_divergence_by_the_content_of_the_state(quiet: Scenario) -> None:
    """A copy of a diverged state is exempt from the check, but a rebuilt state is not."""
    process, _ = leader_of(quiet)
    assert process.node is not None
    assert process.node.driver is not None
    environment = process.node.driver.environment
    oracles, diverged = quiet.oracles, quiet.world.diverged
    diverged["m8-1"] = environment
    oracles._check_state_hash("m8", "m8-1", environment)
    oracles._check_state_hash("m9", "m9-1", environment)
    assert diverged.keys() == {"m8-1", "m9-1"}
    quiet.world.diverged_hashes.clear()
    diverged["m8-1"] = object()  # The member has since replaced this state.
    oracles._check_state_hash("m8", "m8-1", environment)
    assert diverged.keys() == {"m9-1"}
    oracles.hashes[environment.applied.index] = ("another", "m7")
    with found_by("state hash"):
        oracles._check_state_hash("m8", "m8-1", environment)


def test_oracle_detects_a_leaked_peer_outside_the_configuration(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    assert process.node is not None
    quiet.oracles.check_no_leaked_peers(quiet.processes)
    process.node.transport._peers["m9-1"] = _Peer("m9-1", PeerAddresses("http://m9:2380"))
    with found_by("guests"):
        quiet.oracles.check_no_leaked_peers(quiet.processes)


def test_cluster_with_a_stuck_write_does_not_count_as_converged(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    assert process.node is not None
    assert process.node.driver is not None
    quiet.clients.stopped = True
    assert quiet.world.run(20_000, 10.0, lambda: not quiet.clients.open and quiet.is_healthy())
    process.node.driver.replica.writes.in_flight_bytes += 1
    assert not quiet.is_healthy()


def two_reads(one: Scenario) -> tuple[Operation, Operation] | None:
    """Returns two reads of one key that do not overlap in time and have different results."""
    reads = [op for op in one.clients.done if op.kind == "read" and op.item and not op.stale and not op.pinned]
    pairs = ((a, b) for a in reads for b in reads if a.key == b.key and a.item != b.item and a.end < b.begin)
    return next(pairs, None)


@pytest.fixture
def searched(quiet: Scenario, monkeypatch: pytest.MonkeyPatch) -> Scenario:
    """A finished run in which the linearizability search covers every history, regardless of its length."""
    assert quiet.world.run(60_000, until=lambda: two_reads(quiet) is not None)
    quiet.clients.stopped = True
    assert quiet.world.run(60_000, until=lambda: not quiet.clients.open)
    monkeypatch.setattr(linearizability, "MAX_OPERATIONS", 10_000)
    quiet.clients.check_at_end()
    return quiet


def test_oracle_detects_a_history_that_is_not_linearizable(searched: Scenario) -> None:
    pair = two_reads(searched)
    assert pair is not None
    early, late = pair
    late.item = early.item
    with found_by("search"):
        searched.clients.check_at_end()


def test_undecided_linearizability_search_is_a_failure(searched: Scenario, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(linearizability, "MAX_STEPS", 3)
    with found_by("search"):
        searched.clients.check_at_end()


def test_oracle_detects_a_removed_id_that_is_a_member_again(quiet: Scenario) -> None:
    _, core = leader_of(quiet)
    quiet.oracles.committed_placed = msgspec.structs.replace(quiet.oracles.committed_placed, index=0)
    quiet.oracles.removed_ids.add(core.node_id)
    with found_by("removed"):
        quiet.oracles._check_configuration(core.committed_placed)


def test_oracle_detects_a_false_report_of_divergence(quiet: Scenario) -> None:
    process, _ = leader_of(quiet)
    assert process.node is not None
    process.node.housekeeping.reported.divergence = frozenset({("m9-1", False)})
    with found_by("false alarm"):
        quiet.oracles.check_no_false_alarms(quiet.processes)
    quiet.world.ever_diverged.add("m7-1")
    with found_by("false alarm"):
        quiet.oracles.check_no_false_alarms(quiet.processes)
    quiet.world.ever_diverged.add("m9-1")
    quiet.oracles.check_no_false_alarms(quiet.processes)
    process.node.lifecycle._update(disabled=disabled_by(StateDiverged(5, "x", "y")))
    with found_by("false alarm"):
        quiet.oracles.check_no_false_alarms(quiet.processes)
