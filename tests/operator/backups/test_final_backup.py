"""`spec.finalBackup`: a RaftCluster goes once its last backup exists, and is never held up without a way out."""

import random
from typing import Any, get_args

import pytest
from tests.operator.backups.support import (
    ASKED,
    CLAIM,
    CLUSTER,
    DESTINATION,
    ending,
    final_backup_status,
    has_complete_backup,
    last,
    live,
    settled,
)
from tests.operator.fake.backups import BackupSim
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, OpenSim
from tests.operator.planner.support import condition_of, healthy, ids

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.final_backup import FinalStep
from oarlock_operator.backups.plan import BackupStep
from oarlock_operator.backups.reconcile import STEP_LABELS, BackupReconciler
from oarlock_operator.manager.watches import BackupEvents
from oarlock_operator.metrics import Metrics


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
async def test_cluster_is_deleted_once_its_final_backup_exists(policy: str) -> None:
    sim = BackupSim()
    settled(sim, when_deleted=policy)
    await live(sim, 3)
    assert not last(sim)
    sim.remove(CLUSTER)
    await sim.reconciler().reconcile(woken=True)
    assert last(sim)[0]["spec"]["serviceAccountName"] == "writer"
    assert not sim.objects[CLAIM]["metadata"].get("ownerReferences"), "it could go before its backup"
    await live(sim, 30)
    assert CLUSTER not in sim.objects
    assert has_complete_backup(sim)
    assert (CLAIM in sim.objects) == (policy == "Retain")
    assert sim.condition(last(sim)[0]["metadata"]["name"])["status"] == "True", "the record stays"


@pytest.mark.parametrize(("size", "seconds"), [("10Gi", 3600), ("100Gi", 25_900), ("9Ti", 604_800)])
async def test_deadline_of_the_final_backup_grows_with_the_volume(size: str, seconds: int) -> None:
    sim = BackupSim()
    settled(sim)
    sim.objects[CLUSTER]["spec"].setdefault("storage", {})["size"] = size
    await live(sim, 3)
    sim.remove(CLUSTER)
    await sim.reconciler().reconcile(woken=True)
    assert last(sim)[0]["spec"]["activeDeadlineSeconds"] == seconds


@pytest.mark.long
async def test_failing_final_backup_is_retried_until_it_is_turned_off() -> None:
    sim = BackupSim(seed=1, fault_rate=1.0)
    settled(sim)
    sim.objects[CLUSTER]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
    sim.remove(CLUSTER)
    await live(sim, 3 * 1440, step=5)
    assert CLUSTER in sim.objects
    assert 5 < len(last(sim)) < 20, "they pile up"
    sim.fault_rate = 0.0
    await live(sim, 60, until=lambda: final_backup_status(sim)["reason"] == "Failed")
    assert "set spec.finalBackup to None" in final_backup_status(sim)["message"]
    sim.objects[CLUSTER]["spec"]["finalBackup"] = "None"
    await live(sim, 20)
    assert CLUSTER not in sim.objects
    assert CLAIM not in sim.objects, "as whenDeleted says"
    assert not any(sim.condition(one["metadata"]["name"])["status"] == "Unknown" for one in last(sim))


async def test_a_cluster_without_pods_keeps_its_claims() -> None:
    """`--cascade=foreground` took them. A backup that was begun does not wait for the next cluster of this name."""
    sim = BackupSim()
    settled(sim)
    await live(sim, 3)
    sim.remove(CLUSTER)
    await sim.reconciler().reconcile(woken=True)
    assert last(sim)
    for key in (("StatefulSet", "demo"), ("Pod", "demo-0")):
        sim.remove(key)
    await live(sim, 10)
    assert CLUSTER not in sim.objects
    assert CLAIM in sim.objects
    assert [one["reason"] for one in sim.of("Event")] == ["NoFinalBackup"]
    assert not last(sim)


async def test_hibernated_cluster_reports_that_its_final_backup_waits_for_a_resume() -> None:
    sim = BackupSim()
    settled(sim, hibernated=True)
    sim.remove(("Pod", "demo-0"))
    await live(sim, 3)
    sim.remove(CLUSTER)
    await live(sim, 60)
    assert "once spec.hibernated is false" in final_backup_status(sim)["message"]
    sim.objects[CLUSTER]["spec"]["hibernated"] = False
    sim.put("Pod", "demo-0", {}, "v1", labels={names.CLUSTER_LABEL: "demo"})["status"] = {"phase": "Running"}
    await live(sim, 30)
    assert CLUSTER not in sim.objects
    assert has_complete_backup(sim)


