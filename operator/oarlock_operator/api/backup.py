"""Defines `RaftBackup`, which describes a single backup, and `RaftBackupSchedule`, which creates backups periodically.

The field names are a public API and must never change.
"""

from typing import Annotated, Any, Literal

from pydantic import Field

from .base import Model
from .destination import ONE_DESTINATION_RULE, Destination
from .job import JobSettings
from .spec import Policy
from .status import MAP_BY_TYPE, Condition, ObservedGeneration

INT64: Any = {"format": "int64"}
INT32: Any = {"format": "int32"}
TIME: Any = {"format": "date-time"}

NOT_TAKEN = "NotTaken"
"""The reason of Succeeded=False if the RaftBackup refers to an earlier backup of its name, which can be restored."""


class ClusterName(Model):
    name: Annotated[
        str,
        Field(min_length=1, max_length=40, description="Name of the RaftCluster, which must be in the same namespace."),
    ]


class BackupOptions(Model):
    """The settings that a RaftBackup and a RaftBackupSchedule have in common."""

    cluster: ClusterName = Field(description="The RaftCluster to back up.")
    destination: Destination = Field(description="Where the backup is stored.", json_schema_extra=ONE_DESTINATION_RULE)
    active_deadline_seconds: Annotated[
        int,
        Field(
            ge=60,
            le=604_800,
            description="Maximum duration of a backup, in seconds. A backup that takes longer fails.",
            json_schema_extra=INT32,
        ),
    ] = 3600
    backoff_limit: Annotated[
        int,
        Field(
            ge=0, le=10, description="Number of retries before a backup is marked as failed.", json_schema_extra=INT32
        ),
    ] = 3
    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of the ServiceAccount that the backup Jobs run as. Use it to give the Jobs a cloud "
            "identity or image pull secrets. The Jobs need no Kubernetes permissions.",
        ),
    ] = None
    job: Annotated[
        JobSettings | None,
        Field(
            description="Pod settings for the backup Jobs. Each field that is set replaces the same field in the "
            "RaftCluster's spec.job. A change to these settings also applies to Jobs that have not started yet."
        ),
    ] = None


class BackupSpec(BackupOptions):
    deletion_policy: Policy = Field(
        default="Retain",
        description="Whether the stored backup is kept (Retain) or deleted (Delete) when the RaftBackup is deleted.",
    )


class BackupCondition(Condition):
    type: str = Field(description="Type of the condition: Succeeded, Removed, Reconciling, Stalled or Owned.")


