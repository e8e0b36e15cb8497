"""Deleted and applied again at any moment: what becomes of the volumes, and of what is on them."""

from typing import Any

import pytest
from tests.operator.fake import controllers, raft
from tests.operator.fake.cluster import NAME, FakeKube, OpenSim, Sim
from tests.operator.fuzzer import quiet_logs

from oarlock_operator import names
from oarlock_operator.api.status import Status
from oarlock_operator.k8s.client import KubeError

CLAIM = "PersistentVolumeClaim"


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


def condition_text(sim: Sim, kind: str = "Progressing") -> str:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    one = next(one for one in status.conditions if one.type == kind)
    return f"{one.status} {one.reason}: {one.message}"


def collect(sim: Sim, uid: str) -> None:
    """Garbage collection, late: what only this owner held goes, and what that held."""
    gone = [uid]
    for owner in gone:
        for key, child in list(sim.objects.items()):
            owners = child["metadata"].get("ownerReferences", [])
            if any(one["uid"] == owner for one in owners) and all(one["uid"] in gone for one in owners):
                del sim.objects[key]
                gone.append(child["metadata"]["uid"])
    forget_disks(sim)


def forget_disks(sim: Sim) -> None:
    """Those of claims that are gone: the model keeps them, and its oracle I6 counts them."""
    there = {one["metadata"]["uid"] for (kind, _), one in sim.objects.items() if kind == CLAIM}
    sim.disks = {uid: disk for uid, disk in sim.disks.items() if uid in there}


@pytest.mark.long
@pytest.mark.parametrize("passes", [1, 2, 3])
async def test_a_cluster_that_is_being_collected_is_not_adopted(passes: int) -> None:
    """`kubectl replace --force`, retention Delete: the new object is there before garbage collection has begun.

    The operator has a pass or more, then the collector comes. The user asked for a new, empty cluster.
    """
    sim = OpenSim(3, spec={"storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete", "whenScaled": "Retain"}}})
    await sim.run()
    old = sim.objects.pop((names.KIND, NAME))
    sim.make_cluster(3, {k: v for k, v in old["spec"].items() if k != "replicas"})
    reconciler = sim.reconciler()
    for _ in range(passes):
        sim.now += 0.1
        await reconciler.reconcile(woken=True)
    collect(sim, old["metadata"]["uid"])
    await sim.run(80, reconciler)
    assert condition_text(sim, "Available").startswith("True"), condition_text(sim, "Available")


