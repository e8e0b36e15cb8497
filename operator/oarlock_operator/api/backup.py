"""`RaftBackup` and `RaftBackupSchedule`: one backup, as a record, and those that are made by the clock. Names are
forever, as in `spec.py`."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field

from .base import Model
from .destination import ONE_PLACE, Destination
from .job import JobSettings
from .spec import Policy
from .status import MAP_BY_TYPE, Condition, ObservedGeneration

INT64: Any = {"format": "int64"}
INT32: Any = {"format": "int32"}
TIME: Any = {"format": "date-time"}


class ClusterName(Model):
    name: Annotated[str, Field(min_length=1, max_length=40, description="Name of the RaftCluster, in this namespace.")]


class BackupOptions(Model):
    """How backups are taken: of one, and of each that a schedule makes."""

    cluster: ClusterName = Field(description="The RaftCluster that is backed up.")
    destination: Destination = Field(description="Where backups are kept.", json_schema_extra=ONE_PLACE)
    active_deadline_seconds: Annotated[
        int, Field(ge=60, le=604_800, description="The backup fails if it takes longer.", json_schema_extra=INT32)
    ] = 3600
    backoff_limit: Annotated[
        int, Field(ge=0, le=10, description="How often it is tried again after a failure.", json_schema_extra=INT32)
    ] = 3
    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="ServiceAccount of the Job's pod, for the identity that your cloud gives it, and for its "
            "image pull secrets. The Job needs no rights in Kubernetes.",
        ),
    ] = None
    job: Annotated[
        JobSettings | None,
        Field(
            description="Settings of the Jobs. Each field replaces the same field in spec.job of the RaftCluster. A "
            "change also applies to Jobs that are waiting to start."
        ),
    ] = None


class BackupSpec(BackupOptions):
    deletion_policy: Policy = Field(
        default="Retain",
        description="What happens to the stored backup when the RaftBackup is deleted.",
    )


class BackupCondition(Condition):
    type: str = Field(description="Succeeded, Removed, Stalled or Owned.")


class BackupStatus(Model):
    observed_generation: ObservedGeneration = 0
    conditions: Annotated[
        tuple[BackupCondition, ...],
        Field(
            max_length=16,
            description="Succeeded: the backup is stored and has been read back. Removed: the stored backup is deleted "
            "with the RaftBackup; False says what prevents it. Stalled: present while a Job cannot run. Owned: False "
            "if the stored backup belongs to a RaftBackup elsewhere, and is never deleted from here.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
    start_time: Annotated[str | None, Field(description="When the backup started.", json_schema_extra=TIME)] = None
    completion_time: Annotated[str | None, Field(description="When it ended.", json_schema_extra=TIME)] = None
    transferred_bytes: Annotated[int, Field(description="Bytes sent so far.", json_schema_extra=INT64)] = 0
    location: Annotated[str, Field(description="Where it is: what a restore is told.")] = ""
    size_bytes: Annotated[int, Field(description="Size of the snapshot.", json_schema_extra=INT64)] = 0
    sha256: Annotated[str, Field(description="SHA-256 of the snapshot.")] = ""
    index: Annotated[int, Field(description="Index of its last log entry.", json_schema_extra=INT64)] = 0
    term: Annotated[int, Field(description="Term of that entry.", json_schema_extra=INT64)] = 0
    revision: Annotated[
        int, Field(description="The last revision in it; 0 if the member was too old to tell.", json_schema_extra=INT64)
    ] = 0
    cluster_id: Annotated[str, Field(description="Id of the cluster that it was taken of.")] = ""
    version: Annotated[str, Field(description="Version of the member that gave it.")] = ""
    source: Annotated[str, Field(description="Node id of that member.")] = ""


class BackupRetention(Model):
    """Deletes stored backups. The newest verified one of each cluster is always kept."""

    keep_last: Annotated[
        int | None,
        Field(ge=1, le=10_000, description="Keep this many; all when absent.", json_schema_extra=INT32),
    ] = None
    max_age_seconds: Annotated[
        int | None,
        Field(ge=60, description="Delete those that are older; none when absent.", json_schema_extra=INT64),
    ] = None


class ScheduleSpec(BackupOptions):
    schedule: Annotated[
        str,
        Field(
            min_length=6,
            max_length=256,
            description="When, as in a CronJob: minute, hour, day of the month, month, day of the week; or @hourly, "
            "@daily, @weekly, @monthly or @yearly.",
        ),
    ]
    time_zone: Annotated[str, Field(min_length=1, max_length=64, description="Time zone of the schedule.")] = "Etc/UTC"
    suspend: bool = Field(default=False, description="Make no backups, and delete none.")
    concurrency_policy: Literal["Allow", "Forbid", "Replace"] = Field(
        default="Forbid",
        description="When one is due while the last is under way: Forbid waits for that, Replace ends it, Allow takes "
        "both.",
    )
    starting_deadline_seconds: Annotated[
        int | None,
        Field(
            ge=10,
            description="A backup that could not be begun for this long is left out. When absent, the last one that "
            "was missed is always made up for.",
            json_schema_extra=INT64,
        ),
    ] = None
    retention: BackupRetention = Field(default=BackupRetention(), description="Which backups are deleted.")


class ScheduleCondition(Condition):
    type: str = Field(description="Ready.")


class ScheduleStatus(Model):
    observed_generation: ObservedGeneration = 0
    conditions: Annotated[
        tuple[ScheduleCondition, ...],
        Field(
            max_length=16,
            description="Ready: backups are made at the times of the schedule, and the last one did not fail.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
    effective_schedule: Annotated[
        str, Field(description="spec.schedule as the operator evaluates it, in the syntax of Debian's cron.")
    ] = ""
    last_schedule_time: Annotated[
        str | None, Field(description="The last time of the schedule that was kept.", json_schema_extra=TIME)
    ] = None
    last_success_time: Annotated[
        str | None, Field(description="When the last backup that succeeded was begun.", json_schema_extra=TIME)
    ] = None
    next_schedule_time: Annotated[
        str | None, Field(description="When the next one is due; empty while none is.", json_schema_extra=TIME)
    ] = None
