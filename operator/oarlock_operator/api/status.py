"""Defines `RaftCluster.status`, the most recently observed state of a cluster.

The status omits values that change with every client write. Such values are exported as metrics instead.

The fields `bootstrap`, `operation`, `rollout` and `recovery` are not observations. They record the operator's
decisions. Each of these fields has its own field manager. The operator writes them with the RaftCluster's
resourceVersion as a precondition. The write therefore fails if the RaftCluster has changed since the operator made the
decision. The operator reads the field back before it acts on the decision.
"""

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field, WithJsonSchema

from oarlock.cluster.problems import COMMIT_STALLED, DISK_FULL
from oarlock.wire.machine_summary import MachineSummary

from .archive import ArchiveStatus
from .base import Model
from .security import Security
from .spec import Resources

BLOCKED = "its process is blocked, because it accepts connections but does not respond"
REVERT_SPEC = "correct the spec or revert it"

# These values of `status.members[].fault` are read outside `diagnosis/faults.py`, which defines the others.
BLOCKED_BY_DISK = "BlockedByDisk"
PROCESS_BLOCKED = "ProcessBlocked"


class CatchUp(StrEnum):
    CAUGHT_UP = "CaughtUp"
    BEHIND = "Behind"
    SNAPSHOTTING = "Snapshotting"
    UNKNOWN = "Unknown"


class LastSnapshot(Model):
    index: Annotated[
        int,
        Field(
            description="Log index of the last entry in the snapshot. It is 0 if the member has no snapshot yet.",
            json_schema_extra={"format": "int64"},
        ),
    ] = 0
    time: Annotated[
        str,
        Field(
            description="Time when the operator observed the snapshot or the failed attempt.",
            json_schema_extra={"format": "date-time"},
        ),
    ]
    failure: Annotated[
        str, Field(description="Error message of the last snapshot attempt. It is empty if the attempt succeeded.")
    ] = ""
    request: Annotated[
        str,
        Field(
            description="The last snapshot request that the operator passed on to this member. A request is identified "
            "by the value of the oarlock.dev/snapshot-now annotation."
        ),
    ] = ""
    pending_request: Annotated[
        str | None, Field(description="The request for which this member is still taking a snapshot.")
    ] = None


