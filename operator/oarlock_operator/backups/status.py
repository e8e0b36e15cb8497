"""Computes the status of RaftBackups and RaftBackupSchedules from the observed state. This module is pure."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial

from pydantic import BaseModel

from .. import names
from ..api.backup import NOT_TAKEN, BackupCondition, BackupStatus, ScheduleCondition, ScheduleStatus
from ..api.base import Manifest
from ..api.status import INTENDED_REASONS, LastBackupStatus
from ..state.observed import Cluster
from ..status import kstatus
from ..status.conditions import ConditionValue
from . import ownership
from .job_protocol import BackupManifest
from .jobs.stalls import detect_stall
from .observed_state import (
    Backup,
    Job,
    ObservedBackups,
    Schedule,
    explain_unavailable,
    format_timestamp,
    job_of,
    parse_timestamp,
)
from .plan import (
    CreateObject,
    deletes_stored_backup,
    explain_inactive,
    find_last_due_time,
    has_valid_cluster_name,
    list_original_backups,
    list_schedule_backups,
    was_interrupted,
)
from .plan import plan_schedule as next_step
from .schedules import find_next_time, translate_schedule

SCHEDULE_GRACE_SECONDS = {
    "InvalidSchedule": 0.0,
    **dict.fromkeys(("BackupFailed", "BackupStalled", "ReconcileError"), kstatus.DEFAULT_GRACE_SECONDS),
}
_FROM_MANIFEST = ("size_bytes", "sha256", "index", "term", "revision", "cluster_id", "version", "source")


def build_manifest(resource: Backup | Schedule, kind: str, desired: BaseModel) -> Manifest:
    """Returns the manifest to apply to the status subresource."""
    meta = {"name": resource.name, "namespace": resource.namespace, "uid": resource.uid}
    body = desired.model_dump(mode="json", by_alias=True, exclude_none=True)
    return {"apiVersion": names.API_VERSION, "kind": kind, "metadata": meta, "status": body}


def build_backup_status(view: ObservedBackups, backup: Backup, now: datetime) -> BackupStatus:
    """Returns the RaftBackup's new status. Once a backup has succeeded or failed, that verdict never changes."""
    conditions: dict[str, ConditionValue | None] = {
        "Owned": _report_owned(view, backup),
        "Stalled": None,
        "Reconciling": None,
    }
    changes: dict[str, object] = {}
    if backup.deleting:
        if deletes_stored_backup(view, backup) and names.STORED_FINALIZER in backup.finalizers:
            conditions["Removed"] = _report_removed(view, backup)
            conditions["Stalled"] = _report_stalled(view, backup, "delete", conditions["Removed"])
    elif backup.succeeded is None:
        action = "take" if ownership.is_original(view, backup) else "find"
        result = conditions["Succeeded"] = (
            _report_taken(view, backup) if action == "take" else _report_found(view, backup)
        )
        if result.status is None:
            # After a change of spec.job, the stalled Job is about to be replaced.
            if backup.status.observed_generation in (0, backup.generation):
                conditions["Stalled"] = _report_stalled(view, backup, action, result)
            if conditions["Stalled"] is None:
                conditions["Reconciling"] = ConditionValue("Reconciling", True, result.reason, result.message)
        elif not result.status:
            conditions["Stalled"] = ConditionValue("Stalled", True, result.reason, result.message)
        changes = _collect_result_fields(
            backup, job_of(view, backup, action), result, now, is_new_backup=action == "take"
        )
    elif not backup.succeeded and (failure := kstatus.find_condition(backup.status.conditions, "Succeeded")):
        conditions["Stalled"] = ConditionValue("Stalled", True, failure.reason, failure.message)
    return _update_conditions(backup, conditions, now).model_copy(update=changes)


def report_backup_crash(backup: Backup, why: str, now: datetime) -> BackupStatus:
    make_condition = partial(ConditionValue, "Stalled")
    return _update_conditions(
        backup, {"Stalled": make_condition(True, "ReconcileError", why), "Reconciling": None}, now
    )


def report_schedule_crash(schedule: Schedule, why: str, now: datetime) -> ScheduleStatus:
    conditions = _build_schedule_conditions(schedule, ConditionValue("Ready", False, "ReconcileError", why), now)
    return schedule.status.model_copy(update={"conditions": conditions, "effective_schedule": schedule.expression})


