"""RaftBackups and schedules that a backup tool or GitOps has re-created, in the same namespace or in another."""

import json
from datetime import timedelta
from typing import Any

import pytest
from tests.operator.backups.support import (
    BACKUP,
    CLUSTER,
    DELETE,
    HOURLY,
    delete,
    finish,
    hours,
    kubernetes,
    last,
    live,
    settled,
    stored,
    with_backup,
)
from tests.operator.fake.backups import BackupSim, copied

from oarlock_kubectl.restore.source import locate_stored_backup
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.observed_state import VELERO_LABEL
from oarlock_operator.backups.plan import CONCURRENT_JOBS

OURS = (names.RECORD_ANNOTATION, names.JOB_ANNOTATION, names.CREATED_FOR_ANNOTATION)


def as_an_earlier_release(sim: BackupSim) -> None:
    """Removes what releases without records did not write."""
    for one in sim.of(names.BACKUP_KIND):
        notes = one["metadata"].get("annotations", {})
        one["metadata"]["annotations"] = {key: value for key, value in notes.items() if key not in OURS}
    for directory, taken in sim.manifests.items():
        sim.manifests[directory] = taken.model_copy(update={"owner": None, "kubernetes": None})


def restored(old: BackupSim, *, namespace: str = "default", ca: str = "first", git: bool = False) -> BackupSim:
    """Returns a namespace with an empty cluster, the same store, and the objects without uid and status."""
    sim = kubernetes(namespace, ca, "empty")
    sim.now, sim.counter = old.now + timedelta(minutes=1), old.counter + 1000
    sim.objects[CLUSTER]["metadata"] |= {"uid": "new-uid", "creationTimestamp": f"{sim.now:%Y-%m-%dT%H:%M:%SZ}"}
    sim.stored, sim.manifests = old.stored, old.manifests
    for one in copied([*old.of(names.BACKUP_KIND), *old.of(names.SCHEDULE_KIND)]):
        kept = {key: one["metadata"].get(key, {}) for key in (() if git else ("labels", "annotations"))}
        if not git:
            kept["labels"] |= {VELERO_LABEL: "restore-1"}
        sim.put(one["kind"], one["metadata"]["name"], one["spec"], **kept)
    return sim


def status(sim: BackupSim, name: str = "one") -> Manifest:
    return dict(sim.objects[names.BACKUP_KIND, name]["status"])


@pytest.mark.parametrize("source", ["annotated", "earlier release", "git"])
@pytest.mark.parametrize("cluster_exists", [True, False])
async def test_a_recreated_backup_finds_its_stored_backup(source: str, cluster_exists: bool) -> None:
    old = await with_backup()
    if source == "earlier release":
        as_an_earlier_release(old)
    sim, before = restored(old, git=source == "git"), status(old)
    if not cluster_exists:
        sim.remove(CLUSTER)
    await finish(sim)
    expected = ("False", "NotTaken") if source == "git" else ("True", "Verified")
    assert (sim.condition("one")["status"], sim.condition("one")["reason"]) == expected
    for field in ("location", "sizeBytes", "sha256", "clusterID"):
        assert status(sim)[field] == before[field]
    assert status(sim)["startTime"] == sim.manifests[before["location"]].taken_at
    assert stored(sim) == {before["location"]}
    assert ("Job", "one-take") not in sim.objects


async def test_a_recreated_backup_is_not_taken_again_if_its_stored_backup_is_gone() -> None:
    sim = restored(await with_backup())
    sim.stored.clear()
    await finish(sim)
    await live(sim, 12)
    assert (sim.condition("one")["status"], sim.condition("one")["reason"]) == ("False", "NotFound")
    assert not stored(sim)


@pytest.mark.parametrize(("with_data", "later", "count"), [(True, 0, 1), (False, 2, 1), (True, 2, 2)])
async def test_a_name_can_be_reused_long_after_the_cluster_was_restored(
    with_data: bool, later: int, count: int
) -> None:
    sim = restored(await with_backup(), git=True)
    sim.objects[CLUSTER]["status"]["bootstrap"]["adopted"] = with_data
    sim.now += timedelta(hours=later)
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await finish(sim)
    assert len(stored(sim)) == count
    assert sim.condition("one")["reason"] == ("Verified" if count == 2 else "NotTaken")


