"""A recovered or growing cluster of three has too few Nodes."""

import pytest
from tests.operator.controller.recovery_support import ask, bootstrap_record, voters
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.planner.support import condition_of, healthy

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler


async def recover(*, keeps_request: bool = True) -> tuple[Sim, Reconciler]:
    sim = OpenSim(3)
    sim.one_pod_per_node = True
    operator = await sim.run(15)
    sim.empty_disk(1)
    sim.delete_node(sim.node_of(2))
    await sim.run(2, operator)
    ask(sim)
    for _ in range(10):
        if not bootstrap_record(sim).get("recoveredFrom"):
            await sim.run(1, operator)
    if not keeps_request:
        sim.annotate(names.RECOVER_ANNOTATION, None)
        sim.objects[names.KIND, NAME]["status"].pop("recovery")
    return sim, await sim.run(10, operator)


async def add_learner() -> tuple[Sim, Reconciler]:
    sim, operator = await recover()
    assert not sim.group().learners, "The third Pod may still start."
    sim.now += 60
    await sim.run(8, operator)
    assert (voters(sim), [learner.promote for learner in sim.group().learners]) == ([0], [False])
    return sim, operator


@pytest.mark.parametrize("keeps_request", [True, False])
async def test_missing_voters_are_reported_after_a_recovery(keeps_request: bool) -> None:
    sim, _ = await recover(keeps_request=keeps_request)
    degraded = condition_of(sim, "Degraded")
    assert (degraded.status, degraded.reason) == ("True", "VotersMissing")


async def test_available_pod_keeps_a_copy_and_is_promoted_with_the_third_pod() -> None:
    sim, operator = await add_learner()
    assert sim.disk_of("demo-1").log == sim.group().index
    assert "demo-1 is a learner" in condition_of(sim, "Degraded").message
    sim.add_node("another")
    await sim.run(12, operator)
    healthy(sim)
    assert {len(configuration.voters) for _, configuration in sim.group().history} == {1, 3}


@pytest.mark.parametrize("replicas", [1, 2])
async def test_learner_follows_a_lower_number_of_replicas(replicas: int) -> None:
    sim, operator = await add_learner()
    sim.scale(replicas)
    for _ in range(15):
        await sim.run(1, operator)
        assert condition_of(sim, "Progressing").reason != "ChangeURLs"
    assert (voters(sim), sim.group().learners) == (list(range(replicas)), [])


async def test_learner_that_is_down_is_not_promoted() -> None:
    sim, operator = await add_learner()
    sim.down.add("demo-1")
    sim.add_node("another")
    await sim.run(8, operator)
    assert (voters(sim), [learner.promote for learner in sim.group().learners]) == ([0], [False, False])
    sim.down.clear()
    await sim.run(8, operator)
    healthy(sim)


async def test_cluster_is_recovered_from_its_learner() -> None:
    sim, operator = await add_learner()
    sim.annotate(names.RECOVER_ANNOTATION, None)
    sim.delete_node(sim.node_of(0))
    await sim.run(4, operator)
    assert condition_of(sim, "Available").reason == "QuorumLost"
    ask(sim)
    await sim.run(10, operator)
    assert (voters(sim), condition_of(sim, "Available").status) == ([1], "True")


async def grow_in_one_zone(nodes: int, *, network_disks: bool = False) -> tuple[Sim, Reconciler]:
    sim = OpenSim(1, nodes=0)
    sim.one_pod_per_node, sim.network_disks = True, network_disks
    for number in range(nodes):
        sim.add_node(f"node-{number}", "zone")
    operator = await sim.run(10)
    sim.scale(3)
    await wait(sim, operator)
    assert (voters(sim), len(sim.group().learners)) == ([0], nodes - 1)
    return sim, operator


async def wait(sim: Sim, operator: Reconciler) -> None:
    for _ in range(12):
        sim.now += 15
        await sim.run(1, operator)


async def test_only_voter_gets_its_node_back_from_empty_pods() -> None:
    sim, operator = await grow_in_one_zone(1)
    sim.delete_pod(0)
    await wait(sim, operator)
    assert condition_of(sim, "Available").status == "True"


@pytest.mark.parametrize("network_disks", [True, False])
async def test_learner_gives_up_its_node_only_if_the_voter_can_use_it(network_disks: bool) -> None:
    sim, operator = await grow_in_one_zone(2, network_disks=network_disks)
    disk, node = sim.disk_of("demo-1"), sim.node_of(0)
    sim.power_off(node)
    sim.delete_pod(0)
    await wait(sim, operator)
    assert condition_of(sim, "Available").status == str(network_disks)
    assert sim.writes.count("delete Pod/demo-1") == int(network_disks)
    assert sim.disk_of("demo-1") is disk
