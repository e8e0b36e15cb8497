"""Reconciles the backups of one namespace: reads each object, takes its next step, and writes its status.

Invariants:
* A failure of one object does not block any other object.
* Every write goes through `Retries`, so no write is repeated without backoff.
* A restart of the operator loses only that backoff state.
* If this version of the operator cannot parse an object, the object is left unchanged.
"""

import json
from collections.abc import Callable, Hashable, Iterable, Iterator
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
from ..k8s.caching_client import DirectReadsNeeded, poll, require_direct_reads
from ..k8s.client import Kube, KubeError
from ..metrics import Metrics
from ..resources.common import covers
from ..state.observed import Cluster
from ..status.cluster_status import StatusChange
from ..status.condition_metrics import ObjectConditions
from . import final_backup, observed_state, plan, restore_plan
from . import status as statuses
from .jobs.admission import REJECTED, find_admitted_variant
from .observe import ProgressFetcher, observe_backups
from .observed_state import Backup, ObservedBackups, Schedule
from .plan import AnnotateBackup, CreateObject, EndJob, EndPod, ExpireBackup, HoldBackup, ReleaseBackup
from .retries import Retries

log = structlog.get_logger(__name__)

IDLE_SECONDS, WAITING_SECONDS, BUSY_SECONDS, AFTER_WRITE_SECONDS = 30.0, 15.0, 3.0, 0.5

# The values of the log field `step`. They are released, so they stay the same if a class is renamed.
STEP_LABELS: dict[type, str] = {
    plan.CreateObject: "Create",
    plan.EndJob: "EndJob",
    plan.EndPod: "EndPod",
    plan.AnnotateBackup: "Annotate",
    plan.HoldBackup: "Hold",
    plan.ReleaseBackup: "Release",
    plan.ExpireBackup: "Expire",
    final_backup.HoldCluster: "HoldCluster",
    final_backup.OwnClaim: "OwnClaim",
    final_backup.ReleaseCluster: "LetGo",
    final_backup.DeleteBackup: "Drop",
}


