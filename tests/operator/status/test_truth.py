"""Compares the status with what is really wrong in the fake cluster, after random faults and a settling time.

The checks read only what a user sees: the columns of `kubectl get`, the conditions' messages and the Events. The truth
comes from the fake cluster, and uses none of the operator's code.
"""

import json
import random
import re
import shlex
from collections.abc import Callable

import pytest
from tests.operator.fake.api_server import FakeKube
from tests.operator.fake.cluster import NAME, NAMESPACE, OpenSim
from tests.operator.fake.controllers import CRASH_OUTPUT
from tests.operator.oracles import OperatorView
from tests.operator.status.support import Observed

from oarlock_operator import names
from oarlock_operator.controller.observe import read_objects
from oarlock_operator.planner.children import explain_name_conflicts

EXCEPTION = re.compile(r"(^|: )[A-Z]\w*(Error|Timeout)\b")  # an exception that no explanation precedes


def fill_a_disk(sim: Observed) -> None:
    sim.full[names.pod(NAME, sim.pick())] = sim.objects[names.KIND, NAME]["spec"]["storage"]["size"]


def fill_all_disks(sim: Observed) -> None:
    size = sim.objects[names.KIND, NAME]["spec"]["storage"]["size"]
    sim.full |= {names.pod(NAME, ordinal): size for ordinal in range(sim.replicas)}


def exhaust_memory(sim: Observed) -> None:
    sim.out_of_memory.add(names.pod(NAME, sim.pick()))


def exhaust_all_memory(sim: Observed) -> None:
    sim.out_of_memory |= {names.pod(NAME, ordinal) for ordinal in range(sim.replicas)}


def deploy_a_broken_image(sim: Observed) -> None:
    sim.is_broken = True
    sim.edit(image="broken:2")


def power_off_a_node(sim: Observed) -> None:
    if node := sim.node_of(sim.pick()):
        sim.power_off(node)


def lose_a_node_without_a_spare(sim: Observed) -> None:
    if node := sim.node_of(sim.pick()):
        for other in sim.node_names():
            sim.objects["Node", other]["spec"]["unschedulable"] = True
        sim.power_off(node)
        sim.delete_node(node)


def cut_off_a_member(sim: Observed) -> None:
    sim.cut_off.add(names.pod(NAME, sim.pick()))


def fail_the_archive(sim: Observed) -> None:
    sim.archive_fails = True


FAULTS: tuple[Callable[[Observed], None], ...] = (
    *(fill_a_disk, fill_all_disks, exhaust_memory, exhaust_all_memory, deploy_a_broken_image),
    *(power_off_a_node, lose_a_node_without_a_spare, cut_off_a_member, fail_the_archive),
)


def assert_true(sim: Observed) -> None:
    group, messages = sim.group(), sim.messages
    voters = {member.id for member in group.voters}
    working, majority = voters & sim.up(group), len(voters) // 2 + 1
    low = {pod["metadata"]["name"] for pod, disk in sim.running() if disk.node_id in voters and sim.is_full(pod)}
    if len(working) < majority or len(voters) - len(low) < majority:
        assert (sim.condition("Available")["status"], sim.column("Status") != "QuorumHealthy") == ("False", True)
    else:
        assert sim.column("Status") == "QuorumHealthy"
    if len(working) - majority < (sim.replicas - 1) // 2 or low:
        assert (sim.condition("Degraded")["status"], sim.column("Health") != "AllHealthy") == ("True", True)
    if sim.archive_fails:
        assert sim.column("Archive") != "UpToDate"
        assert sim.column("Health") != "AllHealthy"

    for name in low:
        assert f"{name} is low on disk space" in messages
    pods = {name: pod for (kind, name), pod in sim.objects.items() if kind == "Pod"}
    for name, pod in pods.items():
        if (node := pod["spec"].get("nodeName")) in sim.nodes_off:
            assert f"Node {node} is not ready" in messages
        elif node and name in sim.out_of_memory and "deletionTimestamp" not in pod["metadata"]:
            assert "OOMKilled" in messages
            assert "spec.resources.requests.memory" in messages
    if sim.is_broken and "crashed" in sim.status.get("rollout", {}).get("failedReason", "") and not sim.out_of_memory:
        assert CRASH_OUTPUT in messages or sim.condition("Degraded")["reason"] != "RolledBack"
    assert not EXCEPTION.search(messages)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
async def test_status_reports_a_single_fault_and_its_cause(fault: Callable[[Observed], None]) -> None:
    sim = await Observed(3, nodes=4).start()
    fault(sim)
    await sim.wait()
    assert_true(sim)
    assert sim.column("Health") != "AllHealthy"
    assert (CRASH_OUTPUT in sim.messages) == (fault is deploy_a_broken_image)


