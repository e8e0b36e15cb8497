"""How the core uses the part of its log that is only on disk (rule 48, log tail)."""

import pytest
from tests.support.raft.cluster import CoreCluster, node_id

from oarlock.raft.effects import LogRead
from oarlock.raft.errors import LocalError
from oarlock.raft.options import Options

A, B, C = map(node_id, "abc")


def with_lagging_member() -> CoreCluster:
    """Returns a cluster in which c is down, and lacks entries that have left the memory of the leader a."""
    cluster = CoreCluster("abc")
    cluster.elect("a")
    cluster.crash(C)
    for _ in range(20):
        cluster.propose("a")
    cluster.run(1.5)
    cluster["a"].peer_disconnected(C, cluster.now)
    cluster["a"].trim_memory(0, 0)
    return cluster


@pytest.mark.parametrize("prefer_snapshots", [False, True])
def test_lagging_peer_gets_the_log_unless_snapshots_are_preferred(prefer_snapshots: bool) -> None:
    cluster = with_lagging_member()
    cluster.take_snapshot(A)
    cluster["a"].limit_stored_log(1, prefer_snapshots=prefer_snapshots)
    cluster.restart(C)
    cluster.run(0.3)
    assert (cluster.nodes[C].fetching is not None) == prefer_snapshots
    assert cluster["c"].applied_index == (2 if prefer_snapshots else 22)


@pytest.mark.parametrize("has_old_snapshot", [False, True])
def test_only_a_new_peer_waits_for_a_snapshot_of_the_current_term(has_old_snapshot: bool) -> None:
    cluster = with_lagging_member()
    if has_old_snapshot:
        cluster.take_snapshot(B)
    cluster.propose("a")
    cluster.settle()
    cluster.restart(C)
    cluster.crash(A)
    cluster.run(1.5)
    leader = cluster.leader() or cluster.elect("b")
    assert leader.node_id == B
    leader.limit_stored_log(1, copy_to_new_peers=True)
    cluster.add("d")
    cluster.change("b", "abc", learners="d")
    cluster.run(0.5)
    assert cluster["c"].applied_index == leader.applied_index
    assert (cluster["d"].last_index, cluster.nodes[node_id("d")].fetching, leader.needs_snapshot) == (0, None, True)
    cluster.take_snapshot(B)
    cluster.run(0.3)
    cluster.finish_fetch(node_id("d"))
    cluster.propose("b")
    cluster.run(0.5)
    assert cluster["d"].applied_index == leader.applied_index


def test_empty_peer_gets_the_snapshot_and_continues_from_disk_after_its_deletion() -> None:
    cluster = with_lagging_member()
    meta = cluster.take_snapshot(A)
    assert meta is not None
    cluster.add("d")
    cluster.change("a", "abc", "d")
    cluster.run(0.3)
    assert cluster.nodes[node_id("d")].fetching == (A, meta)
    cluster.compact(A, meta.index)
    cluster["a"].trim_memory(0, 0)
    cluster["a"].snapshot_deleted(meta)
    cluster.finish_fetch(node_id("d"))
    cluster.run(0.3)
    assert cluster["d"].applied_index == meta.index + 1


def test_only_a_responsive_peer_makes_a_snapshot_necessary() -> None:
    cluster = with_lagging_member()
    cluster.compact(A, 10)
    assert not cluster["a"].needs_snapshot
    cluster.restart(C)
    cluster.run(0.3)
    assert cluster["a"].needs_snapshot
    cluster.take_snapshot(A)
    assert not cluster["a"].needs_snapshot


def test_long_conflict_with_entries_on_disk_needs_few_probes() -> None:
    cluster = CoreCluster("abc")
    cluster.elect("c")
    cluster.cut += [(C, A), (C, B), (A, C), (B, C)]
    for _ in range(200):
        cluster.propose("c")
    cluster.elect("a")
    for _ in range(200):
        cluster.propose("a")
    cluster.settle()
    cluster.crash(A)
    cluster.restart(A)
    cluster.elect("b").trim_memory(0, 0)
    cluster.cut.clear()
    cluster.run(0.3)
    assert cluster["c"].applied_index == cluster["b"].last_index
    assert 2 < cluster.counts["log read for a peer"] < 12


def test_delivery_stops_at_its_limit_and_resumes_after_a_replaced_state() -> None:
    cluster = CoreCluster("a", options=Options(max_delivered_bytes=3000))
    core, node = cluster.elect("a"), cluster.nodes[A]
    cluster.eager = False
    for _ in range(20):
        cluster.propose("a", bytes(1000))
        cluster.persist(node)
    assert (core.commit_index, [entry.index for entry in node.to_apply]) == (22, [3, 4, 5])
    core.trim_memory(0, 5000)
    assert core.first_index == 19
    cluster.input(node, lambda core: core.applied(5))
    cluster.input(node, lambda core: core.applied(10))
    outdated, current = node.log_reads
    node.to_apply.clear()
    cluster.read_log(node, outdated)
    cluster.read_log(node, current)
    assert [entry.index for entry in node.to_apply] == [11]
    assert not core.log_read_failed(node.log_reads[0], 15, cluster.now)


def test_result_with_other_entries_than_requested_is_rejected() -> None:
    cluster = with_lagging_member()
    stored = cluster.nodes[A].disk.entries
    for wrong in ([], stored[:2], stored[1:6], [stored[1], stored[3]]):
        with pytest.raises(LocalError):
            cluster["a"].log_read(LogRead(C, 2, 5, 100), wrong, cluster.now)