class BackupReconciler:
    """Reconciles the backups of one namespace.

    `fetch_progress` takes the IP address of a Job's Pod and returns the Job's progress, or None if the request fails.
    """

    def __init__(
        self,
        namespace: str,
        *,
        kube: Kube,
        image: str,
        metrics: Metrics,
        wall: Callable[[], datetime],
        fetch_progress: ProgressFetcher,
    ):
        self._namespace, self._kube, self._image, self._metrics = namespace, kube, image, metrics
        self._wall, self._fetch_progress = wall, fetch_progress
        self._retries, self._polls = Retries(), Backoff()
        self._jobs_active = True  # A Job may outlive the work that it was created for.
        self._crashes: dict[str, str] = {}  # unexpected exceptions in this reconcile, by object UID
        self._writes = 0  # the number of steps that were carried out
        self._pending = False  # whether a write in this reconcile has failed or is waiting for its retry

    async def reconcile(self, *, woken: bool) -> float | None:
        """Reconciles once, and returns the seconds until the next reconcile. Raises KubeError.

        This method never returns None, because None would stop the reconcile loop. The loop must keep running, because
        a new backup can appear at any time.
        """
        if woken or self._jobs_active:
            return await self._reconcile_namespace()
        return await poll(self._reconcile_namespace)

    async def _reconcile_namespace(self) -> float:
        view = await observe_backups(
            self._kube, self._namespace, self._fetch_progress, self._wall(), with_jobs=self._jobs_active
        )
        now, writes, self._pending = self._wall(), self._writes, False
        self._jobs_active = any(job.active for job in view.jobs.values())
        self._retries.forget_old(now)
        self._crashes.clear()
        view, statuses_written = await self._reconcile_backups(
            replace(view, rejections=self._retries.rejections()), now
        )
        for cluster in view.clusters.values():
            with self._isolate_errors(cluster.uid):
                await self._reconcile_cluster(view, cluster, now)
        schedules = [
            await self._reconcile_schedule(view, schedule, now, statuses_written=statuses_written)
            for schedule in view.schedules
        ]
        self._export_conditions(names.SCHEDULE_KIND, schedules)
        for cluster in view.clusters.values():
            await self._write_failing_schedules(cluster, statuses.list_failing_schedules(schedules, cluster))
        for step in plan.delete_leftovers(view, now) if statuses_written else ():
            await self._perform(step)
        self._update_metrics(view)
        return AFTER_WRITE_SECONDS if self._writes != writes else self._choose_delay(view, now)

    async def close(self) -> None:
        for kind in (names.BACKUP_KIND, names.SCHEDULE_KIND):
            self._export_conditions(kind, ())

    def _export_conditions(self, kind: str, resources: Iterable[Backup | Schedule]) -> None:
        self._metrics.conditions.replace(
            (kind, self._namespace),
            (
                ObjectConditions(kind, item.namespace, item.name, item.spec.cluster.name, item.status.conditions)
                for item in resources
            ),
        )

    async def _reconcile_backups(self, view: ObservedBackups, now: datetime) -> tuple[ObservedBackups, bool]:
        """Reconciles each RaftBackup, and returns two results.

        The first result is the observed state with the RaftBackups' new statuses. The second result is True if the
        status of every finished RaftBackup has been written to the API server.
        """
        backups_by_uid = {backup.uid: backup for backup in view.backups}
        for other_backup in view.backups:
            with self._isolate_errors(other_backup.uid):
                backups_by_uid[other_backup.uid] = replace(
                    other_backup, status=statuses.build_backup_status(view, other_backup, now)
                )
        # A backup that just succeeded must not count as running.
        after = replace(view, backups=tuple(backups_by_uid.values()))
        queue, steps, statuses_written = plan.find_queued_backups(after), {}, True
        for before in view.backups:
            backup = backups_by_uid[before.uid]
            with self._isolate_errors(backup.uid):
                steps[backup.uid] = plan.plan_backup(after, backup, self._image, queued=backup.uid in queue)
            status = backup.status
            if backup.uid in self._crashes:
                status = statuses.report_backup_crash(before, self._crashes[backup.uid], now)
                backups_by_uid[backup.uid] = replace(backup, status=status)
                steps.pop(backup.uid, None)
                statuses_written &= backup.succeeded == before.succeeded
            if status != before.status:
                stored = await self._write_status(statuses.build_manifest(backup, names.BACKUP_KIND, status))
                statuses_written &= stored or backup.succeeded == before.succeeded
        self._export_conditions(names.BACKUP_KIND, backups_by_uid.values())
        for uid, step in steps.items():
            # Release keeps the stored data.
            await self._perform(step, ReleaseBackup(backups_by_uid[uid]) if backups_by_uid[uid].deleting else None)
        return after, statuses_written

    async def _reconcile_schedule(
        self, view: ObservedBackups, schedule: Schedule, now: datetime, *, statuses_written: bool
    ) -> Schedule:
        """Reconciles a schedule, and returns it with its new status.

        `statuses_written` is True if the status of every finished RaftBackup has been written. While `statuses_written`
        is False, the schedule neither creates nor deletes backups. Without this check, the operator could delete an old
        backup before it has recorded that a newer backup succeeded.
        """
        current_status, steps = schedule.status, []
        with self._isolate_errors(schedule.uid):
            current_status = statuses.build_schedule_status(view, schedule, now)
            steps = [plan.plan_schedule(view, schedule, now), plan.plan_retention(view, schedule, now)]
        if schedule.uid in self._crashes:
            current_status = statuses.report_schedule_crash(schedule, self._crashes[schedule.uid], now)
        if current_status != schedule.status:
            await self._write_status(statuses.build_manifest(schedule, names.SCHEDULE_KIND, current_status))
        for step in steps if statuses_written else ():
            await self._perform(step)
        return replace(schedule, status=current_status)

    async def _write_failing_schedules(self, cluster: Cluster, failing: list[str]) -> None:
        """The cluster's reconciler derives its condition from this field, so it never has to read the schedules."""
        if tuple(failing) != (cluster.status.failing_schedules or ()):
            patch = _build_cluster_patch(cluster, status={"failingSchedules": failing} if failing else {})
            await self._write_status(patch, names.SCHEDULES_MANAGER)

    @contextmanager
    def _isolate_errors(self, uid: str) -> Iterator[None]:
        """Catches an unexpected exception, so that it does not affect other objects.

        The error is saved for the status of the object with the UID `uid`.
        """
        try:
            yield
        except DirectReadsNeeded:
            raise
        except Exception as error:
            log.exception("reconcile_crashed", uid=uid)
            self._crashes[uid] = f"The operator hit an unexpected {type(error).__name__}. Its log has the traceback."
            self._pending = True

    async def _reconcile_cluster(self, view: ObservedBackups, cluster: Cluster, now: datetime) -> None:
        restore_step = final_step = None
        restore_status, newest, last = None, cluster.status.last_backup, None
        with self._isolate_errors(cluster.uid):
            restore_status, newest = restore_plan.build_status(view, cluster), statuses.find_last_backup(view, cluster)
            last = final_backup.build_status(view, cluster)
            restore_step = restore_plan.plan_step(view, cluster, self._image)
            final_step = final_backup.plan_step(view, cluster, now)
        if why := self._crashes.get(cluster.uid):
            restore_status = (
                RestoreStatus(reason="JobStalled", message=why) if restore_plan.is_unfinished(cluster) else None
            )
            last = FinalBackupStatus(reason="JobStalled", message=why) if cluster.deleting else None
        if restore_status is not None and restore_status != cluster.status.restore:
            await self._write_status(_build_status_patch(cluster, "restore", restore_status), names.BACKUP_MANAGER)
        await self._perform(restore_step)
        if newest != cluster.status.last_backup:
            await self._write_status(_build_status_patch(cluster, "lastBackup", newest), names.LAST_BACKUP_MANAGER)
        if last is not None and last != cluster.status.final_backup:
            await self._write_status(_build_status_patch(cluster, "finalBackup", last), names.FINAL_MANAGER)
        await self._perform(final_step, final_backup.ReleaseCluster(cluster))

    def _choose_delay(self, view: ObservedBackups, now: datetime) -> float:
        """Returns the polling interval. It is shorter while a Job runs, because the operator does not watch Jobs."""
        due = [observed_state.parse_timestamp(schedule.status.next_schedule_time) for schedule in view.schedules]
        soon = min(
            ((due_time - now).total_seconds() for due_time in due if due_time is not None and due_time > now),
            default=IDLE_SECONDS,
        )
        is_waiting = bool(view.deleting_clusters) or any(
            restore_plan.is_unfinished(cluster) for cluster in view.clusters.values()
        )
        pause = IDLE_SECONDS
        if any(job.active and not (job.ended or job.refused or job.slow) for job in view.jobs.values()):
            pause = BUSY_SECONDS
        elif is_waiting or self._pending or any(backup.succeeded is None or backup.deleting for backup in view.backups):
            pause = self._polls.after(self._writes, BUSY_SECONDS, WAITING_SECONDS)
        return min(pause, max(AFTER_WRITE_SECONDS, soon))

    async def _perform(
        self, step: final_backup.FinalStep | None, otherwise: final_backup.FinalStep | None = None
    ) -> None:
        """Carries out a step.

        If the step is rejected because the namespace is being deleted, the step `otherwise` is carried out instead.
        """
        if step is None:
            return
        require_direct_reads()
        what, kind = _name_target(step), STEP_LABELS[type(step)]
        key = (kind, what, _identify_write(step))
        if not self._retries.begin(key, what, self._wall()):
            self._pending = True
            return
        # Post the Event while the RaftCluster still exists.
        if isinstance(step, final_backup.ReleaseCluster) and step.warning:
            change = StatusChange("NoFinalBackup", step.warning, type="Warning")
            await events.post(self._kube, step.cluster, [change], self._wall())
        try:
            await perform_step(step, self._kube)
        except KubeError as error:
            if otherwise is not None and error.status == 403 and "being terminated" in error.why:
                await self._perform(otherwise)
                return
            if error.status in REJECTED or "webhook" in error.why:
                self._retries.rejected(key, error.why)
            log.warning("backup_step_failed", step=kind, namespace=self._namespace, why=str(error))
            self._pending = True
        else:
            log.info("backup_step_done", step=kind, namespace=self._namespace, what=what)
            self._writes += 1

    async def _write_status(self, manifest: Manifest, manager: str = names.STATUS_MANAGER) -> bool:
        """Writes a status. Returns False if the write failed, or was skipped because it is still in backoff."""
        require_direct_reads()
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
        # An older CRD drops the fields that it lacks.
        if _contains_status(stored.get("status", {}), manifest["status"]):
            self._retries.succeeded(key)
        return True

    def _update_metrics(self, view: ObservedBackups) -> None:
        timestamps = {}
        for schedule in (schedule for schedule in view.schedules if schedule.uid not in self._crashes):
            last, due = statuses.find_last_success(view, schedule), statuses.find_overdue_time(view, schedule)
            timestamps[schedule.spec.cluster.name, schedule.name] = (
                last.timestamp() if last is not None else None,
                due.timestamp() if due is not None else None,
            )
        self._metrics.set_backup_times(self._namespace, timestamps)


