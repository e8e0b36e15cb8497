"""Safety rule 56 (evictions): the budget blocks drains that would end the quorum, but never the operator's repairs."""

import pytest
from tests.operator.controller.support import condition_text, disruptions, running, status
from tests.operator.fake.cluster import NAME, OpenSim
from tests.operator.fake.controllers import ready

from oarlock_operator.k8s.client import KubeError

BUDGET = ("PodDisruptionBudget", NAME)


def pods(sim):
    return {name: pod for (kind, name), pod in sorted(sim.objects.items()) if kind == "Pod"}


def images(sim):
    return [pod["spec"]["containers"][0]["image"] for pod in pods(sim).values()]


def refuse(sim, refused_kind):
    async def before(verb, kind, name):
        if (verb, kind) == ("apply", refused_kind):
            raise KubeError(403, "denied by a policy")

    sim.before = before


async def lose_third_member(sim, operator):
    """The member is removed, and its new Pod finds no Node."""
    sim.delete_node(sim.node_of(2))
    sim.one_pod_per_node = True
    sim.now += 100
    await sim.run(30, operator)
    assert len(sim.group().voters) == 2


async def drain_third_member(sim, operator):
    sim.drain(sim.node_of(2))
    await sim.run(3, operator)


async def crash_third_member(sim, operator):
    sim.out_of_memory.add(f"{NAME}-2")


async def isolate_third_member(sim, operator):
    sim.cut_off.add(f"{NAME}-2")
    await sim.run(1, operator)


@pytest.mark.parametrize("fault", [lose_third_member, drain_third_member, isolate_third_member])
async def test_drain_waits_until_the_third_voter_works(fault):
    sim, operator = await running(3)
    await fault(sim, operator)
    for name in (f"{NAME}-0", f"{NAME}-1"):
        with pytest.raises(KubeError, match="disruption budget"):
            sim.evict(name)
    sim.cut_off.clear()
    sim.add_node("new")
    for node in sim.node_names():
        sim.uncordon(node)
    await sim.run(15, operator)
    sim.evict(f"{NAME}-1")


async def test_member_that_starts_isolated_opens_no_gap_for_a_waiting_drain():
    sim, operator = await running(3)
    sim.down.add(f"{NAME}-2")
    sim.settle()
    container = {"name": "oarlock", "state": {"running": {"startedAt": sim.stamp()}}}
    pods(sim)[f"{NAME}-2"]["status"]["containerStatuses"] = [container]
    await operator.reconcile(woken=True)
    sim.down, sim.cut_off = set(), sim.down
    sim.settle()
    assert all(map(ready, pods(sim).values()))
    with pytest.raises(KubeError, match="disruption budget"):
        sim.evict(f"{NAME}-1")


@pytest.mark.parametrize(
    ("size", "fault"),
    [
        (2, None),
        (3, None),
        (4, None),
        (5, None),
        (3, lose_third_member),
        (3, drain_third_member),
        (5, crash_third_member),
    ],
)
async def test_corrected_spec_reaches_a_cluster_without_a_leader(size, fault):
    sim, operator = await running(size)
    if fault:
        await fault(sim, operator)
    sim.cut_off = set(pods(sim))
    await sim.run(2, operator)
    sim.edit(image="a:2")
    for _ in range(60):
        sim.now += 2
        sim.cut_off = {name for name, image in zip(pods(sim), images(sim), strict=True) if image == "a:1"}
        await sim.run(1, operator)
    assert images(sim) == ["a:2"] * size
    assert condition_text(sim, "Available").startswith("True")
    assert "matchExpressions" not in sim.objects[BUDGET]["spec"]["selector"]


async def test_corrected_spec_reaches_the_member_that_a_bad_update_has_isolated():
    sim, operator = await running(3)
    for requested in ("a:2", "a:3"):
        sim.edit(image=requested)
        for _ in range(30):
            sim.cut_off = {name for name, image in zip(pods(sim), images(sim), strict=True) if image == "a:2"}
            await sim.run(1, operator)
    assert images(sim) == ["a:3"] * 3


