"""Defines `RaftCluster.spec`, the desired state of a cluster. The field names are a public API and must never change.

The CRD deliberately allows a user to decrease the volume size or change the storage class. A validation rule against
these changes could make an existing RaftCluster impossible to correct or delete. If the operator cannot carry out such
a change, it reports the problem in a condition.
"""

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import Field, WithJsonSchema

from oarlock.cluster.revision_jump import MAX_REVISION

from .archive import ONE_POINT_RULE, Archive, RestoreTarget
from .base import QUANTITY as QUANTITY
from .base import Manifest, Model, Quantity
from .common_metadata import read_common
from .destination import ONE_DESTINATION_RULE, Destination
from .job import JobSettings
from .network_policy import NetworkPolicySettings
from .pod import CommonAnnotations, CommonLabels, PodSettings, ServiceSettings

Policy = Literal["Retain", "Delete"]

# Without isQuantity, an object with a size such as `banana` could be stored, and then neither corrected nor deleted.
_SIZE_RULES = [
    {
        "rule": "isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))",
        "message": "size must be a positive quantity such as 10Gi",
    }
]


_CLIENT_CA_RULES: Any = [
    {
        "rule": "(has(self.enabled) && !self.enabled) || has(self.secretName) != has(self.configMapName)",
        "message": "exactly one of secretName and configMapName must be set",
    }
]
_TLS_RULES: Any = [
    {
        "rule": "!has(self.clientCA) || self.mode != 'Off' || (has(self.clientCA.enabled) && !self.clientCA.enabled)",
        "message": "clientCA requires the mode Permissive or Required",
    }
]

Revisions = Annotated[
    int | Literal["all"],
    WithJsonSchema(
        {
            "anyOf": [{"type": "integer"}, {"type": "string"}],
            "minimum": 0,
            "maximum": 1_000_000_000,
            "pattern": "^all$",
            "x-kubernetes-int-or-string": True,
        }
    ),
]


class Retention(Model):
    """The retention policy of the volumes. A volume is never deleted before the removal of its member is committed."""

    when_deleted: Policy = Field(
        default="Retain",
        description="Whether the members' volumes are kept (Retain) or deleted (Delete) when the RaftCluster is "
        "deleted. Delete includes their quarantines.",
    )
    when_scaled: Policy = Field(
        default="Retain",
        description="Whether a member's volume is kept (Retain) or deleted (Delete) when the member is removed by a "
        "scale-in. If a later scale-out reuses a retained volume, the new member moves the old data to a quarantine "
        "directory. The member may delete that directory when disk space runs low. A volume is kept while it holds a "
        "quarantine that is not expendable.",
    )


class Storage(Model):
    size: Annotated[
        str,
        Field(
            max_length=32,
            description="Size of each member's volume. Increasing the size expands the existing volumes. Volumes "
            "cannot shrink. If you decrease the size, the operator only reports this in the Degraded condition.",
            json_schema_extra={"x-kubernetes-validations": _SIZE_RULES},
        ),
    ] = "10Gi"
    storage_class_name: Annotated[
        str | None,
        Field(
            max_length=253,
            description="Name of the StorageClass for the volumes. If unset, the default StorageClass is used. If you "
            "change it on a running cluster, the operator replaces the volumes one at a time.",
        ),
    ] = None
    retention: Retention = Field(
        default=Retention(),
        description="Whether volumes are kept after their member is removed or the RaftCluster is deleted.",
    )


class Resources(Model):
    """The compute resources of a member's container.

    Avoid a CPU limit, because the other members can mistake a throttled leader for a failed leader.
    """

    requests: Annotated[
        dict[str, Quantity] | None, Field(max_length=16, description="Minimum amount of compute resources required.")
    ] = None
    limits: Annotated[
        dict[str, Quantity] | None, Field(max_length=16, description="Maximum amount of compute resources allowed.")
    ] = None


