"""Reads the Kubernetes objects that are needed to reconcile the backups of a namespace."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from datetime import datetime

import httpx
import structlog
from pydantic import ValidationError

from .. import names
from ..api.base import Manifest
from ..controller import observe
from ..k8s.client import Kube, KubeError
from ..resources.common import is_owned
from ..state.observed import Cluster
from ..state.tls_stage import stage_of_template
from . import final_backup, observed_state, restore_plan
from .job_protocol import ROOT_CA, JobProgress, identify_kubernetes
from .jobs import states as job_states
from .observed_state import DeletingCluster, Job, ObservedBackups

log = structlog.get_logger(__name__)

PROGRESS_SECONDS = 2.0
ProgressFetcher = Callable[[str], Awaitable[JobProgress | None]]


async def observe_backups(
    kube: Kube, namespace: str, fetch_progress: ProgressFetcher, now: datetime, *, with_jobs: bool
) -> ObservedBackups:
    """Reads the RaftBackups, RaftBackupSchedules and RaftClusters of a namespace. Raises KubeError.

    Jobs and Pods are read only if `with_jobs` is set, or if a backup, a deletion or a restore is in progress.
    """
    backups = _parse_valid_objects(
        await _list_if_served(kube, names.BACKUP_KIND, namespace), observed_state.parse_backup
    )
    schedules = _parse_valid_objects(
        await _list_if_served(kube, names.SCHEDULE_KIND, namespace), observed_state.parse_schedule
    )
    listed = await kube.list(names.API_VERSION, names.KIND, namespace)
    clusters = {cluster.name: cluster for cluster in _parse_valid_objects(listed, observe.parse_cluster)}
    view = ObservedBackups(
        tuple(backups),
        tuple(schedules),
        clusters=clusters,
        cluster_created={raw["metadata"]["name"]: observed_state.read_creation_time(raw) for raw in listed},
        kubernetes=await read_kubernetes_identity(kube, namespace) if backups else "",
    )
    ending = [cluster for cluster in clusters.values() if cluster.deleting and final_backup.has_finalizer(cluster)]
    busy = any(backup.succeeded is None or backup.deleting for backup in backups)
    if not (with_jobs or busy or ending or any(restore_plan.is_unfinished(cluster) for cluster in clusters.values())):
        return view
    raw_jobs = await kube.list("batch/v1", "Job", namespace, names.BACKUP_OF_LABEL)
    job_pods = await kube.list("v1", "Pod", namespace, names.BACKUP_OF_LABEL) if raw_jobs else []
    pods = await kube.list("v1", "Pod", namespace, names.CLUSTER_LABEL)
    jobs = {raw["metadata"]["name"]: await _observe_job(kube, raw, job_pods, fetch_progress, now) for raw in raw_jobs}
    members = {
        name: tuple(
            (pod["metadata"]["name"], stage_of_template(pod))
            for pod in sorted(pods, key=lambda pod: str(pod["metadata"]["name"]))
            if _read_labels(pod).get(names.CLUSTER_LABEL) == name
            and names.ordinal_of_pod(name, pod["metadata"]["name"]) is not None
        )
        for name in clusters
    }
    endings = {cluster.name: await _observe_deleting_cluster(kube, cluster, pods) for cluster in ending}
    return replace(view, jobs=jobs, members=members, deleting_clusters=endings)


async def read_kubernetes_identity(kube: Kube, namespace: str) -> str:
    """Returns a hash of the Kubernetes cluster's root CA, which serves as the identity of that Kubernetes cluster.

    The CA is used because reading it needs no permission outside the namespace.
    """
    config_map = await kube.get("v1", "ConfigMap", namespace, ROOT_CA)
    bundle = ((config_map or {}).get("data") or {}).get("ca.crt", "")
    return identify_kubernetes(bundle)


async def _observe_job(
    kube: Kube, raw: Manifest, pods: list[Manifest], fetch_progress: ProgressFetcher, now: datetime
) -> Job:
    job_pods = job_states.pods_of(raw, pods)
    progress: dict[str, JobProgress | None] = {}
    for pod in job_pods:
        if raw["metadata"]["name"].endswith("-take") and pod.get("status", {}).get("phase") == "Running":
            progress[pod["metadata"]["uid"]] = await fetch_progress(pod["status"].get("podIP", ""))
    events = []
    if uid := job_states.find_event_subject(raw, job_pods):
        events = await kube.list("v1", "Event", raw["metadata"]["namespace"], fields=f"involvedObject.uid={uid}")
    return job_states.parse_job(raw, job_pods, events, progress, now)


async def _observe_deleting_cluster(kube: Kube, cluster: Cluster, pods: Iterable[Manifest]) -> DeletingCluster:
    live = await kube.get("apps/v1", "StatefulSet", cluster.namespace, cluster.name)
    listed = await observe.list_claims(kube, cluster.namespace, cluster.name)
    run = any(
        _read_labels(pod).get(names.CLUSTER_LABEL) == cluster.name and "deletionTimestamp" not in pod["metadata"]
        for pod in pods
    )
    return DeletingCluster(
        orphaned="orphan" in cluster.finalizers or (live is not None and not is_owned(live, cluster)),
        pods=run or (live is not None and "deletionTimestamp" not in live["metadata"]),
        volumes=tuple(filter(None, (observe.parse_volume(cluster.name, item) for item in listed))),
    )


async def fetch_progress_over_http(client: httpx.AsyncClient, ip: str) -> JobProgress | None:
    """Returns the Job's progress, or None.

    A NetworkPolicy may block the request. The only effect is that the status shows no count of transferred bytes.
    """
    if not ip:
        return None
    host = f"[{ip}]" if ":" in ip else ip
    try:
        async with asyncio.timeout(PROGRESS_SECONDS):
            response = await client.get(f"http://{host}:{names.PROGRESS_PORT}/")
        return JobProgress.model_validate_json(response.content)
    except httpx.HTTPError, TimeoutError, ValidationError:
        return None


async def _list_if_served(kube: Kube, kind: str, namespace: str) -> list[Manifest]:
    """Lists the objects of a kind. The list is empty if the API server does not serve the kind."""
    try:
        return await kube.list(names.API_VERSION, kind, namespace)
    except KubeError as error:
        if error.status != 404:
            raise
        return []


def _parse_valid_objects[Parsed](listed: list[Manifest], read: Callable[[Manifest], Parsed]) -> list[Parsed]:
    objects = []
    for raw in listed:
        try:
            objects.append(read(raw))
        except ValidationError as error:
            log.warning("backup_not_understood", kind=raw["kind"], name=raw["metadata"]["name"], why=str(error))
    return objects


def _read_labels(manifest: Manifest) -> dict[str, str]:
    return manifest["metadata"].get("labels") or {}