@pytest.mark.parametrize("hook", ["helm.sh/hook", "argocd.argoproj.io/hook"])
async def test_a_hook_always_takes_a_backup_and_deletes_only_its_own(hook: str) -> None:
    sim = restored(await with_backup(BACKUP), git=True)
    earlier = stored(sim)
    sim.put(names.BACKUP_KIND, "one", DELETE, annotations={hook: "pre-upgrade"})
    await finish(sim)
    assert (sim.condition("one")["reason"], status(sim)["clusterID"]) == ("Verified", "empty")
    await delete(sim)
    assert stored(sim) == earlier


async def test_a_backup_from_git_reports_that_it_took_none_and_restores_the_old_data() -> None:
    old = await with_backup()
    sim = restored(old, ca="second", git=True)
    await live(sim, 30)
    assert sim.condition("one", "Stalled")["reason"] == "NotTaken"
    assert status(old)["location"] in sim.condition("one")["message"]
    found = sim.objects[names.BACKUP_KIND, "one"]
    found["status"]["location"] = f"pvc://backups/{status(sim)['location']}"  # The model reports only the directory.
    assert locate_stored_backup(found)["persistentVolumeClaim"]["path"] == status(old)["location"]


async def test_an_exported_manifest_that_is_applied_again_does_not_report_success() -> None:
    sim = await with_backup(BACKUP)
    annotations = sim.objects[names.BACKUP_KIND, "one"]["metadata"]["annotations"]
    await delete(sim)
    sim.put(names.BACKUP_KIND, "one", BACKUP, annotations=annotations)
    await finish(sim)
    assert (sim.condition("one")["status"], sim.condition("one")["reason"]) == ("False", "NotTaken")


async def test_a_lookup_is_retried_until_the_store_can_be_read() -> None:
    sim = restored(await with_backup())
    sim.storage_error = "AccessDenied"
    await live(sim, 6)
    assert sim.condition("one", "Stalled")["reason"] == "LookupFailed"
    assert "AccessDenied" in sim.condition("one")["message"]
    sim.storage_error = ""
    await finish(sim)
    assert (sim.condition("one")["status"], sim.condition("one", "Stalled")) == ("True", {})


async def test_a_copied_manifest_with_a_new_name_takes_a_new_backup() -> None:
    sim = await with_backup()
    annotations = sim.objects[names.BACKUP_KIND, "one"]["metadata"]["annotations"]
    sim.put(names.BACKUP_KIND, "two", DELETE, annotations=dict(annotations))
    await finish(sim, "two")
    await delete(sim, "two")
    assert stored(sim) == {status(sim)["location"]}


@pytest.mark.parametrize("text", ["", "{", '{"name": "one", "namespace": "default", "directory": "../x"}'])
async def test_invalid_annotations_do_not_stop_the_loop(text: str) -> None:
    sim = kubernetes()
    sim.put(names.BACKUP_KIND, "one", BACKUP, annotations=dict.fromkeys((*OURS, names.SCHEDULED_ANNOTATION), text))
    await finish(sim)
    assert sim.condition("one")["status"] == "True"


async def test_an_upgrade_annotates_existing_backups_and_they_stay_deletable() -> None:
    sim = await with_backup()
    as_an_earlier_release(sim)
    await sim.reconciler().reconcile(woken=True)
    again = restored(sim)
    await finish(again)
    assert again.condition("one", "Owned") == {}
    await delete(again)
    assert not stored(sim)


async def test_the_original_deletes_a_backup_of_an_earlier_release() -> None:
    sim = await with_backup()
    as_an_earlier_release(sim)
    await delete(sim)
    assert not stored(sim)


async def test_the_recreated_owner_deletes_its_stored_backup() -> None:
    sim = restored(await with_backup())
    await finish(sim)
    await delete(sim)
    assert not stored(sim)


@pytest.mark.parametrize("how", ["as found", "adopted by 0.7.0", "taken over"])
async def test_a_backup_that_was_found_by_name_is_deleted_only_after_a_take_over(how: str) -> None:
    sim = restored(await with_backup(), git=True)
    await finish(sim)
    meta = sim.objects[names.BACKUP_KIND, "one"]["metadata"]
    if how == "adopted by 0.7.0":
        record = json.loads(meta["annotations"][names.RECORD_ANNOTATION]) | {"held_by": meta["uid"]}
        meta["annotations"][names.RECORD_ANNOTATION] = json.dumps(record)
    elif how == "taken over":
        meta["annotations"][names.TAKE_OVER_ANNOTATION] = "true"
    await live(sim, 3)
    assert sim.condition("one", "Owned").get("reason") == (None if how == "taken over" else "FoundByName")
    await delete(sim)
    assert len(stored(sim)) == (how != "taken over")


