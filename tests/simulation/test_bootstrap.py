"""No concurrent, interrupted or mistaken bootstrap creates a second writable cluster. Rule 16 (cluster ID binding)."""

import itertools
from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.scenarios.bootstraps import Run, idle_members, node_ids, restart_empty, start, writable_clusters
from tests.simulation.scenarios.power_cuts import Interruption
from tests.simulation.scripted import ScriptedCluster

from oarlock.runtime import bootstrap_guard

pytestmark = pytest.mark.slow

ALL = (0, 1, 2)
# Each of these runs competes with a run that lists the members 1, 2 and 3.
RIVALS = {
    "other order": ((3, 2, 1), {}),
    "subset with the first member": ((1, 2), {}),
    "subset without the first member": ((2, 3), {}),
    "one member": ((3,), {}),
    "superset": ((0, 1, 2, 3), {}),
    "overlap": ((0, 3), {}),
    "other cluster ID": ((1, 2, 3), {"cluster_id": "other"}),
    "other request ID": ((1, 2, 3), {"request_id": "other"}),
    "override": ((2, 3), {"force_empty": True}),
}


@pytest.mark.ci_cases("subset without the first member", "overlap", "other cluster ID")
@pytest.mark.parametrize("rival", RIVALS)
def test_almost_equal_concurrent_runs_leave_one_writable_cluster(rival: str) -> None:
    """Each run is suspended before each of its changes, so that it continues with outdated statuses."""
    listed, options = RIVALS[rival]
    for seed, (own, other) in enumerate(itertools.product(range(3), range(len(listed) + 1))):
        with idle_members(4, seed) as cluster:
            runs = Run(cluster, (1, 2, 3)).advance(0), Run(cluster, listed, **options).advance(0)
            runs[0].advance(own)
            runs[1].advance(other)
            succeeded = [run for run in runs if run.advance().error is None]
            context = own, other, [run.error for run in runs]
            writable = writable_clusters(cluster)
            assert (len(writable), len(succeeded)) == (1, 2 if rival == "other order" else 1), context
            ((cluster_id, voters),) = writable.items()
            for run in succeeded:
                assert voters == node_ids(run.listed), context
                assert cluster_id.startswith(run.options.get("cluster_id", "oarlock")), context
            if abandoned := [one for one in cluster.members if one.node.cluster_id not in (None, cluster_id)]:
                (advice,) = (str(run.error) for run in runs if run.error is not None)
                assert f"data directory of {' and of '.join(one.peer_url for one in abandoned)}," in advice, context


def test_interrupted_run_is_not_resumed_with_a_different_member() -> None:
    """Both lists have the same first member and the same length."""
    with idle_members(4) as cluster:
        run = Run(cluster, ALL).advance(0)
        while cluster.members[0].node.cluster_id is None:
            run.step()
        run.interrupt()
        assert "already belongs to the cluster" in str(Run(cluster, (0, 1, 3)).advance().error)
        assert Run(cluster, ALL).advance().error is None
        assert list(writable_clusters(cluster).values()) == [node_ids(cluster.members[:3])]


def check_resumes(cluster: ScriptedCluster, context: object) -> None:
    everyone = [node_ids(cluster.members)]
    if any(member.node.cluster_id is None for member in cluster.members):
        assert writable_clusters(cluster) == {}, context
    assert Run(cluster, ALL[::-1]).advance().error is None, context
    assert list(writable_clusters(cluster).values()) == everyone, context


def test_run_that_is_interrupted_at_any_request_can_be_resumed() -> None:
    """Reads change nothing, so they do not count as steps."""
    for steps in itertools.count():
        with idle_members(3) as cluster:
            run = Run(cluster, ALL).advance(0)
            for _ in range(steps):
                while getattr(run.waits_for, "method", "") == "GET":
                    run.step()
                run.step()
            run.interrupt()
            check_resumes(cluster, steps)
        if run.error is None:
            break
    assert steps > 3


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("victim", ALL)
def test_run_can_be_resumed_after_a_power_cut_at_any_file_operation(victim: int) -> None:
    for at in itertools.count():
        with idle_members(3) as cluster:
            member, run = cluster.members[victim], Run(cluster, ALL)
            hook, cut = member.disk.fail, Interruption(member, at)
            run.has_crashed = lambda cut=cut: cut.has_struck
            run.advance().interrupt()
            member.disk.fail = hook
            if not cut.has_struck:
                break
            member.kill(power=True)
            start(cluster, member)
            check_resumes(cluster, cut.operations)
    assert any("identity" in operation for operation in cut.operations)


