"""What random scenarios found in the operator, each told once more by hand."""

import pytest
from tests.operator.fake.api_server import token_of
from tests.operator.fake.cluster import NAME, FakeKube, FakeMembers, OpenSim

from oarlock.wire.admin_models import BootstrapRequest
from oarlock_operator import names
from oarlock_operator.controller import act, observe
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.planner.children import Apply
from oarlock_operator.state.observed import Endpoint


async def test_the_budget_is_raised_before_members_join() -> None:
    """The leader makes voters of them by itself, perhaps while no operator is there."""
    sim = OpenSim(3)
    reconciler = await sim.run()
    budgets = []

    def look(what: str) -> None:
        if what.startswith("configure"):
            budgets.append(sim.objects[("PodDisruptionBudget", NAME)]["spec"]["minAvailable"])

    sim.watch.append(look)
    sim.scale(5)
    await sim.run(30, reconciler)
    assert budgets == [3]


@pytest.mark.parametrize("ours_was_seen", [True, False])
async def test_apply_does_not_overwrite_a_foreign_object_created_after_the_read(ours_was_seen: bool) -> None:
    """What is applied to our object, or makes it anew, leaves alone what somebody put there after we looked."""
    sim = OpenSim(3)
    await sim.run()
    key, kube = ("Service", NAME), FakeKube(sim)
    ours = sim.objects.pop(key)
    sim.managed.clear()
    meta = {"name": NAME, "namespace": "default"}
    sim.put({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"ports": []}})
    kept = {"name", "namespace", "labels", "ownerReferences", "annotations"} | ({"uid"} if ours_was_seen else set())
    manifest = {**ours, "metadata": {field: ours["metadata"][field] for field in kept}}
    world = await observe.read_objects(kube, "default", NAME, sim.objects[(names.KIND, NAME)]["metadata"]["uid"])
    assert world is not None
    with pytest.raises(KubeError, match=r"409|422"):
        await act.perform_child_step(Apply(manifest), world, kube)
    assert sim.objects[key]["spec"] == {"ports": []}


async def test_a_corrected_image_reaches_a_ready_pod_and_one_that_is_not() -> None:
    """Of two pods one is Ready and may not be evicted: the other one goes first."""
    sim = OpenSim(2)
    reconciler = await sim.run()
    sim.edit(image="oarlock/node:bad")
    sim.delete_pod(0)
    sim.objects[("StatefulSet", NAME)]["spec"]["template"]["spec"]["containers"][0]["image"] = "oarlock/node:bad"
    sim.edit(image="oarlock/node:0.7.0")
    await sim.run(40, reconciler)
    images = [pod["spec"]["containers"][0]["image"] for (kind, _), pod in sim.objects.items() if kind == "Pod"]
    assert images == ["oarlock/node:0.7.0"] * 2


async def test_cluster_restored_from_a_backup_is_never_bootstrapped_empty() -> None:
    """A Job asks the seed, with the request that the operator wrote down; the operator takes it up from there."""
    destination = {"persistentVolumeClaim": {"claimName": "backups", "path": "raft/one"}}
    sim = OpenSim(3, spec={"bootstrap": {"restore": destination}})
    reconciler = await sim.run(20)
    status = sim.objects[(names.KIND, NAME)]["status"]
    assert not sim.groups
    assert {c["type"]: c["reason"] for c in status["conditions"]}["Progressing"] == "Restoring"
    bootstrap_status = status["bootstrap"]
    request = BootstrapRequest(
        request_id=bootstrap_status["requestID"], cluster_id=bootstrap_status["requestedClusterID"], min_voters=3
    )
    await FakeMembers(sim).bootstrap(Endpoint(sim.address(bootstrap_status["seed"]), token_of(sim)), request)
    await sim.run(30, reconciler)
    group = sim.group()
    assert group is not None
    assert len(group.voters) == 3
    assert sim.objects[(names.KIND, NAME)]["status"]["bootstrap"]["clusterID"] == group.cluster_id