@pytest.mark.parametrize(
    ("where", "reason"),
    [
        ({"namespace": "staging"}, "OtherNamespace"),
        ({"ca": "second"}, "OtherKubernetes"),
        ({"ca": "second", "git": True}, "OtherKubernetes"),
    ],
)
@pytest.mark.parametrize("looked_up", [True, False])
async def test_a_copy_never_deletes_the_stored_backup(where: dict[str, Any], reason: str, looked_up: bool) -> None:
    sim = restored(await with_backup(), **where)
    sim.objects[names.BACKUP_KIND, "one"]["metadata"]["finalizers"] = [names.STORED_FINALIZER]
    if looked_up:
        await finish(sim)
        assert sim.condition("one")["reason"] == ("NotTaken" if "git" in where else "Verified")
        assert sim.condition("one", "Owned")["reason"] == reason
    await delete(sim)
    assert len(stored(sim)) == 1


@pytest.mark.parametrize(("namespace", "deleted"), [("default", True), ("staging", False)])
async def test_a_user_can_take_a_backup_over_only_in_a_namespace_of_the_same_name(
    namespace: str, deleted: bool
) -> None:
    sim = restored(await with_backup(), namespace=namespace, ca="second")
    await finish(sim)
    meta = sim.objects[names.BACKUP_KIND, "one"]["metadata"]
    meta["annotations"][names.TAKE_OVER_ANNOTATION] = "true"
    await live(sim, 2)
    assert names.TAKE_OVER_ANNOTATION not in meta["annotations"], "a later copy would inherit the confirmation"
    await delete(sim)
    assert (not stored(sim)) == deleted


async def test_a_backup_that_was_restored_with_its_status_keeps_its_location() -> None:
    old = await with_backup()
    as_an_earlier_release(old)
    sim = restored(old, namespace="staging")
    sim.objects[names.BACKUP_KIND, "one"]["status"] = status(old)
    await live(sim, 3)
    await delete(sim)
    assert stored(sim) == {status(old)["location"]}


@pytest.mark.parametrize("earlier_release", [False, True])
@pytest.mark.parametrize("where", [{"namespace": "staging"}, {"ca": "second"}])
async def test_a_copied_schedule_expires_only_its_own_backups(where: dict[str, Any], earlier_release: bool) -> None:
    old = kubernetes()
    old.put(names.SCHEDULE_KIND, "hourly", HOURLY)
    await hours(old, 2)
    originals = stored(old)
    assert len(originals) == 2
    if earlier_release:
        as_an_earlier_release(old)
    sim = restored(old, **where)
    await live(sim, 8)
    assert {one["status"]["location"] for one in sim.of(names.BACKUP_KIND)} == originals
    assert "lastSuccessTime" not in sim.objects[names.SCHEDULE_KIND, "hourly"]["status"]
    assert "lastBackup" not in sim.objects[CLUSTER]["status"]
    await hours(sim, 4)
    assert originals < stored(sim)
    assert len(stored(sim) - originals) == 2


async def test_retention_orders_recreated_backups_by_their_time_and_keeps_the_last_real_one() -> None:
    old = kubernetes()
    old.put(names.SCHEDULE_KIND, "hourly", {**HOURLY, "retention": {"keepLast": 3}})
    await hours(old, 3)
    real = sorted(stored(old))
    sim = restored(old)
    for age, one in enumerate(sim.of(names.BACKUP_KIND)):  # The oldest backup is restored last.
        one["metadata"]["creationTimestamp"] = f"{sim.now - timedelta(seconds=age):%Y-%m-%dT%H:%M:%SZ}"
    await hours(sim, 2)
    await live(sim, 10)
    assert stored(sim) & {*real} == {real[-1]}
    await hours(sim, 3)
    assert stored(sim) & {*real} == {real[-1]}
    assert len(stored(sim)) == 4


