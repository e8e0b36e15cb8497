"""Computes the status of RaftBackups and RaftBackupSchedules from the observed state. This module is pure."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from functools import partial

from pydantic import BaseModel

from .. import names
from ..api.backup import BackupCondition, BackupStatus, ScheduleCondition, ScheduleStatus
from ..api.base import Manifest
from ..api.status import LastBackupStatus
from ..state.observed import Cluster
from ..status.cluster_status import condition
from ..status.conditions import ConditionValue
from . import ownership
from .job_protocol import BackupManifest
from .job_stalls import stall
from .observed_state import Backup, Job, ObservedBackups, Schedule, job_of, moment, stamp, unavailable
from .plan import Create, interrupted, kept_until, made_by, possible, removes, silent, taken_by
from .plan import plan_schedule as next_step
from .schedules import expression, following

_FROM_MANIFEST = ("size_bytes", "sha256", "index", "term", "revision", "cluster_id", "version", "source")


def manifest(one: Backup | Schedule, kind: str, wanted: BaseModel) -> Manifest:
    """Returns the manifest to apply to the status subresource."""
    meta = {"name": one.name, "namespace": one.namespace, "uid": one.uid}
    body = wanted.model_dump(mode="json", by_alias=True, exclude_none=True)
    return {"apiVersion": names.API_VERSION, "kind": kind, "metadata": meta, "status": body}


def backup_status(view: ObservedBackups, backup: Backup, now: datetime) -> BackupStatus:
    """Returns the RaftBackup's new status. Once a backup has succeeded or failed, that verdict never changes."""
    found: dict[str, ConditionValue | None] = {"Owned": _owned(view, backup), "Stalled": None}
    changes: dict[str, object] = {}
    if backup.deleting:
        if removes(view, backup) and names.STORED_FINALIZER in backup.finalizers:
            found["Removed"] = _removed(view, backup)
            found["Stalled"] = _stalled(view, backup, "delete", found["Removed"])
    elif backup.succeeded is None:
        action = "take" if ownership.original(view, backup) else "find"
        result = found["Succeeded"] = _taken(view, backup) if action == "take" else _found(view, backup)
        found["Stalled"] = _stalled(view, backup, action, result) if result.status is None else None
        changes = _result(backup, job_of(view, backup, action), result, now, taking=action == "take")
    return _with(backup, found, now).model_copy(update=changes)


def backup_crashed(backup: Backup, why: str, now: datetime) -> BackupStatus:
    say = partial(ConditionValue, "Stalled")
    return _with(backup, {"Stalled": say(True, "ReconcileError", why)}, now)


def schedule_crashed(schedule: Schedule, why: str, now: datetime) -> ScheduleStatus:
    conditions = _ready_condition(schedule, ConditionValue("Ready", False, "ReconcileError", why), now)
    return schedule.status.model_copy(update={"conditions": conditions, "effective_schedule": schedule.expression})


def _with(backup: Backup, found: Mapping[str, ConditionValue | None], now: datetime) -> BackupStatus:
    """Returns the RaftBackup's status with the conditions in `found`. A condition that maps to None is removed."""
    conditions = {one.type: one for one in backup.status.conditions}
    for type_, judgement in found.items():
        if judgement is None:
            conditions.pop(type_, None)
        else:
            made = condition(judgement, conditions.get(type_), backup.generation, now)
            conditions[type_] = BackupCondition.model_validate(made.model_dump())
    ordered = tuple(sorted(conditions.values(), key=lambda one: (one.type != "Succeeded", one.type)))
    unchanged = {*ordered} == {*backup.status.conditions}
    ordered = backup.status.conditions if unchanged else ordered
    return backup.status.model_copy(update={"observed_generation": backup.generation, "conditions": ordered})


def _result(
    backup: Backup, job: Job | None, result: ConditionValue, now: datetime, *, taking: bool
) -> dict[str, object]:
    changes: dict[str, object] = {"completion_time": stamp(now)} if result.status is not None else {}
    if job is None:
        return changes
    if taking:
        changes["start_time"] = backup.status.start_time or stamp(now)
    if job.progress is not None:
        changes["transferred_bytes"] = job.progress.transferred_bytes
    if result.status and job.outcome is not None and (taken := job.outcome.taken) is not None:
        changes |= {name: getattr(taken, name) for name in _FROM_MANIFEST}
        changes |= {"location": job.outcome.location, "transferred_bytes": taken.size_bytes}
        if not taking:
            changes |= dict.fromkeys(("start_time", "completion_time"), stamp(moment(taken.taken_at)))
    return changes


