"""Only proof counts as clock skew. Rule 36 (replicated permissions)."""

import pytest
from tests.support.replica_cluster import ReplicaCluster

from oarlock.peers.messages import Compared, Report
from oarlock.runtime.replica.clock_comparison import ClockComparison

DAY_MS = 86_400_000


@pytest.mark.parametrize("sent_ms", [0, None], ids=["delayed by a day", "earlier release"])
def test_delayed_messages_and_missing_times_prove_no_skew(sent_ms) -> None:
    cluster = ReplicaCluster("abc")
    core = cluster[cluster.elect()].core
    leader = ClockComparison(core, lambda: DAY_MS)
    for peer in cluster.sites.keys() - {core.node_id}:
        follower = ClockComparison(cluster.sites[peer].core, lambda: DAY_MS)
        follower.on_compared(Compared(core.node_id, peer, core.term, True, wall_ms=sent_ms))
        leader.on_report(
            Report(peer, core.node_id, False, wall_ms=sent_ms, leader_ahead_ms=follower.leader_ahead_ms), 0
        )
    assert (leader.skew_seconds(0), leader.is_far_ahead(0)) == ({}, False if sent_ms is None else None)
