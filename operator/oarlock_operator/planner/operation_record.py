"""Maintains `status.operation`, which records the one operation that is in progress. This module is pure.

If an operation takes several steps or is destructive, the operator records it and reads the record back before the
first action. The record does not determine the next action, because each reconcile plans again from the observed state.
The record is cleared once its operation has nothing left to do, even if it was abandoned. The next operation that can
take a step overwrites the record, and the displaced operation is planned again later.
"""

from oarlock.cluster.transfer_reasons import TransferReason

from .. import names
from ..api.status import OperationStatus, OperationType
from ..diagnosis.diagnose import Diagnosis
from ..diagnosis.storage_class import is_changing_class
from ..state.observed import ObservedState, Pod
from . import action_descriptions
from .actions import (
    Bootstrap,
    Configure,
    Decision,
    DeleteVolume,
    RemovePod,
    Reset,
    StartDrain,
    Transfer,
    Wait,
    WriteBootstrap,
    WriteOperation,
)
from .rules.rolling_update import format_timestamp
from .rules.upgrade_with_stop import NEEDS_STOP

Goal = tuple[OperationType, str]

CLASS_CHANGE_STEPS = ("ScaleOut", "ScaleIn", "ResetMember", "DeleteVolume")  # the steps of a storage class change
# If a `Wait` has one of these reasons, no change of the membership or the volumes is left or permitted.
DONE = (
    *("Idle", "RolledBack", "TemplateRefused", "CertificateMissing", "StorageClassDiffers"),
    *("RotatingToken", "WaitingForOtherClusters", "RollingUpdate", NEEDS_STOP),
)


def with_operation_record(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Decision:
    """Returns `decision`, or an action that updates `status.operation` if that field must be updated first.

    The field must be updated when an operation is about to start or has finished.
    """
    current, version = world.cluster.status.operation, world.cluster.resource_version
    if isinstance(decision, Wait) and decision.reason in DONE:
        if current is None or current.type == decision.reason or not _is_settled(world, diagnosis):
            return decision
        return WriteOperation(None, current, version, f"operation {current.type} has finished")
    goal = _find_goal(world, diagnosis, decision)
    is_over = current is None or (current.type == "DeleteVolume" and not any(v.terminating for v in world.volumes))
    if goal is None or (isinstance(decision, Wait) and not is_over):
        return decision
    if current is not None and _is_part_of(current, goal, is_withdrawal=diagnosis.target < world.cluster.spec.replicas):
        return decision
    why = decision.message if isinstance(decision, Wait) else getattr(decision, "why", "")
    # a phrase, like an action's `why`
    step = why.removesuffix(".") or action_descriptions.describe_activity(decision).lower()
    type_, target = goal
    operation = OperationStatus(type=type_, target=target, step=step, started_time=format_timestamp(world.now))
    return WriteOperation(operation, current, version, step)


def _find_goal(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Goal | None:
    """Returns the operation that the decision belongs to.

    Returns None if the decision needs no record. Also returns None if the planner rule that made the decision records
    the operation itself.
    """
    goal = _find_direct_goal(world, diagnosis, decision)
    if goal is not None and goal[0] in CLASS_CHANGE_STEPS and is_changing_class(world):
        return "ChangeStorageClass", str(world.cluster.spec.storage.storage_class_name)
    return goal


def _find_direct_goal(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Goal | None:
    voters = str(diagnosis.target)
    match decision:
        case Wait(reason="WaitingForPods"):
            bootstrap = world.cluster.status.bootstrap
            return ("ScaleOut", voters) if bootstrap is not None and bootstrap.cluster_id else ("Bootstrap", voters)
        case Bootstrap():
            return "Bootstrap", voters
        case WriteBootstrap(intent=bootstrap) if not bootstrap.adopted:
            return "Bootstrap", voters
        case (Configure() as change) | StartDrain(change=change):
            return _find_change_goal(diagnosis, change)
        case Transfer(leader=leader, reason=reason) if reason is not TransferReason.UPDATE:
            return _find_transfer_goal(diagnosis, leader)
        case Reset(node_id=node_id):
            return "ResetMember", node_id
        case DeleteVolume(volume=volume):
            return "DeleteVolume", volume.name
        case RemovePod(pod=pod) if (volume_ := world.volume(pod.ordinal)) is not None and volume_.terminating:
            return "DeleteVolume", volume_.name
        case RemovePod() if world.cluster.status.operation is None:  # The Pod has displaced a voter.
            return "ScaleOut", voters
        case _:
            return None


def _find_transfer_goal(diagnosis: Diagnosis, leader: Pod) -> Goal | None:
    """Returns the operation that needs this leadership transfer: a scale-in or the replacement of the leader.

    A leadership transfer during a rolling update is not covered here, because the rolling update records its own
    operation.
    """
    if leader.ordinal >= diagnosis.target:
        return "ScaleIn", str(diagnosis.target)
    lost = [id_ for id_ in diagnosis.lost if names.member_name(id_) == leader.name]
    return ("Replace", lost[0]) if lost else None


def _find_change_goal(diagnosis: Diagnosis, change: Configure) -> Goal:
    before = set(diagnosis.configuration.member_ids) if diagnosis.configuration else set()
    after = {member.id for member in (*change.voters, *change.learners)}
    gone = before - after
    learners = diagnosis.configuration.learners if diagnosis.configuration else []
    promotes = sum(member.promote for member in change.learners) > sum(member.promote for member in learners)
    if before == after and not promotes:
        return "ChangeURLs", change.voters[0].peer_url.partition(":")[0]
    if lost := sorted(gone & diagnosis.lost):
        return "Replace", lost[0]
    return ("ScaleIn" if gone else "ScaleOut"), str(diagnosis.target)


def _is_part_of(current: OperationStatus, goal: Goal, *, is_withdrawal: bool) -> bool:
    """Returns True if an action for the operation `goal` may run while `status.operation` records `current`."""
    type_, target = goal
    if (current.type, current.target) == goal:
        return True
    match current.type:
        case "ChangeStorageClass":
            return type_ in CLASS_CHANGE_STEPS  # The last steps of the change run after every volume has the new class.
        case "RollingUpdate":
            return is_withdrawal and type_ == "ScaleIn"
        case "Bootstrap":
            return type_ in ("Bootstrap", "ScaleOut")
        case "ScaleOut":
            return type_ == "ResetMember"  # If a disk has leftover data, it is reset before its member joins.
        case "ScaleIn":
            return type_ == "DeleteVolume"
        case "Replace":
            member = names.member_name(current.target)
            same = target == f"data-{member}" if type_ == "DeleteVolume" else names.member_name(target) == member
            return type_ == "ScaleOut" or (type_ in ("ResetMember", "DeleteVolume") and same)
        case _:
            return False


def _is_settled(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the desired number of Pods exists and none of them is terminating without a fault."""
    ending = any(pod.terminating and pod.ordinal not in diagnosis.faults for pod in world.pods)
    return not ending and world.live_replicas == diagnosis.replicas == len(world.pods)
