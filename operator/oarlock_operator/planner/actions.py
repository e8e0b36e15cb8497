"""The actions that the operator can take on a cluster, as values. `controller/act.py` performs one per reconcile."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeAlias

from oarlock.wire.admin_models import MemberModel

from ..api.status import BootstrapStatus, OperationStatus, RecoveryStatus, RolloutStatus
from ..state.observed import Manifest, Pod, Volume
from ..state.users import AuthStep


@dataclass(frozen=True, slots=True)
class WriteLatch:
    """Write `status.bootstrap`, on the resourceVersion it was decided on."""

    latch: BootstrapStatus
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """Ask the seed to found the cluster. Only after the latch was written and read back."""

    pod: Pod
    latch: BootstrapStatus


@dataclass(frozen=True, slots=True)
class Note:
    """Tell a member which pod and which volume it runs on, before it is admitted."""

    pod: Pod
    volume_uid: str


@dataclass(frozen=True, slots=True)
class Reset:
    """Have a member put its old data into quarantine and come back under a new identity."""

    pod: Pod
    node_id: str
    why: str
    lost: str | None = None  # its cluster, where this one was recovered from that


@dataclass(frozen=True, slots=True)
class WriteRecovery:
    """Write `status.recovery`, or clear it, on the resourceVersion it was decided on."""

    recovery: RecoveryStatus | None
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class Recover:
    """Freeze every member, and let the one with the newest data go on as the first of a new cluster."""

    latch: RecoveryStatus
    why: str


@dataclass(frozen=True, slots=True)
class Wake:
    """Let the members go on that were frozen for a recovery."""

    cluster_id: str
    request_id: str
    why: str


@dataclass(frozen=True, slots=True)
class Configure:
    """One change of the membership, by compare-and-set on the configuration it was planned from."""

    leader: Pod
    voters: tuple[MemberModel, ...]
    learners: tuple[MemberModel, ...]
    if_config: str
    why: str


@dataclass(frozen=True, slots=True)
class Transfer:
    leader: Pod
    target: str  # node id
    why: str


@dataclass(frozen=True, slots=True)
class DeleteVolume:
    volume: Volume
    why: str


@dataclass(frozen=True, slots=True)
class TakeVolume:
    """Write on a volume claim that it belongs to this RaftCluster, on what was read of it."""

    volume: Volume
    why: str


@dataclass(frozen=True, slots=True)
class RemovePod:
    """Have a pod made anew: evicted when it is Ready, deleted when it is not. The StatefulSet brings it back."""

    pod: Pod
    why: str
    warning: str = ""  # what this restart costs, where it is more than usual


@dataclass(frozen=True, slots=True)
class WriteOperation:
    """Write `status.operation`, or clear it, on the resourceVersion it was decided on. `before` is what stood there."""

    operation: OperationStatus | None
    before: OperationStatus | None
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class WriteRollout:
    """Write `status.rollout`, on the resourceVersion it was decided on."""

    rollout: RolloutStatus
    resource_version: str
    why: str


@dataclass(frozen=True, slots=True)
class WriteTokens:
    """Write the admin Secret as a whole, on what was read. An empty token is one to be drawn at random."""

    live: Manifest
    tokens: Mapping[str, str]  # by key
    request: str  # the value of the annotation that it carries out
    why: str


@dataclass(frozen=True, slots=True)
class TakeSnapshot:
    """Ask one member for a snapshot. A refusal is that member's, and no error of the pass."""

    pod: Pod
    node_id: str
    request: str  # the value of the annotation that it answers, or empty
    why: str
    calm: Wait  # what there is to say apart from it


@dataclass(frozen=True, slots=True)
class KeepRights:
    """One step of access rights, or of one user's token. `calm`: as above."""

    step: AuthStep
    why: str
    calm: Wait


@dataclass(frozen=True, slots=True)
class Wait:
    """Nothing to do now, and why. `blocked` is True when nothing will change by itself."""

    reason: str  # CamelCase, for a condition
    message: str  # a sentence
    blocked: bool = False


Action: TypeAlias = (
    WriteLatch
    | Bootstrap
    | Note
    | Reset
    | Configure
    | Transfer
    | DeleteVolume
    | TakeVolume
    | RemovePod
    | WriteOperation
    | WriteRollout
    | WriteTokens
    | WriteRecovery
    | Recover
    | Wake
)
Decision: TypeAlias = Action | TakeSnapshot | KeepRights | Wait

IDLE = Wait("Idle", "The cluster matches its spec.")
