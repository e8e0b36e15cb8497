"""Chooses the next step for a RaftBackup or a RaftBackupSchedule, one step per reconcile. This module is pure.

Invariants:
* Every step is idempotent. Object names are deterministic, so only one object is created even if two operators take the
  same step concurrently.
* A stored backup is deleted only after the Job that took it is gone. A finalizer keeps the RaftBackup until the stored
  backup is deleted.
* A schedule is inactive while it is suspended, or while its RaftCluster is hibernated, paused, being deleted or
  missing.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal, TypeAlias

from .. import names
from ..api.backup import BackupOptions, BackupSpec
from ..api.base import Manifest
from ..state.tls_stage import TlsStage
from . import ownership, recorded_spec
from .job_manifest import KEPT_SECONDS, job
from .job_protocol import NOT_OWNER, BackupOwner, JobOrder, MemberAddress, location
from .observed_state import Backup, Job, ObservedBackups, Schedule, beginning, job_of, moment, stamp, unavailable
from .schedules import ScheduledBackup, expired, missed, schedule_error

CONCURRENT_JOBS = 3
"""The maximum number of concurrent Jobs that find or delete backups in one destination. The limit is needed because a
backup tool may restore thousands of RaftBackups at once."""
CLEANUP_SECONDS = 120
"""The deadline for deleting the leftover files of a failed backup. The deletion is attempted only once."""
OUTAGE = ("NoMember", "NoLeader", "MemberFailed")

JobAction: TypeAlias = Literal["take", "find", "delete"]


@dataclass(frozen=True, slots=True)
class Create:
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
class Annotate:
    backup: Backup
    annotations: Mapping[str, str | None]


@dataclass(frozen=True, slots=True)
class Hold:
    """Add the finalizer that keeps the RaftBackup until its stored backup is deleted."""

    backup: Backup


@dataclass(frozen=True, slots=True)
class Release:
    backup: Backup


@dataclass(frozen=True, slots=True)
class Expire:
    """Delete the RaftBackup and its stored backup."""

    backup: Backup
    why: str


BackupStep: TypeAlias = Create | EndJob | EndPod | Annotate | Hold | Release | Expire


def plan_backup(view: ObservedBackups, backup: Backup, image: str, *, queued: bool = False) -> BackupStep | None:
    """Returns the next step for a RaftBackup.

    `queued` is True if its Job cannot start yet, because too many Jobs use the same destination (see `queue`).
    """
    if backup.deleting:
        return _removal(view, backup, image, queued=queued)
    if removes(view, backup) and names.STORED_FINALIZER not in backup.finalizers:
        return Hold(backup)
    if changes := ownership.changes(view, backup):
        return Annotate(backup, changes)
    if backup.succeeded is not None or queued or not possible(backup):
        return None
    if not ownership.original(view, backup):
        return run(view, _job(view, backup, "find", image))
    cluster, taking = view.clusters.get(backup.spec.cluster.name), job_of(view, backup, "take")
    if taking is not None and interrupted(view, backup, taking):
        return None if taking.deleting else EndJob(taking)
    if cluster is None or unavailable(cluster) or not view.members.get(cluster.name):
        return None
    return run(view, _job(view, backup, "take", image))


def possible(backup: Backup) -> bool:
    """Returns True if the cluster name in the RaftBackup's spec is a valid RaftCluster name."""
    return re.fullmatch("[a-z]([-a-z0-9]*[a-z0-9])?", backup.spec.cluster.name) is not None


def interrupted(view: ObservedBackups, backup: Backup, taking: Job) -> bool:
    """Returns True if the Job failed because the RaftCluster is down. The backup then gets a new Job later."""
    cluster = view.clusters.get(backup.spec.cluster.name)
    failed = taking.ended != "Complete" and taking.outcome is not None and taking.outcome.reason in OUTAGE
    return failed and cluster is not None and bool(unavailable(cluster))


def run(view: ObservedBackups, wanted: Manifest) -> BackupStep | None:
    """Returns the step that creates the Job `wanted`, or None if there is nothing to do.

    If the existing Job cannot start and the Job settings have changed, the step deletes that Job so that it can be
    created again.
    """
    meta = wanted["metadata"]
    there = view.jobs.get(meta["name"])
    if there is None:
        return Create(wanted)
    if there.owner != meta["ownerReferences"][0]["uid"] or there.deleting or there.ended:
        return None
    before = (there.manifest["metadata"].get("annotations") or {}).get(names.JOB_ANNOTATION)
    changed = before != meta["annotations"][names.JOB_ANNOTATION]
    return EndJob(there) if changed and (there.refused or there.waits) else None


