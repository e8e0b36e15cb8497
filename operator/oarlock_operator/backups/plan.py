"""Chooses the next step for a RaftBackup or a RaftBackupSchedule, one step per reconcile. This module is pure.

Invariants:
* Every step is idempotent. Object names are deterministic, so only one object is created even if two operators take the
  same step concurrently.
* A stored backup is deleted only after the Job that took it is gone. A finalizer keeps the RaftBackup until the stored
  backup is deleted.
* A schedule is inactive while it is suspended, or while its RaftCluster is hibernated, paused, being deleted or
  missing.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal

from .. import names
from ..api.backup import BackupOptions, BackupSpec
from ..api.base import Manifest
from ..api.common_metadata import with_common
from ..state.tls_stage import TlsStage
from ..status import kstatus
from . import ownership, recorded_spec
from .job_protocol import NOT_OWNER, BackupOwner, JobOrder, MemberAddress, format_location
from .jobs.manifest import FINISHED_TTL_SECONDS, build_backup_job
from .observed_state import (
    Backup,
    Job,
    ObservedBackups,
    Schedule,
    explain_unavailable,
    find_pending_restore,
    format_timestamp,
    job_of,
    parse_timestamp,
)
from .schedules import ScheduledBackup, find_expired, find_missed_time, schedule_error

CONCURRENT_JOBS = 3
"""The maximum number of concurrent Jobs that find or delete backups in one destination. The limit is needed because a
backup tool may restore thousands of RaftBackups at once."""
CLEANUP_SECONDS = 120
"""The deadline for deleting the leftover files of a failed backup. The deletion is attempted only once."""
OUTAGE = ("NoMember", "NoLeader", "MemberFailed")

type JobAction = Literal["take", "find", "delete"]


@dataclass(frozen=True, slots=True)
class CreateObject:
    """Create a Kubernetes object.

    An "already exists" conflict is not an error, because it means that this step was taken before.
    """

    manifest: Manifest


@dataclass(frozen=True, slots=True)
class EndJob:
    job: Job


@dataclass(frozen=True, slots=True)
class EndPod:
    """Delete the Pod of a failed attempt, so that its Job starts the next attempt."""

    manifest: Manifest


@dataclass(frozen=True, slots=True)
class AnnotateBackup:
    backup: Backup
    annotations: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class HoldBackup:
    """Add the finalizer that keeps the RaftBackup until its stored backup is deleted."""

    backup: Backup


@dataclass(frozen=True, slots=True)
class ReleaseBackup:
    backup: Backup


@dataclass(frozen=True, slots=True)
class ExpireBackup:
    """Delete the RaftBackup and its stored backup."""

    backup: Backup
    why: str


BackupStep = CreateObject | EndJob | EndPod | AnnotateBackup | HoldBackup | ReleaseBackup | ExpireBackup


def plan_backup(view: ObservedBackups, backup: Backup, image: str, *, queued: bool = False) -> BackupStep | None:
    """Returns the next step for a RaftBackup.

    `queued` is True if its Job cannot start yet, because too many Jobs use the same destination (see
    `find_queued_backups`).
    """
    if backup.deleting:
        return _plan_removal(view, backup, image, queued=queued)
    if deletes_stored_backup(view, backup) and names.STORED_FINALIZER not in backup.finalizers:
        return HoldBackup(backup)
    if changes := ownership.plan_annotations(view, backup):
        return AnnotateBackup(backup, changes)
    if backup.succeeded is not None or queued or not has_valid_cluster_name(backup):
        return None
    if not ownership.is_original(view, backup):
        return plan_job(view, _build_job(view, backup, "find", image))
    cluster, job = view.clusters.get(backup.spec.cluster.name), job_of(view, backup, "take")
    if job is not None and was_interrupted(view, backup, job):
        return None if job.deleting else EndJob(job)
    if cluster is None or explain_unavailable(cluster) or not view.members.get(cluster.name):
        return None
    return plan_job(view, _build_job(view, backup, "take", image))


def has_valid_cluster_name(backup: Backup) -> bool:
    """Returns True if the cluster name in the RaftBackup's spec is a valid RaftCluster name."""
    return re.fullmatch("[a-z]([-a-z0-9]*[a-z0-9])?", backup.spec.cluster.name) is not None


