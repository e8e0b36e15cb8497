"""Hibernation: no pods, and nothing else that changes; then the same members, whatever happened meanwhile."""

from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import configuration, node_id, volume, world
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim
from tests.operator.planner.support import condition_of, healthy, ids

from oarlock_operator import names
from oarlock_operator.controller import observe
from oarlock_operator.diagnosis.diagnose import ClusterHealth, diagnose
from oarlock_operator.diagnosis.hibernation import list_terminating_claims
from oarlock_operator.planner.operation_record import with_operation_record
from oarlock_operator.planner.plan import plan
from oarlock_operator.status.cluster_status import is_serving

OLD, NEW = "oarlock/node:0.7.0", "oarlock/node:0.8.0"


def pods(sim: Sim) -> list[str]:
    return sorted(name for kind, name in sim.objects if kind == "Pod")


def claims(sim: Sim) -> dict[str, str]:
    return {
        name: one["metadata"]["uid"] for (kind, name), one in sim.objects.items() if kind == "PersistentVolumeClaim"
    }


async def asleep(replicas: int = 3, **spec: Any) -> Sim:
    sim = OpenSim(replicas, spec={"image": OLD, **spec})
    await sim.run(40)
    before = ids(sim), claims(sim)
    sim.edit(hibernated=True)
    await sim.run(10)
    assert pods(sim) == []
    assert (ids(sim), claims(sim)) == before
    return sim


async def test_hibernated_cluster_causes_no_writes_and_resumes_with_the_same_members() -> None:
    sim = await asleep()
    before, disks, writes = ids(sim), claims(sim), len(sim.writes)
    await sim.run(10)
    assert len(sim.writes) == writes, sim.writes[writes:]
    assert {condition_of(sim, kind).reason for kind in ("Available", "Progressing", "Degraded")} == {"Hibernated"}
    status = sim.objects[(names.KIND, NAME)]["status"]
    assert {member["state"] for member in status["members"]} == {"Hibernated"}
    cluster = observe.parse_cluster(sim.objects[(names.KIND, NAME)])
    assert is_serving(cluster.status, cluster) is None, "no alert"
    assert ("PodDisruptionBudget", NAME) not in sim.objects
    sim.edit(hibernated=None)
    await sim.run(40)
    healthy(sim)
    assert (ids(sim), claims(sim)) == (before, disks)
    assert names.HIBERNATED_ANNOTATION not in sim.objects[("StatefulSet", NAME)]["metadata"]["annotations"]


@pytest.mark.parametrize("replicas", [1, 2])
async def test_one_and_two_members_resume(replicas: int) -> None:
    sim = await asleep(replicas)
    before = ids(sim)
    sim.edit(hibernated=None)
    await sim.run(40)
    assert ids(sim) == before
    assert condition_of(sim, "Available").status == "True"


async def test_a_smaller_spec_waits_until_all_members_are_back() -> None:
    """Members 0 and 1 are two of five: alone they would never lead."""
    sim = await asleep(5)
    sim.edit(replicas=1)
    await sim.run(5)
    assert pods(sim) == []
    sim.edit(hibernated=None)
    sim.settle()
    await sim.run(2)
    assert len(pods(sim)) == 5
    await sim.run(60)
    assert pods(sim) == ["demo-0"]
    assert condition_of(sim, "Available").status == "True"


async def test_cluster_resumes_and_scales_in_after_its_statefulset_was_deleted() -> None:
    sim = await asleep(5)
    del sim.objects[("StatefulSet", NAME)]
    await sim.run(3)
    assert pods(sim) == []
    sim.edit(replicas=3, hibernated=None)
    await sim.run(80)
    healthy(sim)


async def test_pods_of_removed_members_are_not_recreated_on_resume() -> None:
    """It went to sleep in the middle of scaling in, and not all of its members return."""
    sim = await asleep()
    sim.objects[("StatefulSet", NAME)]["metadata"]["annotations"][names.HIBERNATED_ANNOTATION] = "5"
    sim.down.add("demo-2")
    sim.edit(hibernated=None)
    await sim.run(30)
    assert len(pods(sim)) == 3
    sim.down.add("demo-1")
    await sim.run(10)
    assert len(pods(sim)) == 3


async def test_image_changed_during_hibernation_is_rolled_out_after_the_resume() -> None:
    sim = await asleep()
    sim.edit(image=NEW)
    await sim.run(5)
    sim.edit(hibernated=None)
    images = []

    def look(_: str) -> None:
        found = {pod["spec"]["containers"][0]["image"] for (kind, _), pod in sim.objects.items() if kind == "Pod"}
        if found and (not images or images[-1] != found):
            images.append(found)

    sim.watch.append(look)
    await sim.run(80)
    healthy(sim)
    assert images == [{OLD}, {OLD, NEW}, {NEW}]


