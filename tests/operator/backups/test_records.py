"""RaftBackups and schedules that a backup tool or GitOps has re-created, in the same namespace or in another."""

from __future__ import annotations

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
from tests.operator.fake.backups import Land, copied

from oarlock_operator import names
from oarlock_operator.backups.plan import CONCURRENT_JOBS
from oarlock_operator.k8s.client import Manifest

OURS = (names.RECORD_ANNOTATION, names.JOB_ANNOTATION, names.CREATED_FOR_ANNOTATION)


def as_an_earlier_release(land: Land) -> None:
    """Removes what releases without records did not write."""
    for one in land.of(names.BACKUP_KIND):
        notes = one["metadata"].get("annotations", {})
        one["metadata"]["annotations"] = {key: value for key, value in notes.items() if key not in OURS}
    for directory, taken in land.manifests.items():
        land.manifests[directory] = taken.model_copy(update={"owner": None, "kubernetes": None})


def restored(old: Land, *, namespace: str = "default", ca: str = "first", git: bool = False) -> Land:
    """Returns a namespace with an empty cluster, the same store, and the objects without uid and status."""
    land = kubernetes(namespace, ca, "empty")
    land.now, land.counter = old.now + timedelta(minutes=1), old.counter + 1000
    land.objects[CLUSTER]["metadata"] |= {"uid": "new-uid", "creationTimestamp": f"{land.now:%Y-%m-%dT%H:%M:%SZ}"}
    land.stored, land.manifests = old.stored, old.manifests
    for one in copied([*old.of(names.BACKUP_KIND), *old.of(names.SCHEDULE_KIND)]):
        kept = {key: one["metadata"].get(key, {}) for key in (() if git else ("labels", "annotations"))}
        land.put(one["kind"], one["metadata"]["name"], one["spec"], **kept)
    return land


def status(land: Land, name: str = "one") -> Manifest:
    return dict(land.objects[names.BACKUP_KIND, name]["status"])


@pytest.mark.parametrize("source", ["annotated", "earlier release", "git"])
@pytest.mark.parametrize("cluster_exists", [True, False])
async def test_a_recreated_backup_finds_its_stored_backup(source: str, cluster_exists: bool) -> None:
    old = await with_backup()
    if source == "earlier release":
        as_an_earlier_release(old)
    land, before = restored(old, git=source == "git"), status(old)
    if not cluster_exists:
        land.remove(CLUSTER)
    await finish(land)
    assert (land.condition("one")["status"], land.condition("one")["reason"]) == ("True", "Verified")
    for field in ("location", "sizeBytes", "sha256", "clusterID"):
        assert status(land)[field] == before[field]
    assert status(land)["startTime"] == land.manifests[before["location"]].taken_at
    assert stored(land) == {before["location"]}
    assert ("Job", "one-take") not in land.objects


async def test_a_recreated_backup_is_not_taken_again_if_its_stored_backup_is_gone() -> None:
    land = restored(await with_backup())
    land.stored.clear()
    await finish(land)
    await live(land, 12)
    assert (land.condition("one")["status"], land.condition("one")["reason"]) == ("False", "NotFound")
    assert not stored(land)


@pytest.mark.parametrize(("with_data", "later", "count"), [(True, 0, 1), (False, 2, 1), (True, 2, 2)])
async def test_a_name_can_be_reused_long_after_the_cluster_was_restored(
    with_data: bool, later: int, count: int
) -> None:
    land = restored(await with_backup(), git=True)
    land.objects[CLUSTER]["status"]["bootstrap"]["adopted"] = with_data
    land.now += timedelta(hours=later)
    land.put(names.BACKUP_KIND, "one", BACKUP)
    await finish(land)
    assert len(stored(land)) == count


async def test_a_lookup_is_retried_until_the_store_can_be_read() -> None:
    land = restored(await with_backup())
    land.storage_error = "AccessDenied"
    await live(land, 6)
    assert land.condition("one", "Stalled")["reason"] == "LookupFailed"
    assert "AccessDenied" in land.condition("one")["message"]
    land.storage_error = ""
    await finish(land)
    assert (land.condition("one")["status"], land.condition("one", "Stalled")) == ("True", {})