def _update_conditions(backup: Backup, updates: Mapping[str, ConditionValue | None], now: datetime) -> BackupStatus:
    """Returns the RaftBackup's status with the conditions in `updates`. A condition that maps to None is removed."""
    conditions = {condition.type: condition for condition in backup.status.conditions}
    for type_, condition_value in updates.items():
        if condition_value is None:
            conditions.pop(type_, None)
        else:
            updated_condition = kstatus.build_condition(condition_value, conditions.get(type_), backup.generation, now)
            conditions[type_] = BackupCondition.model_validate(updated_condition.model_dump())
    ordered = tuple(sorted(conditions.values(), key=lambda condition: (condition.type != "Succeeded", condition.type)))
    unchanged = {*ordered} == {*backup.status.conditions}
    ordered = backup.status.conditions if unchanged else ordered
    return backup.status.model_copy(update={"observed_generation": backup.generation, "conditions": ordered})


def _collect_result_fields(
    backup: Backup, job: Job | None, result: ConditionValue, now: datetime, *, is_new_backup: bool
) -> dict[str, object]:
    changes: dict[str, object] = {"completion_time": format_timestamp(now)} if result.status is not None else {}
    if job is None:
        return changes
    if is_new_backup:
        changes["start_time"] = backup.status.start_time or format_timestamp(now)
    if job.progress is not None:
        changes["transferred_bytes"] = job.progress.transferred_bytes
    is_stored = result.status or result.reason == NOT_TAKEN
    if is_stored and job.outcome is not None and (backup_manifest := job.outcome.taken) is not None:
        changes |= {name: getattr(backup_manifest, name) for name in _FROM_MANIFEST}
        changes |= {"location": job.outcome.location, "transferred_bytes": backup_manifest.size_bytes}
        if not is_new_backup:
            changes |= dict.fromkeys(
                ("start_time", "completion_time"), format_timestamp(parse_timestamp(backup_manifest.taken_at))
            )
    return changes


def _report_taken(view: ObservedBackups, backup: Backup) -> ConditionValue:
    """Returns the Succeeded condition of a new backup. It is True once the backup is stored."""
    make_condition, name = partial(ConditionValue, "Succeeded"), backup.spec.cluster.name
    job, cluster = job_of(view, backup, "take"), view.clusters.get(name)
    if job is None or job.deleting or was_interrupted(view, backup, job):
        if cluster is None:
            return make_condition(None, "ClusterNotFound", f"There is no RaftCluster {name} in this namespace yet.")
        if not view.members.get(name):
            return make_condition(None, "NoMember", f"The RaftCluster {name} has no Pods yet.")
        if why := explain_unavailable(cluster):
            return make_condition(
                None, "ClusterUnavailable", f"The backup will start when the RaftCluster {name} is available ({why})."
            )
        return _report_unfinished(view, backup, "take", "Starting", "")
    last = job.outcome
    if job.ended == "Complete" and last is not None and last.taken is not None:
        return _report_stored(last.location, last.taken)
    if job.ended == "Failed":
        reason, why = _explain_failure(job)
        return make_condition(
            False, reason, f"The backup failed: {why}. Fix the cause, and then create a new RaftBackup."
        )
    return _report_unfinished(view, backup, "take", "Running", "is taking the backup")


def _report_stored(location: str, backup_manifest: BackupManifest, note: str = "") -> ConditionValue:
    """Returns the Succeeded condition of a stored backup. `note` is appended to the message."""
    make_condition = partial(ConditionValue, "Succeeded")
    if backup_manifest.damaged_sources:
        note += f" Replace these members, whose snapshots were damaged: {', '.join(backup_manifest.damaged_sources)}."
    if backup_manifest.unchecked:
        why = f"Its checksum is correct, but the checks of a restore could not run: {backup_manifest.unchecked}."
        return make_condition(True, "Unchecked", f"The backup is stored at {location}. {why}{note}")
    return make_condition(
        True, "Verified", f"The backup is stored at {location}, and was verified by reading it back.{note}"
    )


