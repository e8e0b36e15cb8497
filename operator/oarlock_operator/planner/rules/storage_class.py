"""Removes the next member whose volume has the old storage class. See `diagnosis/storage_class.py` for the procedure.

The cluster has a temporary extra member during a storage class change. This rule runs after the rules that add members.
By then, the extra member is already a voter, and the last member that this rule removed has been replaced. After this
rule removes a member, the rules for lost disks take over. They replace the removed member's PVC, and add a new member
on the new PVC.
"""

from __future__ import annotations

from oarlock.cluster.transfer_reasons import TransferReason

from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, explain_early_removal
from ...diagnosis.pod_names import explain_stale_names
from ...diagnosis.storage_class import describe_progress, needs_new_class
from ...state.observed import ObservedState, voters_of
from ..actions import Configure, Decision, Transfer, Wait
from .rolling_update import explain_unsettled
from .volume_replacement import find_obstacle


def change_storage_class(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None or leader.status is None:
        return None
    old = {
        member.id: volume
        for member in configuration.voters
        if (ordinal := world.ordinal(member.id)) is not None
        and (volume := world.volume(ordinal)) is not None
        and needs_new_class(world, volume)
    }
    if not old:
        return None
    if why := _explain_delay(world, diagnosis):
        return Wait("WaitingForMembers", f"{describe_progress(world)}. The next volume cannot be replaced yet: {why}.")
    own = leader.status.node_id
    leaving_id = max(old, key=lambda id_: (id_ != own, old[id_].ordinal))
    if why := explain_early_removal(world, diagnosis, {leaving_id}):
        return Wait("WaitingForMembers", f"{describe_progress(world)}. The next volume cannot be replaced yet: {why}.")
    if why := find_obstacle(world, diagnosis, old[leaving_id], leaving_id):
        return Wait("WaitingForMembers", f"{describe_progress(world)}. {why}")
    if stale_names := explain_stale_names(world, old[leaving_id].ordinal):
        return Wait("WaitingForMembers", f"{describe_progress(world)}. {stale_names}.")
    if leaving_id == own:
        return Transfer(
            leader.pod,
            choose_transfer_target(diagnosis, {own}),
            f"{own} is the leader, and its volume is the last one to be replaced",
            TransferReason.STORAGE_CHANGE,
        )
    return Configure(
        leader=leader.pod,
        voters=tuple(member for member in configuration.voters if member.id != leaving_id),
        learners=tuple(configuration.learners),
        if_config=configuration.id,
        why=f"removing {leaving_id} to replace its volume; {describe_progress(world)}",
    )


def _explain_delay(world: ObservedState, diagnosis: Diagnosis) -> str:
    assert diagnosis.configuration is not None
    voters = voters_of(diagnosis.configuration)
    if len(voters) <= world.cluster.spec.replicas:
        return "a temporary extra member must become a voter first"
    if absent := sorted(voters - diagnosis.participating):
        return f"{', '.join(absent)} must be healthy and participating first"
    return explain_unsettled(world, diagnosis) or ""
