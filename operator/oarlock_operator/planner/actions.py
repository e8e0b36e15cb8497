"""Defines the actions that the operator can take on a cluster. `controller/act.py` performs one per reconcile."""

from collections.abc import Mapping
from dataclasses import dataclass

from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import MemberModel

from ..api.base import Manifest
from ..api.status import BootstrapStatus, OperationStatus, RecoveryStatus, RolloutStatus
from ..state.observed import Pod, Volume
from ..state.users import AuthStep


@dataclass(frozen=True, slots=True)
class WriteBootstrap:
    """Write `status.bootstrap`, provided that the RaftCluster still has this resourceVersion."""

    intent: BootstrapStatus
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Ask the seed (the first member) to bootstrap the cluster. `status.bootstrap` is written and read back first."""

    pod: Pod
    intent: BootstrapStatus
    authentication: bool | None = None  # as in `BootstrapRequest`


@dataclass(frozen=True, slots=True)
class RecordVolumeUid:
    """Send a member the UIDs of its Pod and its PVC, before it joins the cluster."""

    pod: Pod
    volume_uid: str


@dataclass(frozen=True, slots=True)
class Reset:
    """Ask a member to quarantine its data and to continue with a new node ID."""

    pod: Pod
    node_id: str
    why: str
    lost: str | None = None  # the member's cluster ID, if its data predates a quorum recovery or is on a copied volume


@dataclass(frozen=True, slots=True)
class WriteRecovery:
    """Write or clear `status.recovery`, provided that the RaftCluster still has this resourceVersion."""

    recovery: RecoveryStatus | None
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class Recover:
    """Freeze every member, and start a new cluster from the member that has the newest data."""

    intent: RecoveryStatus
    why: str


@dataclass(frozen=True, slots=True)
class Unfreeze:
    """Unfreeze the members that were frozen for a quorum recovery."""

    cluster_id: str
    request_id: str
    why: str


@dataclass(frozen=True, slots=True)
class Configure:
    """Change the membership, provided that the configuration has not changed since this action was planned."""

    leader: Pod
    voters: tuple[MemberModel, ...]
    learners: tuple[MemberModel, ...]
    if_config: str
    why: str


@dataclass(frozen=True, slots=True)
class StartDrain:
    """Ask members to leave the Services and to send their clients away, because `change` will remove them."""

    pods: Mapping[str, Pod]  # by node ID
    change: Configure
    why: str


@dataclass(frozen=True, slots=True)
class EndDrain:
    """Ask drained members to serve clients again."""

    pods: Mapping[str, Pod]  # by node ID
    why: str


@dataclass(frozen=True, slots=True)
class Transfer:
    leader: Pod
    target: str  # node ID
    why: str
    reason: TransferReason  # for the leader's log


@dataclass(frozen=True, slots=True)
class DeleteVolume:
    volume: Volume
    why: str


@dataclass(frozen=True, slots=True)
class AdoptVolume:
    """Label a PVC as belonging to this RaftCluster, provided that the PVC has not changed since it was read."""

    volume: Volume
    why: str


@dataclass(frozen=True, slots=True)
class RemovePod:
    """Evict a Pod if it is Ready, or delete it otherwise. The StatefulSet then recreates it."""

    pod: Pod
    why: str
    warning: str = ""  # describes the outage, if this restart causes one
    force: bool = False  # Delete a terminating Pod without waiting for its kubelet.


@dataclass(frozen=True, slots=True)
class WriteOperation:
    """Write or clear `status.operation`, provided that the RaftCluster still has this resourceVersion.

    `before` is the previous value.
    """

    operation: OperationStatus | None
    before: OperationStatus | None
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class WriteRollout:
    """Write `status.rollout`, provided that the RaftCluster still has this resourceVersion."""

    rollout: RolloutStatus
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class WriteTokens:
    """Replace the admin Secret, provided that it has not changed since it was read.

    An empty value in `tokens` stands for a new random token.
    """

    live: Manifest
    tokens: Mapping[str, str]  # by key in the Secret
    request: str  # the value of the rotation annotation to record as handled
    why: str


@dataclass(frozen=True, slots=True)
class TakeSnapshot:
    """Ask one member to take a snapshot. A failure is reported for that member and does not fail the reconcile."""

    pod: Pod
    node_id: str
    request: str  # the value of the annotation that requested the snapshot, or empty
    why: str
    wait: Wait  # the `Wait` decision that the Progressing condition keeps reporting during this action


@dataclass(frozen=True, slots=True)
class ReconcileAuth:
    """Make one authentication change that `spec.auth` or a RaftUser requires.

    This step runs only if the other planner rules have returned a `Wait` instead of an action. `wait` is that `Wait`.
    The Progressing condition keeps reporting that `Wait` during this step.
    """

    step: AuthStep
    why: str
    wait: Wait


@dataclass(frozen=True, slots=True)
class Wait:
    """Take no action, for the given reason. `blocked` is True if a user must act to resolve the situation."""

    reason: str  # a condition reason, in CamelCase
    message: str  # one or more complete sentences
    blocked: bool = False
    ordinals: frozenset[int] = frozenset()  # the members that it waits for; `plan` describes their lasting faults


Action = (
    WriteBootstrap
    | Bootstrap
    | RecordVolumeUid
    | Reset
    | Configure
    | StartDrain
    | EndDrain
    | Transfer
    | DeleteVolume
    | AdoptVolume
    | RemovePod
    | WriteOperation
    | WriteRollout
    | WriteTokens
    | WriteRecovery
    | Recover
    | Unfreeze
)
type Decision = Action | TakeSnapshot | ReconcileAuth | Wait

IDLE = Wait("Idle", "The cluster matches its spec.")
