"""Defines `spec.archive`, its status, and the point of an archive that a restore starts from."""

from typing import Annotated, Any

from pydantic import Field

from oarlock.cluster.revision_jump import MAX_REVISION

from .base import Model
from .destination import ONE_DESTINATION_RULE, Destination
from .job import JobSettings

ARCHIVING = "Archiving"  # the type of the condition
INACTIVE_REASONS = ("Hibernated", "WaitingForCluster", "Disabled")  # With these reasons, no archiver should run.
HARMLESS_REASONS = (*INACTIVE_REASONS, "Starting")

ONE_POINT_RULE: Any = {
    "x-kubernetes-validations": [
        {
            "rule": "[has(self.time), has(self.revision), has(self.latest) && self.latest].exists_one(given, given)",
            "message": "exactly one of time, revision and latest must be set",
        }
    ]
}
_TIME: Any = {"format": "date-time"}


class Archive(Model):
    destination: Destination = Field(
        description="Location of the archive. Give each cluster its own prefix or path, apart from its backups.",
        json_schema_extra=ONE_DESTINATION_RULE,
    )
    interval_seconds: int = Field(
        default=5,
        ge=1,
        le=60,
        description="Interval between uploads, in seconds. If every member is lost, about one interval of writes is "
        "lost.",
        json_schema_extra={"format": "int32"},
    )
    keep: str = Field(
        default="7d",
        pattern=r"^[1-9][0-9]{0,3}[hd]$",
        description="How far back every point stays restorable, in hours or days, such as `36h` or `30d`.",
    )
    encrypt_to: Annotated[
        tuple[Annotated[str, Field(pattern=r"^age1[a-z0-9]{58}$")], ...] | None,
        Field(
            max_length=16,
            description="Public keys from `age-keygen`. If set, new objects are encrypted, and a restore needs one of "
            "the private keys. Omitting the field keeps the previous keys. Only an empty list ends the encryption.",
        ),
    ] = None
    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of the archiver's ServiceAccount. Use it to give the archiver a cloud identity.",
        ),
    ] = None
    job: Annotated[
        JobSettings | None,
        Field(
            description="Settings for the archiver's Pod, which override those of spec.job. The scratch space must "
            "hold twice the size of the data, plus 1 GiB."
        ),
    ] = None


class RestoreTarget(Model):
    time: Annotated[
        str | None,
        Field(description="Time to restore, with an offset, such as `2027-01-31T14:05:00Z`.", json_schema_extra=_TIME),
    ] = None
    revision: Annotated[
        int | None,
        Field(ge=0, le=MAX_REVISION, description="Revision to restore.", json_schema_extra={"format": "int64"}),
    ] = None
    latest: bool = Field(default=False, description="Whether to restore the latest archived point.")
    timeline: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=512,
            description="Timeline to use, as `oarlock archive list` shows it. It is needed only if several match.",
        ),
    ] = None
    identity_secret_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of a Secret whose key `identity` holds the age private keys for an encrypted archive.",
        ),
    ] = None


class ArchiveStatus(Model):
    location: str = Field(description="Location of the archive.")
    timeline: str = Field(
        default="", description="Timeline that the archiver writes. A restore or a quorum recovery starts a new one."
    )
    earliest_time: Annotated[
        str | None, Field(description="Earliest restorable time of this timeline.", json_schema_extra=_TIME)
    ] = None
    latest_time: Annotated[
        str | None,
        Field(
            description="Latest restorable time. It is updated once a minute, so the archive usually reaches further.",
            json_schema_extra=_TIME,
        ),
    ] = None
    gaps: int = Field(default=0, description="Number of periods of this timeline that cannot be restored.")
