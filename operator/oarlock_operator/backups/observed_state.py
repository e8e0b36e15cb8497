"""Defines an immutable view of a namespace's backups, as observed in one reconcile. This module is pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from .. import names
from ..api.backup import NOT_TAKEN, BackupSpec, BackupStatus, ScheduleSpec, ScheduleStatus
from ..api.base import Manifest
from ..api.job import InheritedSettings
from ..api.spec import Restore
from ..api.status import serves_reads
from ..state.observed import Cluster, Volume
from ..state.tls_stage import TlsStage
from .job_protocol import JobOutcome, JobProgress
from .schedules import translate_schedule

VELERO_LABEL = "velero.io/restore-name"  # Velero sets it on every object that it restores.


class BackupRecord(BaseModel):
    """Records where a RaftBackup's backup is stored and who owns it.

    The record is kept in an annotation, because Kubernetes backup tools restore annotations but not the status.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    directory: Annotated[str, Field(pattern=r"^[a-z][-a-z0-9]*/[A-Za-z0-9_-][A-Za-z0-9._-]*$")]
    name: str  # the RaftBackup's name, so that a copied and renamed RaftBackup takes a new backup
    namespace: str  # the owner's namespace
    kubernetes: str | None = None  # the owner's Kubernetes cluster (`ObservedBackups.kubernetes`); None if unknown
    taken_by: str = ""  # the UID of the only RaftBackup that may take the backup
    held_by: str = ""  # the UID of the last RaftBackup that was recognized as the owner
    confirmed: bool = False  # whether a user has taken over a backup that was found by name

    @property
    def is_found_by_name(self) -> bool:
        """Whether nothing but its name connects the RaftBackup with the stored backup."""
        return not (self.taken_by or self.confirmed)


@dataclass(frozen=True, slots=True)
class Backup:
    """A RaftBackup."""

    namespace: str
    name: str
    uid: str
    generation: int
    created: datetime
    spec: BackupSpec
    status: BackupStatus
    deleting: bool = False
    finalizers: tuple[str, ...] = ()
    schedule: str = ""  # the RaftBackupSchedule that created it
    at: datetime | None = None  # the scheduled time for which it was created
    expired: bool = False
    final_of_cluster: str = ""  # for a final backup, the UID of the RaftCluster that is being deleted
    annotations: Mapping[str, str] = field(default_factory=dict)
    record: BackupRecord | None = None  # the current annotation; `ownership.record` returns the desired value
    remembered: InheritedSettings | None = None  # a copy of the inherited settings, in case their source is deleted
    restored: bool = False  # whether a backup tool has labeled it as restored

    @property
    def succeeded(self) -> bool | None:
        """Whether the backup succeeded, or None while it is running or waiting."""
        status = next(
            (condition.status for condition in self.status.conditions if condition.type == "Succeeded"), "Unknown"
        )
        return {"True": True, "False": False}.get(status)

    @property
    def is_stored(self) -> bool:
        """Whether the status describes a complete backup, which an earlier RaftBackup may have taken."""
        return self.succeeded is True or any(condition.reason == NOT_TAKEN for condition in self.status.conditions)

    @property
    def unchecked(self) -> bool:
        """Whether the backup is stored, although the checks of a restore could not run."""
        return any(
            condition.type == "Succeeded" and condition.reason == "Unchecked" for condition in self.status.conditions
        )

    @property
    def verified(self) -> bool:
        return self.succeeded is True and not self.unchecked

    def message(self, condition: str) -> str:
        """Returns the message of the named condition, such as Succeeded, or an empty string if it is absent."""
        return next((candidate.message for candidate in self.status.conditions if candidate.type == condition), "")

    @property
    def new_directory(self) -> str:
        """The directory in which this RaftBackup stores a new backup.

        The directory's name is unique, even if other clusters write to the same bucket.
        """
        return f"{self.spec.cluster.name}/{self.created:%Y%m%dT%H%M%SZ}-{self.uid[:8]}"


@dataclass(frozen=True, slots=True)
class Schedule:
    """A RaftBackupSchedule."""

    namespace: str
    name: str
    uid: str
    generation: int
    created: datetime
    spec: ScheduleSpec
    status: ScheduleStatus
    deleting: bool = False
    reports_degraded: bool = False  # See `names.FAILURE_CONDITION_ANNOTATION`.

    @property
    def both_days(self) -> bool:
        """Whether both the day of the month and the day of the week in the cron expression must match.

        Normally, a match of either field is enough. Earlier releases required both fields to match if one of them
        started with `*`. A schedule that ran under such a release keeps the old rule until spec.schedule changes.
        Without this exception, an operator upgrade would make backups more frequent, and `keepLast` would delete old
        backups sooner.
        """
        return bool(self.status.conditions) and self.status.effective_schedule in ("", self.spec.schedule)

    @property
    def expression(self) -> str:
        return translate_schedule(self.spec.schedule, both_days=self.both_days)


@dataclass(frozen=True, slots=True)
class Job:
    """A Job. `ended` is "Complete", "Failed" or empty. `why_waiting` explains why the Job's Pod is not running."""

    manifest: Manifest = field(repr=False)
    owner: str  # the owner's UID
    ended: str = ""
    why: str = ""
    why_waiting: str = ""
    outcome: JobOutcome | None = None  # from the newest Pod that has a result
    progress: JobProgress | None = None
    deleting: bool = False
    slow: bool = False  # whether its Pod has been waiting for longer than a normal start takes
    refused: str = ""  # why Kubernetes rejects its Pod
    has_pod: bool = False
    lingers_since: datetime | None = None  # when the program exited, if a sidecar keeps the Pod running
    # A Pod whose program has failed. A sidecar keeps the Pod running, so Kubernetes does not replace it.
    failed_pod: Manifest | None = field(default=None, repr=False)

    @property
    def name(self) -> str:
        return str(self.manifest["metadata"]["name"])

    @property
    def labels(self) -> Mapping[str, str]:
        return self.manifest["metadata"].get("labels") or {}

    @property
    def active(self) -> bool:
        """Returns True for a backup or restore Job that has not finished, or whose sidecar is still running."""
        return names.BACKUP_OF_LABEL in self.labels and (not self.ended or self.lingers_since is not None)


