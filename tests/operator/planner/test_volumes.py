"""Lost disks and volumes: what proves a loss, what is done about it, and what stands in the way."""

from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import NOW, UID, configuration, member, member_status, node_id, pod, volume, world
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.planner.support import condition_of, decide, healthy, ids, reason, voters

from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.diagnosis.diagnose import ClusterHealth, diagnose
from oarlock_operator.diagnosis.disk_loss import explain_replacement, find_only_host
from oarlock_operator.planner.actions import Configure, DeleteVolume, RemovePod, Reset, Transfer, Wait
from oarlock_operator.planner.plan import plan
from oarlock_operator.state.observed import KubeNode, ObservedState, Surroundings, Volume
from oarlock_operator.status import conditions

HOSTNAME, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
NODES = tuple(KubeNode(f"node-{o}") for o in range(3))


def claim(ordinal: int, *finalizers: str, member: str = "", **changes: Any) -> Volume:
    meta = {
        "name": names.claim(NAME, ordinal),
        "uid": f"volume-{ordinal}",
        "finalizers": ["kubernetes.io/pvc-protection", *finalizers],
        "annotations": {names.MEMBER_ANNOTATION: member or node_id(ordinal)},
    }
    return volume(ordinal, manifest={"metadata": meta, "spec": {"volumeName": f"pv-{ordinal}"}}, **changes)


def silent(*, nodes: tuple[KubeNode, ...] | None = NODES, replace_id: str = "", **changes: Any) -> ObservedState:
    """Member 1 of three does not answer; it ran on node-1, where its volume is."""
    changes.setdefault("volumes", [claim(o) for o in range(3)])
    mounts = {names.claim(NAME, o): (names.pod(NAME, o),) for o in range(3)} | changes.pop("mounts", {})
    placements = {o: {"node": f"node-{o}"} | changes.get("pods", {}).get(o, {}) for o in range(3)}
    found = world(statuses={1: None} | changes.pop("statuses", {}), **{**changes, "pods": placements})
    hosts = {f"pv-{o}": tuple(n for n in nodes if n.name == f"node-{o}") for o in range(3)} if nodes is not None else {}
    hidden = "" if nodes is not None else "Nodes cannot be read."
    cluster = replace(found.cluster, annotations={names.REPLACE_ANNOTATION: replace_id} if replace_id else {})
    return replace(found, cluster=cluster, surroundings=Surroundings(hosts, mounts, hidden=hidden))


def removed(**changes: Any) -> ObservedState:
    """The same, once its identity is out of the configuration."""
    return silent(config=configuration([0, 2], tombstones=[node_id(1)]), spec=3, **changes)


# ---- evidence


def test_unresponsive_member_is_not_considered_lost() -> None:
    assert diagnose(silent()).lost == frozenset()
    assert not isinstance(decide(silent()), Configure)


@pytest.mark.parametrize("how", ["gone", "out of service", "gone, pod pending"])
def test_a_disk_on_a_node_that_is_gone_is_lost(how: str) -> None:
    nodes = NODES[::2] if how != "out of service" else (*NODES[::2], replace(NODES[1], out_of_service=True))
    pods = {1: {"node": ""}} if "pending" in how else {}
    found = silent(nodes=nodes, pods=pods)
    assert diagnose(found).lost == {node_id(1)}
    assert voters(decide(found)) == [0, 2]


@pytest.mark.parametrize("why", ["the node is there", "others can use it", "not permitted"])
def test_disk_is_not_lost_if_its_node_may_exist_or_other_nodes_can_mount_it(why: str) -> None:
    found = silent(nodes=NODES if why == "the node is there" else None if why == "not permitted" else NODES[::2])
    assert found.surroundings is not None
    if why == "others can use it":
        found = replace(found, surroundings=replace(found.surroundings, hosts={}))
    assert diagnose(found).lost == frozenset()


def test_unreadable_nodes_are_mentioned_in_the_degraded_condition() -> None:
    assert conditions.report_degraded(silent(nodes=None), diagnose(silent(nodes=None))).message.endswith(
        "cannot be read."
    )


def test_missing_pvc_counts_as_a_lost_disk_unless_its_member_responds() -> None:
    left = [claim(0), claim(2)]
    assert diagnose(silent(volumes=left)).lost == {node_id(1)}
    assert diagnose(world(volumes=left)).lost == frozenset()