async def test_a_copied_manifest_with_a_new_name_takes_a_new_backup() -> None:
    land = await with_backup()
    annotations = land.objects[names.BACKUP_KIND, "one"]["metadata"]["annotations"]
    land.put(names.BACKUP_KIND, "two", DELETE, annotations=dict(annotations))
    await finish(land, "two")
    await delete(land, "two")
    assert stored(land) == {status(land)["location"]}


@pytest.mark.parametrize("text", ["", "{", '{"name": "one", "namespace": "default", "directory": "../x"}'])
async def test_invalid_annotations_do_not_stop_the_loop(text: str) -> None:
    land = kubernetes()
    land.put(names.BACKUP_KIND, "one", BACKUP, annotations=dict.fromkeys((*OURS, names.SCHEDULED_ANNOTATION), text))
    await finish(land)
    assert land.condition("one")["status"] == "True"


async def test_an_upgrade_annotates_existing_backups_and_they_stay_deletable() -> None:
    land = await with_backup()
    as_an_earlier_release(land)
    await land.passes().one_pass(woken=True)
    again = restored(land)
    await finish(again)
    assert again.condition("one", "Owned") == {}
    await delete(again)
    assert not stored(land)


async def test_the_original_deletes_a_backup_of_an_earlier_release() -> None:
    land = await with_backup()
    as_an_earlier_release(land)
    await delete(land)
    assert not stored(land)


@pytest.mark.parametrize("git", [False, True])
async def test_the_recreated_owner_deletes_its_stored_backup(git: bool) -> None:
    land = restored(await with_backup(), git=git)
    await finish(land)
    await delete(land)
    assert not stored(land)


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
    land = restored(await with_backup(), **where)
    land.objects[names.BACKUP_KIND, "one"]["metadata"]["finalizers"] = [names.STORED_FINALIZER]
    if looked_up:
        await finish(land)
        assert (land.condition("one")["status"], land.condition("one", "Owned")["reason"]) == ("True", reason)
    await delete(land)
    assert len(stored(land)) == 1


@pytest.mark.parametrize(("namespace", "deleted"), [("default", True), ("staging", False)])
async def test_a_user_can_take_a_backup_over_only_in_a_namespace_of_the_same_name(
    namespace: str, deleted: bool
) -> None:
    land = restored(await with_backup(), namespace=namespace, ca="second")
    await finish(land)
    meta = land.objects[names.BACKUP_KIND, "one"]["metadata"]
    meta["annotations"][names.TAKE_OVER_ANNOTATION] = "true"
    await live(land, 2)
    assert names.TAKE_OVER_ANNOTATION not in meta["annotations"], "a later copy would inherit the confirmation"
    await delete(land)
    assert (not stored(land)) == deleted


async def test_a_backup_that_was_restored_with_its_status_keeps_its_location() -> None:
    old = await with_backup()
    as_an_earlier_release(old)
    land = restored(old, namespace="staging")
    land.objects[names.BACKUP_KIND, "one"]["status"] = status(old)
    await live(land, 3)
    await delete(land)
    assert stored(land) == {status(old)["location"]}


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
    land = restored(old, **where)
    await live(land, 8)
    assert {one["status"]["location"] for one in land.of(names.BACKUP_KIND)} == originals
    assert "lastSuccessTime" not in land.objects[names.SCHEDULE_KIND, "hourly"]["status"]
    assert "lastBackup" not in land.objects[CLUSTER]["status"]
    await hours(land, 4)
    assert originals < stored(land)
    assert len(stored(land) - originals) == 2


async def test_retention_orders_recreated_backups_by_their_time_and_keeps_the_last_real_one() -> None:
    old = kubernetes()
    old.put(names.SCHEDULE_KIND, "hourly", {**HOURLY, "retention": {"keepLast": 3}})
    await hours(old, 3)
    real = sorted(stored(old))
    land = restored(old)
    for age, one in enumerate(land.of(names.BACKUP_KIND)):  # The oldest backup is restored last.
        one["metadata"]["creationTimestamp"] = f"{land.now - timedelta(seconds=age):%Y-%m-%dT%H:%M:%SZ}"
    await hours(land, 2)
    await live(land, 10)
    assert stored(land) & {*real} == {real[-1]}
    await hours(land, 3)
    assert stored(land) & {*real} == {real[-1]}
    assert len(stored(land)) == 4