@pytest.mark.ci_cases(*map(str, range(8)))
@pytest.mark.parametrize("seed", range(200))
async def test_status_is_true_after_any_sequence_of_faults(seed: int) -> None:
    rng = random.Random(seed)
    sim = await Observed(rng.choice((1, 3, 3, 5)), seed=seed, nodes=6).start()
    for fault in rng.choices(FAULTS, k=rng.randint(2, 4)):
        fault(sim)
        await sim.wait(rng.choice((1, 5, 20)))
    await sim.wait()
    assert_true(sim)


@pytest.mark.parametrize("change", [{}, {"replicas": 5}, {"replicas": 1}, {"image": "a:2"}], ids=str)
async def test_planned_work_raises_nothing(change: dict) -> None:
    sim = await Observed(3, nodes=6).start()
    sim.edit(**change)
    for _ in range(60):
        await sim.wait(1, seconds=1.0)
        assert sim.column("Status") == "QuorumHealthy"
        assert sim.column("Health") in ("AllHealthy", "EvenSize", *(["PlannedRestart"] if "image" in change else []))
        assert sim.condition("Stalled")["status"] == "False"
    assert [sim.column(name) for name in ("Progress", "Health", "Archive")] == ["Idle", "AllHealthy", "UpToDate"]
    assert not sim.warnings


async def test_command_for_full_disks_works_and_an_event_reports_them() -> None:
    sim = await Observed(3, nodes=3).start()
    fill_all_disks(sim)
    await sim.wait(3)
    assert (sim.column("Status"), sim.warnings) == ("DiskFull", ["DiskFull"])
    *command, patch = shlex.split(sim.condition("Available")["message"].partition("run: ")[2])
    assert command == ["kubectl", "-n", NAMESPACE, "patch", f"raft/{NAME}", "--type=merge", "-p"]
    sim.edit(storage=sim.objects[names.KIND, NAME]["spec"]["storage"] | json.loads(patch)["spec"]["storage"])
    await sim.wait(10)
    assert (sim.column("Status"), sim.column("Health")) == ("QuorumHealthy", "AllHealthy")


async def test_new_cluster_that_runs_out_of_memory_names_the_remedy() -> None:
    sim = Observed(3)
    exhaust_all_memory(sim)
    await sim.run(10)
    assert "spec.resources.requests.memory" in sim.condition("Available")["message"]


async def test_missing_voter_is_reported_until_another_node_is_available() -> None:
    sim = await Observed(3, nodes=3).start()
    lose_a_node_without_a_spare(sim)
    await sim.wait()
    assert (sim.column("Health"), "VotersMissing" in sim.warnings) == ("VotersMissing", True)
    assert "nodes are available" in sim.condition("Degraded")["message"]
    sim.add_node("another")
    await sim.wait()
    assert sim.column("Health") == "AllHealthy"


async def test_scale_out_that_cannot_finish_counts_as_missing_voters() -> None:
    sim = await Observed(3, nodes=3).start()
    for node in sim.node_names():
        sim.objects["Node", node]["spec"]["unschedulable"] = True
    sim.scale(5)
    await sim.wait(5)
    assert sim.column("Health") == "AllHealthy"
    await sim.wait(30, seconds=30.0)
    assert sim.column("Health") == "VotersMissing"


@pytest.mark.parametrize("claim", ["owner", "label"])
@pytest.mark.parametrize("secret", [names.admin_secret(NAME), names.client_admin(NAME)])
async def test_advice_never_deletes_an_object_of_another_cluster(secret: str, claim: str) -> None:
    sim = OpenSim(3, spec={"auth": {"enabled": True}})
    meta = {"name": secret, "namespace": NAMESPACE, "annotations": {names.DESIRED_ANNOTATION: "hash"}}
    meta |= (
        {"ownerReferences": [names.owner("other", "uid")]} if claim == "owner" else {"labels": names.labels("other")}
    )
    before = dict(sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": {"other": "eA=="}}))
    await sim.run(25)
    messages = " ".join(condition["message"] for condition in sim.objects[names.KIND, NAME]["status"]["conditions"])
    assert f"Secret/{secret} belongs to RaftCluster other, so do not delete it" in messages
    assert "kubectl delete" not in messages
    assert sim.objects["Secret", secret] == before


async def test_newer_cluster_leaves_the_secret_name_to_its_neighbor_while_that_secret_is_missing() -> None:
    sim, newer = OpenSim(3, spec={"auth": {"enabled": True}}), f"{NAME}-client"
    sim.now += 10
    meta = {"name": newer, "namespace": NAMESPACE, "generation": 1}
    uid = sim.put({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": {}})["metadata"][
        "uid"
    ]
    world = await read_objects(FakeKube(sim, OperatorView(identity="operator")), NAMESPACE, newer, uid)
    assert f"RaftCluster {NAME} needs the name Secret/{names.client_admin(NAME)}" in explain_name_conflicts(world)
