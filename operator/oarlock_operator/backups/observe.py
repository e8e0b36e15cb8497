"""Reads the Kubernetes objects that are needed to reconcile the backups of a namespace."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from datetime import datetime
from typing import TypeVar

import httpx
import structlog
from pydantic import ValidationError

from .. import names
from ..api.base import Manifest
from ..controller import observe
from ..k8s.client import Kube, KubeError
from ..resources.common import owned
from ..state.observed import Cluster
from ..state.tls_stage import of_template
from . import final_backup, job_states, observed_state, restore_plan
from .job_protocol import JobProgress
from .observed_state import DeletingCluster, Job, ObservedBackups

log = structlog.get_logger(__name__)

PROGRESS_SECONDS = 2.0
ROOT_CA = "kube-root-ca.crt"  # Kubernetes keeps this ConfigMap in every namespace.
Ask = Callable[[str], Awaitable[JobProgress | None]]
_Read = TypeVar("_Read")


async def observe_backups(kube: Kube, namespace: str, ask: Ask, now: datetime, *, with_jobs: bool) -> ObservedBackups:
    """Reads the RaftBackups, RaftBackupSchedules and RaftClusters of a namespace. Raises KubeError.

    Jobs and Pods are read only if `with_jobs` is set, or if a backup, a deletion or a restore is in progress.
    """
    backups = _understood(await _listed(kube, names.BACKUP_KIND, namespace), observed_state.backup)
    schedules = _understood(await _listed(kube, names.SCHEDULE_KIND, namespace), observed_state.schedule)
    listed = await kube.list(names.API_VERSION, names.KIND, namespace)
    clusters = {one.name: one for one in _understood(listed, observe.cluster)}
    seen = ObservedBackups(
        tuple(backups),
        tuple(schedules),
        clusters=clusters,
        cluster_created={raw["metadata"]["name"]: observed_state.created(raw) for raw in listed},
        kubernetes=await _identity(kube, namespace) if backups else "",
    )
    ending = [one for one in clusters.values() if one.deleting and final_backup.held(one)]
    busy = any(one.succeeded is None or one.deleting for one in backups)
    if not (with_jobs or busy or ending or any(restore_plan.unsettled(one) for one in clusters.values())):
        return seen
    raw_jobs = await kube.list("batch/v1", "Job", namespace)
    pods = await kube.list("v1", "Pod", namespace)
    jobs = {raw["metadata"]["name"]: await _job(kube, raw, pods, ask, now) for raw in raw_jobs}
    members = {
        name: tuple(
            (pod["metadata"]["name"], of_template(pod))
            for pod in sorted(pods, key=lambda one: str(one["metadata"]["name"]))
            if _labels(pod).get(names.CLUSTER_LABEL) == name
            and names.ordinal_of_pod(name, pod["metadata"]["name"]) is not None
        )
        for name in clusters
    }
    endings = {one.name: await _ending(kube, one, pods) for one in ending}
    return replace(seen, jobs=jobs, members=members, endings=endings)


async def _identity(kube: Kube, namespace: str) -> str:
    """Returns a hash of the Kubernetes cluster's root CA, which serves as the identity of that Kubernetes cluster.

    The CA is used because reading it needs no permission outside the namespace.
    """
    found = await kube.get("v1", "ConfigMap", namespace, ROOT_CA)
    bundle = ((found or {}).get("data") or {}).get("ca.crt", "")
    return hashlib.sha256(bundle.encode()).hexdigest()[:16] if bundle else ""


async def _job(kube: Kube, raw: Manifest, pods: list[Manifest], ask: Ask, now: datetime) -> Job:
    if names.BACKUP_OF_LABEL not in _labels(raw):  # This Job belongs to an application, so only its name matters.
        return Job(manifest=raw, owner="")
    mine = job_states.pods_of(raw, pods)
    progress: dict[str, JobProgress | None] = {}
    for pod in mine:
        if raw["metadata"]["name"].endswith("-take") and pod.get("status", {}).get("phase") == "Running":
            progress[pod["metadata"]["uid"]] = await ask(pod["status"].get("podIP", ""))
    events = []
    if uid := job_states.explained_by(raw, mine):
        events = await kube.list("v1", "Event", raw["metadata"]["namespace"], fields=f"involvedObject.uid={uid}")
    return job_states.job(raw, mine, events, progress, now)


async def _ending(kube: Kube, cluster: Cluster, pods: Iterable[Manifest]) -> DeletingCluster:
    live = await kube.get("apps/v1", "StatefulSet", cluster.namespace, cluster.name)
    listed = await kube.list("v1", "PersistentVolumeClaim", cluster.namespace)
    run = any(
        _labels(pod).get(names.CLUSTER_LABEL) == cluster.name and "deletionTimestamp" not in pod["metadata"]
        for pod in pods
    )
    return DeletingCluster(
        orphaned="orphan" in cluster.finalizers or (live is not None and not owned(live, cluster)),
        pods=run or (live is not None and "deletionTimestamp" not in live["metadata"]),
        volumes=tuple(filter(None, (observe.volume(cluster.name, one) for one in listed))),
    )


async def ask_over_http(client: httpx.AsyncClient, ip: str) -> JobProgress | None:
    """Returns the Job's progress, or None.

    A NetworkPolicy may block the request. The only effect is that the status shows no count of transferred bytes.
    """
    if not ip:
        return None
    host = f"[{ip}]" if ":" in ip else ip
    try:
        async with asyncio.timeout(PROGRESS_SECONDS):
            answer = await client.get(f"http://{host}:{names.PROGRESS_PORT}/")
        return JobProgress.model_validate_json(answer.content)
    except (httpx.HTTPError, TimeoutError, ValidationError):
        return None


async def _listed(kube: Kube, kind: str, namespace: str) -> list[Manifest]:
    """Lists the objects of a kind. The list is empty if the API server does not serve the kind."""
    try:
        return await kube.list(names.API_VERSION, kind, namespace)
    except KubeError as error:
        if error.status != 404:
            raise
        return []


def _understood(listed: list[Manifest], read: Callable[[Manifest], _Read]) -> list[_Read]:
    found = []
    for raw in listed:
        try:
            found.append(read(raw))
        except ValidationError as error:
            log.warning("backup_not_understood", kind=raw["kind"], name=raw["metadata"]["name"], why=str(error))
    return found


def _labels(manifest: Manifest) -> dict[str, str]:
    return manifest["metadata"].get("labels") or {}
