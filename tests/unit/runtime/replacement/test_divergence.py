"""Tests which of the leader's snapshots a diverged member accepts."""

from pathlib import Path

import pytest
from tests.support.counter_machine import CounterMachine
from tests.support.member_parts import SnapshotParts
from tests.support.raft.cluster import CoreCluster, node_id
from tests.support.raft.single_node import snapshot_meta

from oarlock.machine.environment import Environment
from oarlock.peers.messages import TakeState
from oarlock.runtime.replacement.divergence import DivergenceRepair


async def test_offer_that_is_not_newer_than_the_local_snapshot_pauses_snapshots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, a member that takes a snapshot at every entry would never receive a newer one."""
    cluster = CoreCluster("ab")
    cluster.elect("a")
    parts = SnapshotParts(tmp_path, Environment.open(tmp_path / "state.mdb", CounterMachine()))
    parts.replica.start_from(cluster["b"], 0.0, 0)
    snapshots, term, paused, fetched = parts.snapshots, cluster["b"].term, [], []
    snapshots.inventory.use(snapshot_meta(7, term))
    monkeypatch.setattr(snapshots, "pause", paused.append)
    repair = DivergenceRepair(
        parts.context, parts.replica, parts.state, parts.log_tail, snapshots, lambda _, meta: fetched.append(meta.index)
    )
    repair.on_offer(TakeState(node_id("a"), node_id("b"), term, snapshot_meta(7, term)))
    assert (fetched, len(paused)) == ([], 1)
    repair.on_offer(TakeState(node_id("a"), node_id("b"), term, snapshot_meta(8, term)))
    assert (fetched, len(paused), snapshots.suspended) == ([8], 1, True)
    await parts.close()