async def test_few_lookups_run_at_a_time_and_they_do_not_delay_the_schedule() -> None:
    land = kubernetes()
    land.put(names.SCHEDULE_KIND, "hourly", {**HOURLY, "concurrencyPolicy": "Replace"})
    for day in range(10, 20):
        meta = {"annotations": {names.SCHEDULED_ANNOTATION: f"2026-03-{day}T00:00:00Z"}}
        land.put(names.BACKUP_KIND, f"hourly-{day}", BACKUP, labels={names.SCHEDULE_LABEL: "hourly"}, **meta)
    land.now += timedelta(hours=1)
    await land.passes().one_pass(woken=True)
    assert CONCURRENT_JOBS == 3
    assert [one["metadata"]["name"] for one in land.of("Job")] == [f"hourly-{day}-find" for day in (17, 18, 19)]
    assert len(land.of(names.BACKUP_KIND)) == 11


@pytest.mark.parametrize("complete", [False, True])
async def test_restored_jobs_are_replaced(complete: bool) -> None:
    old = await with_backup()
    land = restored(old)
    for job in copied(old.of("Job")):
        made = land.put("Job", job["metadata"]["name"], job["spec"], "batch/v1", labels=job["metadata"]["labels"])
        made["status"] = job["status"] if complete else {}
    land.put("Job", "migration", {}, "batch/v1")
    await land.passes().one_pass(woken=True)
    ending = {one["metadata"]["name"] for one in land.of("Job") if "deletionTimestamp" in one["metadata"]}
    assert ending == {"one-find", "one-take"}
    land.remove(("Job", "migration"))
    await finish(land)
    assert status(land)["location"] == status(old)["location"]


async def test_a_recreated_final_backup_is_found_and_does_not_count_for_the_new_cluster() -> None:
    old = Land()
    settled(old)
    await live(old, 2)
    old.remove(CLUSTER)
    await live(old, 20, until=lambda: CLUSTER not in old.objects)
    as_an_earlier_release(old)
    land, name = restored(old), last(old)[0]["metadata"]["name"]
    settled(land)
    await finish(land, name)
    assert stored(land) == {status(land, name)["location"]}
    land.remove(CLUSTER)
    await live(land, 20, until=lambda: CLUSTER not in land.objects)
    assert len(stored(land)) == 2


async def test_a_recreated_cluster_with_data_waits_for_its_final_backup() -> None:
    """Without a status it looks like a cluster that never started, but its volumes were those of members."""
    land = Land()
    settled(land, status={})
    land.unavailable = "QuorumUncertain"
    land.objects["PersistentVolumeClaim", "data-demo-0"]["metadata"]["annotations"] = {names.MEMBER_ANNOTATION: "a"}
    land.objects[CLUSTER]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
    land.remove(CLUSTER)
    await live(land, 5)
    assert "QuorumUncertain" in land.objects[CLUSTER]["status"]["finalBackup"]["message"]
    land.unavailable = ""
    await live(land, 20, until=lambda: CLUSTER not in land.objects)
    assert len(stored(land)) == 1


@pytest.mark.parametrize("adopted", [True, False])
async def test_a_recreated_cluster_restores_again_only_without_its_volumes(adopted: bool) -> None:
    land = kubernetes()
    latch = {"seed": "demo-0", "nodeID": "a"} | ({"clusterID": "c", "adopted": True} if adopted else {})
    land.objects[CLUSTER] |= {"spec": {"bootstrap": {"restore": BACKUP["destination"]}}, "status": {"bootstrap": latch}}
    await live(land, 8)
    assert len(land.began) == (not adopted)


async def test_the_cluster_names_its_last_backup() -> None:
    land = await with_backup(BACKUP)
    land.put(names.BACKUP_KIND, "two", DELETE)
    await finish(land, "two")
    said = land.objects[CLUSTER]["status"]["lastBackup"]
    assert said == {
        "name": "two",
        "time": status(land, "two")["startTime"],
        "location": status(land, "two")["location"],
    }
    await delete(land, "two")
    assert land.objects[CLUSTER]["status"]["lastBackup"]["name"] == "one"
    await delete(land, "one")
    await live(land, 2)  # with a restarted operator
    assert land.objects[CLUSTER]["status"]["lastBackup"]["name"] == "one", "its stored backup was retained"