def test_replace_annotation_applies_only_to_the_exact_node_id() -> None:
    assert voters(decide(silent(replace_id=node_id(1)))) == [0, 2]
    assert diagnose(silent(replace_id=node_id(1, 7))).lost == frozenset()


def test_an_outdated_member_is_never_lost() -> None:
    three = configuration(range(3))
    for changes in ({}, {"volume_uid": "another"}):
        old = member_status(1, three, 0, state=State.OUTDATED, **changes)
        assert diagnose(world(statuses={1: old})).lost == frozenset()


def test_quorum_is_uncertain_while_terminating_pvcs_are_still_mounted() -> None:
    ending = [claim(0), claim(1, terminating=True), claim(2, terminating=True)]
    found = silent(volumes=ending, leader=None, statuses={2: None})
    assert diagnose(found).verdict is ClusterHealth.QUORUM_UNCERTAIN  # their pods hold the claims still


def affine(*terms: list[tuple[str, str, list[str]]], kind: str = "matchExpressions") -> dict[str, Any]:
    """A PersistentVolume with these terms, each of (key, operator, values)."""
    found = [{kind: [{"key": k, "operator": o, "values": v} for k, o, v in term]} for term in terms]
    return {"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": found}}}}


@pytest.mark.parametrize(
    ("disk", "host"),
    [
        (affine([(HOSTNAME, "In", ["node-1"])]), (HOSTNAME, "node-1")),
        (affine([(HOSTNAME, "In", ["ip-10-0-0-1"])]), (HOSTNAME, "ip-10-0-0-1")),  # not always the Node's name
        (affine([("metadata.name", "In", ["node-1"])], kind="matchFields"), ("metadata.name", "node-1")),
        (affine([("topology.topolvm.io/node", "In", ["node-1"])]), ("topology.topolvm.io/node", "node-1")),
        (affine([(ZONE, "In", ["a"]), ("openebs.io/nodename", "In", ["node-1"])]), ("openebs.io/nodename", "node-1")),
        (affine([("topology.topolvm.io/node", "In", ["node-7"])]), None),  # perhaps a Node, perhaps a rack
        (affine([(ZONE, "In", ["a"])]), None),
        (affine([(HOSTNAME, "In", ["node-1", "node-2"])]), None),
        (affine([(HOSTNAME, "NotIn", ["node-1"])]), None),
        (affine([(HOSTNAME, "Exists", [])]), None),
        (affine([(HOSTNAME, "In", ["node-1"])], [(ZONE, "In", ["a"])]), None),
        ({"spec": {}}, None),
    ],
)
def test_disk_is_tied_to_a_node_only_if_it_names_exactly_one_node(
    disk: dict[str, Any], host: tuple[str, str] | None
) -> None:
    assert find_only_host(disk, {"node-1"}) == host


# ---- a claim that is being deleted under a member that participates


def ending(*finalizers: str, **changes: Any) -> ObservedState:
    disks = [claim(0), claim(1, *finalizers, terminating=True), claim(2)]
    return silent(
        volumes=disks, statuses={1: member_status(1, configuration(range(3)), changes.get("leader", 0))}, **changes
    )


def test_a_mounted_claim_that_is_being_deleted_is_a_lost_disk() -> None:
    diagnosis = diagnose(ending())
    assert diagnosis.lost == {node_id(1)}
    assert diagnosis.participating == {node_id(o) for o in range(3)}, "it counts for as long as it runs"
    assert voters(decide(ending())) == [0, 2]


def test_leader_with_a_terminating_pvc_transfers_leadership_first() -> None:
    action = decide(ending(leader=1))
    assert isinstance(action, Transfer)
    assert action.target in (node_id(0), node_id(2))


def test_all_claims_deleted_at_once_are_replaced_one_by_one() -> None:
    """`kubectl delete pvc --all`: nobody is gone yet, and nobody need be."""
    disks = [claim(o, terminating=True) for o in range(3)]
    statuses = {1: member_status(1, configuration(range(3)), 2)}
    assert voters(decide(silent(volumes=disks, leader=2, statuses=statuses))) == [1, 2]


