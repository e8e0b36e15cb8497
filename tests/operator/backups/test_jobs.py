"""The Jobs of backups in a restrictive namespace, and the statuses that report what keeps them from running."""

import json
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.operator.backups.store_support import Members
from tests.operator.backups.support import (
    BACKUP,
    CLUSTER,
    DELETE,
    DESTINATION,
    HOURLY,
    delete,
    ending,
    final_backup_status,
    finish,
    hours,
    kubernetes,
    last,
    live,
    settled,
    stored,
    with_backup,
)
from tests.operator.fake.backups import BackupSim
from tests.operator.fake.cluster import NAME, OpenSim
from tests.operator.planner.support import condition_of

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.destination import Destination
from oarlock_operator.backups import __main__ as program
from oarlock_operator.backups import final_backup, plan
from oarlock_operator.backups import status as statuses
from oarlock_operator.backups.job_protocol import NAMESPACE_VARIABLE, BackupOwner, JobOrder, JobOutcome
from oarlock_operator.backups.schedules import FAILED_KEPT
from oarlock_operator.backups.worker.run_backup import take_backup
from oarlock_operator.backups.worker.stored_backups import AttemptFailed, find_backup
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.manager.watches import BackupEvents
from oarlock_operator.state.observed import Endpoint

QUOTA = "failed quota: small: must specify limits.cpu for: backup"
BOOTSTRAP_RECORD = {"seed": "demo-0", "nodeID": "demo-0-a", "requestID": "r", "requestedClusterID": "c"}


async def passes(sim: BackupSim, count: int = 3) -> None:
    """Runs the operator while no Job makes progress."""
    loop = sim.reconciler()
    for _ in range(count):
        sim.now += timedelta(seconds=3)
        await loop.reconcile(woken=True)


def refuse(sim: BackupSim, job: str, pod: str = "x1") -> None:
    """Posts the Event that the Job controller posts for a rejected pod."""
    sim.put("Event", f"{job}.{pod}", {}, "v1").update(
        involvedObject={"uid": sim.objects["Job", job]["metadata"]["uid"]},
        reason="FailedCreate",
        message=f'Error creating: pods "{job}-{pod}" is forbidden: {QUOTA}',
        lastTimestamp=f"{sim.now:%Y-%m-%dT%H:%M:%SZ}",
    )


def pod_of(sim: BackupSim, job: str, status: Manifest, containers: int = 1) -> Manifest:
    owner = {"kind": "Job", "uid": sim.objects["Job", job]["metadata"]["uid"]}
    pod = sim.put("Pod", f"{job}-x", {"containers": [{}] * containers}, "v1", ownerReferences=[owner])
    pod["metadata"]["labels"] = sim.objects["Job", job]["spec"]["template"]["metadata"]["labels"]
    pod["status"] = status
    return pod


def template(sim: BackupSim, job: str) -> Manifest:
    return dict(sim.objects["Job", job]["spec"]["template"]["spec"])


async def taking(sim: BackupSim) -> None:
    sim.put(names.BACKUP_KIND, "one", dict(BACKUP))
    await live(sim, 20, until=lambda: ("Job", "one-take") in sim.objects)


async def restoring(**more: Any) -> tuple[BackupSim, Manifest]:
    sim = kubernetes()
    cluster = sim.objects[CLUSTER]
    cluster |= {
        "spec": {"bootstrap": {"restore": {**DESTINATION, **more}}},
        "status": {"bootstrap": dict(BOOTSTRAP_RECORD)},
    }
    await passes(sim)
    return sim, cluster


