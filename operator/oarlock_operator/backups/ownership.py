"""Determines which stored backup a RaftBackup represents, and whether it owns that backup. This module is pure.

Backup tools and GitOps tools re-create a RaftBackup without its UID and status, and sometimes without annotations.

* The operator keeps a record (`BackupRecord`) in an annotation of each RaftBackup, and writes it before it creates the
  Job that takes the backup. A new backup is taken only if the record contains the RaftBackup's own UID. For every other
  RaftBackup, the operator only looks up an existing backup in the store.
* If a RaftBackup has no record, it is either new or an earlier RaftBackup that was re-created from Git. To tell these
  cases apart, the operator first searches the store for a backup with the same name. If the RaftBackup may stand for
  that backup, it takes no new one, which would hide the only backup of a lost cluster from a restore.
* A RaftBackup that takes no backup succeeds only if it cannot be a new request (`may_be_new_request`).
* A re-created RaftBackup owns its stored backup only if it has the original's record, and is in the same namespace and
  Kubernetes cluster. With the annotation `oarlock.dev/take-over=true`, only the namespace must match. If the ownership
  is in doubt, the backup is never deleted.
"""

from datetime import timedelta

from pydantic import ValidationError

from .. import names
from .job_protocol import BackupManifest
from .jobs.manifest import inherit_settings
from .observed_state import Backup, BackupRecord, ObservedBackups, job_of, parse_timestamp

SAME_RESTORE = timedelta(hours=1)
"""If a RaftBackup was created at most this long after its RaftCluster, a backup tool may have restored both objects
together."""
HOOK_ANNOTATIONS = ("helm.sh/hook", "argocd.argoproj.io/hook")
"""These tools create a hook again under the same name whenever it must run, so each such object is a new request."""


def find_record(view: ObservedBackups, backup: Backup) -> BackupRecord | None:
    """Returns where the RaftBackup's backup is stored and who owns it, or None if that is not known yet."""
    record = (
        backup.record
        or _record_legacy_backup(view, backup)
        or _record_created_backup(view, backup)
        or _record_found_backup(view, backup)
    )
    if record is None or not _owns(view, backup, record):
        return record
    kubernetes = view.kubernetes or record.kubernetes or ""
    return record.model_copy(update={"held_by": backup.uid, "kubernetes": kubernetes, "confirmed": not record.taken_by})


