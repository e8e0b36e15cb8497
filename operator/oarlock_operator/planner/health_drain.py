"""Decides which cut-off voters must send their clients away. This module is pure.

Such a member stays ready, because it cannot know whether it is the last survivor. The operator can tell, and drains it
while the others can commit. Without that evidence, the drain is left to expire, so it outlasts an election but not the
loss of the majority. See safety rule 58 (impaired members).

Details of safety rule 58 (impaired members):

* The drain is not a reconcile's action, so it neither waits for other work nor displaces it.
"""

from dataclasses import dataclass

from oarlock.wire.admin_models import Drain, State
from oarlock.wire.voters import Standing, is_isolated

from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..diagnosis.isolation import has_health_drain, has_stayed_isolated
from ..state.observed import MemberObservation, ObservedState, Pod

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
    if diagnosis.leader is None or world.cluster.paused or world.cluster.deleting:
        return []
    drains = []
    for member, status in iter_statuses(world):
        offers_drain = status.drain_owners is not None  # A member with a blocked event loop offers none.
        if status.node_id not in diagnosis.voters.ids or not offers_drain or member.pod.terminating:
            continue
        if has_health_drain(status) and status.node_id in diagnosis.participating:
            drains.append(HealthDrain(member.pod, status.node_id, 0.0))
        elif _is_cut_off(world, diagnosis, member) and _can_others_serve(world, diagnosis):
            drains.append(HealthDrain(member.pod, status.node_id, TTL_SECONDS, has_health_drain(status)))
    return drains


def _is_cut_off(world: ObservedState, diagnosis: Diagnosis, member: MemberObservation) -> bool:
    """Returns True if the member and the leader have lost contact in either direction, and not just briefly."""
    status, limit_seconds = member.status, world.timing.election_seconds + GRACE_SECONDS
    assert status is not None
    assessment = diagnosis.voters.members[status.node_id]
    if has_health_drain(status):  # The drain continues until a new leader has heard the member.
        return assessment.standing in (Standing.CUT_OFF, Standing.UNCONFIRMED)
    if is_isolated(status, world.timing.election_seconds):
        age_seconds = status.leader_contact_age_seconds  # It is None if the member may be starting.
        return has_stayed_isolated(world, member) if age_seconds is None else age_seconds > limit_seconds
    return status.state is State.PARTICIPATING and assessment.silent_seconds > limit_seconds


def _can_others_serve(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if a quorum can commit, and one of its Pods stays in the Service.

    The barrier does not prove that, because it succeeds on hung disks too.
    """
    committing, has_endpoint = set(), False
    for member, status in iter_statuses(world):
        is_only_slow = status.impairment == "disk_slow" and status.node_id in diagnosis.voters.having(Standing.IMPAIRED)
        if not member.pod.terminating and (is_only_slow or status.node_id in diagnosis.participating):
            committing.add(status.node_id)
            has_endpoint |= member.pod.ready and not status.drain_owners and status.drain in (None, Drain.NONE)
    return has_endpoint and diagnosis.voters.count_spare(committing) >= 0