def was_interrupted(view: ObservedBackups, backup: Backup, job: Job) -> bool:
    """Returns True if the Job failed because the RaftCluster is down. The backup then gets a new Job later."""
    cluster = view.clusters.get(backup.spec.cluster.name)
    failed = job.ended != "Complete" and job.outcome is not None and job.outcome.reason in OUTAGE
    return failed and cluster is not None and bool(explain_unavailable(cluster))


def plan_job(view: ObservedBackups, desired: Manifest) -> BackupStep | None:
    """Returns the step that creates the Job `desired`, or None if there is nothing to do.

    If the existing Job cannot start and the Job settings have changed, the step deletes that Job so that it can be
    created again.
    """
    meta = desired["metadata"]
    job = view.jobs.get(meta["name"])
    if job is None:
        return CreateObject(desired)
    if job.owner != meta["ownerReferences"][0]["uid"] or job.deleting or job.ended:
        return None
    before = (job.manifest["metadata"].get("annotations") or {}).get(names.JOB_ANNOTATION)
    changed = before != meta["annotations"][names.JOB_ANNOTATION]
    return EndJob(job) if changed and (job.refused or job.why_waiting) else None


def find_queued_backups(view: ObservedBackups) -> set[str]:
    """Returns the UIDs of the RaftBackups whose `find` or `delete` Job must wait before it can start.

    At most `CONCURRENT_JOBS` such Jobs run for each destination. Lookups come first, and start with the newest
    RaftBackup. Deletions start in the order of their waiting time, so that the retries for locked backups cannot take
    every slot.
    """
    running: Counter[str] = Counter()
    waiting = []
    for backup in view.backups:
        action = "delete" if backup.deleting else "find"
        if (job := job_of(view, backup, action)) is not None:
            running[format_location(backup.spec.destination)] += not job.ended
        elif (
            _holds_storage(view, backup)
            if backup.deleting
            else backup.succeeded is None and ownership.is_recreated(view, backup)
        ):
            waiting.append(backup)
    later = set()
    for backup in sorted(waiting, key=_rank_in_queue):
        running[format_location(backup.spec.destination)] += 1
        if running[format_location(backup.spec.destination)] > CONCURRENT_JOBS:
            later.add(backup.uid)
    return later


def _rank_in_queue(backup: Backup) -> tuple[bool, str, float]:
    """The condition `Removed` becomes Unknown when a deletion starts to wait, and again before each of its retries."""
    removed = kstatus.find_condition(backup.status.conditions, "Removed")
    waits_since = removed.last_transition_time if removed is not None else ""
    return backup.deleting, waits_since, -(backup.at or backup.created).timestamp()


def delete_leftovers(view: ObservedBackups, now: datetime) -> Iterator[BackupStep]:
    """Yields steps that delete leftover Jobs and Pods.

    A Job without an owner reference is assumed to have been restored by a Kubernetes backup tool. It is a leftover if
    it belongs to an existing RaftBackup or RaftCluster. A Job or Pod is also a leftover if its work is done and only a
    sidecar keeps it running.
    """
    backups = {backup.name for backup in view.backups}
    restores = {names.restore_job(name) for name in view.clusters}
    for job in view.jobs.values():
        if job.deleting or names.BACKUP_OF_LABEL not in job.labels:
            continue
        if not job.owner:
            if job.labels.get(names.BACKUP_LABEL) in backups or job.name in restores:
                yield EndJob(job)
        elif job.failed_pod is not None:
            yield EndPod(job.failed_pod)
        elif job.lingers_since and (
            _is_result_recorded(view, job) or now - job.lingers_since > timedelta(seconds=FINISHED_TTL_SECONDS)
        ):
            yield EndJob(job)


def _is_result_recorded(view: ObservedBackups, finished: Job) -> bool:
    """Returns True if the Job's result is in the status of the RaftBackup or RaftCluster that owns the Job.

    The Job's Pod can then be deleted, so that it stops using the namespace's quota and the backup volume.
    """
    for backup in view.backups:
        if backup.uid == finished.owner and not backup.deleting:
            new = backup.record is not None and backup.record.taken_by == backup.uid
            return backup.succeeded is not None or (new and finished is job_of(view, backup, "find"))
    restores = (cluster.status.restore for cluster in view.clusters.values() if cluster.uid == finished.owner)
    return any(restore_status is not None and restore_status.reason == "Restored" for restore_status in restores)