def _taken(view: ObservedBackups, backup: Backup) -> ConditionValue:
    """Returns the Succeeded condition of a new backup. It is True once the backup is stored."""
    say, name = partial(ConditionValue, "Succeeded"), backup.spec.cluster.name
    job, cluster = job_of(view, backup, "take"), view.clusters.get(name)
    if job is None or job.deleting or interrupted(view, backup, job):
        if cluster is None:
            return say(None, "ClusterNotFound", f"There is no RaftCluster {name} in this namespace yet.")
        if not view.members.get(name):
            return say(None, "NoMember", f"The RaftCluster {name} has no Pods yet.")
        if why := unavailable(cluster):
            return say(
                None, "ClusterUnavailable", f"The backup will start when the RaftCluster {name} is available ({why})."
            )
        return _unfinished(view, backup, "take", "Starting", "")
    last = job.outcome
    if job.ended == "Complete" and last is not None and last.taken is not None:
        return _stored(last.location, last.taken)
    if job.ended == "Failed":
        reason, why = _failure(job)
        return say(False, reason, f"The backup failed: {why}. Fix the cause, and then create a new RaftBackup.")
    return _unfinished(view, backup, "take", "Running", "is taking the backup")


def _stored(location: str, taken: BackupManifest, note: str = "") -> ConditionValue:
    """Returns the Succeeded condition of a stored backup. `note` is appended to the message."""
    say = partial(ConditionValue, "Succeeded")
    if taken.damaged_sources:
        note += f" Replace these members, whose snapshots were damaged: {', '.join(taken.damaged_sources)}."
    if taken.unchecked:
        why = f"Its checksum is correct, but the checks of a restore could not run: {taken.unchecked}."
        return say(True, "Unchecked", f"The backup is stored at {location}. {why}{note}")
    return say(True, "Verified", f"The backup is stored at {location}, and was verified by reading it back.{note}")


def _found(view: ObservedBackups, backup: Backup) -> ConditionValue:
    """Returns the Succeeded condition of a RaftBackup that looks up an existing backup instead of taking a new one.

    The condition is True if the store has the backup that an earlier RaftBackup took.
    """
    say, job = partial(ConditionValue, "Succeeded"), job_of(view, backup, "find")
    cluster, last = view.clusters.get(backup.spec.cluster.name), job.outcome if job is not None else None
    if not possible(backup):
        return say(None, "ClusterNotFound", f"{backup.spec.cluster.name!r} is not a valid RaftCluster name.")
    if last is not None and last.taken is not None and backup.record is not None:
        earlier = (
            f" An earlier RaftBackup with the same name took it at {last.taken.taken_at}. Therefore, no new backup was "
            "taken. For a new backup, use a different name."
        )
        return _stored(last.location, last.taken, earlier)
    if last is not None and last.not_found:
        return say(
            False,
            "NotFound",
            f"This RaftBackup was re-created, but its backup was not found at {last.location}. The backup is not taken "
            "again, because the cluster's data may have changed. For a new backup, use a different name.",
        )
    if job is not None and job.ended == "Failed":
        reason, why = _failure(job)
        could_be_taken = not ownership.recreated(view, backup) and cluster is not None and not unavailable(cluster)
        if could_be_taken or reason == "Damaged":
            return say(
                False,
                reason,
                f"The lookup of a stored backup with this name failed: {why}. Fix the cause, and then create a new "
                "RaftBackup.",
            )
        return say(
            None,
            "LookupFailed",
            f"The stored backup cannot be looked up: {why}. The operator retries every 10 minutes.",
        )
    return _unfinished(view, backup, "find", "LookingUp", "is checking whether this backup is already stored")