class Snapshots(Model):
    """Settings for additional snapshots, which the members take one after another, with the leader last."""

    entries: Annotated[
        int | None,
        Field(
            ge=100,
            description="Number of applied log entries after which a member takes another snapshot. This setting "
            "triggers at most one snapshot every 30 seconds on each member.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    interval_seconds: Annotated[
        int | None,
        Field(
            ge=30,
            description="Interval between a member's snapshots, in seconds. When the last snapshot reaches this age, "
            "the member takes another snapshot if there are new log entries.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None


class ClientCa(Model):
    """A reference to the CAs that sign client certificates (docs/run/security.md)."""

    enabled: Annotated[
        bool | None,
        Field(description="Set this field to false to remove the client CA. Omitting clientCA keeps the earlier CA."),
    ] = None
    secret_name: Annotated[
        str | None,
        Field(min_length=1, max_length=253, description="Name of a Secret that contains the CA certificates."),
    ] = None
    config_map_name: Annotated[
        str | None,
        Field(min_length=1, max_length=253, description="Name of a ConfigMap that contains the CA certificates."),
    ] = None
    key: str = Field(
        default="ca.crt",
        pattern=r"^[A-Za-z0-9._-]{1,253}$",
        description="Key in the Secret or ConfigMap that holds the CA certificates in PEM format. Only this key is "
        "mounted in the members' Pods.",
    )

    @property
    def kind(self) -> str:
        return "Secret" if self.secret_name else "ConfigMap"

    @property
    def name(self) -> str:
        return self.secret_name or self.config_map_name or ""


class Tls(Model):
    """The TLS settings. On a running cluster, the operator applies a change in stages and without an outage."""

    mode: Literal["Off", "Permissive", "Required"] = Field(
        default="Required",
        description="TLS mode of the client port (2379). With Required, the port accepts only TLS. With Permissive, "
        "it also accepts plaintext HTTP, so that clients can migrate. In both of these modes, the members use TLS "
        "with each other. With Off, TLS is disabled.",
    )
    secret_name: Annotated[
        str | None,
        Field(
            max_length=253,
            description="Name of a Secret with the keys tls.crt, tls.key and ca.crt, such as a Secret that "
            "cert-manager creates. If unset, the operator creates its own CA. The operator then also issues and renews "
            "the certificate.",
        ),
    ] = None
    alternative_names: Annotated[
        tuple[Annotated[str, Field(pattern=r"^[A-Za-z0-9*:.-]{1,253}$")], ...],
        Field(
            max_length=32,
            description="Additional DNS names and IP addresses, such as the address of a load balancer. The operator "
            "adds them to the certificate that it issues.",
        ),
    ] = ()
    ops_port: Annotated[
        bool | None,
        Field(
            description="Whether the port for metrics and probes (2381) uses TLS. If unset, the port keeps its "
            "earlier setting, which is false in a new cluster."
        ),
    ] = None
    client_ca: Annotated[
        ClientCa | None,
        Field(
            alias="clientCA",
            description="The CAs that sign client certificates. They must differ from the CAs of the members' "
            "certificate. If this field is set and authentication is disabled, every client must present a "
            "certificate. If authentication is enabled, a client can present a certificate instead of a token. A "
            "change to this field starts a rolling update. A change to the contents of the Secret or ConfigMap takes "
            "effect without a restart.",
            json_schema_extra={"x-kubernetes-validations": _CLIENT_CA_RULES},
        ),
    ] = None
    user_certificates: Annotated[
        bool | None,
        Field(
            description="Whether the operator issues client certificates to the RaftUsers that set "
            "spec.clientCertificate. It signs them with a separate CA, which grants access only while authentication "
            "is enabled. A change to this field starts a rolling update, and turning it off revokes the certificates."
        ),
    ] = None

    @property
    def enabled_client_ca(self) -> ClientCa | None:
        is_enabled = self.client_ca is not None and self.client_ca.enabled is not False and self.mode != "Off"
        return self.client_ca if is_enabled else None


class Auth(Model):
    """The authentication settings of the client port (docs/run/security.md)."""

    enabled: bool = Field(
        default=True,
        description="Whether clients must present a token. The operator issues tokens for RaftUsers even while this "
        "field is false. You can therefore distribute the tokens before you enable authentication.",
    )
    user_namespaces: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=63)], ...],
        Field(
            max_length=256,
            description="Namespaces whose RaftUsers may access this cluster, in addition to the cluster's own "
            "namespace. If someone can create a RaftUser in one of these namespaces, they can give that RaftUser "
            "access to any key.",
        ),
    ] = ()