def _holds_storage(view: ObservedBackups, backup: Backup) -> bool:
    held = names.STORED_FINALIZER in backup.finalizers
    return held and deletes_stored_backup(view, backup) and ownership.find_record(view, backup) is not None


def _plan_removal(view: ObservedBackups, backup: Backup, image: str, *, queued: bool) -> BackupStep | None:
    if names.STORED_FINALIZER not in backup.finalizers:
        return None
    if not _holds_storage(view, backup):
        return ReleaseBackup(backup)
    job = job_of(view, backup, "take")
    if job is not None:
        return None if job.deleting else EndJob(job)
    deleting, desired = job_of(view, backup, "delete"), _build_job(view, backup, "delete", image)
    if deleting is not None and (deleting.ended == "Complete" or _failed_ownership_check(deleting)):
        return ReleaseBackup(backup)
    if not backup.is_stored and (backup.succeeded is False or ownership.is_original(view, backup)):
        # The backup did not complete, and the cleanup will probably fail for the same reason.
        failed = deleting is not None and bool(deleting.ended or deleting.refused)
        if failed or f"Job/{desired['metadata']['name']}" in view.rejections:
            return ReleaseBackup(backup)
        desired["spec"] |= {"backoffLimit": 0, "activeDeadlineSeconds": CLEANUP_SECONDS}
    return None if queued else plan_job(view, desired)


def _failed_ownership_check(deleting: Job) -> bool:
    return deleting.outcome is not None and deleting.outcome.reason == NOT_OWNER