def _unfinished(view: ObservedBackups, backup: Backup, action: str, reason: str, does: str) -> ConditionValue:
    """Returns the Succeeded condition for a backup whose Job has no result yet.

    If the Job is running normally, the condition gets `reason`. `does` describes the Job's activity in the condition's
    message, for example "is taking the backup".
    """
    say, name = partial(ConditionValue, "Succeeded"), names.backup_job(backup.name, action)
    job = job_of(view, backup, action)
    if (stalled := stall(view, name, job)) is not None:
        return say(None, "JobRefused" if job is None else "PodWaiting", stalled.message)
    if job is None and name in view.jobs:
        return say(
            None,
            "JobExists",
            f"A Job named {name} already exists with a different owner. The backup starts when that Job is gone.",
        )
    if job is None or job.deleting or not (job.has_pod or job.ended):
        return say(None, "Starting" if action == "take" else reason, f"The Job {name} is about to start.")
    last = job.outcome
    if job.ended and last is None:
        return say(None, "ResultLost", f"The result of the Job {name} was lost. A new Job will check the store again.")
    if job.waits:
        return say(None, "PodWaiting", f"The Pod of the Job {name} is not running: {job.waits.rstrip('.')}.")
    again = f" The previous attempt failed: {last.message.rstrip('.')}." if last and last.reason else ""
    return say(None, reason, f"The Job {name} {does}.{again}")


def _failure(job: Job) -> tuple[str, str]:
    """Returns two things for a failed Job: the condition's reason, and a clause that explains the failure.

    The clause has no final period, because callers embed it in a sentence.
    """
    last = job.outcome
    if last is not None and last.reason and "DeadlineExceeded" not in job.why:
        return last.reason, last.message.rstrip(".")
    refused = f". Kubernetes rejected its Pod: {job.refused}" if job.refused else ""
    return "JobFailed", f"the Job {job.name} failed: {(job.why or 'no reason given').rstrip('.')}{refused}".rstrip(".")


def _removed(view: ObservedBackups, backup: Backup) -> ConditionValue:
    say, job = partial(ConditionValue, "Removed"), job_of(view, backup, "delete")
    keep = f"To keep the stored backup and delete only the RaftBackup, remove its finalizer {names.STORED_FINALIZER}."
    if job is not None and job.ended == "Failed":
        why = f"The stored backup cannot be deleted: {_failure(job)[1]}. The operator retries every 10 minutes."
        return say(False, "DeletionFailed", f"{why} {keep}")
    if (stalled := stall(view, names.backup_job(backup.name, "delete"), job)) is not None:
        return say(None, "JobRefused" if job is None else "PodWaiting", f"{stalled.message} {keep}")
    if job is not None and job.waits:
        return say(
            None, "PodWaiting", f"The Pod that deletes the stored backup is not running: {job.waits.rstrip('.')}."
        )
    return say(None, "Deleting", "The stored backup is being deleted.")


def _stalled(view: ObservedBackups, backup: Backup, action: str, said: ConditionValue | None) -> ConditionValue | None:
    if said is not None and said.reason in ("LookupFailed", "DeletionFailed"):
        return ConditionValue("Stalled", True, said.reason, said.message)
    return stall(view, names.backup_job(backup.name, action), job_of(view, backup, action))


def _owned(view: ObservedBackups, backup: Backup) -> ConditionValue | None:
    """Returns the Owned condition, or None in the usual case that the RaftBackup owns its stored backup."""
    say, known = partial(ConditionValue, "Owned"), ownership.record(view, backup)
    if known is None or not ownership.foreign(view, backup):
        return None
    kept = "The backup can be restored, but deleting this RaftBackup does not delete the stored backup."
    if known.namespace != backup.namespace:
        return say(False, "OtherNamespace", f"The stored backup belongs to the namespace {known.namespace}. {kept}")
    return say(
        False,
        "OtherKubernetes",
        f"The stored backup may belong to a RaftBackup in another Kubernetes cluster. {kept} If the "
        f"original RaftBackup is gone, annotate this RaftBackup with {names.TAKE_OVER_ANNOTATION}=true to take over "
        "the backup.",
    )


def schedule_status(view: ObservedBackups, schedule: Schedule, now: datetime) -> ScheduleStatus:
    quiet = silent(view, schedule)
    found = ConditionValue("Ready", False, *quiet) if quiet is not None else _ready(view, schedule, now)
    kept = kept_until(view, schedule)
    return ScheduleStatus(
        observed_generation=schedule.generation,
        conditions=_ready_condition(schedule, found, now),
        effective_schedule=schedule.expression,
        last_schedule_time=stamp(kept) if kept > schedule.created else None,
        last_success_time=stamp(last_success(view, schedule)),
        next_schedule_time=None if quiet else stamp(following(schedule.spec, now, both_days=schedule.both_days)),
    )


