"""`RaftCluster.status`: what was last seen. Nothing here moves with every write; such numbers are metrics.

`bootstrap`, `operation`, `rollout` and `recovery` are decisions that are kept here rather than seen: latches, each
written under a field manager of its own with the resourceVersion it was decided on, and read back before the act it
permits.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field

from .base import Model
from .spec import Resources


class CatchUp(StrEnum):
    CAUGHT_UP = "CaughtUp"
    BEHIND = "Behind"
    SNAPSHOTTING = "Snapshotting"
    UNKNOWN = "Unknown"


class LastSnapshot(Model):
    index: Annotated[
        int,
        Field(
            description="Index of its last log entry; 0 if there is no snapshot yet.",
            json_schema_extra={"format": "int64"},
        ),
    ] = 0
    time: Annotated[
        str,
        Field(
            description="When the operator saw the snapshot, or the failure.",
            json_schema_extra={"format": "date-time"},
        ),
    ]
    failure: Annotated[str, Field(description="Why the last attempt failed; empty if it succeeded.")] = ""
    request: Annotated[
        str,
        Field(description="Last value of oarlock.dev/snapshot-now for which the member was asked to take a snapshot."),
    ] = ""


class MemberStatus(Model):
    node_id: str = Field(description="Id of the member: its name, and a part that changes with each new disk.")
    pod: str = Field(description="Name of its pod, as the member recorded it.")
    suffrage: str = Field(description="Voter, Learner, or Outgoing (being removed).")
    role: str = Field(description="leader, follower, candidate or pre-candidate; empty if the member does not answer.")
    state: str = Field(description="State that the member reports; or Unreachable, Lost or Hibernated.")
    catch_up: CatchUp = Field(
        default=CatchUp.UNKNOWN, description="How far it has copied the log, according to the leader."
    )
    version: str = Field(default="", description="Version that it runs.")
    last_snapshot: Annotated[LastSnapshot | None, Field(description="Its last snapshot.")] = None
    updated: bool = Field(default=False, description="Whether its pod has the current template.")
    restarts: Annotated[
        int,
        Field(
            description="How often the container of its current pod was restarted.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 0
    last_restart: str = Field(default="", description="How and when it last ended; empty if it never did.")


class BootstrapStatus(Model):
    seed: str = Field(description="Pod that bootstraps the cluster.")
    node_id: str = Field(description="Id of the seed's disk when it was chosen.")
    request_id: str = Field(
        default="", description="Id of the bootstrap request, so that a repeat does not bootstrap twice."
    )
    requested_cluster_id: str = Field(default="", description="Requested cluster id.")
    min_voters: int = Field(
        default=1, description="Writes are refused until the configuration has had this many voters."
    )
    cluster_id: str = Field(default="", description="Actual cluster id; empty until the seed leads.")
    adopted: bool = Field(default=False, description="True when the cluster existed before this object.")
    recovered_from: str = Field(
        default="", description="Id of the cluster that lost its quorum, if this one goes on with its data."
    )


class RestoreStatus(Model):
    reason: str = Field(description="How far it is, as one word.")
    message: str = Field(default="", description="The same as a sentence.")
    location: str = Field(default="", description="Where the backup was read.")
    keys: Annotated[int, Field(description="Keys that were restored.", json_schema_extra={"format": "int64"})] = 0
    revision: Annotated[
        int,
        Field(
            description="Revision of the new cluster, above all of the old one.", json_schema_extra={"format": "int64"}
        ),
    ] = 0
    content_hash: str = Field(
        default="", description="Hash of the restored keys; it was compared with that of the backup."
    )


class FinalBackupStatus(Model):
    reason: str = Field(description="How far it is, as one word.")
    message: str = Field(default="", description="The same as a sentence.")
    name: str = Field(default="", description="The RaftBackup.")


class LastBackupStatus(Model):
    name: str = Field(description="Name of the RaftBackup.")
    time: Annotated[str, Field(description="When the backup started.", json_schema_extra={"format": "date-time"})]
    location: str = Field(description="Where it is stored.")


OperationType = Literal[
    "Bootstrap",
    "ScaleOut",
    "ScaleIn",
    "Replace",
    "RollingUpdate",
    "ResetMember",
    "DeleteVolume",
    "ChangeURLs",
    "ChangeStorageClass",
]


class OperationStatus(Model):
    type: OperationType = Field(description="Type of the operation.")
    target: str = Field(
        description="Its goal: a number of voters, a node id, a volume claim, a storage class, or the hash of a pod "
        "template."
    )
    step: str = Field(description="Its first action.")
    started_time: Annotated[str, Field(description="When it began.", json_schema_extra={"format": "date-time"})]


class RolloutStatus(Model):
    """What to go back to, and what not to try again. Hashes are those of the rendered pod template."""

    revision: str = Field(default="", description="Revision of the StatefulSet with the last good template.")
    good_image: str = Field(default="", description="Image in the last good template.")
    good_resources: Annotated[Resources | None, Field(description="Compute resources in the last good template.")] = (
        None
    )
    good_hash: str = Field(default="", description="Hash of the last good template.")
    failed_hash: str = Field(
        default="", description="Hash of a template with which the first updated member did not start."
    )
    failed_reason: str = Field(default="", description="Why that member did not start.")


class RecoveryStatus(Model):
    """A request to recover a lost quorum. It stands here for as long as the annotation does."""

    request_id: str = Field(description="What the ids of its requests to members begin with.")
    cluster_id: str = Field(description="Id of the cluster that lost its quorum.")
    lost: tuple[str, ...] = Field(
        default=(), description="Members whose disks are lost. Writes that only they had are lost."
    )
    started_time: Annotated[str, Field(description="When it began.", json_schema_extra={"format": "date-time"})]
    outcome: str = Field(
        default="",
        description="Recovered, or NotNeeded if there was a quorum. Empty while it is under way.",
    )


class TlsStatus(Model):
    mode: str = Field(
        default="Off", description="What every pod does by now: Off, Permissive, Required; Changing in between."
    )
    expires_time: Annotated[
        str,
        Field(description="Until when the members' certificate is valid.", json_schema_extra={"format": "date-time"}),
    ]
    authority: str = Field(default="", description="Id of the certificate authority that has signed it.")
    next_authority: str = Field(
        default="",
        description="Id of a new certificate authority that is published, and signs once applications have had a day "
        "to trust it. Sooner if the annotation oarlock.dev/ca-trusted has this value.",
    )


class Condition(Model):
    type: str = Field(description="Available, Progressing or Degraded.")
    status: Literal["True", "False", "Unknown"] = Field(description="Whether it holds.")
    reason: Annotated[
        str,
        Field(
            description="Reason as one word, for programs.",
            min_length=1,
            max_length=1024,
            pattern=r"^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$",
        ),
    ]
    message: Annotated[str, Field(description="Reason as a sentence.", max_length=32768)]
    observed_generation: Annotated[
        int, Field(ge=0, description="Generation of the spec that it describes.", json_schema_extra={"format": "int64"})
    ]
    last_transition_time: Annotated[
        str, Field(description="When the status last changed.", json_schema_extra={"format": "date-time"})
    ]


ObservedGeneration = Annotated[
    int,
    Field(
        ge=0, description="Generation of the spec that this status describes.", json_schema_extra={"format": "int64"}
    ),
]
MAP_BY_TYPE = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]}
_MAP_BY_NODE = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["nodeID"]}


class Status(Model):
    observed_generation: ObservedGeneration = 0
    selector: str = Field(default="", description="Label selector of the members' pods, for the scale subresource.")
    replicas: Annotated[int, Field(description="Voters in the committed configuration.")] = 0
    ready_replicas: Annotated[int, Field(description="Members whose pod is Ready.")] = 0
    version: str = Field(default="", description="The lowest version that a voter runs.")
    cluster_id: str = Field(default="", description="Effective cluster id.")
    leader: str = Field(default="", description="Pod of the leader.")
    term: Annotated[int, Field(description="Term of the leader.", json_schema_extra={"format": "int64"})] = 0
    bootstrap: Annotated[BootstrapStatus | None, Field(description="How the cluster was bootstrapped.")] = None
    operation: Annotated[
        OperationStatus | None,
        Field(description="The operation in progress, if it takes several steps or deletes something."),
    ] = None
    restore: Annotated[RestoreStatus | None, Field(description="What became of spec.bootstrap.restore.")] = None
    rollout: Annotated[
        RolloutStatus | None, Field(description="The last good pod template, and the last one that failed.")
    ] = None
    recovery: Annotated[
        RecoveryStatus | None, Field(description="The recovery that the annotation oarlock.dev/recover asks for.")
    ] = None
    final_backup: Annotated[
        FinalBackupStatus | None, Field(description="The last backup of a RaftCluster that is being deleted.")
    ] = None
    last_backup: Annotated[
        LastBackupStatus | None, Field(description="The newest successful backup of this cluster's data.")
    ] = None
    snapshot_now: str = Field(
        default="",
        description="Last value of the annotation oarlock.dev/snapshot-now for which every participating member has"
        " taken a snapshot.",
    )
    rotate_token: str = Field(
        default="",
        description="Last value of the annotation oarlock.dev/rotate-token for which the token was replaced.",
    )
    tls: Annotated[TlsStatus | None, Field(description="The members' certificate, where they have one.")] = None
    members: Annotated[
        tuple[MemberStatus, ...], Field(max_length=32, description="Who participates.", json_schema_extra=_MAP_BY_NODE)
    ] = ()
    conditions: Annotated[
        tuple[Condition, ...],
        Field(max_length=16, description="Available, Progressing, Degraded.", json_schema_extra=MAP_BY_TYPE),
    ] = ()
