"""RaftBackups on a real API server: it takes the Jobs, the statuses and the finalizer that the operator writes."""

import asyncio
import random
from datetime import UTC, datetime, timedelta

from tests.apiserver.conftest import Port
from tests.apiserver.support import S3, SPEC, TAKEN, Passes, available, backup, cluster, ends, manifest, refused, until

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import BackupManifest, JobOutcome, JobProgress
from oarlock_operator.backups.reconcile import BackupReconciler
from oarlock_operator.manager import watches
from oarlock_operator.manager.loops import Loops
from oarlock_operator.metrics import Metrics


async def test_scheduled_backup_is_created_and_its_result_is_recorded(real: Port) -> None:
    now = datetime.now(UTC)

    async def ask(ip: str) -> JobProgress | None:
        return None

    passes = BackupReconciler(
        real.namespace,
        kube=real.kube,
        image="oarlock/operator:test",
        metrics=Metrics(),
        wall=lambda: now,
        fetch_progress=ask,
    )

    async def one() -> Manifest:
        (found,) = await real.kube.list(names.API_VERSION, names.BACKUP_KIND, real.namespace)
        return found

    await real.kube.apply(cluster(real))
    await available(real)
    labels = {names.CLUSTER_LABEL: "demo"}
    containers = [{"name": "oarlock", "image": "a:1"}]
    await real.kube.create(
        manifest(real, "v1", "Pod", "demo-0", metadata={"labels": labels}, spec={"containers": containers})
    )
    spec = {**SPEC, "schedule": "0 * * * *", "retention": {"keepLast": 1}}
    await real.kube.create(manifest(real, names.API_VERSION, names.SCHEDULE_KIND, "hourly", spec=spec))
    await passes.reconcile(woken=True)
    now += timedelta(hours=1)
    for _ in range(3):
        await passes.reconcile(woken=True)
    made = await one()
    name = made["metadata"]["name"]
    assert made["spec"]["destination"]["s3"].items() >= {**S3, "prefix": "", "region": "us-east-1"}.items()

    await ends(real, f"{name}-take", JobOutcome(location="s3://here", taken=BackupManifest.model_validate(TAKEN)))
    await passes.reconcile(woken=True)
    status = (await one())["status"]
    assert [(c["type"], c["status"], c["reason"]) for c in status["conditions"]] == [("Succeeded", "True", "Verified")]
    assert (status["location"], status["index"], status["sizeBytes"]) == ("s3://here", 2**40, 9)
    version = (await one())["metadata"]["resourceVersion"]
    for _ in range(2):
        await passes.reconcile(woken=True)
    assert (await one())["metadata"]["resourceVersion"] == version, "a quiet backup causes writes"


async def test_finalizer_keeps_a_backup_until_its_stored_data_is_deleted(real: Port) -> None:
    async def ask(ip: str) -> JobProgress | None:
        return None

    passes = BackupReconciler(
        real.namespace,
        kube=real.kube,
        image="oarlock/operator:test",
        metrics=Metrics(),
        wall=lambda: datetime.now(UTC),
        fetch_progress=ask,
    )
    made = await real.kube.create(backup(real, deletionPolicy="Delete"))
    for _ in range(2):
        await passes.reconcile(woken=True)
    await ends(real, "one-find", JobOutcome(not_found=True))
    await passes.reconcile(woken=True)
    await real.kube.delete(made, unchanged=False)
    await passes.reconcile(woken=True)
    await ends(real, "one-delete", JobOutcome(location="s3://here"))
    await passes.reconcile(woken=True)
    assert await real.kube.get(names.API_VERSION, names.BACKUP_KIND, real.namespace, "one") is None


async def test_required_final_backup_blocks_cluster_deletion_until_it_is_turned_off(real: Port) -> None:
    """Until nobody asks for it any more."""

    async def ask(ip: str) -> JobProgress | None:
        return None

    passes = BackupReconciler(
        real.namespace,
        kube=real.kube,
        image="a:1",
        metrics=Metrics(),
        wall=lambda: datetime.now(UTC),
        fetch_progress=ask,
    )
    asked = {"replicas": 1, "finalBackup": "Required"}
    await refused(real.kube.create(manifest(real, names.API_VERSION, names.KIND, spec=asked)), 422)
    asked["finalBackupDestination"] = {"s3": S3}
    await real.kube.create(manifest(real, names.API_VERSION, names.KIND, spec=asked))
    await passes.reconcile(woken=True)
    recorded_status = {"bootstrap": {"seed": "demo-0", "nodeID": "demo-0-a", "clusterID": "c"}}
    await real.kube.apply(manifest(real, names.API_VERSION, names.KIND, status=recorded_status), subresource="status")
    labels = {names.CLUSTER_LABEL: "demo"}
    spec = {"containers": [{"name": "oarlock", "image": "a:1"}]}
    await real.kube.create(manifest(real, "v1", "Pod", "demo-0", metadata={"labels": labels}, spec=spec))

    async def one() -> Manifest | None:
        return await real.kube.get(names.API_VERSION, names.KIND, real.namespace, "demo")

    made = await one()
    assert made is not None
    assert made["metadata"]["finalizers"] == [names.FINAL_FINALIZER]
    await real.kube.delete(made, unchanged=False)
    await passes.reconcile(woken=True)
    (last,) = await real.kube.list(names.API_VERSION, names.BACKUP_KIND, real.namespace)
    assert last["metadata"]["labels"][names.FINAL_LABEL] == made["metadata"]["uid"]
    meta = {"finalizers": [names.FINAL_FINALIZER]}  # it stood in what `kubectl get -o yaml` had said
    changed = manifest(real, names.API_VERSION, names.KIND, metadata=meta, spec={"finalBackup": "None"})
    await real.kube.apply(changed, manager="person")
    for _ in range(3):
        await passes.reconcile(woken=True)
    assert await one() is None


async def test_schema_rejects_invalid_resources(real: Port) -> None:
    await refused(real.kube.create(backup(real, destination={})), 422)
    claim = {"persistentVolumeClaim": {"claimName": "a"}}
    await refused(real.kube.create(backup(real, destination={**claim, "s3": S3})), 422)
    await refused(real.kube.create(backup(real, destination={"s3": {**S3, "prefix": "../x"}})), 422)
    made = await real.kube.create(backup(real))
    made["spec"]["backoffLimit"] = 1
    await refused(real.kube.replace(made), 422)


async def test_a_backup_wakes_the_loop_of_its_namespace(real: Port) -> None:
    found: dict[str, Passes] = {}
    clusters, backups = (
        Loops(lambda of, _, __: found.setdefault(of, Passes()), monotonic=lambda: 0.0, rng=random.Random())
        for _ in range(2)
    )
    watching = asyncio.create_task(watches.run_watches(clusters, clusters.stop, real.namespace, backups=backups))
    try:
        await real.kube.create(backup(real))
        await until(lambda: real.namespace in found and found[real.namespace].woken == 1)
        await real.kube.create(backup(real, "two"))
        await until(lambda: found[real.namespace].woken == 2)
    finally:
        watching.cancel()
        await asyncio.wait({watching}, timeout=30)
        await backups.stop()