async def perform_step(step: final_backup.FinalStep, kube: Kube) -> None:
    """Carries out a step through the Kubernetes API. Raises KubeError."""
    match step:
        case CreateObject(manifest=manifest):
            try:
                await kube.create(
                    await find_admitted_variant(kube, manifest) if manifest["kind"] == "Job" else manifest
                )
            except KubeError as error:
                if error.status != 409:
                    raise
        case EndJob(job=job):
            await kube.delete(job.manifest, unchanged=False, wait=True)
        case EndPod(manifest=manifest):
            await kube.delete(manifest, unchanged=False)
        case AnnotateBackup(backup=backup, annotations=annotations):
            await kube.merge(_build_metadata_patch(backup, annotations=dict(annotations)))
        case HoldBackup(backup=backup):
            await kube.apply(_build_finalizer_patch(backup, expired=backup.expired), manager=names.BACKUP_MANAGER)
        case ExpireBackup(backup=backup):
            held = await kube.apply(_build_finalizer_patch(backup, expired=True), manager=names.BACKUP_MANAGER)
            await kube.delete(held, unchanged=False)
        case ReleaseBackup(backup=backup):
            await _remove_finalizer(kube, _build_metadata_patch(backup), names.STORED_FINALIZER, names.BACKUP_MANAGER)
        case final_backup.DeleteBackup(backup=backup):
            await kube.delete(_build_metadata_patch(backup), unchanged=False)
        case final_backup.HoldCluster(cluster=cluster):
            held = _build_cluster_patch(cluster)
            held["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
            await kube.apply(held, manager=names.FINAL_MANAGER)
        case final_backup.ReleaseCluster(cluster=cluster):
            await _remove_finalizer(kube, _build_cluster_patch(cluster), names.FINAL_FINALIZER, names.FINAL_MANAGER)
        case final_backup.OwnClaim(manifest=manifest, manager=manager):
            await kube.apply(manifest, manager=manager)


async def _remove_finalizer(kube: Kube, bare: Manifest, finalizer: str, manager: str) -> None:
    """Removes a finalizer.

    Server-side apply alone cannot remove a finalizer that another field manager owns. For example, a backup tool owns
    the finalizers of every object that it has restored. If the finalizer is still there after the apply, the function
    therefore removes it with a merge patch.
    """
    left = (await kube.apply(bare, manager=manager))["metadata"]
    if finalizer in (left.get("finalizers") or ()):
        others = [remaining_finalizer for remaining_finalizer in left["finalizers"] if remaining_finalizer != finalizer]
        meta = bare["metadata"] | {"finalizers": others, "resourceVersion": left["resourceVersion"]}
        await kube.merge(bare | {"metadata": meta})


def _contains_status(stored: Manifest, written: Manifest) -> bool:
    """Returns True if the status `stored` on the API server contains everything in the status `written`.

    Conditions are not compared, because the API server may reorder them.
    """
    return covers(stored, {key: value for key, value in written.items() if key != "conditions"})


def _build_status_patch(cluster: Cluster, field: str, value: BaseModel | None) -> Manifest:
    return _build_cluster_patch(cluster, status={field: value.model_dump(mode="json", by_alias=True)} if value else {})


def _build_cluster_patch(cluster: Cluster, **body: Any) -> Manifest:
    meta = {"name": cluster.name, "namespace": cluster.namespace, "uid": cluster.uid}
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, **body}


