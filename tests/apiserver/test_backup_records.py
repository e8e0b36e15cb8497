"""Re-created RaftBackups and their Jobs on a real API server: field ownership, admission and the longest names."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import S3, SPEC, TAKEN, available, backup, cluster, ends, manifest, refused

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import BackupManifest, JobOutcome
from oarlock_operator.backups.jobs.pod import RESOURCES
from oarlock_operator.backups.observed_state import VELERO_LABEL, BackupRecord
from oarlock_operator.backups.reconcile import BackupReconciler
from oarlock_operator.metrics import Metrics

pytestmark = pytest.mark.long


DIRECTORY = "demo/20260101T000000Z-1a2b3c4d"


class Operator:
    def __init__(self, real: Port):
        async def ask(ip: str) -> None:
            return None

        self.now = datetime.now(UTC)
        self._passes = BackupReconciler(
            real.namespace, kube=real.kube, image="a:1", metrics=Metrics(), wall=lambda: self.now, fetch_progress=ask
        )

    async def run(self, passes: int = 3) -> None:
        for _ in range(passes):
            self.now += timedelta(seconds=3)
            await self._passes.reconcile(woken=True)


async def restored(real: Port, server: ApiServer, *finalizers: str) -> Manifest:
    """Creates a RaftBackup as a backup tool does, which then owns the finalizers and the annotation."""
    made = backup(real, deletionPolicy="Delete")
    record = BackupRecord(directory=DIRECTORY, name="one", namespace=real.namespace, kubernetes="", taken_by="old")
    made["metadata"] |= {"annotations": {names.RECORD_ANNOTATION: record.model_dump_json()}}
    made["metadata"] |= {"finalizers": [names.STORED_FINALIZER, *finalizers], "labels": {VELERO_LABEL: "restore-1"}}
    server.make(f"/apis/{names.API_VERSION}/namespaces/{real.namespace}/{names.BACKUP_PLURAL}", made)
    return await read(real, names.BACKUP_KIND, "one")


async def read(real: Port, kind: str, name: str) -> Manifest:
    found = await real.kube.get("batch/v1" if kind == "Job" else names.API_VERSION, kind, real.namespace, name)
    assert found is not None, f"there is no {kind} {name}"
    return found


@pytest.mark.parametrize("namespace_ends", [False, True])
async def test_operators_finalizer_is_removed_even_if_another_field_manager_owns_it(
    real: Port, server: ApiServer, namespace_ends: bool
) -> None:
    made, operator = await restored(real, server, "example.com/other"), Operator(real)
    if namespace_ends:
        server.http.delete(f"/api/v1/namespaces/{real.namespace}").raise_for_status()
    await real.kube.delete(made, unchanged=False)
    await operator.run()
    if not namespace_ends:
        await ends(real, "one-delete", JobOutcome(location="s3://here"))
    await operator.run()
    assert (await read(real, names.BACKUP_KIND, "one"))["metadata"]["finalizers"] == ["example.com/other"]


async def test_recreated_backup_reports_its_result_and_appears_in_the_cluster_status(
    real: Port, server: ApiServer
) -> None:
    await real.kube.apply(cluster(real))
    await available(real)
    made, operator = await restored(real, server), Operator(real)
    await operator.run()
    taken = BackupManifest.model_validate({**TAKEN, "taken_at": "2026-01-01T00:00:05Z"})
    await ends(real, "one-find", JobOutcome(location=f"s3://backups/{DIRECTORY}", directory=DIRECTORY, taken=taken))
    await operator.run()
    found = await read(real, names.BACKUP_KIND, "one")
    assert (found["status"]["sizeBytes"], found["status"]["startTime"]) == (9, taken.taken_at)
    owner = await read(real, names.KIND, "demo")
    assert owner["status"]["lastBackup"]["name"] == "one"
    await operator.run()
    assert (await read(real, names.BACKUP_KIND, "one"), await read(real, names.KIND, "demo")) == (found, owner)
    await real.kube.delete(made, unchanged=False)
    await operator.run()
    assert (await read(real, names.KIND, "demo"))["status"].keys() == {"bootstrap", "conditions", "observedGeneration"}


@pytest.mark.parametrize(("most", "resources"), [("384Mi", RESOURCES), ("256Mi", {})])
async def test_the_default_resources_fit_a_limit_range(
    real: Port, server: ApiServer, most: str, resources: Manifest
) -> None:
    limits = {"limits": [{"type": "Container", "max": {"memory": most, "cpu": "1"}}]}
    server.make(f"/api/v1/namespaces/{real.namespace}/limitranges", {"metadata": {"name": "small"}, "spec": limits})
    await real.kube.create(backup(real))
    await Operator(real).run()
    job = await read(real, "Job", "one-find")
    assert job["spec"]["template"]["spec"]["containers"][0]["resources"] == resources


async def test_event_of_a_rejected_pod_is_shown_by_kubectl_get(real: Port, server: ApiServer) -> None:
    await real.kube.create(backup(real))
    operator = Operator(real)
    await operator.run()
    meta = (await read(real, "Job", "one-find"))["metadata"]
    job = {"kind": "Job", **{key: meta[key] for key in ("name", "namespace", "uid")}}
    message = 'Error creating: pods "one-find-x" is forbidden: exceeded quota: small'
    await real.kube.create(manifest(real, "v1", "Event", involvedObject=job, reason="FailedCreate", message=message))
    await operator.run()
    table = server.http.get(
        f"/apis/{names.API_VERSION}/namespaces/{real.namespace}/{names.BACKUP_PLURAL}",
        headers={"Accept": "application/json;as=Table;g=meta.k8s.io;v=v1"},
    ).json()
    row = {
        column["name"]: cell for column, cell in zip(table["columnDefinitions"], table["rows"][0]["cells"], strict=True)
    }
    assert row["Reason"] == "PodWaiting"
    assert "exceeded quota: small" in row["Problem"]


async def test_only_the_job_settings_of_a_backup_can_change(real: Port) -> None:
    made = await real.kube.create(backup(real))
    made["spec"]["job"] = {"resources": {"limits": {"cpu": 1}}, "securityContext": {}}
    made = await real.kube.replace(made)
    changes: list[Manifest] = [{"serviceAccountName": "a"}, {"destination": {"s3": {**S3, "prefix": "a"}}}]
    for change in changes:
        await refused(real.kube.replace({**made, "spec": made["spec"] | change}), 422)


async def test_the_longest_names_give_jobs_that_are_accepted(real: Port) -> None:
    name, restoring, operator = "c" * 40, "r" * 40, Operator(real)
    spec: dict[str, Any] = {**SPEC, "cluster": {"name": name}}
    clusters = {
        name: {"finalBackup": "Required", "finalBackupDestination": {"s3": S3}},
        restoring: {"bootstrap": {"restore": {"s3": S3}}},
    }
    for one, asked in clusters.items():
        await real.kube.create(manifest(real, names.API_VERSION, names.KIND, one, spec=asked))
        await available(real, one, cluster_id="c" if one == name else "")
        pod = {"containers": [{"name": "oarlock", "image": "a:1"}]}
        labels = {"labels": {names.CLUSTER_LABEL: one}}
        await real.kube.create(manifest(real, "v1", "Pod", f"{one}-0", metadata=labels, spec=pod))
    daily = {**spec, "schedule": "@daily"}
    await real.kube.create(manifest(real, names.API_VERSION, names.SCHEDULE_KIND, "s" * 40, spec=daily))
    longest = await real.kube.create(backup(real, "b" * 52, **spec, deletionPolicy="Delete"))
    operator.now += timedelta(days=1)
    await operator.run()
    await ends(real, f"{'b' * 52}-find", JobOutcome(not_found=True))
    await operator.run(1)
    await real.kube.delete(longest, unchanged=False)
    await real.kube.delete(await read(real, names.KIND, name), unchanged=False)
    await operator.run(4)
    jobs = [one["metadata"]["name"] for one in await real.kube.list("batch/v1", "Job", real.namespace)]
    kinds = {(one[0], one.rpartition("-")[2]) for one in jobs}
    assert kinds == {("b", "find"), ("b", "delete"), ("c", "take"), ("s", "take"), ("r", "restore")}
