"""Removes lost members from the configuration, and resets members whose old data must not rejoin the cluster.

A lost member is removed before its replacement is added, so two node IDs never share an address. Removing it first does
not reduce fault tolerance. For example, a cluster with 2 of 3 voters alive tolerates no further failure, and neither
does a cluster with 2 of 2. Members are removed one at a time, and only while the remaining members form a quorum.
"""

from __future__ import annotations

from oarlock.cluster.quorum_size import quorum
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import State

from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, explain_early_removal, iter_statuses
from ...diagnosis.storage_class import needs_new_class
from ...state.observed import ObservedState, voters_of
from ..actions import Configure, Decision, Reset, Transfer, Wait
from .volume_replacement import find_obstacle


def remove_lost(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Removes the first lost member that can be removed safely. The rule `add_members` then adds its replacement.

    Members that have really lost their disks are removed first. A member that is marked for replacement but still
    participates is removed after them.
    """
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None or leader.status is None:
        return None
    is_full_size = len(configuration.voters) >= diagnosis.target and not configuration.learners
    refusal: Wait | None = None
    for leaving_id, loss in sorted(diagnosis.losses.items(), key=lambda item: (item[1].given_up, item[0])):
        if loss.given_up and not is_full_size and leaving_id in diagnosis.participating:
            continue  # This member's data is needed until the previously removed member has been replaced.
        wait = _wait_if_unsafe(world, diagnosis, leaving_id)
        if wait is not None:
            refusal = refusal or wait
            continue
        if leaving_id == leader.status.node_id:
            return Transfer(
                leader.pod,
                choose_transfer_target(diagnosis, {leaving_id}),
                f"{leaving_id} is the leader, and its disk is lost: {loss.why}",
                TransferReason.DISK_LOST,
            )
        return Configure(
            leader=leader.pod,
            voters=tuple(member for member in configuration.voters if member.id != leaving_id),
            learners=tuple(member for member in configuration.learners if member.id != leaving_id),
            if_config=configuration.id,
            why=f"the disk of {leaving_id} is lost: {loss.why}",
        )
    return refusal


def _wait_if_unsafe(world: ObservedState, diagnosis: Diagnosis, leaving_id: str) -> Wait | None:
    assert diagnosis.configuration is not None
    loss = diagnosis.losses[leaving_id]
    remaining = voters_of(diagnosis.configuration) - {leaving_id}
    staying = diagnosis.participating & remaining
    if not remaining or len(staying) < quorum(len(remaining)):
        absent = ", ".join(sorted(remaining - staying))
        return Wait(
            "CannotReplace",
            f"The disk of {leaving_id} is lost ({loss.why}). The member cannot be removed safely because too few "
            f"other voters are participating{f'. Waiting for {absent} to participate again' if absent else ''}.",
        )
    if not loss.given_up:
        return None
    if why := explain_early_removal(world, diagnosis, {leaving_id}):
        return Wait("CannotReplace", f"{leaving_id} cannot be replaced yet, because {why}.")
    volume = world.volume(world.ordinal(leaving_id) or 0)
    if volume is not None and volume.terminating:
        ordinal_stays = volume.ordinal < diagnosis.target
        if ordinal_stays and (why := find_obstacle(world, diagnosis, volume, leaving_id)):
            return Wait("PodCreationBlocked", f"PVC {volume.name} is being deleted while {leaving_id} uses it. {why}")
    elif absent := ", ".join(sorted(remaining - staying)):
        return Wait(
            "CannotReplace",
            f"{leaving_id} is marked for replacement, but {absent} must be healthy and participating first.",
        )
    return None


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
        volume = world.volume(observation.pod.ordinal)
        if volume is not None and needs_new_class(world, volume):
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