async def test_rejected_pod_is_reported_and_new_settings_replace_its_job() -> None:
    sim = kubernetes()
    await taking(sim)
    await passes(sim)
    assert sim.condition("one")["reason"] == "Starting", "a Job without a pod is not running"
    refuse(sim, "one-take")
    await passes(sim)
    stalled = sim.condition("one", "Stalled")
    assert (stalled["status"], stalled["reason"], sim.condition("one")["reason"]) == (
        "True",
        "PodRefused",
        "PodWaiting",
    )
    assert QUOTA in stalled["message"]
    refuse(sim, "one-take", "x2")
    await passes(sim)
    assert sim.condition("one", "Stalled") == stalled
    resources = {"limits": {"cpu": "1"}}
    sim.objects[names.BACKUP_KIND, "one"]["spec"]["job"] = {"resources": resources}
    await passes(sim)
    await finish(sim)
    assert template(sim, "one-take")["containers"][0]["resources"] == resources
    assert (sim.condition("one")["status"], sim.condition("one", "Stalled")) == ("True", {})


async def test_a_pod_that_cannot_start_is_reported_with_its_cause() -> None:
    sim = kubernetes()
    await taking(sim)
    waiting = {"reason": "CreateContainerConfigError", "message": 'secret "s3" not found'}
    pod_of(
        sim, "one-take", {"phase": "Pending", "containerStatuses": [{"name": "backup", "state": {"waiting": waiting}}]}
    )
    await passes(sim)
    assert 'secret "s3" not found' in sim.condition("one")["message"]
    assert sim.condition("one", "Stalled") == {}
    sim.now += timedelta(minutes=1)
    await passes(sim)
    assert sim.condition("one", "Stalled")["reason"] == "PodWaiting"


async def test_rejected_final_backup_pod_is_reported_by_its_cluster() -> None:
    sim = BackupSim()
    settled(sim)
    await passes(sim)
    sim.remove(CLUSTER)
    await passes(sim)
    refuse(sim, sim.of("Job")[0]["metadata"]["name"])
    await passes(sim)
    assert final_backup_status(sim)["reason"] == "JobStalled"
    assert QUOTA in final_backup_status(sim)["message"]
    sim.objects[CLUSTER]["spec"]["finalBackupDestination"] = {**DESTINATION, "serviceAccountName": "corrected"}
    await passes(sim)
    assert [one["spec"]["serviceAccountName"] for one in last(sim)] == ["corrected"]


async def test_rejected_restore_pod_is_reported_until_it_runs() -> None:
    sim, cluster = await restoring()
    refuse(sim, "demo-restore")
    await passes(sim)
    assert cluster["status"]["restore"]["reason"] == "JobStalled"
    assert QUOTA in cluster["status"]["restore"]["message"]
    cluster["spec"]["job"] = {"resources": {}}
    await passes(sim)
    await live(sim, 10)
    assert template(sim, "demo-restore")["containers"][0]["resources"] == {}
    assert cluster["status"]["restore"]["reason"] == "Restored"


@pytest.mark.parametrize("field", ["restore", "finalBackup"])
async def test_a_stalled_job_shows_in_the_conditions_of_the_cluster(field: str) -> None:
    sim = await ending() if field == "finalBackup" else OpenSim(1, spec={"bootstrap": {"restore": DESTINATION}})
    await sim.run(15)
    sim.objects[names.KIND, NAME]["status"][field] = {"reason": "JobStalled", "message": QUOTA}
    await sim.run(2)
    found = condition_of(sim, "Progressing")
    assert (found.status, found.reason, found.message) == ("False", "JobStalled", QUOTA)


async def test_the_deletion_job_keeps_the_settings_of_a_cluster_that_is_gone() -> None:
    sim = await with_backup()
    sim.objects[CLUSTER]["spec"] |= {
        "pod": {"securityContext": {}, "nodeSelector": {"pool": "members"}, "tolerations": [{"key": "db"}]},
        "job": {"nodeSelector": {"pool": "jobs"}, "labels": {names.CLUSTER_LABEL: "demo", "team": "a"}},
    }
    await passes(sim)
    sim.remove(CLUSTER)
    sim.remove((names.BACKUP_KIND, "one"))
    await live(sim, 10, until=lambda: ("Job", "one-delete") in sim.objects)
    pod = template(sim, "one-delete")
    assert (pod["securityContext"], pod["nodeSelector"], pod["tolerations"]) == ({}, {"pool": "jobs"}, [{"key": "db"}])
    labels = sim.objects["Job", "one-delete"]["spec"]["template"]["metadata"]["labels"]
    assert (labels["team"], labels.get(names.CLUSTER_LABEL)) == ("a", None)