def queue(view: ObservedBackups) -> set[str]:
    """Returns the UIDs of the RaftBackups whose `find` or `delete` Job must wait before it can start.

    At most `CONCURRENT_JOBS` such Jobs run for each destination. Newer RaftBackups get their Jobs first.
    """
    running: Counter[str] = Counter()
    waiting = []
    for one in view.backups:
        action = "delete" if one.deleting else "find"
        if (there := job_of(view, one, action)) is not None:
            running[location(one.spec.destination)] += not there.ended
        elif _holds_storage(view, one) if one.deleting else one.succeeded is None and ownership.recreated(view, one):
            waiting.append(one)
    later = set()
    for one in sorted(waiting, key=lambda one: one.at or one.created, reverse=True):
        running[location(one.spec.destination)] += 1
        if running[location(one.spec.destination)] > CONCURRENT_JOBS:
            later.add(one.uid)
    return later


def leftovers(view: ObservedBackups, now: datetime) -> Iterator[BackupStep]:
    """Yields steps that delete leftover Jobs and Pods.

    A Job without an owner reference is assumed to have been restored by a Kubernetes backup tool. It is a leftover if
    it belongs to an existing RaftBackup or RaftCluster. A Job or Pod is also a leftover if its work is done and only a
    sidecar keeps it running.
    """
    backups = {one.name for one in view.backups}
    restores = {names.restore_job(name) for name in view.clusters}
    for one in view.jobs.values():
        if one.deleting or names.BACKUP_OF_LABEL not in one.labels:
            continue
        if not one.owner:
            if one.labels.get(names.BACKUP_LABEL) in backups or one.name in restores:
                yield EndJob(one)
        elif one.failed_pod is not None:
            yield EndPod(one.failed_pod)
        elif one.lingers_since and (_recorded(view, one) or now - one.lingers_since > timedelta(seconds=KEPT_SECONDS)):
            yield EndJob(one)


def _recorded(view: ObservedBackups, finished: Job) -> bool:
    """Returns True if the Job's result is in the status of the RaftBackup or RaftCluster that owns the Job.

    The Job's Pod can then be deleted, so that it stops using the namespace's quota and the backup volume.
    """
    for backup in view.backups:
        if backup.uid == finished.owner and not backup.deleting:
            new = backup.record is not None and backup.record.taken_by == backup.uid
            return backup.succeeded is not None or (new and finished is job_of(view, backup, "find"))
    restores = (one.status.restore for one in view.clusters.values() if one.uid == finished.owner)
    return any(one is not None and one.reason == "Restored" for one in restores)


def _holds_storage(view: ObservedBackups, backup: Backup) -> bool:
    held = names.STORED_FINALIZER in backup.finalizers
    return held and removes(view, backup) and ownership.record(view, backup) is not None


def _removal(view: ObservedBackups, backup: Backup, image: str, *, queued: bool) -> BackupStep | None:
    if names.STORED_FINALIZER not in backup.finalizers:
        return None
    if not _holds_storage(view, backup):
        return Release(backup)
    taking = job_of(view, backup, "take")
    if taking is not None:
        return None if taking.deleting else EndJob(taking)
    deleting, wanted = job_of(view, backup, "delete"), _job(view, backup, "delete", image)
    if deleting is not None and (deleting.ended == "Complete" or _not_owner(deleting)):
        return Release(backup)
    if backup.succeeded is False or (backup.succeeded is None and ownership.original(view, backup)):
        # The backup did not complete, and the cleanup will probably fail for the same reason.
        failed = deleting is not None and bool(deleting.ended or deleting.refused)
        if failed or f"Job/{wanted['metadata']['name']}" in view.rejections:
            return Release(backup)
        wanted["spec"] |= {"backoffLimit": 0, "activeDeadlineSeconds": CLEANUP_SECONDS}
    return None if queued else run(view, wanted)


def _not_owner(deleting: Job) -> bool:
    return deleting.outcome is not None and deleting.outcome.reason == NOT_OWNER