async def test_few_lookups_run_at_a_time_and_they_do_not_delay_the_schedule() -> None:
    sim = kubernetes()
    sim.put(names.SCHEDULE_KIND, "hourly", {**HOURLY, "concurrencyPolicy": "Replace"})
    for day in range(10, 20):
        meta = {"annotations": {names.SCHEDULED_ANNOTATION: f"2026-03-{day}T00:00:00Z"}}
        sim.put(names.BACKUP_KIND, f"hourly-{day}", BACKUP, labels={names.SCHEDULE_LABEL: "hourly"}, **meta)
    sim.now += timedelta(hours=1)
    await sim.reconciler().reconcile(woken=True)
    assert CONCURRENT_JOBS == 3
    assert [one["metadata"]["name"] for one in sim.of("Job")] == [f"hourly-{day}-find" for day in (17, 18, 19)]
    assert len(sim.of(names.BACKUP_KIND)) == 11


@pytest.mark.parametrize("complete", [False, True])
async def test_restored_jobs_are_replaced(complete: bool) -> None:
    old = await with_backup()
    sim = restored(old)
    for job in copied(old.of("Job")):
        made = sim.put("Job", job["metadata"]["name"], job["spec"], "batch/v1", labels=job["metadata"]["labels"])
        made["status"] = job["status"] if complete else {}
    sim.put("Job", "migration", {}, "batch/v1")
    await sim.reconciler().reconcile(woken=True)
    ending = {one["metadata"]["name"] for one in sim.of("Job") if "deletionTimestamp" in one["metadata"]}
    assert ending == {"one-find", "one-take"}
    sim.remove(("Job", "migration"))
    await finish(sim)
    assert status(sim)["location"] == status(old)["location"]


async def test_a_recreated_final_backup_is_found_and_does_not_count_for_the_new_cluster() -> None:
    old = BackupSim()
    settled(old)
    await live(old, 2)
    old.remove(CLUSTER)
    await live(old, 20, until=lambda: CLUSTER not in old.objects)
    as_an_earlier_release(old)
    sim, name = restored(old), last(old)[0]["metadata"]["name"]
    settled(sim)
    await finish(sim, name)
    assert stored(sim) == {status(sim, name)["location"]}
    sim.remove(CLUSTER)
    await live(sim, 20, until=lambda: CLUSTER not in sim.objects)
    assert len(stored(sim)) == 2


async def test_a_recreated_cluster_with_data_waits_for_its_final_backup() -> None:
    """Without a status it looks like a cluster that never started, but its volumes were those of members."""
    sim = BackupSim()
    settled(sim, status={})
    sim.unavailable = "QuorumUncertain"
    sim.objects["PersistentVolumeClaim", "data-demo-0"]["metadata"]["annotations"] = {names.MEMBER_ANNOTATION: "a"}
    sim.objects[CLUSTER]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
    sim.remove(CLUSTER)
    await live(sim, 5)
    assert "QuorumUncertain" in sim.objects[CLUSTER]["status"]["finalBackup"]["message"]
    sim.unavailable = ""
    await live(sim, 20, until=lambda: CLUSTER not in sim.objects)
    assert len(stored(sim)) == 1


@pytest.mark.parametrize("adopted", [True, False])
async def test_a_recreated_cluster_restores_again_only_without_its_volumes(adopted: bool) -> None:
    sim = kubernetes()
    bootstrap_status = {"seed": "demo-0", "nodeID": "a"} | ({"clusterID": "c", "adopted": True} if adopted else {})
    sim.objects[CLUSTER] |= {
        "spec": {"bootstrap": {"restore": BACKUP["destination"]}},
        "status": {"bootstrap": bootstrap_status},
    }
    await live(sim, 8)
    assert len(sim.restore_requests) == (not adopted)


async def test_the_cluster_names_its_last_backup() -> None:
    sim = await with_backup(BACKUP)
    sim.put(names.BACKUP_KIND, "two", DELETE)
    await finish(sim, "two")
    last_backup = sim.objects[CLUSTER]["status"]["lastBackup"]
    assert last_backup == {
        "name": "two",
        "time": status(sim, "two")["startTime"],
        "location": status(sim, "two")["location"],
    }
    await delete(sim, "two")
    assert sim.objects[CLUSTER]["status"]["lastBackup"]["name"] == "one"
    await delete(sim, "one")
    await live(sim, 2)  # with a restarted operator
    assert sim.objects[CLUSTER]["status"]["lastBackup"]["name"] == "one", "its stored backup was retained"