@pytest.mark.parametrize("has_data", [False, True])
async def test_voter_regains_its_node_only_from_a_pod_that_never_had_data(has_data):
    sim, operator = await running(3)
    await lose_third_member(sim, operator)
    node = sim.node_of(1)
    sim.delete_pod(1)
    sim.settle()
    assert sim.node_of(2) == node
    sim.disk_of(f"{NAME}-2").quarantined = has_data
    await sim.run(20, operator)
    assert sim.node_of(2 if has_data else 1) == node
    assert condition_text(sim, "Available").startswith(str(not has_data))


@pytest.mark.parametrize(("network_disks", "deletions"), [(False, 0), (True, 1)])
async def test_voter_that_finds_no_node_for_another_reason_causes_no_loop(network_disks, deletions):
    sim = OpenSim(2)
    sim.network_disks = network_disks
    operator = await sim.run(20)
    sim.cut_off.add(f"{NAME}-1")
    sim.scale(3)
    await sim.run(5, operator)
    sim.drain(sim.node_of(1))
    sim.delete_pod(1)
    await sim.run(50, operator)
    assert sum(write.startswith("delete PersistentVolumeClaim") for write in sim.writes) == deletions


async def test_drain_cannot_take_the_eviction_that_the_operator_has_prepared():
    sim, operator = await running(3)
    sim.cut_off = set(pods(sim))
    await sim.run(1, operator)
    sim.edit(image="a:2")
    for _ in range(30):
        await sim.run(1, operator)
        with pytest.raises(KubeError, match="disruption budget"):
            sim.evict(f"{NAME}-0")
    assert disruptions(sim)[0] == f"evict Pod/{NAME}-2"


@pytest.mark.parametrize("image", ["a:bad", "a:crash"])
async def test_bad_image_reaches_only_one_member_of_a_cluster_without_a_leader(image):
    sim, operator = await running(3)
    sim.cut_off = set(pods(sim))
    await sim.run(1, operator)
    sim.edit(image=image)
    for _ in range(30):
        sim.now += 30
        await sim.run(1, operator)
    assert disruptions(sim) == [f"evict Pod/{NAME}-2", f"delete Pod/{NAME}-2"]
    assert (images(sim), status(sim).rollout.good_image) == (["a:1"] * 3, "a:1")


async def test_brief_loss_of_the_leader_does_not_override_the_budget():
    sim, operator = await running(3)
    sim.cut_off = set(pods(sim))
    await sim.run(1, operator)
    sim.edit(image="a:2")
    await sim.run(8, operator)
    assert "EvictionRefused" in condition_text(sim, "Progressing")
    assert not disruptions(sim)


async def test_budget_of_a_user_is_never_overridden():
    sim, operator = await running(3)
    sim.put({"kind": BUDGET[0], "metadata": {"name": "everything"}, "spec": {"minAvailable": 3, "selector": {}}})
    sim.cut_off = set(pods(sim))
    await sim.run(1, operator)
    sim.edit(image="a:2")
    await sim.run(30, operator)
    assert "everything" in condition_text(sim, "Progressing")
    assert not disruptions(sim)


async def test_rejected_budget_is_reported_and_blocks_no_repair():
    sim, operator = await running(3)
    refuse(sim, BUDGET[0])
    await isolate_third_member(sim, operator)
    assert "denied by a policy" in condition_text(sim, "Progressing")
    sim.cut_off = set(pods(sim))
    await sim.run(1, operator)
    sim.edit(image="a:2")
    await sim.run(30, operator)
    assert images(sim) == ["a:2"] * 3


async def test_rejected_service_does_not_delay_a_stricter_budget():
    sim, operator = await running(3)
    refuse(sim, "Service")
    sim.edit(service={"type": "LoadBalancer"})
    await isolate_third_member(sim, operator)
    assert sim.objects[BUDGET]["spec"]["minAvailable"] == 3