class MemberStatus(Model):
    node_id: str = Field(
        description="Node ID of the member. It consists of the member's name and a suffix. The suffix changes whenever "
        "the member gets a new data directory."
    )
    pod: str = Field(description="Name of the member's Pod.")
    suffrage: str = Field(
        description="Voting status of the member: Voter, Learner, or Outgoing for a voter that is being removed."
    )
    role: str = Field(
        description="Raft role of the member: leader, follower, candidate or pre-candidate. It is empty if the member "
        "does not respond."
    )
    state: str = Field(
        description="State that the member reports, such as Participating. The operator can also set this field to "
        "Unreachable, Lost or Hibernated."
    )
    fault: Annotated[
        str | None,
        Field(
            description="The member's lasting fault, if it has one: NodeNotReady, PodMissing, PodTerminating, "
            "Unschedulable, ImageNotPulled, NotRunning, ProcessBlocked, BlockedByDisk, Disabled, Impaired, "
            "StorageFailing or CutOff."
        ),
    ] = None
    catch_up: CatchUp = Field(
        default=CatchUp.UNKNOWN, description="Replication progress of the member, as reported by the leader."
    )
    version: str = Field(default="", description="Oarlock version that the member runs.")
    class_version: Annotated[
        int | None,
        Field(
            description="Version of the custom state machine's class that the member runs.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    last_snapshot: Annotated[LastSnapshot | None, Field(description="The member's most recent snapshot.")] = None
    updated: bool = Field(default=False, description="Whether the member's Pod uses the current Pod template.")
    restarts: Annotated[
        int,
        Field(
            description="Number of times that the container in the member's current Pod has restarted.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 0
    last_restart: str = Field(
        default="",
        description="Cause and time of the container's last termination. It is empty if the container has not "
        "restarted.",
    )


class BootstrapStatus(Model):
    seed: str = Field(description="Name of the Pod of the seed member, which is the first member of the new cluster.")
    node_id: str = Field(description="Node ID that the seed member had when the operator chose it as the seed.")
    request_id: str = Field(
        default="",
        description="ID of the bootstrap request. It ensures that a retried request does not bootstrap a second "
        "cluster.",
    )
    requested_cluster_id: str = Field(
        default="", description="Cluster ID that the operator sends in the bootstrap request."
    )
    min_voters: int = Field(
        default=1, description="Number of voters that the new cluster must reach before it starts to accept writes."
    )
    cluster_id: str = Field(
        default="",
        description="Cluster ID of the bootstrapped cluster. It is empty until the seed member has become the leader.",
    )
    adopted: bool = Field(
        default=False,
        description="True if this RaftCluster adopted an existing cluster from its volumes instead of bootstrapping a "
        "new cluster.",
    )
    recovered_from: str = Field(
        default="",
        description="ID of the previous cluster from which the data was recovered. It is set only after a quorum "
        "recovery.",
    )


class RestoreStatus(Model):
    reason: str = Field(description="Machine-readable state of the restore, in CamelCase.")
    message: str = Field(default="", description="Human-readable description of the state of the restore.")
    location: str = Field(default="", description="Location of the restored backup.")
    keys: Annotated[int, Field(description="Number of restored keys.", json_schema_extra={"format": "int64"})] = 0
    revision: Annotated[
        int,
        Field(
            description="Revision of the new cluster after the restore. Unless keepRevision is set, it is higher than "
            "every revision of the cluster that was backed up.",
            json_schema_extra={"format": "int64"},
        ),
    ] = 0
    content_hash: str = Field(
        default="", description="Hash of the restored keys. It is verified against the content of the backup."
    )


class FinalBackupStatus(Model):
    reason: str = Field(description="Machine-readable state of the final backup, in CamelCase.")
    message: str = Field(default="", description="Human-readable description of the state of the final backup.")
    name: str = Field(default="", description="Name of the RaftBackup for the final backup.")


class LastBackupStatus(Model):
    name: str = Field(description="Name of the RaftBackup.")
    time: Annotated[str, Field(description="Time when the backup started.", json_schema_extra={"format": "date-time"})]
    location: str = Field(description="Location of the stored backup.")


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
        description="Target of the operation. Depending on the operation's type, the target is a number of voters, a "
        "node ID, a PersistentVolumeClaim name, a StorageClass name, or the hash of a Pod template."
    )
    step: str = Field(
        description="Description of the operation's first step. It is not updated as the operation proceeds."
    )
    started_time: Annotated[
        str, Field(description="Time when the operation started.", json_schema_extra={"format": "date-time"})
    ]


class ProgressStatus(Model):
    stuck_reason: Annotated[
        str | None, Field(description="The reason that Progressing would have if it were not Stuck.")
    ] = None
    repeats_step: Annotated[
        bool | None, Field(description="True if Progressing is Stuck because a step has no lasting effect.")
    ] = None
    waiting_for: Annotated[tuple[str, ...] | None, Field(description="Names of the Pods that requests wait for.")] = (
        None
    )
    waits_for_fault: Annotated[
        bool | None, Field(description="True if one of these Pods has a fault, so that the wait may last forever.")
    ] = None
    suspects_template: Annotated[
        bool | None, Field(description="True if the Pod template of the current update may have caused that fault.")
    ] = None


class RolloutStatus(Model):
    """The last working Pod template and the last failed one. The hashes exclude the API server's defaults."""

    revision: str = Field(default="", description="StatefulSet revision that contains the last working Pod template.")
    good_image: str = Field(default="", description="Container image in the last working Pod template.")
    good_resources: Annotated[
        Resources | None, Field(description="Compute resources in the last working Pod template.")
    ] = None
    good_hash: str = Field(default="", description="Hash of the last working Pod template.")
    good_tls_stage: str | None = Field(default=None, description="TLS mode of the last working Pod template.")
    good_cluster_version: Annotated[
        int | None,
        Field(
            description="Highest cluster version that the last working Pod template is known to read.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    suspended_hash: str | None = Field(
        default=None, description="Hash of the requested Pod template while its update is suspended for an outage."
    )
    failed_hash: str = Field(
        default="", description="Hash of the Pod template that was rolled back because the first updated member failed."
    )
    failed_reason: str = Field(default="", description="Why the first updated member failed.")
    earlier_faults: dict[str, str] | None = Field(
        default=None, description="Faults that the current rolling update has not caused, by Pod name."
    )
    scale_out_withdrawn: bool | None = Field(
        default=None, description="Whether an unfinished scale-out is withdrawn until the rolling update has finished."
    )


class RecoveryStatus(Model):
    """A request for a quorum recovery. It stays in the status until the oarlock.dev/recover annotation is removed."""

    request_id: str = Field(description="Prefix of the request IDs that the operator uses for this recovery.")
    cluster_id: str = Field(description="ID of the cluster that lost its quorum.")
    lost: tuple[str, ...] = Field(
        default=(),
        description="Node IDs of the members whose disks are lost. If a write was stored only on these members, it "
        "cannot be recovered.",
    )
    started_time: Annotated[
        str, Field(description="Time when the recovery started.", json_schema_extra={"format": "date-time"})
    ]
    outcome: str = Field(
        default="",
        description="Result of the recovery: Recovered, or NotNeeded if the cluster still had a quorum. It is empty "
        "while the recovery is in progress.",
    )


class TlsStatus(Model):
    mode: str = Field(
        default="Off",
        description="TLS mode that all Pods currently use: Off, Permissive or Required. During a transition between "
        "modes, the value is Changing.",
    )
    expires_time: Annotated[
        str,
        Field(description="Time when the members' certificate expires.", json_schema_extra={"format": "date-time"}),
    ]
    authority: str = Field(default="", description="ID of the CA that signed the members' certificate.")
    next_authority: str = Field(
        default="",
        description="ID of the new CA during a CA rotation. The operator publishes the new CA, and then waits one day "
        "before it signs the members' certificate with that CA. This gives applications time to trust the new CA. To "
        "skip the wait, set the oarlock.dev/ca-trusted annotation to this ID.",
    )


class Condition(Model):
    type: str = Field(description="Type of the condition, such as Available, Reconciling or Stalled.")
    status: Literal["True", "False", "Unknown"] = Field(description="Status of the condition.")
    reason: Annotated[
        str,
        Field(
            description="Machine-readable reason for the condition's status, in CamelCase.",
            min_length=1,
            max_length=1024,
            pattern=r"^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$",
        ),
    ]
    message: Annotated[
        str, Field(description="Human-readable explanation of the condition's status.", max_length=32768)
    ]
    observed_generation: Annotated[
        int,
        Field(
            ge=0,
            description="The metadata.generation that the condition is based on.",
            json_schema_extra={"format": "int64"},
        ),
    ]
    last_transition_time: Annotated[
        str,
        Field(
            description="Time when the condition last changed from one status to another.",
            json_schema_extra={"format": "date-time"},
        ),
    ]


ObservedGeneration = Annotated[
    int,
    Field(
        ge=0,
        description="The metadata.generation that this status is based on. It is 0 until the operator has "
        "processed the object.",
        json_schema_extra={"format": "int64"},
    ),
]
MAP_BY_TYPE = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]}
_MAP_BY_NODE = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["nodeID"]}


class Status(Model):
    observed_generation: ObservedGeneration = 0
    selector: str = Field(
        default="", description="Label selector for the members' Pods. The scale subresource uses it."
    )
    replicas: Annotated[int, Field(description="Number of voters in the committed Raft configuration.")] = 0
    ready_replicas: Annotated[int, Field(description="Number of members whose Pod is Ready.")] = 0
    version: str = Field(
        default="",
        description="Lowest Oarlock version among the voters. It does not rise while a voter does not respond.",
    )
    cluster_version: Annotated[
        int | None,
        Field(
            description="Active cluster version, which determines the formats that the members write.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    held_cluster_version: Annotated[
        int | None,
        Field(
            description="Newer cluster version that `spec.holdClusterVersion` holds back, if there is one.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    machine_version: Annotated[
        int | None,
        Field(
            description="Active version of the custom state machine. It is unset for the key-value store.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    held_class_version: Annotated[
        int | None,
        Field(
            description="Newer version of the custom state machine that `spec.holdClassVersion` holds back.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    restricted_tables: Annotated[
        tuple[str, ...] | None,
        Field(
            description="Tables with an index that the new version of the custom state machine changes or removes. "
            "Until that version is active, a leader that runs it may reject writes to these tables."
        ),
    ] = None
    failed_timers: Annotated[
        int | None,
        Field(
            description="Number of failed timers of the custom state machine. It is unset if there are none.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    cluster_id: str = Field(default="", description="Current cluster ID.")
    leader: str = Field(
        default="", description="Name of the leader's Pod. It is empty if the operator has found no leader."
    )
    term: Annotated[int, Field(description="Raft term of the leader.", json_schema_extra={"format": "int64"})] = 0
    outage_hash: str | None = Field(
        default=None,
        description="Hash of the Pod template that the spec requested when the operator found no leader. Only a "
        "different template is applied without a leader. It is unset while the cluster has a leader.",
    )
    known_revision: Annotated[
        int | None,
        Field(
            description="Highest revision that the operator has observed, rounded up to the next million. A quorum "
            "recovery and `kubectl raft restore` continue above it.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    bootstrap: Annotated[BootstrapStatus | None, Field(description="Record of how the cluster was bootstrapped.")] = (
        None
    )
    operation: Annotated[
        OperationStatus | None,
        Field(
            description="The operation in progress. Only operations that have several steps, or that delete something, "
            "are recorded here."
        ),
    ] = None
    progress: Annotated[
        ProgressStatus | None,
        Field(description="Details of the condition Progressing for programs. It is unset if there are none."),
    ] = None
    restore: Annotated[
        RestoreStatus | None,
        Field(description="Progress and result of the restore that is requested in spec.bootstrap.restore."),
    ] = None
    rollout: Annotated[
        RolloutStatus | None,
        Field(
            description="Rollback information for rolling updates: the last working Pod template and the last "
            "template that failed."
        ),
    ] = None
    recovery: Annotated[
        RecoveryStatus | None,
        Field(
            description="Progress and result of the quorum recovery that was requested with the oarlock.dev/recover "
            "annotation."
        ),
    ] = None
    final_backup: Annotated[
        FinalBackupStatus | None,
        Field(description="Progress of the final backup while the RaftCluster is being deleted."),
    ] = None
    last_backup: Annotated[
        LastBackupStatus | None, Field(description="The newest successful backup of this cluster's data.")
    ] = None
    failing_schedules: Annotated[
        tuple[str, ...] | None,
        Field(description="The cluster's RaftBackupSchedules that are invalid, or whose backups fail or cannot start."),
    ] = None
    archive: Annotated[ArchiveStatus | None, Field(description="The restorable times of spec.archive.")] = None
    snapshot_now: str = Field(
        default="",
        description="The most recent snapshot request that has completed. The operator copies the value of the "
        "oarlock.dev/snapshot-now annotation here once every participating member has taken a snapshot.",
    )
    rotate_token: str = Field(
        default="",
        description="The most recent value of the oarlock.dev/rotate-token annotation that caused a rotation of the "
        "cluster token.",
    )
    security: Annotated[
        Security | None,
        WithJsonSchema({"type": "object", "x-kubernetes-preserve-unknown-fields": True}),
        Field(
            description="The effective tls, auth and networkPolicy, in the same form as in the spec. They include the "
            "earlier protections that the spec omits."
        ),
    ] = None
    auth_left_enabled: Annotated[
        bool | None,
        Field(
            description="True if authentication, which an earlier operator enabled, is still enabled although "
            "spec.auth has been removed. To disable authentication, set spec.auth.enabled to false."
        ),
    ] = None
    tls: Annotated[
        TlsStatus | None,
        Field(
            description="State of TLS and of the members' certificate. It is unset if the cluster has no certificate."
        ),
    ] = None
    members: Annotated[
        tuple[MemberStatus, ...],
        Field(max_length=32, description="Members of the cluster, including learners.", json_schema_extra=_MAP_BY_NODE),
    ] = ()
    conditions: Annotated[
        tuple[Condition, ...],
        Field(
            max_length=16,
            description="Conditions of the cluster. Available is True when the cluster serves clients. Progressing is "
            "True while the operator is changing the cluster. Degraded is True when the cluster tolerates fewer "
            "failures than it should, or when another part of its spec is not met. Reconciling is True until the spec "
            "is in effect. Stalled is True instead if the spec could not be applied. Secure is True if clients need "
            "TLS and a credential. With spec.archive, Archiving is True while new writes reach the archive.",
            json_schema_extra=MAP_BY_TYPE,
        ),
    ] = ()


# With these reasons, a schedule or a RaftUser is inactive on purpose.
INTENDED_REASONS = ("Suspended", "ClusterPaused", "ClusterHibernated")
PLANNED_RESTART = "PlannedRestart"
AUTH_LEFT_ENABLED = "AuthLeftEnabled"
AUTH_LEFT_ENABLED_MESSAGE = (
    "Authentication is still enabled, because removing spec.auth does not disable it. Clients still need a token. To "
    "disable authentication, set spec.auth.enabled to false (with Helm, auth.enabled=false). To keep it, set that "
    "field to true. Until then, the operator issues no tokens and renews no client certificates."
)


def read_machine(status: Status) -> MachineSummary | None:
    """Returns the last known summary of the custom state machine, for use when no member reports one."""
    if status.machine_version is None:
        return None
    return MachineSummary(
        active_version=status.machine_version,
        held_version=status.held_class_version,
        migration_failed=any(condition.reason == "MigrationFailed" for condition in status.conditions),
        restricted_tables=list(status.restricted_tables or ()),
        failed_timers=status.failed_timers or 0,
    )


def serves_reads(available: Condition) -> bool:
    """Returns whether the condition Available shows a cluster that can be read, and therefore backed up."""
    return available.status == "True" or available.reason in (*DISK_FULL.reasons, *COMMIT_STALLED.reasons)
