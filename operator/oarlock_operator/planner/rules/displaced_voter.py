"""Returns a Node to a voter after an empty Pod or a waiting learner has taken its place.

If Nodes are scarce, the Pod of a new member waits for one. When a voter restarts, the scheduler gives its Node to that
waiting Pod. The voter's volume may be tied to the Node, so the voter might never
return. The operator deletes the empty PVC and its Pod, so that the waiting voter gets the Node.

A voter with a network disk may also lose its Node while a waiting learner (see `scale_up.py`) occupies the only other
Node. The operator then removes the learner's Pod, and keeps its PVC.
"""

from collections.abc import Iterator
from itertools import product

from oarlock.wire.admin_models import State

from ...diagnosis.diagnose import ClusterHealth, Diagnosis, iter_statuses, list_blocked_claims
from ...state.observed import ObservedState, Pod, Volume, voters_of
from ..actions import Decision, DeleteVolume, RemovePod
from .volume_replacement import explain_undeletable

_LACKING = (ClusterHealth.QUORUM_UNCERTAIN, ClusterHealth.DEGRADED)
SCHEDULING_SECONDS = 10.0  # A younger Pod may simply not have been scheduled yet.


def make_room_for_voter(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next step. This rule needs no leader, because it deletes only a PVC that has never held data."""
    for pod, volume, voter in list_displacements(world, diagnosis):
        if _has_waited(world, voter) and not explain_undeletable(world, volume):
            why = f"{pod.name} has no data and runs on Node {pod.node}, while the voter {voter.name} finds no Node"
            return RemovePod(pod, why) if volume.terminating else DeleteVolume(volume, why)
    return _remove_learner_pod(world, diagnosis)


def _remove_learner_pod(world: ObservedState, diagnosis: Diagnosis) -> RemovePod | None:
    configuration = diagnosis.configuration
    if configuration is None or diagnosis.verdict not in _LACKING or diagnosis.copied_from:
        return None
    if list_blocked_claims(world, diagnosis):  # The learner could lose its data, or its Pod might not be recreated.
        return None
    waiting_ids = {member.id for member in configuration.learners if not member.promote}
    learners = [seen.pod for seen, status in iter_statuses(world) if status.node_id in waiting_ids]
    voter_ordinals = set(map(world.ordinal, voters_of(configuration) - diagnosis.lost))
    for pod, voter in product(learners, world.pods):
        is_waiting = voter.ordinal in voter_ordinals and _has_waited(world, voter)
        if is_waiting and not pod.terminating and _may_have_displaced(world, pod, voter):
            why = f"{pod.name} is a learner and runs on Node {pod.node}, while the voter {voter.name} finds no Node"
            return RemovePod(pod, why)
    return None


def list_displacements(world: ObservedState, diagnosis: Diagnosis) -> Iterator[tuple[Pod, Volume, Pod]]:
    """Yields each empty Pod that may have displaced a voter, together with its PVC and the voter's Pod.

    A future member counts as a voter once its volume ties it to a Node. If no running member knows the
    configuration, so does every Pod whose PVC has held a member.
    """
    configuration = diagnosis.configuration
    if diagnosis.verdict not in (*_LACKING, ClusterHealth.HEALTHY) or diagnosis.copied_from:
        return
    if configuration is not None:
        member_ordinals = {world.ordinal(member.id) for member in configuration.members}
        voter_ordinals = set(map(world.ordinal, voters_of(configuration) - diagnosis.lost))
        hosts = world.surroundings.hosts if world.surroundings is not None else {}
        tied = {one.ordinal for one in world.volumes if one.disk in hosts and one.ordinal < diagnosis.target}
        voter_ordinals |= tied - member_ordinals
    else:
        member_ordinals = voter_ordinals = {volume.ordinal for volume in world.volumes if volume.member}
    voters = [pod for pod in world.pods if pod.ordinal in voter_ordinals]
    for observation, status in iter_statuses(world):
        pod, volume = observation.pod, world.volume(observation.pod.ordinal)
        if pod.ordinal in member_ordinals or pod.terminating or volume is None:
            continue
        is_empty = status.state is State.IDLE and world.never_held_data(volume)
        voter = next((voter for voter in voters if _may_have_displaced(world, pod, voter)), None)
        if is_empty and voter is not None:
            yield pod, volume, voter


def _has_waited(world: ObservedState, voter: Pod) -> bool:
    return world.now - voter.created > SCHEDULING_SECONDS


def _may_have_displaced(world: ObservedState, pod: Pod, voter: Pod) -> bool:
    """Only an older Pod qualifies, so the operator tries once, even if the voter has a different problem."""
    if voter.node or not pod.node or pod.created > voter.created:
        return False
    volume = world.volume(voter.ordinal)
    hosts = world.surroundings.hosts.get(volume.disk) if world.surroundings is not None and volume is not None else None
    return hosts is None or any(host.name == pod.node for host in hosts)
