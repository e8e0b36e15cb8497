"""What one pass knows of the backups of a namespace. Frozen values, no effects."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Annotated, Any, TypeVar

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from .. import names
from ..api.backup import BackupSpec, BackupStatus, ScheduleSpec, ScheduleStatus
from ..api.job import JobSettings
from ..api.spec import Restore
from ..state.observed import Cluster, Volume
from ..state.tls_stage import TlsStage
from .job_protocol import JobOutcome, JobProgress
from .schedules import expression

Manifest = dict[str, Any]
VELERO_LABEL = "velero.io/restore-name"  # Velero sets it on every object that it restores.
_Model = TypeVar("_Model", bound=BaseModel)


class BackupRecord(BaseModel):
    """Where a RaftBackup's backup is stored, and who owns it. It is an annotation, because backup tools keep those."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    directory: Annotated[str, Field(pattern=r"^[a-z][-a-z0-9]*/[A-Za-z0-9_-][A-Za-z0-9._-]*$")]
    name: str  # of the RaftBackup, so that a manifest that was copied and renamed takes a new backup
    namespace: str  # of the owner
    kubernetes: str | None = None  # of the owner (`View.kubernetes`); None if it is not known
    taken_by: str = ""  # uid of the only RaftBackup that may take the backup
    held_by: str = ""  # uid of the last RaftBackup that was recognized as the owner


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
    schedule: str = ""  # the RaftBackupSchedule that made it
    at: datetime | None = None  # for which time of the schedule
    expired: bool = False
    last_of: str = ""  # uid of the RaftCluster that goes once it is verified
    annotations: Mapping[str, str] = field(default_factory=dict)
    record: BackupRecord | None = None  # as it is stored; `records.record` says what it should be
    remembered: JobSettings | None = None  # of its cluster and schedule, which may be gone
    restored: bool = False  # a backup tool has marked it

    @property
    def succeeded(self) -> bool | None:
        """None: it is under way, or waits."""
        found = next((one.status for one in self.status.conditions if one.type == "Succeeded"), "Unknown")
        return {"True": True, "False": False}.get(found)

    def message(self, condition: str) -> str:
        """Returns the message of the condition of this type, or an empty string."""
        return next((one.message for one in self.status.conditions if one.type == condition), "")

    @property
    def new_directory(self) -> str:
        """Where a backup that this object takes is stored. It is unique, whoever else writes to the same bucket."""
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

    @property
    def both_days(self) -> bool:
        """Earlier releases required both day fields to match if one of them started with `*`. A schedule that such a
        release has run keeps that meaning until spec.schedule changes, because more frequent backups would make
        `keepLast` delete the old ones sooner."""
        return bool(self.status.conditions) and self.status.effective_schedule in ("", self.spec.schedule)

    @property
    def expression(self) -> str:
        return expression(self.spec.schedule, both_days=self.both_days)


@dataclass(frozen=True, slots=True)
class Job:
    """`ended`: Complete or Failed. `waits`: why its pod does not run, in Kubernetes' words."""

    manifest: Manifest = field(repr=False)
    owner: str  # uid
    ended: str = ""
    why: str = ""
    waits: str = ""
    outcome: JobOutcome | None = None  # the last words of its newest pod that had any
    progress: JobProgress | None = None
    deleting: bool = False
    slow: bool = False  # its pod has been waiting for longer than a normal start takes
    refused: str = ""  # why Kubernetes does not create its pod
    has_pod: bool = False
    lingers_since: datetime | None = None  # when the program ended, if a sidecar keeps the pod running
    failed_pod: Manifest | None = field(default=None, repr=False)  # a sidecar keeps it from failing and being replaced

    @property
    def name(self) -> str:
        return str(self.manifest["metadata"]["name"])

    @property
    def labels(self) -> Mapping[str, str]:
        return self.manifest["metadata"].get("labels") or {}

    @property
    def active(self) -> bool:
        """Returns True for a Job of ours that Kubernetes does not regard as finished."""
        return names.BACKUP_OF_LABEL in self.labels and (not self.ended or self.lingers_since is not None)