@pytest.mark.parametrize("how", ["foreign finalizer", "another pod", "too many are away", "not seen"])
def test_member_keeps_its_terminating_pvc_while_replacement_is_blocked(how: str) -> None:
    if how == "foreign finalizer":
        found = ending("example.com/hold")
    elif how == "another pod":
        found = ending(mounts={names.claim(NAME, 1): ("demo-1", "debug")})
    elif how == "too many are away":
        five = configuration(range(5))
        disks = [claim(o, terminating=o == 1) for o in range(5)]
        statuses = {1: member_status(1, five, 0), 2: None, 3: None, 4: None}
        found = silent(spec=5, config=five, volumes=disks, statuses=statuses)
    else:
        found = replace(ending(), surroundings=None)
    decision = decide(found)
    assert reason(decision) == "PodCreationBlocked"
    assert isinstance(decision, Wait)
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason) == (True, "PodCreationBlocked")
    words = {"foreign finalizer": "finalizer example.com/hold", "another pod": "debug", "too many are away": node_id(4)}
    assert words.get(how, "has not yet checked") in degraded.message
    assert words.get(how, "has not yet checked") in decision.message


def test_scale_in_is_not_blocked_by_a_stuck_pvc() -> None:
    """It may be the way out: the place itself is given up."""
    five = configuration(range(5))
    disks = [claim(o, *(["example.com/hold"] if o == 4 else []), terminating=o == 4) for o in range(5)]
    statuses = {1: member_status(1, five, 0)}
    action = decide(silent(spec=3, config=five, volumes=disks, statuses=statuses))
    assert isinstance(action, Configure)
    assert node_id(4) not in {one.id for one in action.voters}


# ---- the disk itself


@pytest.mark.parametrize("replace_id", ["", node_id(1)])
def test_replacement_deletes_the_pvc_before_the_pod(replace_id: str) -> None:
    nodes = NODES if replace_id else NODES[::2]
    first = decide(removed(nodes=nodes, replace_id=replace_id))
    assert isinstance(first, DeleteVolume)
    assert first.volume.ordinal == 1
    gone = [claim(0), claim(1, terminating=True), claim(2)]
    second = decide(removed(nodes=nodes, replace_id=replace_id, volumes=gone))
    assert isinstance(second, RemovePod)
    assert second.pod.ordinal == 1
    ending = {1: {"terminating": True, "deletion_due": NOW + 1}}
    third = decide(removed(nodes=nodes, replace_id=replace_id, volumes=gone, pods=ending))
    assert reason(third) == "WaitingForPods"


def test_replace_annotation_for_the_old_member_does_not_affect_the_new_disk() -> None:
    """The annotation stands there still, and the new pod does not answer yet."""
    fresh = [claim(0), claim(1, member="nobody"), claim(2)]
    found = removed(replace_id=node_id(1), volumes=fresh)
    assert explain_replacement(found, 1) == ""
    assert reason(decide(found)) == "WaitingForPods"


def test_removed_member_that_responds_is_reset_and_keeps_its_pvc() -> None:
    left = {1: member_status(1, configuration(range(3)), 0, state=State.REMOVED)}
    found = removed(nodes=NODES[::2], replace_id=node_id(1), statuses=left)
    assert isinstance(decide(found), Reset)


def test_disk_is_replaced_only_while_the_working_voters_are_a_quorum() -> None:
    four = configuration([0, 2, 3, 4], tombstones=[node_id(1)])
    disks = [claim(o) for o in range(5)]
    found = silent(spec=5, config=four, nodes=NODES[::2], volumes=disks, statuses={4: None})
    assert isinstance(decide(found), DeleteVolume)
    decision = decide(silent(spec=5, config=four, nodes=NODES[::2], volumes=disks, statuses={3: None, 4: None}))
    assert reason(decision) == "WaitingForPods"
    assert isinstance(decision, Wait)
    assert f"{node_id(4)} must be healthy and participating" in decision.message


@pytest.mark.parametrize("replicas", [1, 2])
def test_scale_in_keeps_the_healthy_voters_while_a_remaining_pvc_is_being_deleted(replicas: int) -> None:
    """The finalizer postpones the replacement, so the planner continues with the scale-in."""
    volumes = [claim(0, "example.com/hold", terminating=True), claim(1), claim(2)]
    decision = decide(world(spec=replicas, config=configuration(range(3)), volumes=volumes))
    assert isinstance(decision, Wait)


