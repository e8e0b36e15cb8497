"""Safety rule 58 (impaired members): evictions, updates and transfers beside a member that is slow or hung."""

import pytest
from tests.operator.builders import node_id, world
from tests.operator.controller.support import disruptions, progressing, running, status

from oarlock_operator.diagnosis.diagnose import choose_transfer_target, diagnose
from oarlock_operator.k8s.client import KubeError

PODS = ("demo-0", "demo-1", "demo-2")


def restarted(sim):
    return [write.rpartition("/")[2] for write in disruptions(sim)]


@pytest.mark.parametrize("cause", ["disk_slow", "disk_hung", "not_receiving"])
async def test_impaired_member_is_kept_and_only_its_pod_can_be_evicted(cause):
    sim, operator = await running(3)
    sim.impaired["demo-1"] = cause
    for _ in range(5):
        sim.now += 3600
        await sim.run(2, operator)
    assert not sim.calls
    assert not [write for write in sim.writes if write.startswith(("delete", "evict"))]
    for name in ("demo-0", "demo-2"):
        with pytest.raises(KubeError, match="disruption budget"):
            sim.evict(name)
    sim.evict("demo-1")


@pytest.mark.parametrize("cause", ["disk_slow", "disk_hung"])
@pytest.mark.parametrize("name", PODS[:2], ids=["leader", "follower"])
async def test_update_restarts_the_impaired_member_first_and_waits_for_its_recovery(name, cause):
    sim, operator = await running(3)
    sim.impaired[name] = cause
    sim.edit(image="a:2")
    await sim.run(15, operator)
    sim.now += 3600
    await sim.run(5, operator)
    assert restarted(sim) == [name]
    sim.impaired.clear()
    await sim.run(30, operator)
    assert "matchExpressions" not in sim.objects["PodDisruptionBudget", "demo"]["spec"]["selector"]
    assert sorted(restarted(sim)) == list(PODS)
    assert progressing(sim) == ("False", "Idle")


@pytest.mark.parametrize("is_isolated", [False, True])
async def test_updated_member_that_steps_aside_still_proves_its_template(is_isolated):
    sim, operator = await running(5)
    sim.edit(image="a:2")
    for _ in range(30):
        if len(restarted(sim)) < 2:
            await sim.run(1, operator)
    first, second = restarted(sim)
    sim.down.add(second)
    sim.cut_off, sim.impaired = ({first}, {}) if is_isolated else (set(), {first: "disk_hung"})
    for _ in range(70):
        sim.now += 9
        await sim.run(1, operator)
    assert not sim.is_ready(first)
    assert not status(sim).rollout.failed_hash


@pytest.mark.parametrize("impaired", [PODS[1:], PODS])
async def test_update_restarts_no_member_that_the_quorum_needs(impaired):
    sim, operator = await running(3)
    sim.impaired = dict.fromkeys(impaired, "disk_hung")
    sim.edit(image="a:2")
    await sim.run(20, operator)
    assert not disruptions(sim)
    assert not sim.calls
    assert all(map(sim.is_ready, PODS))


async def test_impaired_member_does_not_block_the_repair_of_a_cluster_without_a_leader():
    sim, operator = await running(3)
    sim.cut_off, sim.impaired = set(PODS), {"demo-1": "disk_hung"}
    await sim.run(1, operator)
    sim.edit(image="a:2")
    await sim.run(60, operator)
    assert sorted(restarted(sim)) == list(PODS)


@pytest.mark.parametrize(("impaired", "target"), [(1, 2), (2, 1)])
def test_member_that_only_the_leader_reports_as_impaired_is_no_transfer_target(impaired, target):
    observed = world()
    peers = observed.member_at(0).status.peers
    peers[node_id(impaired)] = peers[node_id(impaired)].model_copy(update={"impaired": True})
    assert choose_transfer_target(observed, diagnose(observed), {node_id(1), node_id(2)}) == node_id(target)