@pytest.mark.parametrize("status", [{}, {"bootstrap": {"seed": "demo-0", "nodeID": "a"}}])
async def test_cluster_that_never_held_data_is_deleted_without_a_final_backup(status: Any) -> None:
    sim = BackupSim()
    settled(sim, status=status, bootstrap={"restore": DESTINATION})
    sim.objects[CLUSTER]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
    sim.remove(CLUSTER)
    await live(sim, 5)
    assert CLUSTER not in sim.objects
    assert not last(sim)


@pytest.mark.parametrize("paused", [False, True])
async def test_backup_does_not_block_the_deletion_of_its_namespace(paused: bool) -> None:
    sim = BackupSim()
    settled(sim)
    await live(sim, 3)
    sim.objects[CLUSTER]["metadata"]["annotations"] = {names.PAUSED_ANNOTATION: str(paused).lower()}
    sim.terminating = True
    sim.remove(CLUSTER)
    await live(sim, 3)
    assert CLUSTER not in sim.objects


async def test_orphan_deletion_leaves_the_children_in_place() -> None:
    """`--cascade=orphan`: Kubernetes has taken their owners away."""
    sim = BackupSim()
    settled(sim)
    await live(sim, 3)
    for (kind, _), one in sim.objects.items():
        if kind in ("StatefulSet", "Pod"):
            one["metadata"]["ownerReferences"] = []
    sim.remove(CLUSTER)
    await live(sim, 5)
    assert CLUSTER not in sim.objects
    assert {("StatefulSet", "demo"), ("Pod", "demo-0"), CLAIM} <= sim.objects.keys()
    assert not sim.objects[CLAIM]["metadata"].get("ownerReferences")


async def test_finalizer_is_present_only_while_a_final_backup_is_required() -> None:
    sim = BackupSim()
    settled(sim)
    await live(sim, 3)
    assert sim.objects[CLUSTER]["metadata"]["finalizers"] == [names.FINAL_FINALIZER]
    sim.objects[CLUSTER]["spec"]["finalBackup"] = "None"
    await live(sim, 3)
    assert not sim.objects[CLUSTER]["metadata"]["finalizers"]


def test_cluster_with_a_final_backup_wakes_the_loop_once_per_relevant_change() -> None:
    """A change of the status is no news, and a cluster without it needs no loop."""
    woken = []

    class Heard:
        def cluster_seen(self, namespace: str, *_: Any) -> None:
            woken.append(namespace)

    events = BackupEvents(Heard())  # type: ignore[arg-type]  # all that it calls
    meta = {"namespace": "a", "uid": "u", "generation": 1}
    asked: dict[str, Any] = {"metadata": meta, "spec": ASKED}
    events.cluster({"metadata": meta, "spec": {"finalBackup": "None"}})
    assert woken == []
    for _ in range(2):
        events.cluster(asked)
    assert woken == ["a"]
    events.cluster({**asked, "metadata": {**meta, "deletionTimestamp": "2026-01-01T00:00:00Z"}})
    assert woken == ["a", "a"]


@pytest.mark.parametrize("seed", range(12))
async def test_pvcs_are_never_deleted_before_the_final_backup_under_random_faults(seed: int) -> None:
    """Whatever fails meanwhile, and however often the operator dies: the claims go only after a backup is whole."""
    rng, sim = random.Random(seed), BackupSim(seed, fault_rate=0.3)
    settled(sim)
    await live(sim, 10)
    sim.objects[CLUSTER]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
    sim.remove(CLUSTER)
    for _ in range(30):
        sim.crash_in = rng.randrange(1, 5) if rng.random() < 0.7 else None
        if rng.random() < 0.03 and CLUSTER in sim.objects:
            for key in (("StatefulSet", "demo"), ("Pod", "demo-0")):
                sim.objects.pop(key, None)
        await live(sim, 5)
        assert has_complete_backup(sim) or CLAIM in sim.objects, "the data is gone"
    sim.fault_rate, sim.crash_in = 0.0, None
    await live(sim, 60)
    assert CLUSTER not in sim.objects
    assert has_complete_backup(sim) or CLAIM in sim.objects


# ---- the loop of the cluster itself


async def test_terminating_cluster_is_still_repaired_until_its_final_backup_exists() -> None:
    sim = await ending()
    before = ids(sim)
    sim.empty_disk(1)
    await sim.run(40)
    healthy(sim)
    assert ids(sim) != before
    last = {"reason": "Failed", "message": "The storage is full.", "name": "demo-last-1"}
    sim.objects[(names.KIND, NAME)]["status"]["finalBackup"] = last
    await sim.run(2)
    condition = condition_of(sim, "Progressing")
    assert (condition.status, condition.reason, condition.message) == ("False", "FinalBackup", "The storage is full.")