def deletes_stored_backup(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if deleting the RaftBackup also deletes its stored backup."""
    return (backup.expired or backup.spec.deletion_policy == "Delete") and not ownership.is_foreign(view, backup)


def _build_job(view: ObservedBackups, backup: Backup, action: JobAction, image: str) -> Manifest:
    name = backup.spec.cluster.name
    cluster, pods = view.clusters.get(name), view.members.get(name, ()) if action == "take" else ()
    order = JobOrder(
        action=action,
        backup=f"{backup.namespace}/{backup.name}",
        uid=backup.uid,
        cluster=name,
        destination=backup.spec.destination,
        directory=ownership.find_directory(view, backup),
        members=tuple(
            MemberAddress(host=names.host(name, backup.namespace, pod), tls=stage is not TlsStage.PLAIN)
            for pod, stage in pods
        ),
        owner=BackupOwner(namespace=backup.namespace, cluster=name, backup=backup.name),
        namespace=backup.namespace,
        cluster_id=cluster.status.cluster_id if cluster is not None and action == "take" else "",
        spec=recorded_spec.record_spec(cluster.spec) if cluster is not None and action == "take" else None,
        kubernetes=view.kubernetes,
        any_namespace=action == "find" and ownership.is_recreated(view, backup),
    )
    return build_backup_job(view, backup, order, image)


def plan_schedule(view: ObservedBackups, schedule: Schedule, now: datetime) -> BackupStep | None:
    """Returns the next step for a schedule whose backup is due, or None if there is nothing to do.

    The step creates a RaftBackup. If the concurrency policy is Replace, a step first deletes the unfinished backup.
    """
    if schedule.deleting or explain_inactive(view, schedule) is not None:
        return None
    busy = [backup for backup in list_original_backups(view, schedule) if backup.succeeded is None]
    due = find_missed_time(schedule.spec, find_last_due_time(view, schedule), now, both_days=schedule.both_days)
    if due is not None and busy and schedule.spec.concurrency_policy == "Replace":
        return ExpireBackup(busy[0], "the next backup is due")
    if due is not None and (not busy or schedule.spec.concurrency_policy == "Allow"):
        manifest, cluster = build_scheduled_backup(schedule, due), view.clusters[schedule.spec.cluster.name]
        return CreateObject(manifest | {"metadata": with_common(manifest["metadata"], cluster.spec.common_metadata)})
    return None


def plan_retention(view: ObservedBackups, schedule: Schedule, now: datetime) -> BackupStep | None:
    """Returns a step that deletes one backup that has expired under the schedule's retention policy, or None.

    A stored backup that may belong to a different RaftBackup is neither deleted nor counted toward the retention limit.
    """
    if schedule.deleting or explain_inactive(view, schedule) is not None:
        return None
    backups = [
        backup
        for backup in list_schedule_backups(view, schedule)
        if not backup.deleting and not ownership.is_foreign(view, backup)
    ]
    gone = {
        backup.name
        for backup in find_expired([_summarize_backup(backup) for backup in backups], schedule.spec.retention, now)
    }
    desired = {
        format_location(restore_spec)
        for cluster in view.clusters.values()
        if (restore_spec := find_pending_restore(cluster)) is not None
    }
    return next(
        (
            ExpireBackup(backup, "the retention policy does not keep it")
            for backup in backups
            if backup.name in gone
            and format_location(backup.spec.destination, ownership.find_directory(view, backup)) not in desired
        ),
        None,
    )


def list_original_backups(view: ObservedBackups, schedule: Schedule) -> list[Backup]:
    """Returns the RaftBackups that the schedule created, oldest first.

    The list omits a RaftBackup that is being deleted, or that was re-created, for example by a backup tool.
    """
    backups = [
        backup
        for backup in list_schedule_backups(view, schedule)
        if not backup.deleting and ownership.is_original(view, backup)
    ]
    return sorted(backups, key=lambda backup: backup.at or backup.created)


def list_schedule_backups(view: ObservedBackups, schedule: Schedule) -> list[Backup]:
    return [backup for backup in view.backups if backup.schedule == schedule.name]


def find_last_due_time(view: ObservedBackups, schedule: Schedule) -> datetime:
    """Returns the time at which the schedule's newest backup was due.

    If the schedule has not created a backup yet, the result is the time at which the schedule was created. The function
    looks at both the schedule's status and the existing RaftBackups, because the status may not show the newest backup
    yet.
    """
    last_schedule_time = schedule.status.last_schedule_time
    start_times: Iterable[datetime] = (
        backup.at for backup in list_schedule_backups(view, schedule) if backup.at is not None
    )
    return max(
        [schedule.created, *start_times, *([datetime.fromisoformat(last_schedule_time)] if last_schedule_time else [])]
    )


def explain_inactive(view: ObservedBackups, schedule: Schedule) -> tuple[str, str] | None:
    """Returns a reason and a message if the schedule is inactive, or None if it creates backups."""
    name, cluster = schedule.spec.cluster.name, view.clusters.get(schedule.spec.cluster.name)
    if why := schedule_error(schedule.spec, both_days=schedule.both_days):
        return "InvalidSchedule", why
    if schedule.spec.suspend:
        return "Suspended", "The schedule is suspended, because spec.suspend is true."
    if cluster is None:
        return "ClusterNotFound", f"There is no RaftCluster {name} in this namespace."
    if cluster.deleting:
        return "ClusterDeleted", f"The RaftCluster {name} is being deleted."
    if cluster.spec.hibernated:
        return "ClusterHibernated", f"The RaftCluster {name} is hibernated (spec.hibernated is true)."
    if cluster.paused:
        return "ClusterPaused", f"The RaftCluster {name} is paused ({names.PAUSED_ANNOTATION})."
    return None


def build_scheduled_backup(schedule: Schedule, at: datetime) -> dict[str, Any]:
    """Returns the RaftBackup for a scheduled time. The RaftBackup's name is derived from that time.

    The schedule's `spec.job` is not copied into the RaftBackup, but is read from the schedule when it is needed. If a
    user corrects those settings, the correction therefore also applies to this RaftBackup.
    """
    options = {name: getattr(schedule.spec, name) for name in BackupOptions.model_fields if name != "job"}
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": {
            "name": f"{schedule.name}-{int(at.timestamp()) // 60}",
            "namespace": schedule.namespace,
            "labels": {"app.kubernetes.io/managed-by": names.MANAGER, names.SCHEDULE_LABEL: schedule.name},
            "annotations": {
                names.SCHEDULED_ANNOTATION: format_timestamp(at),
                names.CREATED_FOR_ANNOTATION: schedule.uid,
            },
        },
        "spec": BackupSpec(**options).model_dump(mode="json", by_alias=True, exclude_none=True),
    }


def _summarize_backup(backup: Backup) -> ScheduledBackup:
    return ScheduledBackup(
        backup.name,
        backup.at or parse_timestamp(backup.status.start_time) or backup.created,
        verified=backup.verified,
        unchecked=backup.unchecked,
        failed=backup.succeeded is False,
        cluster_id=backup.status.cluster_id,
    )
