"""Removes lost members from the configuration, and resets members whose old data must not rejoin the cluster.

A lost member is removed before its replacement is added, so two node IDs never share an address. Removing it first does
not reduce fault tolerance. For example, a cluster with 2 of 3 voters alive tolerates no further failure, and neither
does a cluster with 2 of 2. Members are removed one at a time, and only while the remaining members form a quorum.
"""

from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import State

from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, iter_statuses
from ...diagnosis.disk_loss import explain_replacement, must_discard
from ...resources.pvc import is_managed
from ...state.observed import ObservedState
from .. import safety
from ..actions import Decision, Reset, Transfer, Wait
from .volume_replacement import explain_undeletable, find_obstacle


def remove_lost(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Removes the first lost member that can be removed safely. The rule `add_members` then adds its replacement.

    Members that have really lost their disks are removed first. A member that is marked for replacement but still
    participates is removed after them.
    """
    leader = diagnosis.leader
    if leader is None or leader.status is None:
        return None
    refusal: Wait | None = None
    order = sorted(diagnosis.losses, key=lambda id_: (not diagnosis.is_gone(id_), id_ in diagnosis.participating, id_))
    for leaving_id in order:
        why = diagnosis.losses[leaving_id].why
        if (wait := _wait_if_unsafe(world, diagnosis, leaving_id)) is not None:
            refusal = refusal or wait
        elif leaving_id == leader.status.node_id:
            target = choose_transfer_target(world, diagnosis, diagnosis.voters.ids)
            why = f"{leaving_id} is the leader, and its disk is lost: {why}"
            return Transfer(leader.pod, target, why, TransferReason.DISK_LOST)
        else:
            return safety.plan_removal(diagnosis, {leaving_id}, f"the disk of {leaving_id} is lost: {why}")
    return refusal


def _wait_if_unsafe(world: ObservedState, diagnosis: Diagnosis, leaving_id: str) -> Wait | None:
    loss, volume = diagnosis.losses[leaving_id], world.volume(world.ordinal(leaving_id) or 0)
    obstacle = safety.check_removal(world, diagnosis, {leaving_id})
    is_deleted = loss.given_up and volume is not None and volume.terminating and volume.ordinal < diagnosis.target
    if is_deleted and volume is not None and (why := find_obstacle(world, diagnosis, volume, leaving_id)):
        message = f"The replacement is waiting. PVC {volume.name} is being deleted while {leaving_id} uses it. {why}"
        return Wait("PodCreationBlocked", message, ordinals=frozenset(obstacle.ordinals if obstacle else ()))
    seen = world.member_at(volume.ordinal) if volume is not None else None
    if obstacle is None and volume is not None and seen is not None and seen.status is not None:
        # A slow voter still commits, so it stays until its successor can get a volume.
        needs_volume = must_discard(world, volume) and is_managed(world.cluster, volume)
        if needs_volume and volume.ordinal < diagnosis.target and (why := explain_undeletable(world, volume)):
            return Wait("CannotReplace", f"The replacement of {leaving_id} is waiting for a new volume. {why}")
    return obstacle and obstacle.as_wait("CannotReplace", f"The replacement of {leaving_id} ({loss.why}) is waiting")


def reset_leftover(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Resets a member whose node ID must not rejoin the cluster.

    The reset quarantines the member's data, so that the member can join with a new node ID and an empty disk.

    A member is reset only if its node ID is not in the confirmed configuration. A Pod is skipped if its ordinal is at
    or above the target number of voters, because that Pod is about to be deleted anyway.
    """
    configuration = diagnosis.configuration
    if configuration is None or not diagnosis.confirmed:
        return None
    member_ids = set(configuration.member_ids)
    for observation, status in iter_statuses(world):
        if observation.pod.ordinal >= diagnosis.target or observation.pod.terminating or status.node_id in member_ids:
            continue
        if explain_replacement(world, observation.pod.ordinal):
            continue  # Its volume is about to be replaced.
        bootstrap = world.cluster.status.bootstrap
        lost = bootstrap.recovered_from if bootstrap is not None else ""
        if bootstrap is not None and lost and status.cluster_id == lost:
            why = f"the member's old cluster lost its quorum and was recovered as {bootstrap.cluster_id}"
            return Reset(observation.pod, status.node_id, why, lost=lost)
        if status.copied_from and status.cluster_id:  # Such a member must be frozen before it can be reset.
            why = f"the member's volume was copied from {status.copied_from}"
            return Reset(observation.pod, status.node_id, why, lost=status.cluster_id)
        if status.state not in (State.IDLE, State.REPLAYING, State.DRAINING, State.FROZEN):
            return Reset(
                observation.pod, status.node_id, f"{status.node_id} was removed, and node IDs are never reused"
            )
    return None