@dataclass(frozen=True, slots=True)
class DeletingCluster:
    """The objects that still belong to a RaftCluster while its deletion waits for the final backup."""

    orphaned: bool  # whether the deletion orphans the objects that the RaftCluster owns
    pods: bool  # whether it has Pods that are running or will be re-created
    volumes: tuple[Volume, ...]


@dataclass(frozen=True, slots=True)
class ObservedBackups:
    backups: tuple[Backup, ...] = ()
    schedules: tuple[Schedule, ...] = ()
    jobs: Mapping[str, Job] = field(default_factory=dict)  # by name
    clusters: Mapping[str, Cluster] = field(default_factory=dict)
    members: Mapping[str, tuple[tuple[str, TlsStage], ...]] = field(default_factory=dict)  # Pods by cluster
    deleting_clusters: Mapping[str, DeletingCluster] = field(default_factory=dict)  # by cluster
    cluster_created: Mapping[str, datetime] = field(default_factory=dict)
    kubernetes: str = ""  # identifies this Kubernetes cluster
    rejections: Mapping[str, str] = field(default_factory=dict)  # the API server's message, by Kind/name


def job_of(view: ObservedBackups, backup: Backup, action: str) -> Job | None:
    """Returns the RaftBackup's Job for the action. It ignores the Job of an earlier RaftBackup with the same name."""
    job = view.jobs.get(names.backup_job(backup.name, action))
    return job if job is not None and job.owner == backup.uid else None


def explain_unavailable(cluster: Cluster) -> str:
    """Returns a one-word reason why the cluster cannot be backed up now, or an empty string if it can."""
    if cluster.spec.hibernated:
        return "Hibernated"
    condition = next((candidate for candidate in cluster.status.conditions if candidate.type == "Available"), None)
    if condition is None:
        return "AwaitingBootstrap"
    is_readable = serves_reads(condition) or condition.reason == "NoReadyPods"
    return condition.reason if condition.status == "False" and not is_readable else ""


def find_pending_restore(cluster: Cluster) -> Restore | None:
    """Returns the backup from which the cluster should bootstrap.

    Returns None if the spec names no backup, or if the cluster has already bootstrapped.
    """
    bootstrap, desired = cluster.status.bootstrap, cluster.spec.bootstrap
    return None if desired is None or (bootstrap is not None and bootstrap.cluster_id) else desired.restore


def parse_timestamp(text: str | None) -> datetime | None:
    """Parses a timestamp. Returns None if it is missing or invalid, for example after a user edited an annotation."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC) if text else None
    except ValueError, OverflowError:
        return None


def read_creation_time(raw: Manifest) -> datetime:
    return parse_timestamp(raw["metadata"].get("creationTimestamp")) or datetime.min.replace(tzinfo=UTC)


def format_timestamp(when: datetime | None) -> str | None:
    return when.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if when is not None else None


def parse_backup(raw: Manifest) -> Backup:
    """Parses a RaftBackup. Raises ValidationError if this version of the operator cannot read it."""
    meta = raw["metadata"]
    annotations = meta.get("annotations") or {}
    record = _parse_model(BackupRecord, annotations.get(names.RECORD_ANNOTATION))
    return Backup(
        namespace=meta["namespace"],
        name=meta["name"],
        uid=meta["uid"],
        generation=meta.get("generation", 1),
        created=datetime.fromisoformat(meta["creationTimestamp"]).astimezone(UTC),
        spec=BackupSpec.model_validate(raw.get("spec", {})),
        status=BackupStatus.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
        finalizers=tuple(meta.get("finalizers") or ()),
        schedule=(meta.get("labels") or {}).get(names.SCHEDULE_LABEL, ""),
        at=parse_timestamp(annotations.get(names.SCHEDULED_ANNOTATION)),
        expired=annotations.get(names.EXPIRED_ANNOTATION) == "true",
        final_of_cluster=(meta.get("labels") or {}).get(names.FINAL_LABEL, ""),
        annotations=annotations,
        record=record if record is not None and record.name == meta["name"] else None,
        remembered=_parse_model(InheritedSettings, annotations.get(names.JOB_ANNOTATION)),
        restored=VELERO_LABEL in (meta.get("labels") or {}),
    )


def _parse_model[Model: BaseModel](model: type[Model], text: str | None) -> Model | None:
    try:
        return model.model_validate_json(text) if text else None
    except ValidationError:
        return None


def parse_schedule(raw: Manifest) -> Schedule:
    """Parses a RaftBackupSchedule. Raises ValidationError if this version of the operator cannot read it."""
    meta = raw["metadata"]
    return Schedule(
        namespace=meta["namespace"],
        name=meta["name"],
        uid=meta["uid"],
        generation=meta.get("generation", 1),
        created=datetime.fromisoformat(meta["creationTimestamp"]).astimezone(UTC),
        spec=ScheduleSpec.model_validate(raw.get("spec", {})),
        status=ScheduleStatus.model_validate(raw.get("status", {})),
        reports_degraded=(meta.get("annotations") or {}).get(names.FAILURE_CONDITION_ANNOTATION) == "Degraded",
        deleting="deletionTimestamp" in meta,
    )