def test_scale_in_does_not_wait_for_the_deleted_pvc_of_a_surplus_member() -> None:
    volumes = [claim(0), claim(1), claim(2, "example.com/hold", terminating=True)]
    assert isinstance(decide(world(spec=2, config=configuration(range(3)), volumes=volumes)), Configure)


def test_idle_member_on_a_terminating_pvc_is_not_added() -> None:
    gone = [claim(0), claim(1, "example.com/hold", terminating=True), claim(2)]
    fresh = {1: member_status(1, None, None, node_id=node_id(1, 2))}
    decision = decide(removed(volumes=gone, statuses=fresh))
    assert reason(decision) == "WaitingForPods"


# ---- placement


@pytest.mark.parametrize(("nodes", "shared"), [("abc", False), ("aab", True), ("aabbc", False), ("aaabc", True)])
def test_node_that_hosts_enough_members_to_break_the_quorum_is_reported(nodes: str, shared: bool) -> None:
    size = len(nodes)
    found = world(spec=size, config=configuration(range(size)), pods={o: {"node": n} for o, n in enumerate(nodes)})
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.reason == "SharedNode") is shared
    if shared:
        assert "Node a" in degraded.message


# ---- whole passes


async def bootstrapped() -> Sim:
    sim = OpenSim(3)
    sim.add_node("spare")
    await sim.run(40)
    healthy(sim)
    return sim


@pytest.mark.slow
@pytest.mark.parametrize("which", [0, 1, 2])
@pytest.mark.parametrize("how", ["node deleted", "out of service", "claim deleted", "annotation"])
async def test_a_lost_disk_is_replaced(how: str, which: int) -> None:
    sim = await bootstrapped()
    before = ids(sim)
    node = sim.node_of(which)
    assert node is not None
    lost = next(id_ for id_ in before if names.ordinal_of_member(NAME, id_) == which)
    if how == "claim deleted":
        sim.delete_claim(which)
    elif how == "annotation":
        sim.down.add(names.pod(NAME, which))
        await sim.run(5)
        assert ids(sim) == before
        sim.annotate(names.REPLACE_ANNOTATION, lost)
        await sim.run(10)
        sim.down.discard(names.pod(NAME, which))
    else:
        sim.power_off(node)
        await sim.run(10)
        assert ids(sim) == before, "unreachable alone is no proof"
        if how == "node deleted":
            sim.delete_node(node)
        else:
            sim.taint_out_of_service(node)
    await sim.run(60)
    healthy(sim)
    assert len(ids(sim) - before) == 1
    assert lost not in ids(sim)
    writes = len(sim.writes)
    await sim.run(5)
    assert len(sim.writes) == writes, sim.writes[writes:]


@pytest.mark.slow
async def test_foreign_finalizer_blocks_replacement_until_it_is_removed() -> None:
    sim = await bootstrapped()
    before = ids(sim)
    sim.hold_claim(1)
    sim.delete_claim(1)
    await sim.run(20)
    assert ids(sim) == before
    assert condition_of(sim, "Degraded").reason == "PodCreationBlocked"
    assert "example.com/hold" in condition_of(sim, "Degraded").message
    assert sim.objects[("PodDisruptionBudget", NAME)]["spec"]["minAvailable"] == 3
    sim.hold_claim(1, None)
    await sim.run(60)
    healthy(sim)
    assert sim.objects[("PodDisruptionBudget", NAME)]["spec"]["minAvailable"] == 2


@pytest.mark.slow
async def test_claims_deleted_all_at_once_lose_nothing() -> None:
    sim = await bootstrapped()
    for ordinal in range(3):
        sim.delete_claim(ordinal)
    await sim.run(120)
    healthy(sim)


@pytest.mark.slow
async def test_cluster_recreated_without_pvc_0_is_adopted() -> None:
    sim = await bootstrapped()
    group = sim.group()
    sim.delete_cluster()
    sim.delete_claim(0)
    sim.settle()
    assert ("PersistentVolumeClaim", names.claim(NAME, 0)) not in sim.objects
    sim.calls.clear()
    sim.make_cluster(3)
    await sim.run(60)
    assert sim.group() is group
    assert not [call for call in sim.calls if call.startswith("bootstrap")]
    healthy(sim)