class BackupStatus(Model):
    observed_generation: ObservedGeneration = 0
    conditions: Annotated[
        tuple[BackupCondition, ...],
        Field(
            max_length=16,
            description="Conditions of the backup. The condition Succeeded is True when the backup is stored. Its "
            "reason is then Verified, or Unchecked if the checks of a restore could not run. "
            "If it is False with the reason NotTaken, the status describes an earlier backup with the same name. "
            "The condition Removed is present while the stored backup is being "
            "deleted together with the RaftBackup. If Removed is False, its message explains what prevents the "
            "deletion. The condition Stalled is present if the backup has failed or one of its Jobs cannot run. "
            "Otherwise, the condition Reconciling is present until the backup is stored. The condition "
            "Owned is False if the stored backup may belong to a different RaftBackup. "
            "In that case, this RaftBackup never deletes the stored backup.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
    start_time: Annotated[str | None, Field(description="Time when the backup started.", json_schema_extra=TIME)] = None
    completion_time: Annotated[
        str | None, Field(description="Time when the backup finished.", json_schema_extra=TIME)
    ] = None
    transferred_bytes: Annotated[
        int, Field(description="Number of bytes transferred to the destination so far.", json_schema_extra=INT64)
    ] = 0
    location: Annotated[
        str,
        Field(description="Location of the stored backup, as a pvc://, s3:// or azure:// URL. Use it for a restore."),
    ] = ""
    size_bytes: Annotated[
        int, Field(description="Size of the backup's snapshot file, in bytes.", json_schema_extra=INT64)
    ] = 0
    sha256: Annotated[str, Field(description="SHA-256 checksum of the snapshot file.")] = ""
    index: Annotated[
        int, Field(description="Log index of the last entry that the backup includes.", json_schema_extra=INT64)
    ] = 0
    term: Annotated[
        int, Field(description="Raft term of the last log entry that the backup includes.", json_schema_extra=INT64)
    ] = 0
    revision: Annotated[
        int,
        Field(
            description="Latest revision in the backup. It is 0 if the member did not report the revision.",
            json_schema_extra=INT64,
        ),
    ] = 0
    cluster_id: Annotated[str, Field(description="ID of the cluster that was backed up.")] = ""
    version: Annotated[str, Field(description="Oarlock version of the member that provided the snapshot.")] = ""
    source: Annotated[str, Field(description="Node ID of the member that provided the snapshot.")] = ""


class BackupRetention(Model):
    """The retention policy of a schedule. The newest verified backup of each cluster is always kept."""

    keep_last: Annotated[
        int | None,
        Field(
            ge=1,
            le=10_000,
            description="Number of successful backups to keep. Older backups are deleted. If unset, the number is not "
            "limited.",
            json_schema_extra=INT32,
        ),
    ] = None
    max_age_seconds: Annotated[
        int | None,
        Field(
            ge=60,
            description="Maximum age of a backup, in seconds. Older backups are deleted. If unset, the age is not "
            "limited.",
            json_schema_extra=INT64,
        ),
    ] = None


class ScheduleSpec(BackupOptions):
    schedule: Annotated[
        str,
        Field(
            min_length=6,
            max_length=256,
            description="Schedule in the cron format of a CronJob: minute, hour, day of the month, month and day of "
            "the week. The macros @hourly, @daily, @weekly, @monthly and @yearly are also supported.",
        ),
    ]
    time_zone: Annotated[
        str,
        Field(
            min_length=1,
            max_length=64,
            description="Name of the time zone that the schedule uses, such as Europe/Berlin.",
        ),
    ] = "Etc/UTC"
    suspend: bool = Field(
        default=False, description="If true, the schedule neither creates new backups nor deletes expired backups."
    )
    concurrency_policy: Literal["Allow", "Forbid", "Replace"] = Field(
        default="Forbid",
        description="What to do when a backup is due while the previous backup is still running. Forbid waits for the "
        "previous backup to finish. Replace cancels the previous backup. Allow runs both backups concurrently.",
    )
    starting_deadline_seconds: Annotated[
        int | None,
        Field(
            ge=10,
            description="Deadline, in seconds, for starting a backup that has missed its scheduled time. After the "
            "deadline, that backup is skipped. If unset, the most recently missed backup is always started, no matter "
            "how late it is.",
            json_schema_extra=INT64,
        ),
    ] = None
    retention: BackupRetention = Field(
        default=BackupRetention(),
        description="Retention policy for this schedule's backups. An expired RaftBackup is deleted together with its "
        "stored backup. The newest verified backup is always kept, and an unchecked backup never displaces a "
        "verified backup.",
    )


class ScheduleCondition(Condition):
    type: str = Field(description="Type of the condition: Ready, Degraded, Reconciling or Stalled.")


class ScheduleStatus(Model):
    observed_generation: ObservedGeneration = 0
    conditions: Annotated[
        tuple[ScheduleCondition, ...],
        Field(
            max_length=16,
            description="Conditions of the schedule. Ready is True if backups are taken on schedule and the last "
            "backup did not fail. It is also True while the schedule is inactive on purpose.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()
    effective_schedule: Annotated[
        str,
        Field(
            description="The value of spec.schedule, translated to the syntax of Debian's cron. The operator uses this "
            "expression to compute when backups are due."
        ),
    ] = ""
    last_schedule_time: Annotated[
        str | None,
        Field(description="Most recent scheduled time for which a backup was created.", json_schema_extra=TIME),
    ] = None
    last_success_time: Annotated[
        str | None, Field(description="Time when the last successful backup started.", json_schema_extra=TIME)
    ] = None
    next_schedule_time: Annotated[
        str | None,
        Field(
            description="Time when the next backup is due. It is unset while the schedule is suspended or otherwise "
            "inactive.",
            json_schema_extra=TIME,
        ),
    ] = None