class Restore(Destination):
    """A stored backup to restore. The backup can be restored even if no RaftBackup object exists for it."""

    file: Annotated[
        str,
        Field(
            max_length=255,
            pattern=r"^([A-Za-z0-9_-][A-Za-z0-9._:+-]*)?$",
            description="Name of a snapshot file in the specified directory. If set, this file is restored instead of "
            "a backup that the operator has taken. The file can be a snapshot of etcd 3.4 to 3.7, or the output of "
            "`oarlock snapshot save`.",
        ),
    ] = ""
    target: Annotated[
        RestoreTarget | None,
        Field(
            description="The point to restore. If set, the location is an archive (see spec.archive), not a backup.",
            json_schema_extra=ONE_POINT_RULE,
        ),
    ] = None
    key_prefix: Annotated[
        str,
        Field(
            max_length=1536,
            description="If set, only keys with this prefix are restored. By default, all keys are restored.",
        ),
    ] = ""
    keep_tokens: bool = Field(
        default=False,
        description="Whether the client tokens, users and roles in the backup remain valid after the restore. The "
        "operator issues tokens for RaftUsers in either case.",
    )
    keep_revision: bool = Field(
        default=False,
        description="Whether the new cluster keeps the revision and the history of the backup. By default, the new "
        "cluster starts at a much higher revision than the backup has. Keeping the revision is safe only if all "
        "writers were stopped before the backup was taken, and the old cluster is never used again.",
    )
    bump_revision: Annotated[
        int | None,
        Field(
            ge=1,
            le=MAX_REVISION,
            description="Exact amount by which the revision is raised. It must exceed the number of writes since the "
            "backup. By default, the amount depends on the time, so that two restores issue different revisions.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    min_revision: Annotated[
        int | None,
        Field(
            ge=1,
            le=MAX_REVISION,
            description="Highest revision that clients may have seen. The revision jump starts from this number if the "
            "backup has a lower revision. Set it if the cluster was restored or recovered after the backup was taken.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of the ServiceAccount that the restore Job runs as. Use it to give the Job a cloud "
            "identity, such as an AWS IAM role.",
        ),
    ] = None


class FinalDestination(Destination):
    """The destination of the final backup."""

    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1,
            max_length=253,
            description="Name of the ServiceAccount for the Job that takes the final backup. Use it to give the Job a "
            "cloud identity.",
        ),
    ] = None


_RESTORE_RULES: Any = {
    "x-kubernetes-validations": [
        *ONE_DESTINATION_RULE["x-kubernetes-validations"],
        {
            "rule": "!(has(self.keepRevision) && self.keepRevision "
            "&& (has(self.bumpRevision) || has(self.minRevision)))",
            "message": "keepRevision cannot be combined with bumpRevision or minRevision",
        },
        {
            "rule": "!has(self.target) || !((has(self.keepRevision) && self.keepRevision) "
            "|| (has(self.file) && size(self.file) > 0))",
            "message": "target cannot be combined with keepRevision or file",
        },
    ]
}


class Bootstrap(Model):
    """The initial data of a cluster. These settings are ignored after the cluster has been bootstrapped."""

    restore: Annotated[
        Restore | None,
        Field(
            description="The stored backup to restore into the new cluster. The path or prefix must name the directory "
            "of a single backup, as in a RaftBackup's status.location, or an archive if target is set. The members' "
            "volumes must be empty.",
            json_schema_extra=_RESTORE_RULES,
        ),
    ] = None


@dataclass(frozen=True, slots=True)
class Usage:
    """Declares where the value of a `Spec` field goes. Every field has exactly one `Usage`."""

    recorded: bool = True  # whether a backup records the field, so that a restored cluster inherits it
    # The environment variable that passes the value to the members. The previous release ignores an unknown variable,
    # whereas it would reject an unknown argument.
    variable: str = ""
    omit: bool | None = None  # the member's default for a switch; the variable is not set for this value


RECORDED, NOT_RECORDED = Usage(), Usage(recorded=False)

DEFAULT_DNS_CACHE_SECONDS = 30  # the TTL in kubeadm's CoreDNS configuration
DEFAULT_ELECTION_TIMEOUT_MS = 1000
SPEC_RULES = [
    {
        "rule": "!has(self.finalBackup) || self.finalBackup != 'Required' || has(self.finalBackupDestination)",
        "message": "finalBackupDestination must be set when finalBackup is Required",
    },
    {  # The default heartbeat interval suits every allowed election timeout.
        "rule": "!has(self.heartbeatIntervalMilliseconds) || 3 * self.heartbeatIntervalMilliseconds <= "
        f"(has(self.electionTimeoutMilliseconds) ? self.electionTimeoutMilliseconds : {DEFAULT_ELECTION_TIMEOUT_MS})",
        "message": "heartbeatIntervalMilliseconds must be at most a third of electionTimeoutMilliseconds, which "
        f"defaults to {DEFAULT_ELECTION_TIMEOUT_MS}",
    },
]


