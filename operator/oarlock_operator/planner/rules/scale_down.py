"""Removes surplus members.

If the leader is surplus, leadership is transferred first. One membership change removes all surplus members. Once the
leader has confirmed the new configuration (see `diagnose`), the operator lowers the StatefulSet's replica count. The
Pods of the removed members are deleted only then. A member is removed only if its name has the form
`<cluster>-<ordinal>`.
"""

from __future__ import annotations

from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import StatusResponse

from ...diagnosis.diagnose import Diagnosis, explain_early_removal
from ...state.observed import ObservedState, voters_of
from ..actions import Configure, Decision, Transfer, Wait


def remove_members(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None or leader.status is None:
        return None
    leaving_ids = {
        member.id
        for member in configuration.members
        if (ordinal := world.ordinal(member.id)) is not None and ordinal >= diagnosis.target
    }
    if not leaving_ids:
        return None
    staying = voters_of(configuration) - leaving_ids
    joining_ids = [member.id for member in configuration.learners if member.promote and member.id not in leaving_ids]
    if joining_ids and voters_of(configuration) & leaving_ids:
        return Wait(
            "CatchingUp", f"Waiting for {', '.join(joining_ids)} to be promoted before other members are removed."
        )
    if not staying:
        return Wait(
            "CannotShrink",
            "The cluster cannot scale in, because none of the members that would remain is a voter.",
            blocked=True,
        )
    if absent := sorted(staying - diagnosis.participating):
        return Wait(
            "WaitingForMembers",
            f"{', '.join(absent)} must be healthy and participating before other members are removed.",
        )
    if why := explain_early_removal(world, diagnosis, leaving_ids):
        return Wait("WaitingForMembers", f"No member can be removed yet, because {why}.")
    if leader.status.node_id in leaving_ids:
        target = _find_most_caught_up(leader.status, staying)
        return Transfer(
            leader.pod,
            target,
            f"{leader.status.node_id} is the leader and is about to be removed",
            TransferReason.SCALE_DOWN,
        )
    return Configure(
        leader=leader.pod,
        voters=tuple(member for member in configuration.voters if member.id in staying),
        learners=tuple(member for member in configuration.learners if member.id not in leaving_ids),
        if_config=configuration.id,
        why=f"removing {', '.join(sorted(leaving_ids))}",
    )


def _find_most_caught_up(leader: StatusResponse, staying: frozenset[str]) -> str:
    """Returns the voter with the highest match index. Ties are broken by node ID, so the plan is deterministic."""
    return max(sorted(staying), key=lambda id_: leader.peers[id_].match_index if id_ in leader.peers else -1)