def _build_metadata_patch(backup: Backup, **more: Any) -> Manifest:
    meta = {"name": backup.name, "namespace": backup.namespace, "uid": backup.uid, **more}
    return {"apiVersion": names.API_VERSION, "kind": names.BACKUP_KIND, "metadata": meta}


def _build_finalizer_patch(backup: Backup, *, expired: bool) -> Manifest:
    marks = {"annotations": {names.EXPIRED_ANNOTATION: "true"}} if expired else {}
    return _build_metadata_patch(backup, finalizers=[names.STORED_FINALIZER], **marks)


def _name_target(step: final_backup.FinalStep) -> str:
    if isinstance(step, CreateObject | EndJob | EndPod | final_backup.OwnClaim):
        manifest = step.job.manifest if isinstance(step, EndJob) else step.manifest
        return f"{manifest['kind']}/{manifest['metadata']['name']}"
    if isinstance(step, final_backup.HoldCluster | final_backup.ReleaseCluster):
        return f"{names.KIND}/{step.cluster.name}"
    return f"{names.BACKUP_KIND}/{step.backup.name}"


def _identify_write(step: final_backup.FinalStep) -> Hashable:
    """Returns a value that distinguishes a new write from a retry of an earlier write.

    The value changes if a user corrects the spec that led to the step, or re-creates the object that the step writes.
    `Retries` keeps a separate backoff for each value. When the value changes, the step therefore runs immediately.
    """
    if isinstance(step, CreateObject | final_backup.OwnClaim):
        return hash(json.dumps(step.manifest, sort_keys=True))
    if isinstance(step, EndJob | EndPod):
        return str((step.job.manifest if isinstance(step, EndJob) else step.manifest)["metadata"]["uid"])
    if isinstance(step, final_backup.HoldCluster | final_backup.ReleaseCluster):
        return step.cluster.uid, step.cluster.generation
    return step.backup.uid, tuple(step.annotations.items()) if isinstance(step, AnnotateBackup) else ()
