"""Computes how many Pods must stay Ready, so that no permitted eviction ends the quorum. This module is pure.

Kubernetes counts Ready Pods, whereas a quorum needs working voters. `minAvailable` is therefore the quorum, plus one
for each Pod that Kubernetes counts although it has no working voter. A voter with a lasting fault is left out of the
selector instead, so that its own Node can be drained. See safety rule 56 (evictions).

Details of safety rule 56 (evictions):

* `minAvailable` covers both halves of a joint configuration, and is raised before members join. It never falls below
  the quorum of the requested size while that many voters exist, except while a scale-out is withdrawn.
* A voter that started within the last minute counts as Ready, because an isolated member becomes Ready too, and a
  waiting drain would be faster than the operator. So does a voter whose health drain could expire.
* The selector leaves out a voter that does not work if its fault is lasting and the working voters are a quorum of
  every half. That Pod has no protection, so a starting voter or one with failing storage is never left out.
* Without a leader, the membership is uncertain, so the value does not fall, and it rises for each Pod that returns to
  the selector. To repair such a cluster, the operator leaves out one Pod, and then evicts it. A lower value would
  release a different Pod to a drain, and a deletion would bypass the user's budgets.
"""

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.facts import is_blocked
from oarlock.wire.voters import Standing, is_isolated

from ..diagnosis.diagnose import Diagnosis, list_blocked_claims
from ..diagnosis.faults import Fault
from ..diagnosis.isolation import has_health_drain
from ..state.observed import MemberObservation, ObservedState, Pod, voters_of
from ..state.pod_status import RESTART_SECONDS
from .rules.rolling_update import find_exempt_pod
from .rules.scale_up import find_next_voters


def compute_budget(world: ObservedState, diagnosis: Diagnosis, current: int) -> tuple[int, list[str]]:
    """Returns `minAvailable`, and the names of the Pods that the selector leaves out. 0 stands for no budget.

    `current` is the live `minAvailable`, plus the number of Pods that the live selector leaves out.
    """
    voter_sets = _list_voter_sets(world, diagnosis)
    if not voter_sets:
        return current, []
    size, exempt = max(map(len, voter_sets)), set()
    is_creation_blocked = bool(list_blocked_claims(world, diagnosis))  # An evicted Pod might not be recreated.
    if max(size, world.cluster.spec.replicas) <= 2:
        needed = size - 1  # The user has asked for no fault tolerance, so a quorum would block every drain forever.
    else:
        misleading = [_list_misleading_pods(world, diagnosis, voters) for voters in voter_sets]
        if diagnosis.voters.spare >= 0 and not is_creation_blocked:
            exempt = {pod.name for pod in misleading[0] if _is_dispensable(diagnosis, pod)}
        counts = (sum(pod.name not in exempt for pod in pods) for pods in misleading)
        needed = max(quorum(len(voters)) + count for voters, count in zip(voter_sets, counts, strict=True))
        # Each lost member is removed, which lowers the quorum. Drains must not shrink the cluster further that way.
        needed = max(needed, min(size, quorum(min(world.cluster.spec.replicas, diagnosis.target))))
        if diagnosis.leader is None:  # The reported membership may be outdated.
            needed = max(needed, current)
        needed = min(needed, max(size, len(world.pods)))  # This limit already forbids every eviction.
    if needed and is_creation_blocked:
        needed = max(needed, len(world.pods))
    return needed, sorted({*exempt, find_exempt_pod(world, diagnosis)} - {""})


def _is_dispensable(diagnosis: Diagnosis, pod: Pod) -> bool:
    """A member whose storage is failing stays protected, because a restart could lose its data."""
    return pod.ordinal in diagnosis.voter_ordinals and diagnosis.faults.get(pod.ordinal) not in (None, Fault.STORAGE)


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


def _list_misleading_pods(world: ObservedState, diagnosis: Diagnosis, voters: frozenset[str]) -> list[Pod]:
    """Lists the Pods that are Ready, or may soon be, although they do not contribute to a quorum of `voters`.

    A voter that has just started is included. If it is isolated, it becomes Ready anyway, and a waiting drain could
    evict the next Pod before the operator reacts. So is a voter that the operator has drained. It becomes Ready when
    the operator stops, for example because the same Node drain evicts the operator.
    """
    # Without a leader, a missing response may mean that only the operator is cut off from a healthy cluster.
    trusted = (Standing.WORKING,) if diagnosis.leader is not None else (Standing.UNCONFIRMED, Standing.SILENT)
    election_seconds = world.timing.election_seconds
    contributing = set(map(world.ordinal, diagnosis.voters.having(*trusted) & voters))

    def may_be_counted(member: MemberObservation) -> bool:
        pod, status = member.pod, member.status
        is_cut_off = status is not None and (has_health_drain(status) or is_isolated(status, election_seconds))
        may_thaw = status is not None and is_blocked(status)  # It may then be isolated, and Ready.
        may_turn_ready = is_cut_off or may_thaw or world.now - pod.running_since <= RESTART_SECONDS
        return not pod.terminating and (pod.ready or (may_turn_ready and pod.ordinal in diagnosis.voter_ordinals))

    return [seen.pod for seen in world.observations if may_be_counted(seen) and seen.pod.ordinal not in contributing]