async def test_terminating_cluster_keeps_its_statefulset_when_its_volumes_grow() -> None:
    """Made anew for a larger claim template, it would be missing, and the cluster be carried by nobody."""
    sim = await ending()
    sim.edit(storage={"size": "50Gi"})
    await sim.run(60)
    assert ("StatefulSet", NAME) in sim.objects


@pytest.mark.parametrize("why", ["orphan", "foregroundDeletion", "none"])
async def test_terminating_cluster_without_a_pending_final_backup_causes_no_writes(why: str) -> None:
    sim = await ending()
    cluster = sim.objects[(names.KIND, NAME)]
    if why == "none":
        sim.edit(finalBackup="None")
    else:
        cluster["metadata"]["finalizers"].append(why)
        sim.touch(cluster)
    del sim.objects[("Service", NAME)]
    writes = len(sim.writes)
    await sim.run(10)
    assert len(sim.writes) == writes, sim.writes[writes:]


async def test_claims_have_no_owner_before_the_last_backup() -> None:
    """Kubernetes would delete them with `--cascade=foreground`."""
    retention = {"whenDeleted": "Delete", "whenScaled": "Retain"}
    sim = OpenSim(1, spec={"storage": {"size": "1Gi", "retention": retention}})
    await sim.run(30)
    claim = ("PersistentVolumeClaim", names.claim(NAME, 0))
    assert sim.objects[claim]["metadata"]["ownerReferences"]
    sim.edit(**ASKED)
    await sim.run(10)
    assert not sim.objects[claim]["metadata"].get("ownerReferences")


class Both(FakeKube):
    """As both loops see it. Of the RaftCluster itself, one writes the finalizer."""

    async def apply(self, manifest: Manifest, **how: Any) -> Manifest:
        key = (manifest["kind"], manifest["metadata"]["name"])
        if key != (names.KIND, NAME) or how.get("subresource"):
            return await super().apply(manifest, **how)
        live = self.sim.objects[key]
        live["metadata"]["finalizers"] = manifest["metadata"].get("finalizers", [])
        self.sim.touch(live)
        if "deletionTimestamp" in live["metadata"]:
            self.sim.delete(key)
        return live

    async def merge(self, manifest: Manifest) -> Manifest:
        live = self.sim.objects[manifest["kind"], manifest["metadata"]["name"]]
        live["metadata"]["annotations"] = live["metadata"].get("annotations", {}) | manifest["metadata"]["annotations"]
        return live


async def test_cluster_and_backup_reconcilers_complete_a_deletion_together() -> None:
    """It is mended, backed up, and goes with its volumes, whatever the one does while the other looks."""
    retention = {"whenDeleted": "Delete", "whenScaled": "Retain"}
    sim = OpenSim(3, spec={**ASKED, "storage": {"size": "1Gi", "retention": retention}})
    operator, cluster = sim.reconciler(), (names.KIND, NAME)

    async def ask(ip: str) -> None:
        return None

    backups = BackupReconciler(
        NAMESPACE, kube=Both(sim), image="a:1", metrics=Metrics(), wall=sim.wall, fetch_progress=ask
    )

    async def both(passes: int) -> None:
        for _ in range(passes):
            if cluster in sim.objects:
                await sim.run(1, operator)
            await backups.reconcile(woken=True)

    def owners() -> list[Any]:
        return [one["metadata"].get("ownerReferences") for (kind, _), one in sim.objects.items() if kind == CLAIM[0]]

    await both(40)
    healthy(sim)
    assert sim.objects[cluster]["metadata"]["finalizers"] == [names.FINAL_FINALIZER]
    sim.delete(cluster)
    sim.empty_disk(2)
    await both(40)
    healthy(sim)
    assert not any(owners())
    (last,) = [one for (kind, _), one in sim.objects.items() if kind == names.BACKUP_KIND]
    times = {"observedGeneration": 1, "lastTransitionTime": "2026-01-01T00:00:00Z"}
    done = {"type": "Succeeded", "status": "True", "reason": "Verified", "message": "It is stored.", **times}
    last["status"] = {"conditions": [done]}
    await both(10)
    assert cluster not in sim.objects
    sim.settle()
    assert owners() == []


def test_every_step_has_a_label_for_the_log() -> None:
    assert set(STEP_LABELS) == set(get_args(BackupStep | FinalStep))