class Spec(Model):
    # Do not reorder the fields that have a variable. That would change the Pod template and restart every member.
    replicas: Annotated[
        int,
        RECORDED,
        Field(
            ge=1,
            le=9,
            description="Number of voting members. Use an odd number: 3 members tolerate one failure, and 5 members "
            "tolerate two.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 3
    hibernated: Annotated[bool, NOT_RECORDED] = Field(
        default=False,
        description="If true, the operator stops all members but keeps their volumes, Secrets and Services. Set it to "
        "false to resume the cluster with the same members.",
    )
    image: Annotated[
        str | None,
        RECORDED,
        Field(
            min_length=1,
            max_length=512,
            description="Container image of the members. Defaults to the image that the operator is configured with. "
            "A change starts a rolling update.",
        ),
    ] = None
    storage: Annotated[Storage, RECORDED] = Field(
        default=Storage(), description="Settings for each member's persistent volume."
    )
    resources: Annotated[
        Resources | None,
        RECORDED,
        Field(
            description="Compute resources of each member's container. If unset, a new cluster requests 100m CPU and "
            "128Mi memory, unless a LimitRange supplies default requests. Set this field to {} to request no "
            "resources."
        ),
    ] = None
    min_ready_seconds: Annotated[
        int,
        RECORDED,
        Field(
            ge=0,
            le=3600,
            description="Number of seconds for which an updated member must stay Ready without a restart. A rolling "
            "update continues with the next member only after this time. If the first updated member crashes during "
            "this time, the update is rolled back.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 30
    dns_cache_seconds: Annotated[
        int | None,
        RECORDED,
        Field(
            ge=0,
            le=3600,
            description="Number of seconds for which clients may cache the DNS record of a Pod. A rolling update "
            "restarts a member only when clients have had this time, and at least 30 more seconds, to reconnect to "
            f"another member. If unset, the time is {DEFAULT_DNS_CACHE_SECONDS} seconds. Set this field to 0 to skip "
            "the wait if no client uses Pod names or etcd's endpoint sync.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    etcd_metrics: Annotated[
        bool | None,
        Usage(variable="OARLOCK_ETCD_METRICS", omit=False),
        Field(
            description="If true, the members also export etcd's most important metrics under their etcd names. The "
            "PodMonitor of the operator's Helm chart then sets the members' job label to etcd/NAMESPACE/NAME, so that "
            "etcd's standard alerts apply to them. A change starts a rolling update."
        ),
    ] = None
    command_timeout_seconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_COMMAND_TIMEOUT"),
        Field(
            ge=1,
            le=86400,
            description="Number of seconds after which the leader aborts a running command of a custom state machine. "
            "If unset, the timeout is 30 seconds. A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    query_timeout_seconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_QUERY_TIMEOUT"),
        Field(
            ge=1,
            le=86400,
            description="Number of seconds after which a member aborts a running query of a custom state machine. "
            "If unset, the timeout is 5 seconds. A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    request_memory_mib: Annotated[
        int | None,
        Usage(variable="OARLOCK_REQUEST_MEMORY_MIB"),
        Field(
            ge=32,
            le=1 << 20,
            description="Memory that all requests and responses of a member may use together, in MiB. It must be below "
            "the memory limit in `resources`. If unset, it is a third of that limit, or 512 MiB without a limit. "
            "A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    keep_revisions: Annotated[
        Revisions | None,
        Usage(variable="OARLOCK_KEEP_REVISIONS"),
        Field(
            description="Number of recent revisions that automatic compaction keeps. The last five minutes of history "
            "are kept regardless of this number. Set this field to `all` if the clients compact the history "
            "themselves, as the Kubernetes API server does. If unset, the members keep 10,000 revisions. "
            "A change starts a rolling update."
        ),
    ] = None
    keep_history_seconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_KEEP_HISTORY_SECONDS"),
        Field(
            ge=300,
            le=1_000_000_000,
            description="Period for which automatic compaction keeps all history, regardless of `keepRevisions`, "
            "if the volumes have enough space. If unset, it is 300 seconds. "
            "A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    max_request_bytes: Annotated[
        int | None,
        Usage(variable="OARLOCK_MAX_REQUEST_BYTES"),
        Field(
            ge=1536 << 10,
            le=16 << 20,
            description="Maximum size of a request to the key-value store. If unset, it is 1.5 MiB. It can be at most "
            "an eighth of `requestMemoryMib`. Do not set it for a custom state machine. "
            "A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    max_txn_ops: Annotated[
        int | None,
        Usage(variable="OARLOCK_MAX_TXN_OPS"),
        Field(
            ge=128,
            le=16_384,
            description="Maximum number of operations in a transaction. If unset, it is 128. Each operation needs "
            "8 KiB of `requestMemoryMib`. Do not set it for a custom state machine. "
            "A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    retain_snapshots: Annotated[
        Literal["always", "auto", "never"] | None,
        Usage(variable="OARLOCK_RETAIN_SNAPSHOTS"),
        Field(
            description="Whether each member keeps two snapshots, from which it can repair its state without a peer. "
            "They need a larger volume. If unset or `auto`, a member keeps them if it is the only voter or its state "
            "is small (up to 256 to 384 MiB). A change starts a rolling update."
        ),
    ] = None
    auto_defragment: Annotated[
        bool | None,
        Usage(variable="OARLOCK_AUTO_DEFRAGMENT", omit=True),
        Field(
            description="Whether a member defragments its state file automatically when most of the file is free. If "
            "unset, it does. A requested defragmentation is not affected. "
            "Disabling or re-enabling it starts a rolling update."
        ),
    ] = None
    hold_cluster_version: Annotated[
        bool | None,
        Usage(variable="OARLOCK_HOLD_CLUSTER_VERSION", omit=False),
        Field(
            description="If true, the cluster keeps its active cluster version after an upgrade, so that the members "
            "can return to the previous image. Set this field before or together with the new image, and remove it to "
            "make the upgrade final. A change starts a rolling update."
        ),
    ] = None
    hold_class_version: Annotated[
        bool | None,
        Usage(variable="OARLOCK_HOLD_CLASS_VERSION", omit=False),
        Field(
            description="If true, a new version of the custom state machine is not activated, so that the members can "
            "return to the previous image. Set this field before or together with the new image, and remove it to "
            "activate the version. A change starts a rolling update."
        ),
    ] = None
    console: Annotated[
        bool | None,
        Usage(variable="OARLOCK_CONSOLE", omit=True),
        Field(
            description="Whether the members serve the web console at /console on the client port. If unset, the "
            "console is enabled. Disabling or re-enabling the console starts a rolling update."
        ),
    ] = None
    election_timeout_milliseconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_ELECTION_TIMEOUT_MS"),
        Field(
            ge=300,
            le=10_000,
            description="Election timeout T in milliseconds. A follower starts an election if it receives nothing "
            "from the leader for a time between T and 2T. If unset, the timeout is 1000. A change starts a "
            "rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    heartbeat_interval_milliseconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_HEARTBEAT_MS"),
        Field(
            ge=10,
            le=1000,
            description="Interval between the leader's heartbeats in milliseconds. It must be at most a third of the "
            "election timeout. If unset, the interval is 100. A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    request_timeout_milliseconds: Annotated[
        int | None,
        Usage(variable="OARLOCK_REQUEST_TIMEOUT_MS"),
        Field(
            ge=500,
            le=30_000,
            description="Timeout for a client's read or write in milliseconds. If unset, the timeout is 5000. A "
            "longer timeout also extends the Pods' termination grace period. A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    max_connections: Annotated[
        int | None,
        Usage(variable="OARLOCK_MAX_CONNECTIONS"),
        Field(
            ge=64,
            le=1_000_000,
            description="Maximum number of connections on each port of a member. A low open file limit in the "
            "container reduces this number. If unset, the limit is 4096. A change starts a rolling update.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None
    log_level: Annotated[
        Literal["debug", "info", "warning", "error"] | None,
        Usage(variable="OARLOCK_LOG_LEVEL"),
        Field(
            description="Minimum level of the events that the members log: debug, info, warning or error. If unset, "
            "the level is info. A change starts a rolling update."
        ),
    ] = None
    common_labels: Annotated[CommonLabels, RECORDED] = None
    common_annotations: Annotated[CommonAnnotations, RECORDED] = None
    pod: Annotated[
        PodSettings | None,
        RECORDED,
        Field(description="Settings for the members' Pods. A change starts a rolling update."),
    ] = None
    service: Annotated[
        ServiceSettings | None,
        NOT_RECORDED,
        Field(description="Settings for the Service that clients connect to. A change does not restart any member."),
    ] = None
    network_policy: Annotated[
        NetworkPolicySettings | None,
        RECORDED,
        Field(
            description="Settings for the members' NetworkPolicy. If unset, earlier restrictions stay in effect. "
            "A change does not restart any member."
        ),
    ] = None
    tls: Annotated[
        Tls | None,
        RECORDED,
        Field(
            description="TLS settings. If unset, a new cluster requires TLS, and an existing cluster keeps its earlier "
            "settings. You can enable or disable TLS on a running cluster without an outage.",
            json_schema_extra={"x-kubernetes-validations": _TLS_RULES},
        ),
    ] = None
    snapshots: Annotated[
        Snapshots | None,
        RECORDED,
        Field(
            description="Triggers for additional snapshots. Regardless of this field, each member truncates "
            "its log automatically. A member that does not retain snapshots (see `retainSnapshots`) deletes each "
            "additional snapshot after two minutes."
        ),
    ] = None
    auth: Annotated[
        Auth | None,
        RECORDED,
        Field(
            description="Client authentication settings. If unset, a new cluster requires a token unless it has "
            "tls.clientCA, and an existing cluster keeps its earlier settings. For an open cluster without this field, "
            "the operator issues no tokens."
        ),
    ] = None
    bootstrap: Annotated[
        Bootstrap | None,
        NOT_RECORDED,
        Field(
            description="Initial data of the cluster. If unset, the cluster starts empty. This field is ignored after "
            "the cluster has been bootstrapped."
        ),
    ] = None
    job: Annotated[
        JobSettings | None,
        RECORDED,
        Field(
            description="Pod settings for the Jobs that back up and restore this cluster, including the final backup. "
            "By default, the Jobs inherit some settings from spec.pod. If you set a field here, it replaces the "
            "inherited value."
        ),
    ] = None
    archive: Annotated[
        Archive | None,
        RECORDED,
        Field(
            description="Continuous backup. If set, the Deployment NAME-archiver copies every write to an archive, "
            "from which any point can be restored. A change does not restart any member. Removing the field keeps "
            "the archive."
        ),
    ] = None
    final_backup: Annotated[Literal["None", "Required"], NOT_RECORDED] = Field(
        default="None",
        description="Whether to back up the cluster before it is deleted. With Required, the deletion of the "
        "RaftCluster waits until a final backup has been stored and verified. With None, the deletion proceeds "
        "immediately. Changing the value to None also unblocks a deletion that is already waiting. A deletion in the "
        "foreground stops the members first, so Required then keeps the volumes instead.",
    )
    final_backup_destination: Annotated[
        FinalDestination | None,
        NOT_RECORDED,
        Field(
            description="Where the final backup is stored. This field must be set if finalBackup is Required.",
            json_schema_extra=ONE_DESTINATION_RULE,
        ),
    ] = None

    @property
    def common_metadata(self) -> Manifest:
        return read_common({"commonLabels": self.common_labels, "commonAnnotations": self.common_annotations})

    @property
    def client_ca(self) -> ClientCa | None:
        return self.tls.enabled_client_ca if self.tls is not None else None

    @property
    def authenticates(self) -> bool:
        return self.auth is not None and self.auth.enabled

    @property
    def has_network_policy(self) -> bool:
        return self.network_policy is None or self.network_policy.enabled

    @property
    def has_user_certificates(self) -> bool:
        return self.tls is not None and self.tls.mode != "Off" and bool(self.tls.user_certificates)

    @property
    def required_final_destination(self) -> FinalDestination | None:
        """The destination of the final backup, or None if no final backup is required."""
        return self.final_backup_destination if self.final_backup == "Required" else None

    def member_variables(self) -> dict[str, str]:
        """Returns the environment variables for the member settings that this spec sets."""
        return {
            usage.variable: str(value).lower() if isinstance(value, bool) else str(value)
            for name, usage in USAGE.items()
            if usage.variable and (value := getattr(self, name)) is not None and value is not usage.omit
        }


def _find_usage(name: str) -> Usage:
    for annotation in Spec.model_fields[name].metadata:
        if isinstance(annotation, Usage):
            return annotation
    raise TypeError(f"Spec.{name} must be annotated with RECORDED, NOT_RECORDED or Usage(variable=...)")


USAGE = {name: _find_usage(name) for name in Spec.model_fields}
RECORDED_FIELDS = tuple(field.alias or name for name, field in Spec.model_fields.items() if USAGE[name].recorded)
