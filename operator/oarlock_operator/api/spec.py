"""`RaftCluster.spec`: the whole desired state. Names are forever: a field added here is never renamed.

Shrinking a volume or changing its class is a condition in status, not a refusal: a refusal could make a stored
object impossible to correct or delete.
"""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from .base import QUANTITY as QUANTITY
from .base import Model, Quantity
from .destination import ONE_PLACE, Destination
from .job import JobSettings
from .pod import PodSettings, ServiceSettings

Policy = Literal["Retain", "Delete"]

# Without isQuantity an object with `banana` can be stored and then neither corrected nor deleted.
_SIZE_RULES = [
    {
        "rule": "isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))",
        "message": "size must be a positive quantity such as 10Gi",
    }
]


class Retention(Model):
    """What becomes of the volumes. Retain keeps them; Delete deletes them, after the membership is committed."""

    when_deleted: Policy = Field(
        default="Retain", description="What happens to the volumes when the RaftCluster is deleted."
    )
    when_scaled: Policy = Field(
        default="Retain",
        description="What happens to a member's volume when scaling in removes the member. "
        "When the member is added again, what a retained one holds is set aside in a quarantine directory, and deleted "
        "when the disk runs short.",
    )


class Storage(Model):
    size: Annotated[
        str,
        Field(
            max_length=32,
            description="Size of each member's volume. It can grow; a smaller size than the volumes have is reported "
            "in the condition Degraded and otherwise ignored.",
            json_schema_extra={"x-kubernetes-validations": _SIZE_RULES},
        ),
    ] = "10Gi"
    storage_class_name: Annotated[
        str | None,
        Field(
            max_length=253,
            description="StorageClass of the volumes; the default class of Kubernetes when it is absent. "
            "On a running cluster, another class replaces the volumes one by one.",
        ),
    ] = None
    retention: Retention = Field(
        default=Retention(), description="Whether volumes are kept after their member or their cluster is deleted."
    )


class Resources(Model):
    """Compute resources of a member's container, as in a pod. No CPU limit: throttling looks like a dead leader."""

    requests: Annotated[dict[str, Quantity] | None, Field(max_length=16, description="What is reserved.")] = None
    limits: Annotated[dict[str, Quantity] | None, Field(max_length=16, description="Upper limits.")] = None


class Snapshots(Model):
    """Snapshots beside those that each member takes by itself. One member at a time, followers before the leader."""

    entries: Annotated[
        int | None,
        Field(
            ge=100,
            description="A member takes a snapshot once it has applied this many entries since its last one, though "
            "not more often than every 30 s.",
            json_schema_extra={"format": "int64"},
        ),
    ] = None
    interval_seconds: Annotated[
        int | None,
        Field(
            ge=30,
            description="Take a snapshot when the last one is this old, if there are new log entries.",
            json_schema_extra={"format": "int32"},
        ),
    ] = None


class Tls(Model):
    """Encrypted connections, on a running cluster too: the change is made in steps, without an outage."""

    mode: Literal["Off", "Permissive", "Required"] = Field(
        default="Required",
        description="Required: clients must speak TLS. Permissive: port 2379 answers plain HTTP too, while clients "
        "change over. Members speak TLS with each other in both.",
    )
    secret_name: Annotated[
        str | None,
        Field(
            max_length=253,
            description="Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. When it is absent, the "
            "operator keeps an authority of its own, and renews the certificate.",
        ),
    ] = None
    alternative_names: Annotated[
        tuple[Annotated[str, Field(pattern=r"^[A-Za-z0-9*:.-]{1,253}$")], ...],
        Field(
            max_length=32,
            description="Further names and IP addresses for the operator's certificate, such as a load balancer's.",
        ),
    ] = ()
    ops_port: bool = Field(default=False, description="Encrypt port 2381 as well: metrics and probes.")


