"""Computes how many Pods must stay Ready, so that no permitted eviction ends the quorum. This module is pure.

Kubernetes counts Ready Pods, whereas a quorum needs working voters. `minAvailable` is therefore the quorum, plus one
for each Pod that Kubernetes counts although it has no working voter. See safety rule 56 (evictions).
"""

from __future__ import annotations

from oarlock.cluster.quorum_size import quorum

from ..diagnosis.diagnose import Diagnosis, list_blocked_claims
from ..diagnosis.isolation import has_health_drain, is_isolated
from ..state.observed import RESTART_SECONDS, MemberObservation, ObservedState, voters_of
from ..state.working_voters import explain_not_working
from .rules.scale_up import find_next_voters


def compute_min_available(world: ObservedState, diagnosis: Diagnosis, current: int) -> int:
    """Returns the budget's `minAvailable`. Both in the result and in `current`, 0 stands for no budget."""
    voter_sets = _list_voter_sets(world, diagnosis)
    if not voter_sets:
        return current
    size = max(map(len, voter_sets))
    if max(size, world.cluster.spec.replicas) <= 2:
        needed = size - 1  # The user has asked for no fault tolerance, so a quorum would block every drain forever.
    else:
        needed = max(quorum(len(voters)) + _count_misleading_pods(world, diagnosis, voters) for voters in voter_sets)
        # Each lost member is removed, which lowers the quorum. Drains must not shrink the cluster further that way.
        needed = max(needed, min(size, quorum(world.cluster.spec.replicas)))
        needed = min(needed, max(size, len(world.pods)))  # This limit already forbids every eviction.
        if diagnosis.leader is None:  # The reported membership may be outdated.
            needed = max(needed, current)
    if needed and list_blocked_claims(world, diagnosis):
        return max(needed, len(world.pods))  # A terminating PVC might keep an evicted Pod from being recreated.
    return needed


def _list_voter_sets(world: ObservedState, diagnosis: Diagnosis) -> list[frozenset[str]]:
    """Returns the node IDs of each set of voters that needs a quorum, now or after the next promotion.

    The leader promotes new members automatically, and the operator might be down at that moment.
    """
    configuration = diagnosis.configuration
    if configuration is None:
        return []
    voters, outgoing = voters_of(configuration), frozenset(member.id for member in configuration.outgoing)
    promoted = {member.id for member in configuration.learners if member.promote}
    joining = find_next_voters(world, diagnosis)
    return [members for members in (voters, outgoing, voters | promoted | joining) if members]


def _count_misleading_pods(world: ObservedState, diagnosis: Diagnosis, voters: frozenset[str]) -> int:
    """Counts the Pods that are Ready, or may soon be, although they do not contribute to a quorum of `voters`.

    A voter that has just started is included. If it is isolated, it becomes Ready anyway, and a waiting drain could
    evict the next Pod before the operator reacts. So is a voter that the operator has drained. It becomes Ready when
    the operator stops, for example because the same Node drain evicts the operator.
    """
    assert diagnosis.configuration is not None
    leader = diagnosis.leader.status if diagnosis.leader is not None else None
    voter_ordinals = {world.ordinal(member.id) for member in diagnosis.configuration.all_voters}

    def may_be_counted(member: MemberObservation) -> bool:
        pod, status = member.pod, member.status
        is_cut_off = status is not None and (has_health_drain(status) or is_isolated(status, world.timing))
        if is_cut_off and pod.ordinal in voter_ordinals:
            return not pod.terminating
        is_starting = pod.ordinal in voter_ordinals and world.now - pod.running_since <= RESTART_SECONDS
        return not pod.terminating and (pod.ready or is_starting)

    def contributes(member: MemberObservation) -> bool:
        is_voter = member.status is None or member.status.node_id in voters
        return is_voter and not explain_not_working(member.status, leader, world.timing)

    return sum(may_be_counted(member) and not contributes(member) for member in world.observations)