def is_original(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if this RaftBackup is the original object that started the backup, and not a re-created copy."""
    backup_record = find_record(view, backup)
    return backup_record is not None and backup_record.taken_by == backup.uid


def is_foreign(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if the stored backup may belong to a different RaftBackup."""
    backup_record = find_record(view, backup)
    return backup_record is not None and not _owns(view, backup, backup_record)


def find_directory(view: ObservedBackups, backup: Backup) -> str:
    backup_record = find_record(view, backup)
    return backup_record.directory if backup_record is not None else ""


def is_recreated(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if the RaftBackup is known to have been re-created. Such a RaftBackup must never take a backup."""
    if (backup_record := find_record(view, backup)) is not None:
        return backup_record.taken_by != backup.uid
    return not may_be_new_request(backup)


def may_be_new_request(backup: Backup) -> bool:
    """Returns False if Velero has restored the RaftBackup, or if it is a scheduled or final backup."""
    return not (backup.restored or backup.final_of_cluster or backup.at)


def plan_annotations(view: ObservedBackups, backup: Backup) -> dict[str, str | None]:
    """Returns the changes that the RaftBackup's annotations need. A value of None removes an annotation."""
    backup_record = find_record(view, backup)
    if backup_record is None:
        return {}
    settings = inherit_settings(view, backup).model_dump_json(by_alias=True, exclude_none=True)
    desired = {
        names.RECORD_ANNOTATION: backup_record.model_dump_json(
            exclude=None if backup_record.confirmed else {"confirmed"}
        ),
        names.JOB_ANNOTATION: settings if settings != "{}" else None,
        names.TAKE_OVER_ANNOTATION: None,
    }
    return {key: value for key, value in desired.items() if backup.annotations.get(key) != value}


def _owns(view: ObservedBackups, backup: Backup, record: BackupRecord) -> bool:
    confirmed = backup.annotations.get(names.TAKE_OVER_ANNOTATION) == "true"
    if record.is_found_by_name and not confirmed:
        return False
    if backup.uid in (record.taken_by, record.held_by):
        return True
    return record.namespace == backup.namespace and (confirmed or record.kubernetes == view.kubernetes)


def _build_record(backup: Backup, stored_in: str, **fields: str | None) -> BackupRecord | None:
    """Builds a record. Returns None if the directory is invalid, for example because of an invalid cluster name."""
    try:
        return BackupRecord.model_validate(
            {"name": backup.name, "namespace": backup.namespace, "directory": stored_in, **fields}
        )
    except ValidationError:
        return None


def _record_new_backup(backup: Backup) -> BackupRecord | None:
    return _build_record(backup, backup.new_directory, taken_by=backup.uid)


def _record_legacy_backup(view: ObservedBackups, backup: Backup) -> BackupRecord | None:
    """Returns a record for a RaftBackup that an older operator started. Older operators wrote no records."""
    stored_in = "/".join(backup.status.location.split("/")[-2:])
    if stored_in not in ("", backup.new_directory):  # It was re-created with its status.
        return _build_record(backup, stored_in)
    return _record_new_backup(backup) if backup.status.start_time or job_of(view, backup, "take") is not None else None


def _record_created_backup(view: ObservedBackups, backup: Backup) -> BackupRecord | None:
    """Returns a new `BackupRecord` for a RaftBackup that the operator created, or None if its parent is gone.

    The parent of a scheduled backup is its RaftBackupSchedule, and the parent of a final backup is its RaftCluster. The
    parent is identified by its UID, so a re-created object with the same name does not count.
    """
    parents = {schedule.uid for schedule in view.schedules} | {cluster.uid for cluster in view.clusters.values()}
    parent = backup.final_of_cluster or backup.annotations.get(names.CREATED_FOR_ANNOTATION)
    return _record_new_backup(backup) if parent in parents else None


def _record_found_backup(view: ObservedBackups, backup: Backup) -> BackupRecord | None:
    job = job_of(view, backup, "find")
    if job is None or job.outcome is None or backup.succeeded is not None:
        return None
    backup_manifest, may_be_new = job.outcome.taken, may_be_new_request(backup)
    if backup_manifest is None:
        return _record_new_backup(backup) if job.outcome.not_found and may_be_new else None
    is_from_this_cluster = _is_from_current_cluster(view, backup, backup_manifest)
    is_hook = any(key in backup.annotations for key in HOOK_ANNOTATIONS)
    if may_be_new and (is_hook or is_from_this_cluster or _restored_long_before(view, backup)):
        return _record_new_backup(backup)  # The name is reused.
    namespace = backup_manifest.owned_by.namespace if backup_manifest.owned_by is not None else ""
    kubernetes = view.kubernetes if is_from_this_cluster else backup_manifest.kubernetes
    return _build_record(backup, job.outcome.directory, namespace=namespace, kubernetes=kubernetes)


def _is_from_current_cluster(view: ObservedBackups, backup: Backup, backup_manifest: BackupManifest) -> bool:
    """Returns True if the backup was taken from the current RaftCluster, not from an earlier one of the same name."""
    cluster, taken_at = view.clusters.get(backup.spec.cluster.name), parse_timestamp(backup_manifest.taken_at)
    if cluster is None or taken_at is None or cluster.status.bootstrap is None:
        return False
    bootstrap = cluster.status.bootstrap
    same_data = backup_manifest.cluster_id in (bootstrap.cluster_id, bootstrap.recovered_from)
    return same_data and view.cluster_created[cluster.name] <= taken_at


def _restored_long_before(view: ObservedBackups, backup: Backup) -> bool:
    """Returns True if the RaftCluster started with existing data and the RaftBackup was created much later.

    The existing data came from a backup or from adopted volumes. If the result is True, the RaftBackup is a new request
    for a backup, not a restored object. If a backup tool had restored the RaftBackup together with the RaftCluster, the
    two objects would have been created within `SAME_RESTORE` of each other.
    """
    cluster = view.clusters.get(backup.spec.cluster.name)
    if cluster is None or (bootstrap := cluster.status.bootstrap) is None or not bootstrap.cluster_id:
        return False
    restore = cluster.status.restore
    with_data = bootstrap.adopted or (restore is not None and restore.reason == "Restored")
    return with_data and backup.created - view.cluster_created[cluster.name] > SAME_RESTORE
