"""With `finalBackup: Required`, Kubernetes' real garbage collector deletes the volumes only after a backup."""

import asyncio
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta

import pytest
from tests.apiserver.conftest import NUMBERS, Port
from tests.apiserver.process_support import install
from tests.apiserver.server import ApiServer
from tests.apiserver.support import S3, TAKEN, available, ends, live, manifest

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import BackupManifest, JobOutcome
from oarlock_operator.backups.reconcile import BackupReconciler
from oarlock_operator.controller.observe import parse_cluster, parse_volume
from oarlock_operator.k8s.client import KubeClient
from oarlock_operator.metrics import Metrics
from oarlock_operator.resources.pvc import build_metadata_patch

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def collecting(own: ApiServer) -> ApiServer:
    asyncio.run(install(own))  # The garbage collector looks for new resources only every 30 seconds.
    controllers = ("--controllers=garbagecollector,pvc-protection", "--leader-elect=false", "--secure-port=0")
    own.run("kube-controller-manager", f"--kubeconfig={own.kubeconfig}", *controllers)
    return own


@pytest.fixture
async def real(collecting: ApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Port]:
    monkeypatch.setenv("KUBECONFIG", str(collecting.kubeconfig))
    namespace = f"test-{next(NUMBERS)}"
    collecting.make("/api/v1/namespaces", {"metadata": {"name": namespace}})
    client = await KubeClient.connect()
    yield Port(client, namespace)
    await client.close()


async def create_cluster(real: Port, policy: str) -> tuple[Manifest, Manifest, Manifest]:
    """Returns a RaftCluster with `whenDeleted: Delete` that got `policy` later, its Pod and its PVC."""
    spec = {"storage": {"retention": {"whenDeleted": "Delete"}}, "finalBackupDestination": {"s3": S3}}
    cluster = await real.kube.apply(manifest(real, names.API_VERSION, names.KIND, spec=spec))
    await available(real)
    uid = cluster["metadata"]["uid"]
    meta = {"labels": {names.CLUSTER_LABEL: "demo"}, "ownerReferences": [names.owner("demo", uid)]}
    pod_spec = {"containers": [{"name": "oarlock", "image": "a:1"}]}
    pod = await real.kube.create(manifest(real, "v1", "Pod", "demo-0", metadata=meta, spec=pod_spec))
    claim_spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    labels = {"labels": {names.CLUSTER_UID_LABEL: uid}}
    claim = manifest(real, "v1", "PersistentVolumeClaim", "data-demo-0", metadata=labels, spec=claim_spec)
    claim = await real.kube.create(claim)
    for current in ("None", policy):
        cluster = await real.kube.apply(
            manifest(real, names.API_VERSION, names.KIND, spec={**spec, "finalBackup": current})
        )
        volume = parse_volume("demo", claim)
        assert volume is not None
        if patch := build_metadata_patch(parse_cluster(cluster), volume, "demo-0-a"):
            claim = await real.kube.apply(patch)
    return cluster, pod, claim


@pytest.mark.parametrize(
    ("policy", "is_foreground", "is_kept"),
    [("None", True, False), ("Required", True, True), ("Required", False, False)],
)
async def test_deletion_takes_the_final_backup_or_keeps_the_volumes(
    real: Port, policy: str, is_foreground: bool, is_kept: bool
) -> None:
    async def ask(ip: str) -> None:
        return None

    now = datetime.now(UTC)
    operator = BackupReconciler(
        real.namespace, kube=real.kube, image="a:1", metrics=Metrics(), wall=lambda: now, fetch_progress=ask
    )
    cluster, pod, claim = await create_cluster(real, policy)
    await operator.reconcile(woken=True)
    await real.kube.delete(cluster, unchanged=False, wait=is_foreground)
    is_backed_up = False
    async with asyncio.timeout(120):
        while await live(real, cluster) or await live(real, pod) or (not is_kept and await live(real, claim)):
            now += timedelta(seconds=3)
            await operator.reconcile(woken=True)
            jobs = await real.kube.list("batch/v1", "Job", real.namespace)
            if jobs and not is_foreground and not is_backed_up:
                assert await live(real, claim)
                outcome = JobOutcome(location="s3://here", taken=BackupManifest.model_validate(TAKEN))
                await ends(real, jobs[0]["metadata"]["name"], outcome)
                is_backed_up = True
            await asyncio.sleep(0.1)
    assert is_backed_up == (not is_foreground)
    if is_kept:
        kept = await live(real, claim)
        assert kept is not None
        assert not {"deletionTimestamp", "ownerReferences"} & kept["metadata"].keys()
        assert "NoFinalBackup" in [event["reason"] for event in await real.kube.list("v1", "Event", real.namespace)]