class Auth(Model):
    """Who may do what on the client port (docs/access.md). Without this section the operator leaves it alone."""

    enabled: bool = Field(
        default=True,
        description="Whether clients need a token. While it is false, RaftUsers get theirs all the same, so that "
        "applications can have them before they need them.",
    )
    user_namespaces: Annotated[
        tuple[Annotated[str, Field(min_length=1, max_length=63)], ...],
        Field(
            max_length=256,
            description="Namespaces whose RaftUsers are accepted, besides the cluster's own. Whoever may make a "
            "RaftUser there chooses the keys that it may read and write.",
        ),
    ] = ()


class Restore(Destination):
    """A stored backup. No RaftBackup object is needed."""

    key_prefix: Annotated[
        str, Field(max_length=1536, description="Restore only keys that begin with this; all when it is empty.")
    ] = ""
    keep_tokens: bool = Field(
        default=False, description="Tokens of clients that are in the backup stay valid. RaftUsers get theirs anew."
    )
    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1, max_length=253, description="As in a RaftBackup: for the identity that your cloud gives it."
        ),
    ] = None


class FinalDestination(Destination):
    """Where the last backup goes."""

    service_account_name: Annotated[
        str | None,
        Field(
            min_length=1, max_length=253, description="As in a RaftBackup: for the identity that your cloud gives it."
        ),
    ] = None


class Bootstrap(Model):
    """How the cluster begins. It is read until the cluster exists."""

    restore: Annotated[
        Restore | None,
        Field(
            description="Begin with this backup: path or prefix are its own directory, as status.location of the "
            "RaftBackup has it. Empty volumes are needed.",
            json_schema_extra=ONE_PLACE,
        ),
    ] = None


class Spec(Model):
    replicas: Annotated[
        int,
        Field(
            ge=1,
            le=9,
            description="Number of voters. Odd numbers tolerate the most failures: 3 tolerate one, 5 tolerate two.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 3
    hibernated: bool = Field(
        default=False,
        description="Stop all members, and keep their volumes and everything else. Set it to false, and the same "
        "members resume.",
    )
    image: Annotated[
        str | None,
        Field(min_length=1, max_length=512, description="Image of the members; the operator's default when absent."),
    ] = None
    storage: Storage = Field(default=Storage(), description="The volume of each member.")
    resources: Annotated[
        Resources | None,
        Field(
            description="Compute resources of each member's container. When absent, a new cluster requests 100m CPU "
            "and 128Mi unless a LimitRange supplies requests; {} requests nothing."
        ),
    ] = None
    min_ready_seconds: Annotated[
        int,
        Field(
            ge=0,
            le=3600,
            description="In a rolling update, each updated member must stay Ready this long, without a restart, before "
            "the next one is updated. If the first one crashes before that, the update is rolled back.",
            json_schema_extra={"format": "int32"},
        ),
    ] = 30
    pod: Annotated[PodSettings | None, Field(description="Settings of the members' pods.")] = None
    service: Annotated[ServiceSettings | None, Field(description="The Service for clients.")] = None
    tls: Annotated[Tls | None, Field(description="Encrypted connections; plain HTTP when absent.")] = None
    snapshots: Annotated[
        Snapshots | None,
        Field(description="Additional snapshots. Each member also takes one by itself when its log has grown."),
    ] = None
    auth: Annotated[
        Auth | None,
        Field(description="Access rights of clients. When absent, the operator changes nothing about them."),
    ] = None
    bootstrap: Annotated[
        Bootstrap | None, Field(description="How the cluster begins; empty when absent. Not read once it exists.")
    ] = None
    job: Annotated[
        JobSettings | None,
        Field(
            description="Settings of the Jobs that back up and restore this cluster, including the final backup. Each "
            "field replaces what the Jobs would take from spec.pod."
        ),
    ] = None
    final_backup: Literal["None", "Required"] = Field(
        default="None",
        description="Required: when the RaftCluster is deleted, it stays until a last backup has been stored and read "
        "back. None lets it go at once, also while it waits.",
    )
    final_backup_destination: Annotated[
        FinalDestination | None, Field(description="Where the last backup goes.", json_schema_extra=ONE_PLACE)
    ] = None

    @property
    def last_backup_to(self) -> FinalDestination | None:
        """None where none is asked for."""
        return self.final_backup_destination if self.final_backup == "Required" else None