def check_closed(cluster: ScriptedCluster, context: object) -> None:
    """A member that has any log entry must not consider the cluster open, even if it has applied none."""
    for member in cluster.members:
        if member.node is not None and member.node.driver is not None and member.node.driver.core.last_index:
            assert member.node.auth.state.on, context


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("victim", ALL)
def test_no_member_is_open_after_a_power_cut_at_any_file_operation(victim: int) -> None:
    """Rule 36 (replicated permissions)."""
    for at in itertools.count():
        with idle_members(3) as cluster:
            member, run = cluster.members[victim], Run(cluster, ALL, no_auth=False)
            hook, cut = member.disk.fail, Interruption(member, at)

            def has_crashed(cluster: ScriptedCluster = cluster, cut: Interruption = cut) -> bool:
                check_closed(cluster, cut.operations)  # The simulation calls this function between its events.
                return cut.has_struck

            run.has_crashed = has_crashed
            run.advance().interrupt()
            member.disk.fail = hook
            if not cut.has_struck:
                break
            member.kill(power=True)
            member.start()
            cluster.until(lambda member=member: has_crashed() and member.node is not None and member.node.driver)
            assert Run(cluster, ALL, no_auth=False).advance().error is None, cut.operations
            cluster.sleep(1)
            for one in cluster.members:
                for method, target in (("PUT", "/v1/kv/key"), ("GET", "/v1/kv/key?consistency=stale")):
                    assert cluster.call(one, method, target).status == 401, cut.operations
    assert any("identity" in operation for operation in cut.operations)


@pytest.fixture
def formed() -> Iterator[ScriptedCluster]:
    with idle_members(3) as cluster:
        assert Run(cluster, ALL).advance().error is None
        cluster.sleep(1)
        yield cluster


def subsets(numbers: tuple[int, ...]) -> list[tuple[int, ...]]:
    return [subset for size in range(len(numbers)) for subset in itertools.combinations(numbers, size + 1)]


@pytest.mark.parametrize("lost", subsets(ALL)[:-1], ids=str)
def test_no_list_of_members_creates_a_cluster_directly_after_a_loss(
    formed: ScriptedCluster, lost: tuple[int, ...], monkeypatch: pytest.MonkeyPatch, first_contact_seconds: float
) -> None:
    monkeypatch.setattr(bootstrap_guard, "FIRST_CONTACT_SECONDS", first_contact_seconds)
    members = [formed.members[number] for number in lost]
    for listed in subsets(ALL):
        restart_empty(formed, *members)
        for member in members:
            member.node.bootstrap_guard.port_opened()
        error = Run(formed, listed).advance().error
        assert [member.node.cluster_id for member in members] == [None] * len(lost), listed
        if set(listed) & set(lost):
            assert "oarlock member replace" in str(error) or "oarlock cluster recover" in str(error), listed


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=["the first member knows", "only the others know"])
@pytest.mark.parametrize("way", ["override", "reset", "empty all"])
def test_evidence_outlasts_its_cluster_and_a_restart_but_not_a_deliberate_start(
    formed: ScriptedCluster, order: tuple[int, ...], way: str
) -> None:
    for number in order:
        restart_empty(formed, formed.members[number])
        formed.sleep(2)
    for member in formed.members:
        member.kill(power=True)
    start(formed, *formed.members)
    assert "--force-empty" in str(Run(formed, ALL).advance().error)
    assert {member.node.cluster_id for member in formed.members} == {None}

    if way == "empty all":
        restart_empty(formed, *formed.members)
    for member in formed.members if way == "reset" else ():
        formed.on(member, lambda node: node.reset("reset", node.node_id))
    assert Run(formed, ALL, force_empty=way == "override").advance().error is None
    assert list(writable_clusters(formed).values()) == [node_ids(formed.members)]
    for member in formed.members:
        assert (member.node.status().known_cluster, member.node.directory.identity.known_cluster) == (None, None)


@pytest.mark.parametrize(
    "change",
    [{"member_name": "other", "settings": {"pod_uid": "uid"}}, {"scope": "other"}, {"settings": {"token": "other"}}],
)
def test_unrelated_member_at_a_reused_address_can_be_bootstrapped(change: dict[str, Any]) -> None:
    with idle_members(3) as cluster:
        for member in cluster.members:
            member.scope = "original"
        restart_empty(cluster, *cluster.members)
        assert Run(cluster, ALL).advance().error is None
        vars(member := cluster.members[0]).update(change)
        restart_empty(cluster, member)
        cluster.until(lambda: member.node.transport.counters.rejected)
        assert Run(cluster, (0,)).advance().error is None
        cluster.sleep(5)
        assert len(writable_clusters(cluster)) == 2