async def test_broken_image_can_be_corrected_during_hibernation() -> None:
    sim = await asleep()
    live = sim.objects[("StatefulSet", NAME)]["spec"]["template"]["spec"]["containers"][0]
    live["image"] = "oarlock/node:bad"  # it is gone from the registry, say
    sim.edit(image=NEW, hibernated=None)
    await sim.run(5)
    sim.now += 130.0
    await sim.run(80)
    healthy(sim)


@pytest.mark.long
@pytest.mark.parametrize("after", [1, 3, 5, 8])
async def test_scale_out_completes_after_an_operator_crash_and_hibernation(after: int) -> None:
    """After each side effect of going from three to five."""
    sim = OpenSim(3)
    await sim.run(40)
    sim.edit(replicas=5)
    sim.fail_after = after
    try:
        await sim.run(30)
    except Crash:
        sim.now += 60.0
    sim.fail_after = None
    sim.edit(hibernated=True)
    await sim.run(10)
    assert pods(sim) == []
    sim.edit(hibernated=None)
    await sim.run(80)
    group = sim.group()
    assert group is not None
    assert len(group.voters) == 5


async def test_member_whose_node_is_lost_during_hibernation_is_replaced_on_resume() -> None:
    sim = OpenSim(3, nodes=4)
    await sim.run(40)
    node, before = sim.node_of(2), ids(sim)
    assert node is not None
    sim.edit(hibernated=True)
    await sim.run(10)
    sim.delete_node(node)
    await sim.run(10)
    assert condition_of(sim, "Degraded").reason == "Hibernated"
    assert ids(sim) == before
    sim.edit(hibernated=None)
    await sim.run(80)
    healthy(sim)
    assert len(ids(sim) & before) == 2


async def test_hibernation_waits_until_terminating_pvcs_are_replaced() -> None:
    """`kubectl delete pvc --all`, and then hibernation: the data would be gone with the last pod."""
    sim = OpenSim(3)
    await sim.run(40)
    for ordinal in range(3):
        sim.delete_claim(ordinal)
    sim.edit(hibernated=True)
    await sim.run(120)
    assert pods(sim) == []
    sim.edit(hibernated=None)
    await sim.run(40)
    healthy(sim)


async def test_cluster_created_in_hibernation_is_bootstrapped_when_it_resumes() -> None:
    sim = OpenSim(3, spec={"hibernated": True})
    await sim.run(10)
    assert pods(sim) == []
    assert condition_of(sim, "Progressing").reason == "Hibernated"
    sim.edit(hibernated=None)
    await sim.run(40)
    healthy(sim)


@pytest.mark.long
@pytest.mark.parametrize("operated", [True, False])
async def test_certificates_that_expire_during_hibernation_are_renewed(operated: bool) -> None:
    """While it hibernates; or, where there was no operator either, before the first member starts."""
    sim = await asleep(tls={"mode": "Required"})
    before = sim.objects[("Secret", names.certificate_secret(NAME))]["data"]["tls.crt"]
    sim.now += 400 * 86400
    if operated:
        await sim.run(5)
    sim.edit(hibernated=None)
    await sim.run(1)
    assert sim.objects[("Secret", names.certificate_secret(NAME))]["data"]["tls.crt"] != before
    await sim.run(40)
    healthy(sim)


def test_no_member_is_diagnosed_as_lost_during_hibernation() -> None:
    """Its last pods end, and one disk is gone."""
    found = world(live=0, statuses={1: None, 2: None}, volumes=[volume(0)])
    found = replace(found, cluster=found.cluster.with_spec(hibernated=True))
    diagnosis = diagnose(found)
    assert (diagnosis.verdict, diagnosis.lost, diagnosis.replicas) == (ClusterHealth.HIBERNATED, frozenset(), 0)
    decision = plan(found, diagnosis)
    assert with_operation_record(found, diagnosis, decision) is decision
    assert decision.reason == "Hibernating"  # type: ignore[union-attr]  # it is a Wait


def test_pause_takes_precedence_over_hibernation() -> None:
    found = world()
    cluster = replace(found.cluster.with_spec(hibernated=True), annotations={names.PAUSED_ANNOTATION: "true"})
    assert diagnose(replace(found, cluster=cluster)).verdict is ClusterHealth.HEALTHY


def test_only_a_terminating_pvc_of_a_current_member_delays_hibernation() -> None:
    gone = [volume(0), volume(1), volume(2, terminating=True)]
    member, other = world(volumes=gone), world(volumes=gone, config=configuration([0, 1], tombstones=[node_id(2)]))
    assert diagnose(replace(member, cluster=member.cluster.with_spec(hibernated=True))).replicas == 3
    assert diagnose(replace(other, cluster=other.cluster.with_spec(hibernated=True))).replicas == 0
    joint = configuration([0, 1], outgoing=configuration([0, 1, 2]).voters)
    assert list_terminating_claims(member, joint) == [gone[2].name]