async def test_volumes_of_an_orphaned_statefulset_are_eventually_adopted() -> None:
    """Deleted with --cascade=orphan before it was founded, applied again, and scaled while it is being founded."""
    sim = OpenSim(3)
    first = sim.reconciler()
    await sim.run(2, first)
    assert sim.group() is None
    assert ("StatefulSet", NAME) in sim.objects
    sim.delete_cluster(orphan=True)
    sim.make_cluster(3)
    reconciler = sim.reconciler()
    for _ in range(60):
        await sim.run(1, reconciler)
        if sim.group() is not None:
            break
    sim.scale(5)
    await sim.run(60, reconciler)
    sim.edit(storage={"size": "2Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    await sim.run(30, reconciler)
    uid = sim.objects[(names.KIND, NAME)]["metadata"]["uid"]
    claims = {name: one for (kind, name), one in sim.objects.items() if kind == CLAIM}
    wrong = {
        name: (one["spec"]["resources"]["requests"]["storage"], one["metadata"].get("annotations"))
        for name, one in claims.items()
        if one["metadata"]["labels"][names.CLUSTER_UID_LABEL] != uid
    }
    assert not wrong, (wrong, condition_text(sim), condition_text(sim, "Degraded"))


async def test_cluster_can_be_scaled_in_before_bootstrap(monkeypatch: pytest.MonkeyPatch) -> None:
    """Five do not fit, so a person asks for three."""
    real = controllers._node_for
    full = ("data-demo-3", "data-demo-4")
    monkeypatch.setattr(controllers, "_node_for", lambda s, c: None if c["metadata"]["name"] in full else real(s, c))
    sim = OpenSim(5)
    reconciler = await sim.run(10)
    sim.scale(3)
    await sim.run(60, reconciler)
    assert sim.group() is not None, condition_text(sim)


async def test_volumes_of_an_orphaned_statefulset_do_not_block_the_next_cluster() -> None:
    """As above, with whenDeleted Delete: two of five volumes stay, with the data of a cluster that is gone."""
    retention = {"whenDeleted": "Delete", "whenScaled": "Delete"}
    sim = OpenSim(3, spec={"storage": {"size": "1Gi", "retention": retention}})
    await sim.run(2)
    assert sim.group() is None
    sim.delete_cluster(orphan=True)
    sim.make_cluster(3, {"storage": {"size": "1Gi", "retention": retention}})
    reconciler = sim.reconciler()
    for _ in range(60):
        await sim.run(1, reconciler)
        if sim.group() is not None:
            break
    sim.scale(5)
    await sim.run(60, reconciler)
    assert condition_text(sim) == "False Idle: The cluster matches its spec."
    sim.delete_cluster()
    forget_disks(sim)
    sim.make_cluster(3, {"storage": {"size": "1Gi", "retention": retention}})
    await sim.run(60)
    assert condition_text(sim, "Available").startswith("True"), condition_text(sim, "Available")


def refuse_growth(monkeypatch: pytest.MonkeyPatch) -> None:
    """As a StorageClass without expansion."""
    real = FakeKube.apply

    async def apply(self: FakeKube, manifest: Any, **more: Any) -> Any:
        live = self.sim.objects.get((manifest["kind"], manifest["metadata"]["name"]))
        grows = live is not None and manifest.get("spec", live["spec"]).get("resources") != live["spec"].get(
            "resources"
        )
        if manifest["kind"] == CLAIM and grows:
            raise KubeError(403, "only dynamically provisioned pvc can be resized")
        return await real(self, manifest, **more)

    monkeypatch.setattr(FakeKube, "apply", apply)


async def test_retain_policy_takes_effect_even_if_the_volumes_cannot_be_expanded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A larger size was asked for once, and the class refuses it. Then a person wants to keep the data, and deletes."""
    storage = {"size": "1Gi", "retention": {"whenDeleted": "Delete", "whenScaled": "Retain"}}
    sim = OpenSim(3, spec={"storage": storage})
    reconciler = await sim.run()
    refuse_growth(monkeypatch)
    sim.edit(storage={**storage, "size": "2Gi"})
    await sim.run(10, reconciler)
    sim.edit(storage={"size": "2Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    await sim.run(30, reconciler)
    message = condition_text(sim)
    sim.delete_cluster()
    left = [name for kind, name in sim.objects if kind == CLAIM]
    assert len(left) == 3, (left, message)


@pytest.mark.parametrize("why", ["the operator died after the bootstrap", "the volume cannot grow"])
async def test_volume_that_held_acknowledged_data_is_never_bootstrapped_again(
    monkeypatch: pytest.MonkeyPatch, why: str
) -> None:
    """Then a disk that comes up empty (not mounted after a reboot) is no disk that never had data."""
    sim = OpenSim(1)
    if "grow" in why:
        refuse_growth(monkeypatch)
        await sim.run(1)
        sim.edit(storage={"size": "2Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Retain"}})
    reconciler = sim.reconciler()
    for _ in range(30):
        await sim.run(1, reconciler)
        if sim.group() is not None and ("died" in why or condition_text(sim, "Available").startswith("True")):
            break
    if "grow" in why:
        await sim.run(30, reconciler)
    group = sim.group()
    assert group is not None
    written = raft.write(group, sim.logs(group), sim.up(group))
    assert written, "a client was told that its write is durable"
    sim.delete_cluster()
    sim.make_cluster(1)
    sim.settle()
    sim.empty_disk(0)
    sim.groups.clear()
    await sim.run(40)
    assert condition_text(sim, "Available").startswith("False ForeignVolumes"), (
        condition_text(sim, "Available"),
        sim.calls,
    )