async def test_a_job_drops_its_user_id_where_that_is_rejected() -> None:
    class OpenShift(BackupSim):
        async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
            if dry_run and {"runAsUser", "fsGroup"} & manifest["spec"]["securityContext"].keys():
                raise KubeError(403, "unable to validate against any security context constraint")
            return await super().create(manifest, dry_run=dry_run)

    for sim, user in ((BackupSim(), 65532), (OpenShift(), None)):
        sim.put(names.BACKUP_KIND, "one", BACKUP)
        await passes(sim)
        context = template(sim, "one-find")["securityContext"]
        assert (context.get("runAsUser"), context["runAsNonRoot"]) == (user, True)


def beside_sidecar(outcome: JobOutcome) -> Manifest:
    ended = {"exitCode": int(bool(outcome.reason)), "message": outcome.model_dump_json()}
    states = [{"name": "proxy", "state": {"running": {}}}, {"name": "backup", "state": {"terminated": ended}}]
    return {"phase": "Running", "containerStatuses": states}


async def test_a_sidecar_does_not_keep_a_backup_from_succeeding() -> None:
    (taken,) = (await with_backup()).manifests.values()
    sim = kubernetes()
    await taking(sim)
    pod_of(sim, "one-take", beside_sidecar(JobOutcome(location="here", taken=taken)), containers=2)
    await passes(sim)
    assert sim.condition("one")["reason"] == "Verified"
    assert "deletionTimestamp" in sim.objects["Job", "one-take"]["metadata"], "the sidecar runs on"


@pytest.mark.parametrize(("failed_before", "result"), [(0, "Unknown"), (3, "False")])
async def test_a_sidecar_does_not_keep_a_failed_attempt_from_ending(failed_before: int, result: str) -> None:
    sim = kubernetes()
    await taking(sim)
    sim.objects["Job", "one-take"]["status"] = {"failed": failed_before}
    pod_of(sim, "one-take", beside_sidecar(JobOutcome(reason="StorageFailed", message="full")), containers=2)
    await passes(sim)
    assert sim.condition("one")["status"] == result
    assert (("Pod", "one-take-x") in sim.objects) == (result == "False")


async def test_a_backup_waits_for_its_cluster_and_for_the_end_of_an_outage() -> None:
    sim = kubernetes()
    sim.unavailable = "AwaitingBootstrap"
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await live(sim, 8)
    assert sim.condition("one")["reason"] == "ClusterUnavailable"
    assert ("Job", "one-take") not in sim.objects
    sim.unavailable = ""
    await passes(sim)
    assert ("Job", "one-take") in sim.objects
    sim.unavailable = "Hibernated"
    await live(sim, 8)
    assert sim.condition("one")["status"] == "Unknown"
    sim.unavailable = ""
    await finish(sim)
    assert sim.condition("one")["status"] == "True"


async def test_failing_backups_show_in_their_schedule_and_do_not_pile_up() -> None:
    sim = kubernetes()
    schedule = sim.put(names.SCHEDULE_KIND, "hourly", HOURLY)
    sim.storage_error = "InvalidAccessKeyId"
    await hours(sim, FAILED_KEPT + 2)
    await live(sim, 6)
    ready = schedule["status"]["conditions"][0]
    assert (ready["type"], ready["status"], ready["reason"]) == ("Ready", "False", "BackupFailed")
    assert "InvalidAccessKeyId" in ready["message"]
    assert len(sim.of(names.BACKUP_KIND)) == FAILED_KEPT
    sim.storage_error = ""
    await hours(sim, 1)
    assert schedule["status"]["conditions"][0]["reason"] == "Scheduled"


