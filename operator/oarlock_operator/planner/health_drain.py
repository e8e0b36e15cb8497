"""Decides which cut-off voters must send their clients away. This module is pure.

Such a member stays ready, because it cannot know whether it is the last survivor. The operator can tell, and drains it
while the others can commit. Without that evidence, the drain is left to expire, so it outlasts an election but not the
loss of the majority. See safety rule 58 (impaired members).
"""

from __future__ import annotations

from dataclasses import dataclass

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import Drain, State, StatusResponse

from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..diagnosis.isolation import has_health_drain, has_stayed_isolated, is_isolated
from ..state.observed import MemberObservation, ObservedState, Pod
from ..state.working_voters import explain_not_working

TTL_SECONDS = 15.0
GRACE_SECONDS = 3.0  # After the election timeout, this allows for a new connection to the leader.


@dataclass(frozen=True, slots=True)
class HealthDrain:
    """Start or renew a member's drain, or end it with a TTL of 0."""

    pod: Pod
    node_id: str
    ttl_seconds: float
    is_renewal: bool = False


def plan_health_drains(world: ObservedState, diagnosis: Diagnosis) -> list[HealthDrain]:
    """Returns the requests to send now. They are independent of the reconcile's action."""
    leader = diagnosis.leader.status if diagnosis.leader is not None else None
    if leader is None or leader.configuration is None or world.cluster.paused or world.cluster.deleting:
        return []
    voters = {voter.id for voter in leader.configuration.all_voters}
    drains = []
    for member, status in iter_statuses(world):
        if status.node_id not in voters or status.drain_owners is None or member.pod.terminating:
            continue
        if has_health_drain(status) and not explain_not_working(status, leader, world.timing):
            drains.append(HealthDrain(member.pod, status.node_id, 0.0))
        elif _is_cut_off(world, member, leader) and _can_others_serve(world, leader):
            drains.append(HealthDrain(member.pod, status.node_id, TTL_SECONDS, has_health_drain(status)))
    return drains


def _is_cut_off(world: ObservedState, member: MemberObservation, leader: StatusResponse) -> bool:
    """Returns True if the member and the leader have lost contact in either direction, and not just briefly."""
    status = member.status
    assert status is not None
    if is_isolated(status, world.timing):
        silent_seconds = status.leader_contact_age_seconds
        if silent_seconds is None:  # The member may be starting.
            return has_stayed_isolated(world, member)
    elif status.state is State.PARTICIPATING and status.node_id in leader.peers:
        silent_seconds = leader.peers[status.node_id].contact_age_seconds
    else:
        return False
    return silent_seconds is not None and silent_seconds > world.timing.election_seconds + GRACE_SECONDS


def _can_others_serve(world: ObservedState, leader: StatusResponse) -> bool:
    """Returns True if a quorum can commit, and one of its Pods stays in the Service.

    The barrier does not prove that, because it succeeds on hung disks too.
    """
    assert leader.configuration is not None
    committing, has_endpoint = set(), False
    for member, status in iter_statuses(world):
        is_only_slow = status.impairment == "disk_slow" and not is_isolated(status, world.timing)
        if not member.pod.terminating and (is_only_slow or not explain_not_working(status, leader, world.timing)):
            committing.add(status.node_id)
            has_endpoint |= member.pod.ready and not status.drain_owners and status.drain in (None, Drain.NONE)
    halves = leader.configuration.halves
    return has_endpoint and all(sum(voter.id in committing for voter in half) >= quorum(len(half)) for half in halves)