def _ready_condition(schedule: Schedule, found: ConditionValue, now: datetime) -> tuple[ScheduleCondition]:
    before = next(iter(schedule.status.conditions), None)
    return (ScheduleCondition.model_validate(condition(found, before, schedule.generation, now).model_dump()),)


def _ready(view: ObservedBackups, schedule: Schedule, now: datetime) -> ConditionValue:
    say, mine = partial(ConditionValue, "Ready"), taken_by(view, schedule)
    step = next_step(view, schedule, now)
    if isinstance(step, Create) and (why := view.rejections.get(f"RaftBackup/{step.manifest['metadata']['name']}")):
        return say(False, "BackupStalled", f"Kubernetes rejected the next RaftBackup: {why.rstrip('.')}.")
    for one in mine:
        if one.succeeded is None and (why := one.message("Stalled")):
            return say(False, "BackupStalled", f"The RaftBackup {one.name} cannot start. {why}")
    last = next((one for one in reversed(mine) if one.succeeded is not None), None)
    if last is not None and not last.succeeded:
        return say(
            False, "BackupFailed", f"The latest RaftBackup, {last.name}, did not succeed. {last.message('Succeeded')}"
        )
    due = overdue_from(view, schedule)
    if due is not None and (now - due).total_seconds() > schedule.spec.active_deadline_seconds:
        waiting = [f" RaftBackup {one.name}: {one.message('Succeeded')}" for one in mine if one.succeeded is None]
        why = f"A backup was due at {stamp(due)}, and none has succeeded since.{''.join(waiting[-1:])}"
        return say(False, "BackupStalled", why)
    if last is not None and last.unchecked:
        why = f"The latest RaftBackup, {last.name}, is unchecked. {last.message('Succeeded')}"
        return say(True, "BackupUnchecked", why)
    legacy = ""
    if schedule.expression != expression(schedule.spec.schedule):
        legacy = (
            " The day of the month and the day of the week must both match. This schedule keeps that rule from the "
            "older operator that first ran it. After you edit spec.schedule, a match of either field is enough."
        )
    return say(True, "Scheduled", f"Backups are taken on schedule.{legacy}")


def last_success(view: ObservedBackups, schedule: Schedule) -> datetime | None:
    """Returns the start time of the schedule's last successful backup, even if that backup was deleted.

    A backup does not count if it may belong to a RaftBackup in a different namespace or Kubernetes cluster.
    """
    mine = [one for one in made_by(view, schedule) if one.succeeded and not ownership.foreign(view, one)]
    times = [schedule.status.last_success_time, *(one.status.start_time for one in mine)]
    return max(filter(None, map(moment, times)), default=None)


def overdue_from(view: ObservedBackups, schedule: Schedule) -> datetime | None:
    """Returns the first scheduled time after the schedule's last successful backup. That time may be in the past.

    Returns None while the schedule is inactive.
    """
    if silent(view, schedule) is not None:
        return None
    since = max(last_success(view, schedule) or schedule.created, schedule.created)
    return following(schedule.spec, since, both_days=schedule.both_days)


def last_backup(view: ObservedBackups, cluster: Cluster) -> LastBackupStatus | None:
    """Returns the newest successful backup of this cluster's data, or None.

    A stored backup that is kept after its RaftBackup is deleted can still be returned.
    """
    latch, before = cluster.status.bootstrap, cluster.status.last_backup
    ids = {latch.cluster_id, latch.recovered_from} - {""} if latch is not None else set()
    gone = {one.status.location for one in view.backups if one.deleting and removes(view, one)}
    known = [
        LastBackupStatus(name=one.name, time=one.status.start_time, location=one.status.location)
        for one in view.backups
        if one.succeeded and one.status.start_time and one.status.cluster_id in ids
        if one.spec.cluster.name == cluster.name and not _copied(view, one)
    ]
    known += [before] if before is not None else []
    return max((one for one in known if one.location not in gone), key=lambda one: (one.time, one.name), default=None)


def _copied(view: ObservedBackups, backup: Backup) -> bool:
    known = ownership.record(view, backup)
    return known is not None and known.namespace != backup.namespace