def removes(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if deleting the RaftBackup also deletes its stored backup."""
    return (backup.expired or backup.spec.deletion_policy == "Delete") and not ownership.foreign(view, backup)


def _job(view: ObservedBackups, backup: Backup, action: JobAction, image: str) -> Manifest:
    name = backup.spec.cluster.name
    cluster, pods = view.clusters.get(name), view.members.get(name, ()) if action == "take" else ()
    order = JobOrder(
        action=action,
        backup=f"{backup.namespace}/{backup.name}",
        uid=backup.uid,
        cluster=name,
        destination=backup.spec.destination,
        directory=ownership.directory(view, backup),
        members=tuple(
            MemberAddress(host=names.host(name, backup.namespace, pod), tls=stage is not TlsStage.PLAIN)
            for pod, stage in pods
        ),
        owner=BackupOwner(namespace=backup.namespace, cluster=name, backup=backup.name),
        namespace=backup.namespace,
        cluster_id=cluster.status.cluster_id if cluster is not None and action == "take" else "",
        spec=recorded_spec.record(cluster.spec) if cluster is not None and action == "take" else None,
        kubernetes=view.kubernetes,
        any_namespace=action == "find" and ownership.recreated(view, backup),
    )
    return job(view, backup, order, image)


def plan_schedule(view: ObservedBackups, schedule: Schedule, now: datetime) -> BackupStep | None:
    """Returns the next step for a schedule whose backup is due, or None if there is nothing to do.

    The step creates a RaftBackup. If the concurrency policy is Replace, a step first deletes the unfinished backup.
    """
    if schedule.deleting or silent(view, schedule) is not None:
        return None
    busy = [one for one in taken_by(view, schedule) if one.succeeded is None]
    due = missed(schedule.spec, kept_until(view, schedule), now, both_days=schedule.both_days)
    if due is not None and busy and schedule.spec.concurrency_policy == "Replace":
        return Expire(busy[0], "the next backup is due")
    if due is not None and (not busy or schedule.spec.concurrency_policy == "Allow"):
        return Create(scheduled(schedule, due))
    return None


def retention(view: ObservedBackups, schedule: Schedule, now: datetime) -> BackupStep | None:
    """Returns a step that deletes one backup that has expired under the schedule's retention policy, or None.

    A stored backup may belong to a RaftBackup in another namespace or Kubernetes cluster. Such a backup is neither
    deleted nor counted toward the retention limit.
    """
    if schedule.deleting or silent(view, schedule) is not None:
        return None
    mine = [one for one in made_by(view, schedule) if not one.deleting and not ownership.foreign(view, one)]
    gone = {one.name for one in expired([_made(one) for one in mine], schedule.spec.retention, now)}
    wanted = {location(found) for one in view.clusters.values() if (found := beginning(one)) is not None}
    return next(
        (
            Expire(one, "the retention policy does not keep it")
            for one in mine
            if one.name in gone and location(one.spec.destination, ownership.directory(view, one)) not in wanted
        ),
        None,
    )


def taken_by(view: ObservedBackups, schedule: Schedule) -> list[Backup]:
    """Returns the RaftBackups that the schedule created, oldest first.

    The list omits a RaftBackup that is being deleted, or that was re-created, for example by a backup tool.
    """
    mine = [one for one in made_by(view, schedule) if not one.deleting and ownership.original(view, one)]
    return sorted(mine, key=lambda one: one.at or one.created)


def made_by(view: ObservedBackups, schedule: Schedule) -> list[Backup]:
    return [one for one in view.backups if one.schedule == schedule.name]


def kept_until(view: ObservedBackups, schedule: Schedule) -> datetime:
    """Returns the time at which the schedule's newest backup was due.

    If the schedule has not created a backup yet, the result is the time at which the schedule was created. The function
    looks at both the schedule's status and the existing RaftBackups, because the status may not show the newest backup
    yet.
    """
    told = schedule.status.last_schedule_time
    begun: Iterable[datetime] = (one.at for one in made_by(view, schedule) if one.at is not None)
    return max([schedule.created, *begun, *([datetime.fromisoformat(told)] if told else [])])


def silent(view: ObservedBackups, schedule: Schedule) -> tuple[str, str] | None:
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


def scheduled(schedule: Schedule, at: datetime) -> dict[str, Any]:
    """Returns the RaftBackup for a scheduled time. The RaftBackup's name is derived from that time.

    The schedule's `spec.job` is not copied into the RaftBackup, but is read from the schedule when it is needed. If a
    user corrects those settings, the correction therefore also applies to this RaftBackup.
    """
    taking = {name: getattr(schedule.spec, name) for name in BackupOptions.model_fields if name != "job"}
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": {
            "name": f"{schedule.name}-{int(at.timestamp()) // 60}",
            "namespace": schedule.namespace,
            "labels": {"app.kubernetes.io/managed-by": names.MANAGER, names.SCHEDULE_LABEL: schedule.name},
            "annotations": {names.SCHEDULED_ANNOTATION: stamp(at), names.CREATED_FOR_ANNOTATION: schedule.uid},
        },
        "spec": BackupSpec(**taking).model_dump(mode="json", by_alias=True, exclude_none=True),
    }


def _made(backup: Backup) -> ScheduledBackup:
    return ScheduledBackup(
        backup.name,
        backup.at or moment(backup.status.start_time) or backup.created,
        verified=backup.verified,
        unchecked=backup.unchecked,
        failed=backup.succeeded is False,
        cluster_id=backup.status.cluster_id,
    )