def _report_found(view: ObservedBackups, backup: Backup) -> ConditionValue:
    """Returns the Succeeded condition of a RaftBackup that looks up an existing backup instead of taking a new one.

    The condition is True only if the RaftBackup was restored, and the store has the backup that it originally took.
    """
    make_condition, job = partial(ConditionValue, "Succeeded"), job_of(view, backup, "find")
    cluster, last = view.clusters.get(backup.spec.cluster.name), job.outcome if job is not None else None
    if not has_valid_cluster_name(backup):
        return make_condition(None, "ClusterNotFound", f"{backup.spec.cluster.name!r} is not a valid RaftCluster name.")
    if last is not None and last.taken is not None and backup.record is not None:
        if ownership.may_be_new_request(backup):
            return _report_not_taken(last.location, last.taken)
        earlier = (
            f" An earlier RaftBackup with the same name took it at {last.taken.taken_at}. Therefore, no new backup was "
            "taken. For a new backup, use a different name."
        )
        return _report_stored(last.location, last.taken, earlier)
    if last is not None and last.not_found:
        return make_condition(
            False,
            "NotFound",
            f"This RaftBackup was re-created, but its backup was not found at {last.location}. The backup is not taken "
            "again, because the cluster's data may have changed. For a new backup, use a different name.",
        )
    if job is not None and job.ended == "Failed":
        reason, why = _explain_failure(job)
        could_be_taken = (
            not ownership.is_recreated(view, backup) and cluster is not None and not explain_unavailable(cluster)
        )
        if could_be_taken or reason == "Damaged":
            return make_condition(
                False,
                reason,
                f"The lookup of a stored backup with this name failed: {why}. Fix the cause, and then create a new "
                "RaftBackup.",
            )
        return make_condition(
            None,
            "LookupFailed",
            f"The stored backup cannot be looked up: {why}. The operator retries every 10 minutes.",
        )
    return _report_unfinished(view, backup, "find", "LookingUp", "is checking whether this backup is already stored")


def _report_not_taken(location: str, earlier: BackupManifest) -> ConditionValue:
    unchecked = " (unchecked)" if earlier.unchecked else ""
    message = (
        f"No backup was taken, because this name already belongs to the backup{unchecked} at {location}, taken at "
        f"{earlier.taken_at} from the cluster ID {earlier.cluster_id}. A restore from this RaftBackup uses that "
        "earlier backup. For a new backup, use a different name."
    )
    return ConditionValue("Succeeded", False, NOT_TAKEN, message)


def _report_unfinished(
    view: ObservedBackups, backup: Backup, action: str, reason: str, activity: str
) -> ConditionValue:
    """Returns the Succeeded condition for a backup whose Job has no result yet.

    If the Job is running normally, the condition gets `reason`. `activity` describes the Job's activity in the
    condition's message, for example "is taking the backup".
    """
    make_condition, name = partial(ConditionValue, "Succeeded"), names.backup_job(backup.name, action)
    job = job_of(view, backup, action)
    if (stalled := detect_stall(view, name, job)) is not None:
        return make_condition(None, "JobRefused" if job is None else "PodWaiting", stalled.message)
    if job is None and name in view.jobs:
        return make_condition(
            None,
            "JobExists",
            f"A Job named {name} already exists with a different owner. The backup starts when that Job is gone.",
        )
    if job is None or job.deleting or not (job.has_pod or job.ended):
        return make_condition(None, "Starting" if action == "take" else reason, f"The Job {name} is about to start.")
    last = job.outcome
    if job.ended and last is None:
        return make_condition(
            None, "ResultLost", f"The result of the Job {name} was lost. A new Job will check the store again."
        )
    if job.why_waiting:
        return make_condition(
            None, "PodWaiting", f"The Pod of the Job {name} is not running: {job.why_waiting.rstrip('.')}."
        )
    again = f" The previous attempt failed: {last.message.rstrip('.')}." if last and last.reason else ""
    return make_condition(None, reason, f"The Job {name} {activity}.{again}")


def _explain_failure(job: Job) -> tuple[str, str]:
    """Returns two things for a failed Job: the condition's reason, and a clause that explains the failure.

    The clause has no final period, because callers embed it in a sentence.
    """
    last = job.outcome
    if last is not None and last.reason and "DeadlineExceeded" not in job.why:
        return last.reason, last.message.rstrip(".")
    refused = f". Kubernetes rejected its Pod: {job.refused}" if job.refused else ""
    return "JobFailed", f"the Job {job.name} failed: {(job.why or 'no reason given').rstrip('.')}{refused}".rstrip(".")


