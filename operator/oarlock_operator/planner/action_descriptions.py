"""Describes actions and operations for conditions and events. This module is pure."""

from ..api.status import OperationStatus
from .actions import (
    Action,
    AdoptVolume,
    Bootstrap,
    Configure,
    Decision,
    DeleteVolume,
    EndDrain,
    ReconcileAuth,
    RecordVolumeUid,
    Recover,
    RemovePod,
    Reset,
    StartDrain,
    TakeSnapshot,
    Transfer,
    Unfreeze,
    WriteBootstrap,
    WriteOperation,
    WriteRecovery,
    WriteRollout,
    WriteTokens,
)

_ACTIONS: dict[type, tuple[str, str]] = {  # the reason of the condition Progressing, and the activity
    WriteBootstrap: ("Bootstrap", "Recording the cluster's identity"),
    Bootstrap: ("Bootstrap", "Bootstrapping the cluster"),
    RecordVolumeUid: ("PreparingMember", "Preparing a new member"),
    Reset: ("ResetMember", "Moving a member's old data to quarantine"),
    Configure: ("ChangingMembers", "Changing the membership"),
    StartDrain: ("DrainingMembers", "Moving clients to other members"),
    EndDrain: ("Reconciling", "Returning drained members to the Services"),
    Transfer: ("TransferringLeadership", "Transferring leadership"),
    DeleteVolume: ("DeleteVolume", "Deleting a PVC"),
    AdoptVolume: ("AdoptingVolume", "Adopting a PVC"),
    RemovePod: ("RestartingPod", "Restarting a Pod"),
    WriteOperation: ("Reconciling", "Recording the current operation"),
    WriteRollout: ("RollingUpdate", "Recording the state of the rolling update"),
    WriteTokens: ("RotatingToken", "Rotating the cluster token"),
    WriteRecovery: ("Recovering", "Recording the state of the recovery"),
    Recover: ("Recovering", "Recovering the quorum"),
    Unfreeze: ("Recovering", "Unfreezing the members"),
    TakeSnapshot: ("Reconciling", "Requesting a snapshot"),
    ReconcileAuth: ("Reconciling", "Updating the client tokens"),
}
_OTHER = ("Reconciling", "Changing the cluster")

_OPERATIONS = {
    "Bootstrap": "Bootstrapping the cluster with {voters}",
    "ScaleOut": "Scaling out to {voters}",
    "ScaleIn": "Scaling in to {voters}",
    "Replace": "Replacing member {target}",
    "RollingUpdate": "Updating the Pods",
    "ResetMember": "Resetting member {target}",
    "DeleteVolume": "Deleting PVC {target}",
    "ChangeURLs": "Changing the members' URLs to {target}",
    "ChangeStorageClass": "Moving the volumes to storage class {target}",
}


def describe_activity(decision: Decision) -> str:
    """Describes the operator's activity for this decision, as a phrase that can be the subject of a sentence."""
    return _ACTIONS.get(type(decision), _OTHER)[1]


def describe_operation(running: OperationStatus) -> str:
    """Returns the operation as the subject of a sentence, such as "Scaling out to 5 voters"."""
    voters = "1 voter" if running.target == "1" else f"{running.target} voters"
    return _OPERATIONS.get(running.type, _OTHER[1]).format(voters=voters, target=running.target)


def choose_reason(action: Action) -> str:
    """Returns the reason that the Progressing condition shows for this action while `status.operation` is unset."""
    if isinstance(action, WriteOperation) and action.operation is not None:
        return action.operation.type
    if isinstance(action, WriteBootstrap) and action.intent.recovered_from:
        return "Recovering"
    return _ACTIONS.get(type(action), _OTHER)[0]


def describe_action(action: Action) -> str:
    """Returns what the operator is doing, and why."""
    what, why = describe_activity(action), getattr(action, "why", "")
    if isinstance(action, WriteOperation) and action.operation is not None:
        what = describe_operation(action.operation)
    elif isinstance(action, WriteOperation) and action.before is not None:
        return f"{describe_operation(action.before)} has finished."
    elif isinstance(action, RecordVolumeUid):
        return f"Preparing {action.pod.name} to join the cluster."
    return f"{what}: {why}." if why else f"{what}."
