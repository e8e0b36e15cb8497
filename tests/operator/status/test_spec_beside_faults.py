"""Deployment tools wait for the spec, but not for a sick member. See rule 45 (truthful status)."""

import pytest
from tests.operator.controller.support import condition_text
from tests.operator.fake.cluster import OpenSim
from tests.operator.lasting_faults import FAULTS, SICK, fall_sick, grow, healthy_cluster, spec_of
from tests.operator.status.support import outcome, wait_for_result

from oarlock.wire.admin_models import State

OF_A_MEMBER = sorted(FAULTS.keys() - {"quota", "no free Node"})


async def sick(size, fault):
    sim = await healthy_cluster(size)
    await fall_sick(sim, fault)
    return sim


@pytest.mark.parametrize("fault", OF_A_MEMBER)
async def test_change_without_a_restart_is_in_effect_beside_a_sick_member(fault):
    sim = await sick(3, fault)
    sim.edit(service={"annotations": {"example.com/owner": "payments"}})
    await sim.run(3)
    assert outcome(sim) == "Current"
    assert condition_text(sim, "Degraded").startswith("True")


@pytest.mark.parametrize(
    ("size", "change", "result"),
    [
        (5, {"image": "a:2"}, "Current"),
        (5, {"image": "bad:2"}, "Stalled RolledBack"),
        (3, {"image": "a:2"}, "Stalled Stuck"),
        (3, {"image": "bad:2"}, "Stalled Stuck"),
        (3, {"replicas": 5}, "Current"),
    ],
)
async def test_change_beside_a_node_that_is_off_succeeds_only_if_the_working_members_have_it(size, change, result):
    sim = await sick(size, "Node off")
    sim.edit(**change)
    assert await wait_for_result(sim, sim.reconciler(), 10) == result
    if result == "Current":
        working = [pod for name, pod in sim.pods().items() if name != SICK]
        assert [pod["spec"]["containers"][0]["image"] for pod in working] == [spec_of(sim)["image"]] * 4


async def test_volume_of_a_member_that_is_off_is_not_awaited():
    sim = await sick(3, "Node off")
    for ordinal in (0, 1):
        sim.objects["PersistentVolumeClaim", f"data-demo-{ordinal}"]["status"]["capacity"] = {"storage": "512Mi"}
    await sim.run(2)
    assert outcome(sim) == "Reconciling VolumesGrowing"
    sim.objects["PersistentVolumeClaim", "data-demo-0"]["status"]["capacity"] = {"storage": "1Gi"}
    await sim.run(2)
    assert outcome(sim) == "Current"


@pytest.mark.parametrize("fault", ["no registry", "crash loop", "isolated"])
async def test_installation_and_scale_out_wait_for_a_sick_member(fault):
    new, grown = OpenSim(3), await healthy_cluster(3)
    FAULTS[fault](new, "demo-2")
    FAULTS[fault](grown, "demo-4")
    grow(grown)
    for sim in (new, grown):
        assert await wait_for_result(sim, sim.reconciler(), 30) == "Stalled Stuck"


@pytest.mark.parametrize("second", ["Node off", "hung disk"])
async def test_cluster_without_a_quorum_is_never_current(second):
    sim = await healthy_cluster(3)
    FAULTS[second](sim, "demo-2")
    sim.deliver_status = lambda pod, status: status.model_copy(update={"commit_stall_seconds": 9.0})
    await fall_sick(sim, "Node off")
    assert condition_text(sim, "Available").startswith("False")
    assert outcome(sim) != "Current"


async def test_starting_member_is_awaited():
    sim = await healthy_cluster(3)
    sim.states[SICK] = State.REPLAYING
    await fall_sick(sim, "none")
    assert outcome(sim) == "Reconciling PodsNotReady"