def _report_removed(view: ObservedBackups, backup: Backup) -> ConditionValue:
    make_condition, job = partial(ConditionValue, "Removed"), job_of(view, backup, "delete")
    keep = f"To keep the stored backup and delete only the RaftBackup, remove its finalizer {names.STORED_FINALIZER}."
    if job is not None and job.ended == "Failed":
        why = f"The stored backup cannot be deleted: {_explain_failure(job)[1]}. The operator retries every 10 minutes."
        return make_condition(False, "DeletionFailed", f"{why} {keep}")
    if (stalled := detect_stall(view, names.backup_job(backup.name, "delete"), job)) is not None:
        return make_condition(None, "JobRefused" if job is None else "PodWaiting", f"{stalled.message} {keep}")
    if job is not None and job.why_waiting:
        return make_condition(
            None, "PodWaiting", f"The Pod that deletes the stored backup is not running: {job.why_waiting.rstrip('.')}."
        )
    return make_condition(None, "Deleting", "The stored backup is being deleted.")


def _report_stalled(
    view: ObservedBackups, backup: Backup, action: str, condition: ConditionValue | None
) -> ConditionValue | None:
    if condition is not None and condition.reason in ("LookupFailed", "DeletionFailed"):
        return ConditionValue("Stalled", True, condition.reason, condition.message)
    return detect_stall(view, names.backup_job(backup.name, action), job_of(view, backup, action))


def _report_owned(view: ObservedBackups, backup: Backup) -> ConditionValue | None:
    """Returns the Owned condition, or None in the usual case that the RaftBackup owns its stored backup."""
    make_condition, record = partial(ConditionValue, "Owned"), ownership.find_record(view, backup)
    if record is None or not ownership.is_foreign(view, backup):
        return None
    retention_note = "The backup can be restored, but deleting this RaftBackup does not delete the stored backup."
    if record.namespace != backup.namespace:
        return make_condition(
            False, "OtherNamespace", f"The stored backup belongs to the namespace {record.namespace}. {retention_note}"
        )
    if record.kubernetes == view.kubernetes:
        return make_condition(
            False,
            "FoundByName",
            f"The stored backup was found only by its name. {retention_note} To change that, annotate this RaftBackup "
            f"with {names.TAKE_OVER_ANNOTATION}=true.",
        )
    return make_condition(
        False,
        "OtherKubernetes",
        f"The stored backup may belong to a RaftBackup in another Kubernetes cluster. {retention_note} If the "
        f"original RaftBackup is gone, annotate this RaftBackup with {names.TAKE_OVER_ANNOTATION}=true to take over "
        "the backup.",
    )


def build_schedule_status(view: ObservedBackups, schedule: Schedule, now: datetime) -> ScheduleStatus:
    quiet = explain_inactive(view, schedule)
    if quiet is not None:
        condition = ConditionValue("Ready", quiet[0] in INTENDED_REASONS, *quiet)
    else:
        condition = _report_ready(view, schedule, now)
        if not condition.status and schedule.reports_degraded:
            # While Ready is False, deployment tools reject every upgrade, including one that repairs the backups.
            condition = ConditionValue("Degraded", True, condition.reason, condition.message)
    last_due_time = find_last_due_time(view, schedule)
    return ScheduleStatus(
        observed_generation=schedule.generation,
        conditions=_build_schedule_conditions(schedule, condition, now),
        effective_schedule=schedule.expression,
        last_schedule_time=format_timestamp(last_due_time) if last_due_time > schedule.created else None,
        last_success_time=format_timestamp(find_last_success(view, schedule)),
        next_schedule_time=None
        if quiet
        else format_timestamp(find_next_time(schedule.spec, now, both_days=schedule.both_days)),
    )


def _build_schedule_conditions(
    schedule: Schedule, condition_value: ConditionValue, now: datetime
) -> tuple[ScheduleCondition, ...]:
    conditions = kstatus.build_with_ready(
        condition_value, SCHEDULE_GRACE_SECONDS, schedule.status.conditions, schedule.generation, now
    )
    return tuple(ScheduleCondition.model_validate(condition.model_dump()) for condition in conditions)