@pytest.mark.parametrize("cause", ["refused", "QuorumLost"])
async def test_a_backup_that_cannot_start_shows_in_its_schedule(cause: str) -> None:
    sim = kubernetes()
    schedule = sim.put(names.SCHEDULE_KIND, "hourly", HOURLY)
    sim.unavailable = "" if cause == "refused" else cause
    sim.now += timedelta(hours=1)
    await passes(sim)
    if cause == "refused":
        refuse(sim, sim.of("Job")[0]["metadata"]["name"])
    else:
        sim.now += timedelta(hours=1)
    await passes(sim)
    ready = schedule["status"]["conditions"][0]
    assert (ready["type"], ready["status"], ready["reason"]) == ("Ready", "False", "BackupStalled")
    assert cause.replace("refused", QUOTA) in ready["message"]
    assert "previous destination" not in ready["message"]
    if cause == "refused":
        schedule["spec"] = {**schedule["spec"], "destination": {"persistentVolumeClaim": {"claimName": "other"}}}
        await passes(sim)
        assert "previous destination" in schedule["status"]["conditions"][0]["message"]


async def test_a_verified_backup_stays_until_its_stored_backup_is_deleted() -> None:
    sim = await with_backup()
    sim.storage_error = "AccessDenied"
    sim.remove((names.BACKUP_KIND, "one"))
    await live(sim, 8)
    assert sim.condition("one", "Stalled")["reason"] == "DeletionFailed"
    sim.storage_error = ""
    await delete(sim)
    assert not stored(sim)


@pytest.mark.parametrize("fault", ["rejected", "ignored"])
@pytest.mark.parametrize("write", ["create", "apply", "status"])
async def test_no_write_repeats_without_backoff(write: str, fault: str) -> None:
    attempts = []

    class Faulty(BackupSim):
        def fault(self, manifest: Manifest) -> Manifest:
            attempts.append(self.now)
            if fault == "rejected":
                raise KubeError(403, "exceeded quota: count/jobs.batch")
            return {"metadata": manifest["metadata"]}

        async def create(self, manifest: Manifest, *, dry_run: bool = False) -> Manifest:
            faulty = write == "create" and not dry_run
            return self.fault(manifest) if faulty else await super().create(manifest, dry_run=dry_run)

        async def apply(self, manifest: Manifest, **how: Any) -> Manifest:
            faulty = write == (how.get("subresource") or "apply")
            return self.fault(manifest) if faulty else await super().apply(manifest, **how)

    sim = Faulty()
    sim.put(names.BACKUP_KIND, "one", DELETE)
    loop, end, count = sim.reconciler(), sim.now + timedelta(minutes=10), 0
    while sim.now < end:
        sim.now += timedelta(seconds=await loop.reconcile(woken=True) or 0)
        count += 1
    assert 5 < len(attempts) < 15
    assert write == "status" or count < 100, "the loop polls as if a Job were running"
    if (write, fault) == ("create", "rejected"):
        assert sim.condition("one", "Stalled")["reason"] == "JobRefused"
        assert "count/jobs.batch" in sim.condition("one")["message"]


@pytest.mark.parametrize("job_exists", [True, False])
async def test_a_restore_whose_job_failed_after_the_cluster_started_is_finished(job_exists: bool) -> None:
    sim, cluster = await restoring()
    sim.objects["Job", "demo-restore"]["status"] = {"conditions": [{"type": "Failed", "status": "True"}]}
    await passes(sim)
    assert cluster["status"]["restore"]["reason"] == "RestoreFailed"
    cluster["status"]["bootstrap"]["clusterID"] = "c+1"
    if not job_exists:
        sim.remove(("Job", "demo-restore"))
    await passes(sim)
    assert cluster["status"]["restore"]["reason"] == "ResultLost"


