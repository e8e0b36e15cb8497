"""The member with the smallest disk limits the extended history of the whole cluster (safety rule 24)."""

import pytest
from tests.support.raft.cluster import node_id
from tests.unit.runtime.support import at_rest

from oarlock.peers.messages import Report
from oarlock.raft.types import NOBODY
from oarlock.runtime.state.disk_space import state_budget

MIB = 1 << 20


@pytest.mark.parametrize("volume_bytes", [100 * MIB, 300 * MIB, 1 << 30, 1 << 40])
def test_a_state_within_the_budget_satisfies_the_sizing_formula(volume_bytes: int) -> None:
    budget = state_budget(volume_bytes // 2, volume_bytes // 2, 64 * MIB)
    assert budget == 0 or 5 * budget + 200_000_000 <= volume_bytes


def test_the_leader_respects_the_smallest_reported_budget() -> None:
    cluster, leader, (small, unmeasured) = at_rest()
    cluster[leader].reports.state_budget, cluster[small].reports.state_budget = 1000, 100
    cluster.run(1.5)
    reports = cluster[leader].reports
    assert cluster[unmeasured].reports.state_budget is None
    assert (reports.first_over_budget(100), reports.first_over_budget(101)) == (NOBODY, node_id(small))
    reports.state_budget = 10
    assert reports.first_over_budget(11) == node_id(leader)


def test_the_budget_of_a_stranger_is_ignored() -> None:
    cluster, leader, (member, _) = at_rest()
    for sender, expected in (("z", NOBODY), (member, node_id(member))):
        cluster[leader].receive(Report(node_id(sender), node_id(leader), False, state_budget=0), cluster.now)
        assert cluster[leader].reports.first_over_budget(1) == expected


def test_a_report_from_an_earlier_term_is_ignored() -> None:
    cluster, leader, (older, _) = at_rest()
    member = cluster[leader]
    member.receive(Report(node_id(older), node_id(leader), False, state_budget=0), cluster.now)
    assert member.reports.first_over_budget(1) == node_id(older)
    cluster.split(leader, "".join(name for name in "abc" if name != leader))
    cluster.elect("".join(name for name in "abc" if name != leader))
    cluster.heal()
    assert cluster.until(lambda: member.core.leader not in (NOBODY, node_id(leader)))
    assert member.reports.first_over_budget(1) == NOBODY


def test_a_member_without_snapshots_has_twice_the_budget() -> None:
    assert [state_budget(992 * MIB, 0, 64 * MIB, retains=retains) for retains in (True, False)] == [
        100 * MIB,
        200 * MIB,
    ]