@dataclass(frozen=True, slots=True)
class DeletingCluster:
    """What is left of a RaftCluster that is being deleted, and held."""

    orphaned: bool  # its children are to stay
    pods: bool  # that run, or come back
    volumes: tuple[Volume, ...]


@dataclass(frozen=True, slots=True)
class ObservedBackups:
    backups: tuple[Backup, ...] = ()
    schedules: tuple[Schedule, ...] = ()
    jobs: Mapping[str, Job] = field(default_factory=dict)  # by name
    clusters: Mapping[str, Cluster] = field(default_factory=dict)
    members: Mapping[str, tuple[tuple[str, TlsStage], ...]] = field(default_factory=dict)  # pods by cluster
    endings: Mapping[str, DeletingCluster] = field(default_factory=dict)  # by cluster
    cluster_created: Mapping[str, datetime] = field(default_factory=dict)
    kubernetes: str = ""  # identifies this Kubernetes cluster
    rejections: Mapping[str, str] = field(default_factory=dict)  # the API server's message, by Kind/name


def job_of(view: ObservedBackups, backup: Backup, action: str) -> Job | None:
    """Its own, and not that of an earlier RaftBackup of this name."""
    found = view.jobs.get(names.backup_job(backup.name, action))
    return found if found is not None and found.owner == backup.uid else None


def unavailable(cluster: Cluster) -> str:
    """Returns why the cluster cannot be backed up now, as one word, or an empty string."""
    if cluster.spec.hibernated:
        return "Hibernated"
    said = next((one for one in cluster.status.conditions if one.type == "Available"), None)
    if said is None:
        return "AwaitingBootstrap"
    return said.reason if said.status == "False" and said.reason != "NoReadyPods" else ""


def beginning(cluster: Cluster) -> Restore | None:
    """The stored backup that it is to begin with, and has not."""
    latch, wanted = cluster.status.bootstrap, cluster.spec.bootstrap
    return None if wanted is None or (latch is not None and latch.cluster_id) else wanted.restore


def moment(text: str | None) -> datetime | None:
    """Returns None for an invalid time too, because anyone can edit an annotation."""
    try:
        return datetime.fromisoformat(text).astimezone(UTC) if text else None
    except (ValueError, OverflowError):
        return None


def created(raw: Manifest) -> datetime:
    return moment(raw["metadata"].get("creationTimestamp")) or datetime.min.replace(tzinfo=UTC)


def stamp(when: datetime | None) -> str | None:
    return when.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if when is not None else None


def backup(raw: Manifest) -> Backup:
    """Raises ValidationError for one that this version does not understand."""
    meta = raw["metadata"]
    annotations = meta.get("annotations") or {}
    record = _parsed(BackupRecord, annotations.get(names.RECORD_ANNOTATION))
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
        at=moment(annotations.get(names.SCHEDULED_ANNOTATION)),
        expired=annotations.get(names.EXPIRED_ANNOTATION) == "true",
        last_of=(meta.get("labels") or {}).get(names.FINAL_LABEL, ""),
        annotations=annotations,
        record=record if record is not None and record.name == meta["name"] else None,
        remembered=_parsed(JobSettings, annotations.get(names.JOB_ANNOTATION)),
        restored=VELERO_LABEL in (meta.get("labels") or {}),
    )


def _parsed(model: type[_Model], text: str | None) -> _Model | None:
    try:
        return model.model_validate_json(text) if text else None
    except ValidationError:
        return None


def schedule(raw: Manifest) -> Schedule:
    """Raises ValidationError."""
    meta = raw["metadata"]
    return Schedule(
        namespace=meta["namespace"],
        name=meta["name"],
        uid=meta["uid"],
        generation=meta.get("generation", 1),
        created=datetime.fromisoformat(meta["creationTimestamp"]).astimezone(UTC),
        spec=ScheduleSpec.model_validate(raw.get("spec", {})),
        status=ScheduleStatus.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
    )
