"""Reconciles the backups of one namespace: reads each object, takes its next step, and writes its status.

Invariants:
* A failure of one object does not block any other object.
* Every write goes through `Retries`, so no write is repeated without backoff.
* A restart of the operator loses only that backoff state.
* If this version of the operator cannot parse an object, the object is left unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from typing import Any

import structlog
from pydantic import BaseModel

from .. import names
from ..api.base import Manifest
from ..api.status import FinalBackupStatus, RestoreStatus
from ..backoff import Backoff
from ..controller import events
from ..k8s.client import Kube, KubeError
from ..metrics import Metrics
from ..resources.common import covers
from ..state.observed import Cluster
from ..status.cluster_status import StatusChange
from . import final_backup, observed_state, plan, restore_plan
from . import status as statuses
from .job_admission import REJECTED, admitted
from .observe import Ask, observe_backups
from .observed_state import Backup, ObservedBackups, Schedule
from .plan import Annotate, Create, EndJob, EndPod, Expire, Hold, Release
from .retries import Retries

log = structlog.get_logger(__name__)

IDLE_SECONDS, WAITING_SECONDS, BUSY_SECONDS, AT_ONCE_SECONDS = 30.0, 15.0, 3.0, 0.5

# The values of the log field `step`. They are released, so they stay the same if a class is renamed.
STEP_LABELS: dict[type, str] = {
    plan.Create: "Create",
    plan.EndJob: "EndJob",
    plan.EndPod: "EndPod",
    plan.Annotate: "Annotate",
    plan.Hold: "Hold",
    plan.Release: "Release",
    plan.Expire: "Expire",
    final_backup.HoldCluster: "HoldCluster",
    final_backup.OwnClaim: "OwnClaim",
    final_backup.LetGo: "LetGo",
    final_backup.Drop: "Drop",
}


class BackupReconciler:
    """Reconciles the backups of one namespace.

    `ask` takes the IP address of a Job's Pod and returns the Job's progress, or None if the request fails.
    """

    def __init__(
        self, namespace: str, *, kube: Kube, image: str, metrics: Metrics, wall: Callable[[], datetime], ask: Ask
    ):
        self._namespace, self._kube, self._image, self._metrics = namespace, kube, image, metrics
        self._wall, self._ask = wall, ask
        self._retries, self._polls = Retries(), Backoff()
        self._jobs_active = True  # A Job may outlive the work that it was created for.
        self._crashes: dict[str, str] = {}  # unexpected exceptions in this reconcile, by object UID
        self._writes = 0  # the number of steps that were carried out
        self._pending = False  # whether a write in this reconcile has failed or is waiting for its retry

    async def one_pass(self, *, woken: bool) -> float | None:
        """Reconciles once, and returns the seconds until the next reconcile. Raises KubeError.

        This method never returns None, because None would stop the reconcile loop. The loop must keep running, because
        a new backup can appear at any time.
        """
        seen = await observe_backups(self._kube, self._namespace, self._ask, self._wall(), with_jobs=self._jobs_active)
        now, writes, self._pending = self._wall(), self._writes, False
        self._jobs_active = any(one.active for one in seen.jobs.values())
        self._retries.forget_old(now)
        self._crashes.clear()
        seen, told = await self._backups(replace(seen, rejections=self._retries.rejections()), now)
        for cluster in seen.clusters.values():
            with self._isolated(cluster.uid):
                await self._cluster(seen, cluster, now)
        for schedule in seen.schedules:
            await self._schedule(seen, schedule, now, told=told)
        for step in plan.leftovers(seen, now) if told else ():
            await self._do(step)
        self._measure(seen)
        return AT_ONCE_SECONDS if self._writes != writes else self._pause(seen, now)

    async def close(self) -> None:
        """Does nothing, because the reconciler holds no resources."""

    async def _backups(self, seen: ObservedBackups, now: datetime) -> tuple[ObservedBackups, bool]:
        """Reconciles each RaftBackup, and returns two results.

        The first result is the observed state with the RaftBackups' new statuses. The second result is True if the
        status of every finished RaftBackup has been written to the API server.
        """
        known = {one.uid: one for one in seen.backups}
        for one in seen.backups:
            with self._isolated(one.uid):
                known[one.uid] = replace(one, status=statuses.backup_status(seen, one, now))
        after = replace(seen, backups=tuple(known.values()))  # A backup that just succeeded must not count as running.
        queue, steps, told = plan.queue(after), {}, True
        for before in seen.backups:
            backup = known[before.uid]
            with self._isolated(backup.uid):
                steps[backup.uid] = plan.plan_backup(after, backup, self._image, queued=backup.uid in queue)
            status = backup.status
            if backup.uid in self._crashes:
                status = statuses.backup_crashed(before, self._crashes[backup.uid], now)
                steps.pop(backup.uid, None)
                told &= backup.succeeded == before.succeeded
            if status != before.status:
                stored = await self._tell(statuses.manifest(backup, names.BACKUP_KIND, status))
                told &= stored or backup.succeeded == before.succeeded
        for uid, step in steps.items():
            await self._do(step, Release(known[uid]) if known[uid].deleting else None)  # Release keeps the stored data.
        return after, told

    async def _schedule(self, seen: ObservedBackups, schedule: Schedule, now: datetime, *, told: bool) -> None:
        """Reconciles a schedule.

        `told` is True if the status of every finished RaftBackup has been written. While `told` is False, the schedule
        neither creates nor deletes backups. Without this check, the operator could delete an old backup before it has
        recorded that a newer backup succeeded.
        """
        said, steps = schedule.status, []
        with self._isolated(schedule.uid):
            said = statuses.schedule_status(seen, schedule, now)
            steps = [plan.plan_schedule(seen, schedule, now), plan.retention(seen, schedule, now)]
        if schedule.uid in self._crashes:
            said = statuses.schedule_crashed(schedule, self._crashes[schedule.uid], now)
        if said != schedule.status:
            await self._tell(statuses.manifest(schedule, names.SCHEDULE_KIND, said))
        for step in steps if told else ():
            await self._do(step)

    @contextmanager
    def _isolated(self, uid: str) -> Iterator[None]:
        """Catches an unexpected exception, so that it does not affect other objects.

        The error is saved for the status of the object with the UID `uid`.
        """
        try:
            yield
        except Exception as error:
            log.exception("reconcile_crashed", uid=uid)
            self._crashes[uid] = f"The operator hit an unexpected {type(error).__name__}. Its log has the traceback."
            self._pending = True

    async def _cluster(self, seen: ObservedBackups, cluster: Cluster, now: datetime) -> None:
        restore_step = final_step = None
        stands, newest, last = None, cluster.status.last_backup, None
        with self._isolated(cluster.uid):
            stands, newest = restore_plan.status(seen, cluster), statuses.last_backup(seen, cluster)
            last = final_backup.status(seen, cluster)
            restore_step, final_step = (
                restore_plan.step(seen, cluster, self._image),
                final_backup.step(seen, cluster, now),
            )
        if why := self._crashes.get(cluster.uid):
            stands = RestoreStatus(reason="JobStalled", message=why) if restore_plan.unsettled(cluster) else None
            last = FinalBackupStatus(reason="JobStalled", message=why) if cluster.deleting else None
        if stands is not None and stands != cluster.status.restore:
            await self._tell(_status_field(cluster, "restore", stands), names.BACKUP_MANAGER)
        await self._do(restore_step)
        if newest != cluster.status.last_backup:
            await self._tell(_status_field(cluster, "lastBackup", newest), names.LAST_BACKUP_MANAGER)
        if last is not None and last != cluster.status.final_backup:
            await self._tell(_status_field(cluster, "finalBackup", last), names.FINAL_MANAGER)
        await self._do(final_step, final_backup.LetGo(cluster))

    def _pause(self, seen: ObservedBackups, now: datetime) -> float:
        """Returns the polling interval. It is shorter while a Job runs, because the operator does not watch Jobs."""
        due = [observed_state.moment(one.status.next_schedule_time) for one in seen.schedules]
        soon = min(((one - now).total_seconds() for one in due if one is not None and one > now), default=IDLE_SECONDS)
        waits = bool(seen.endings) or any(restore_plan.unsettled(one) for one in seen.clusters.values())
        pause = IDLE_SECONDS
        if any(one.active and not (one.ended or one.refused or one.slow) for one in seen.jobs.values()):
            pause = BUSY_SECONDS
        elif waits or self._pending or any(one.succeeded is None or one.deleting for one in seen.backups):
            pause = self._polls.after(self._writes, BUSY_SECONDS, WAITING_SECONDS)
        return min(pause, max(AT_ONCE_SECONDS, soon))

    async def _do(self, step: final_backup.FinalStep | None, otherwise: final_backup.FinalStep | None = None) -> None:
        """Carries out a step.

        If the step is rejected because the namespace is being deleted, the step `otherwise` is carried out instead.
        """
        if step is None:
            return
        what, kind = _name(step), STEP_LABELS[type(step)]
        key = (kind, what, _version(step))
        if not self._retries.begin(key, what, self._wall()):
            self._pending = True
            return
        if isinstance(step, final_backup.LetGo) and step.warning:  # Post the Event while the RaftCluster still exists.
            told = StatusChange("NoFinalBackup", step.warning, type="Warning")
            await events.post(self._kube, step.cluster, [told], self._wall())
        try:
            await act(step, self._kube)
        except KubeError as error:
            if otherwise is not None and error.status == 403 and "being terminated" in error.why:
                await self._do(otherwise)
                return
            if error.status in REJECTED or "webhook" in error.why:
                self._retries.rejected(key, error.why)
            log.warning("backup_step_failed", step=kind, namespace=self._namespace, why=str(error))
            self._pending = True
        else:
            log.info("backup_step_done", step=kind, namespace=self._namespace, what=what)
            self._writes += 1

    async def _tell(self, manifest: Manifest, manager: str = names.STATUS_MANAGER) -> bool:
        """Writes a status. Returns False if the write failed, or was skipped because it is still in backoff."""
        key = (manager, manifest["metadata"]["uid"])
        if not self._retries.begin(key, "", self._wall()):
            self._pending = True
            return False
        try:
            stored = await self._kube.apply(manifest, manager=manager, subresource="status")
        except KubeError as error:
            if error.status not in (404, 409):  # These mean that the object was deleted or re-created.
                log.warning("backup_not_told", namespace=self._namespace, why=str(error))
            self._pending = True
            return False
        if _holds(stored.get("status", {}), manifest["status"]):  # An older CRD drops the fields that it lacks.
            self._retries.succeeded(key)
        return True

    def _measure(self, seen: ObservedBackups) -> None:
        found = {}
        for one in (one for one in seen.schedules if one.uid not in self._crashes):
            last, due = statuses.last_success(seen, one), statuses.overdue_from(seen, one)
            found[one.spec.cluster.name, one.name] = (
                last.timestamp() if last is not None else None,
                due.timestamp() if due is not None else None,
            )
        self._metrics.set_backup_times(self._namespace, found)


async def act(step: final_backup.FinalStep, kube: Kube) -> None:
    """Carries out a step through the Kubernetes API. Raises KubeError."""
    match step:
        case Create(manifest=manifest):
            try:
                await kube.create(await admitted(kube, manifest) if manifest["kind"] == "Job" else manifest)
            except KubeError as error:
                if error.status != 409:
                    raise
        case EndJob(job=job):
            await kube.delete(job.manifest, unchanged=False, wait=True)
        case EndPod(manifest=manifest):
            await kube.delete(manifest, unchanged=False)
        case Annotate(backup=backup, annotations=annotations):
            await kube.merge(_meta(backup, annotations=dict(annotations)))
        case Hold(backup=backup):
            await kube.apply(_held(backup, expired=backup.expired), manager=names.BACKUP_MANAGER)
        case Expire(backup=backup):
            held = await kube.apply(_held(backup, expired=True), manager=names.BACKUP_MANAGER)
            await kube.delete(held, unchanged=False)
        case Release(backup=backup):
            await _release(kube, _meta(backup), names.STORED_FINALIZER, names.BACKUP_MANAGER)
        case final_backup.Drop(backup=backup):
            await kube.delete(_meta(backup), unchanged=False)
        case final_backup.HoldCluster(cluster=cluster):
            held = _of_cluster(cluster)
            held["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
            await kube.apply(held, manager=names.FINAL_MANAGER)
        case final_backup.LetGo(cluster=cluster):
            await _release(kube, _of_cluster(cluster), names.FINAL_FINALIZER, names.FINAL_MANAGER)
        case final_backup.OwnClaim(manifest=manifest, manager=manager):
            await kube.apply(manifest, manager=manager)


async def _release(kube: Kube, bare: Manifest, finalizer: str, manager: str) -> None:
    """Removes a finalizer.

    Server-side apply alone cannot remove a finalizer that another field manager owns. For example, a backup tool owns
    the finalizers of every object that it has restored. If the finalizer is still there after the apply, the function
    therefore removes it with a merge patch.
    """
    left = (await kube.apply(bare, manager=manager))["metadata"]
    if finalizer in (left.get("finalizers") or ()):
        others = [one for one in left["finalizers"] if one != finalizer]
        meta = bare["metadata"] | {"finalizers": others, "resourceVersion": left["resourceVersion"]}
        await kube.merge(bare | {"metadata": meta})


def _holds(stored: Manifest, written: Manifest) -> bool:
    """Returns True if the status `stored` on the API server contains everything in the status `written`.

    Conditions are not compared, because the API server may reorder them.
    """
    return covers(stored, {key: value for key, value in written.items() if key != "conditions"})


def _status_field(cluster: Cluster, field: str, value: BaseModel | None) -> Manifest:
    return _of_cluster(cluster, status={field: value.model_dump(mode="json", by_alias=True)} if value else {})


def _of_cluster(cluster: Cluster, **body: Any) -> Manifest:
    meta = {"name": cluster.name, "namespace": cluster.namespace, "uid": cluster.uid}
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, **body}


def _meta(backup: Backup, **more: Any) -> Manifest:
    meta = {"name": backup.name, "namespace": backup.namespace, "uid": backup.uid, **more}
    return {"apiVersion": names.API_VERSION, "kind": names.BACKUP_KIND, "metadata": meta}


def _held(backup: Backup, *, expired: bool) -> Manifest:
    marks = {"annotations": {names.EXPIRED_ANNOTATION: "true"}} if expired else {}
    return _meta(backup, finalizers=[names.STORED_FINALIZER], **marks)


def _name(step: final_backup.FinalStep) -> str:
    if isinstance(step, Create | EndJob | EndPod | final_backup.OwnClaim):
        manifest = step.job.manifest if isinstance(step, EndJob) else step.manifest
        return f"{manifest['kind']}/{manifest['metadata']['name']}"
    if isinstance(step, final_backup.HoldCluster | final_backup.LetGo):
        return f"{names.KIND}/{step.cluster.name}"
    return f"{names.BACKUP_KIND}/{step.backup.name}"


def _version(step: final_backup.FinalStep) -> Hashable:
    """Returns a value that distinguishes a new write from a retry of an earlier write.

    The value changes if a user corrects the spec that led to the step, or re-creates the object that the step writes.
    `Retries` keeps a separate backoff for each value. When the value changes, the step therefore runs immediately.
    """
    if isinstance(step, Create | final_backup.OwnClaim):
        return hash(json.dumps(step.manifest, sort_keys=True))
    if isinstance(step, EndJob | EndPod):
        return str((step.job.manifest if isinstance(step, EndJob) else step.manifest)["metadata"]["uid"])
    if isinstance(step, final_backup.HoldCluster | final_backup.LetGo):
        return step.cluster.uid, step.cluster.generation
    return step.backup.uid, tuple(step.annotations.items()) if isinstance(step, Annotate) else ()