def test_a_restore_without_a_result_starts_the_loop_after_a_restart() -> None:
    woken = []
    loops: Any = SimpleNamespace(cluster_seen=lambda namespace, *_: woken.append(namespace))
    for reason in ("Restored", "RestoreFailed"):
        status = {"bootstrap": {"clusterID": "c"}, "restore": {"reason": reason}}
        BackupEvents(loops).cluster({"metadata": {"namespace": reason, "uid": "u"}, "status": status})
    assert woken == ["RestoreFailed"]


@pytest.mark.long
async def test_an_unexpected_exception_shows_in_the_status_and_stops_no_other_object(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def failing(function: Any) -> Any:
        return lambda view, one, *more, **named: 1 / 0 if one.name == "bad" else function(view, one, *more, **named)

    sim = kubernetes()
    sim.put(names.BACKUP_KIND, "bad", BACKUP)
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    schedule = sim.put(names.SCHEDULE_KIND, "bad", HOURLY)
    with monkeypatch.context() as patch:
        patch.setattr(plan, "plan_backup", failing(plan.plan_backup))
        patch.setattr(statuses, "build_schedule_status", failing(statuses.build_schedule_status))
        await finish(sim)
    assert sim.condition("one")["status"] == "True"
    assert "ZeroDivisionError" in sim.condition("bad", "Stalled")["message"]
    assert schedule["status"]["conditions"][0]["reason"] == "ReconcileError"
    await passes(sim)
    assert (sim.condition("bad", "Stalled"), schedule["status"]["conditions"][0]["reason"]) == ({}, "Scheduled")


async def test_corrected_settings_of_a_schedule_reach_its_existing_backups() -> None:
    sim = kubernetes()
    schedule = sim.put(names.SCHEDULE_KIND, "hourly", {**HOURLY, "job": {"priorityClassName": "misspelt"}})
    sim.now += timedelta(hours=1)
    await passes(sim)
    name = sim.of("Job")[0]["metadata"]["name"]
    refuse(sim, name)
    schedule["spec"]["job"] = {"nodeSelector": {"pool": "jobs"}}
    await passes(sim)
    sim.remove((names.SCHEDULE_KIND, "hourly"))
    await finish(sim, name.removesuffix("-take"))
    assert (template(sim, name).get("priorityClassName"), template(sim, name)["nodeSelector"]) == (
        None,
        {"pool": "jobs"},
    )


async def test_a_restore_that_is_no_longer_wanted_is_cancelled() -> None:
    sim, cluster = await restoring()
    del cluster["spec"]["bootstrap"]
    await passes(sim)
    assert cluster["status"]["restore"]["reason"] == "Cancelled"
    assert "deletionTimestamp" in sim.objects["Job", "demo-restore"]["metadata"]


async def test_the_restore_job_receives_the_file_name_and_keep_revision() -> None:
    sim, _ = await restoring(file="etcd.snapshot", keepRevision=True)
    parameters = json.loads(template(sim, "demo-restore")["containers"][0]["env"][0]["value"])["beginning"]
    assert (parameters["file"], parameters["keep_revision"]) == ("etcd.snapshot", True)


async def test_the_restore_job_receives_the_revision_options_and_the_known_revision() -> None:
    sim, _ = await restoring(bumpRevision=5, minRevision=7)
    for name, revision in (("demo", 2 * 10**15), ("other", 3 * 10**15)):
        sim.put(names.BACKUP_KIND, name, {"cluster": {"name": name}, "destination": DESTINATION})
        sim.objects[names.BACKUP_KIND, name]["status"] = {"revision": revision}
    sim.remove(("Job", "demo-restore"))
    await passes(sim)
    sent = json.loads(template(sim, "demo-restore")["containers"][0]["env"][0]["value"])
    assert (sent["beginning"]["bump_revision"], sent["beginning"]["min_revision"]) == (5, 7)
    assert sent["known_revision"] == 2 * 10**15


@pytest.mark.parametrize("storage_class", [None, "fast"])
async def test_scratch_space_is_a_limited_directory_or_a_volume(storage_class: str | None) -> None:
    sim, cluster = await restoring()
    cluster["spec"]["job"] = {"scratch": {"size": "2Gi", "storageClassName": storage_class}}
    sim.remove(("Job", "demo-restore"))
    await passes(sim)
    pod = template(sim, "demo-restore")
    assert {"name": "OARLOCK_SCRATCH_BYTES", "value": str(2 << 30)} in pod["containers"][0]["env"]
    if storage_class is None:
        assert pod["volumes"][0] == {"name": "tmp", "emptyDir": {"sizeLimit": "2Gi"}}
    else:
        claim = pod["volumes"][0]["ephemeral"]["volumeClaimTemplate"]["spec"]
        assert (claim["storageClassName"], claim["resources"]) == ("fast", {"requests": {"storage": "2Gi"}})


async def test_a_key_prefix_is_not_expanded_by_the_kubelet() -> None:
    prefix = r"a$$b/\$(HOME)"
    sim, _ = await restoring(keyPrefix=prefix)
    value = template(sim, "demo-restore")["containers"][0]["env"][0]["value"]
    assert "$" not in value
    assert json.loads(value)["beginning"]["key_prefix"] == prefix
    assert "deletionTimestamp" not in sim.objects["Job", "demo-restore"]["metadata"]


def order(action: Any, namespace: str = "prod", **more: Any) -> JobOrder:
    owner = BackupOwner(namespace=namespace, cluster="demo", backup="one")
    destination = Destination.model_validate(DESTINATION)
    return JobOrder(action=action, cluster="demo", destination=destination, owner=owner, namespace=namespace, **more)


@pytest.mark.parametrize("action", ["take", "delete", "restore"])
async def test_a_job_that_was_copied_to_another_namespace_does_nothing(action: str) -> None:
    members: Any = None
    outcome = await program.execute_order(
        order(action), {NAMESPACE_VARIABLE: "staging"}, members, program.ProgressServer()
    )
    assert outcome.reason == "Copied"


async def test_a_restored_job_does_not_back_up_a_new_cluster_and_a_copy_finds_the_backup(tmp_path: Path) -> None:
    members: Any = Members()
    destination, endpoints = Destination.model_validate(DESTINATION), [Endpoint("a", "token")]
    kept, sim = open_store(destination, "demo/20260101T000000Z-a", {}, str(tmp_path)), BackupSim()
    with pytest.raises(AttemptFailed) as failed:
        await take_backup(order("take", cluster_id="lost"), endpoints, members, kept, lambda: sim.now, lambda *_: None)
    assert (failed.value.reason, await kept.names()) == ("ClusterChanged", [])
    wanted = order("take", cluster_id="c", kubernetes="k")
    taken = await take_backup(wanted, endpoints, members, kept, lambda: sim.now, lambda *_: None)
    root = open_store(destination, "", {}, str(tmp_path))
    assert (await find_backup(order("find", "staging"), root)).not_found
    assert (await find_backup(order("find", "staging", any_namespace=True), root)).taken == taken
    assert taken.kubernetes == "k"


@pytest.mark.long
async def test_an_unexpected_exception_shows_on_a_cluster_that_waits_for_its_last_backup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sim = BackupSim()
    settled(sim)
    await live(sim, 3)
    sim.remove(CLUSTER)
    with monkeypatch.context() as patch:
        patch.setattr(final_backup, "plan_step", lambda *_: 1 / 0)
        await live(sim, 3)
    assert final_backup_status(sim)["reason"] == "JobStalled"
    assert "ZeroDivisionError" in final_backup_status(sim)["message"]
    await live(sim, 30)
    assert CLUSTER not in sim.objects