@pytest.mark.slow
async def test_orphans_are_taken_over_without_a_restart() -> None:
    sim = await bootstrapped()
    pods = {key: pod["metadata"]["uid"] for key, pod in sim.objects.items() if key[0] == "Pod"}
    group = sim.group()
    sim.delete_cluster(orphan=True)
    sim.make_cluster(3)
    await sim.run(60)
    healthy(sim)
    assert sim.group() is group
    assert {key: pod["metadata"]["uid"] for key, pod in sim.objects.items() if key[0] == "Pod"} == pods
    uid = sim.objects[(names.KIND, NAME)]["metadata"]["uid"]
    (template,) = sim.objects[("StatefulSet", NAME)]["spec"]["volumeClaimTemplates"]
    assert template["metadata"]["labels"][names.CLUSTER_UID_LABEL] == uid, "new volumes are born with the new uid"
    writes = len(sim.writes)
    await sim.run(5)
    assert len(sim.writes) == writes, sim.writes[writes:]


@pytest.mark.slow
async def test_volume_expansion_recreates_the_statefulset_without_restarting_pods() -> None:
    sim = await bootstrapped()
    pods = {key: pod["metadata"]["uid"] for key, pod in sim.objects.items() if key[0] == "Pod"}
    before = sim.objects[("StatefulSet", NAME)]["metadata"]["uid"]
    sim.edit(storage={"size": "2Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    await sim.run(30)
    healthy(sim)
    sts = sim.objects[("StatefulSet", NAME)]
    assert sts["metadata"]["uid"] != before
    assert sts["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "2Gi"
    assert {key: pod["metadata"]["uid"] for key, pod in sim.objects.items() if key[0] == "Pod"} == pods
    sizes = [
        item["spec"]["resources"]["requests"]["storage"]
        for (kind, _), item in sim.objects.items()
        if kind == "PersistentVolumeClaim"
    ]
    assert sizes == ["2Gi"] * 3


@pytest.mark.slow
async def test_full_disks_grow_without_a_leader() -> None:
    """No member is ready, and none leads: the disks are what stops them."""
    sim = await bootstrapped()
    sim.down |= {names.pod(NAME, ordinal) for ordinal in range(3)}
    await sim.run(5)
    assert condition_of(sim, "Available").status == "False"
    sim.edit(storage={"size": "2Gi"})
    await sim.run(3)
    disks = [sim.objects[("PersistentVolumeClaim", names.claim(NAME, ordinal))] for ordinal in range(3)]
    assert [one["spec"]["resources"]["requests"]["storage"] for one in disks] == ["2Gi"] * 3


@pytest.mark.parametrize("message", ["", "waiting for the node"])
def test_pending_volume_expansion_is_reported(message: str) -> None:
    status = {"capacity": {"storage": "1Gi"}, "conditions": [{"type": "FileSystemResizePending", "message": message}]}
    manifest = {**claim(1).manifest, "spec": {"resources": {"requests": {"storage": "2Gi"}}}, "status": status}
    found = world(volumes=[claim(0), volume(1, manifest=manifest), claim(2)], storage={"size": "2Gi"})
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason) == (True, "VolumesGrowing")
    assert degraded.message == f"PVC data-demo-1 is being expanded from 1Gi to 2Gi{f': {message}' if message else ''}."


def test_a_statefulset_that_is_gone_does_not_come_back_smaller() -> None:
    """Between its end and its return the pods are what tells how many there shall be."""
    found = replace(world(spec=3, config=configuration(range(5)), barrier=False), statefulset=None)
    mute = replace(found, observations=tuple(replace(seen, status=None) for seen in found.observations))
    assert diagnose(mute).replicas == 5


def test_plan_for_a_terminating_pvc_affects_only_its_own_member() -> None:
    """What is planned for a claim is planned for the place of that claim alone."""
    found = ending()
    decision = plan(found, diagnose(found))
    assert isinstance(decision, Configure)
    assert {one.id for one in decision.voters} == {member(0).id, member(2).id}
    assert pod(1).name in decision.why
    assert found.cluster.uid == UID