def _report_ready(view: ObservedBackups, schedule: Schedule, now: datetime) -> ConditionValue:
    make_condition, backups = partial(ConditionValue, "Ready"), list_original_backups(view, schedule)
    step = next_step(view, schedule, now)
    if isinstance(step, CreateObject) and (
        why := view.rejections.get(f"RaftBackup/{step.manifest['metadata']['name']}")
    ):
        return make_condition(False, "BackupStalled", f"Kubernetes rejected the next RaftBackup: {why.rstrip('.')}.")
    for backup in backups:
        if backup.succeeded is None and (why := backup.message("Stalled")):
            if backup.spec.destination != schedule.spec.destination:
                why += " Delete that RaftBackup, because it still has the schedule's previous destination."
            return make_condition(False, "BackupStalled", f"The RaftBackup {backup.name} cannot start. {why}")
    last = next((other_backup for other_backup in reversed(backups) if other_backup.succeeded is not None), None)
    if last is not None and not last.succeeded:
        return make_condition(
            False, "BackupFailed", f"The latest RaftBackup, {last.name}, did not succeed. {last.message('Succeeded')}"
        )
    due = find_overdue_time(view, schedule)
    if due is not None and (now - due).total_seconds() > schedule.spec.active_deadline_seconds:
        waiting = [
            f" RaftBackup {other_backup.name}: {other_backup.message('Succeeded')}"
            for other_backup in backups
            if other_backup.succeeded is None
        ]
        why = f"A backup was due at {format_timestamp(due)}, and none has succeeded since.{''.join(waiting[-1:])}"
        return make_condition(False, "BackupStalled", why)
    if last is not None and last.unchecked:
        why = f"The latest RaftBackup, {last.name}, is unchecked. {last.message('Succeeded')}"
        return make_condition(True, "BackupUnchecked", why)
    legacy = ""
    if schedule.expression != translate_schedule(schedule.spec.schedule):
        legacy = (
            " The day of the month and the day of the week must both match. This schedule keeps that rule from the "
            "older operator that first ran it. After you edit spec.schedule, a match of either field is enough."
        )
    return make_condition(True, "Scheduled", f"Backups are taken on schedule.{legacy}")


def list_failing_schedules(schedules: Iterable[Schedule], cluster: Cluster) -> list[str]:
    """Returns the names for `status.failingSchedules`. A schedule that is inactive on purpose does not count."""
    return sorted(
        schedule.name
        for schedule in schedules
        if schedule.spec.cluster.name == cluster.name
        and any(condition.reason in SCHEDULE_GRACE_SECONDS for condition in schedule.status.conditions)
    )


def find_last_success(view: ObservedBackups, schedule: Schedule) -> datetime | None:
    """Returns the start time of the schedule's last successful backup, even if that backup was deleted.

    A backup does not count if it may belong to a different RaftBackup.
    """
    backups = [
        backup
        for backup in list_schedule_backups(view, schedule)
        if backup.succeeded and not ownership.is_foreign(view, backup)
    ]
    times = [schedule.status.last_success_time, *(backup.status.start_time for backup in backups)]
    return max(filter(None, map(parse_timestamp, times)), default=None)


def find_overdue_time(view: ObservedBackups, schedule: Schedule) -> datetime | None:
    """Returns the first scheduled time after the schedule's last successful backup. That time may be in the past.

    Returns None while the schedule is inactive.
    """
    if explain_inactive(view, schedule) is not None:
        return None
    since = max(find_last_success(view, schedule) or schedule.created, schedule.created)
    return find_next_time(schedule.spec, since, both_days=schedule.both_days)


def find_last_backup(view: ObservedBackups, cluster: Cluster) -> LastBackupStatus | None:
    """Returns the newest successful backup of this cluster's data, or None.

    A stored backup that is kept after its RaftBackup is deleted can still be returned.
    """
    bootstrap, before = cluster.status.bootstrap, cluster.status.last_backup
    ids = {bootstrap.cluster_id, bootstrap.recovered_from} - {""} if bootstrap is not None else set()
    gone = {
        backup.status.location for backup in view.backups if backup.deleting and deletes_stored_backup(view, backup)
    }
    backups = [
        LastBackupStatus(name=backup.name, time=backup.status.start_time, location=backup.status.location)
        for backup in view.backups
        if backup.is_stored and backup.status.start_time and backup.status.cluster_id in ids
        if backup.spec.cluster.name == cluster.name and not _is_copied(view, backup)
    ]
    backups += [before] if before is not None else []
    return max(
        (backup for backup in backups if backup.location not in gone),
        key=lambda backup: (backup.time, backup.name),
        default=None,
    )


def _is_copied(view: ObservedBackups, backup: Backup) -> bool:
    record = ownership.find_record(view, backup)
    return record is not None and record.namespace != backup.namespace
