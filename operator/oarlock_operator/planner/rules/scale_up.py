"""Adds members. A new member starts as an empty Pod, joins as a learner, and is then promoted to voter.

All missing members are added in one change, and the leader promotes them together once they have caught up. The cluster
therefore never passes through an even number of voters. An even number is avoided because it tolerates no more failures
than the odd number below it. If some Pods are not available yet, the operator adds members only for the available Pods.
If that would make the number of voters even, it adds one member fewer.
"""

from __future__ import annotations

from oarlock.wire.admin_models import MemberModel, State

from ... import names
from ...diagnosis.diagnose import Diagnosis, iter_statuses
from ...diagnosis.disk_loss import explain_replacement
from ...diagnosis.pod_diagnostics import explain_unreachable
from ...diagnosis.storage_class import needs_new_class
from ...diagnosis.tls_migration import collect_schemes
from ...state.observed import MemberObservation, ObservedState
from ..actions import Configure, Decision, Wait
from .bootstrap import adopt_unused_volume, record_volume_uid
from .volume_replacement import find_obstacle


def add_members(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None:
        return None
    missing, ready = find_joining_pods(world, diagnosis)
    if not missing:
        return None
    if not ready:
        return Wait(
            "WaitingForPods",
            f"Waiting for {_describe_pending_pods(world, diagnosis, missing)} before adding them as members.",
        )
    for observation in ready:
        if world.volume(observation.pod.ordinal) is None:
            return Wait("WaitingForPods", f"{observation.pod.name} has no PVC yet.")
        if (first := adopt_unused_volume(world, observation) or record_volume_uid(world, observation)) is not None:
            return first
    scheme = "https" if collect_schemes(configuration) == {"https"} else "http"  # the same as the existing members
    added = tuple(_build_member(world, candidate, scheme) for candidate in ready)
    return Configure(
        leader=leader.pod,
        voters=tuple(configuration.voters),
        learners=(*configuration.learners, *added),
        if_config=configuration.id,
        why=f"adding {', '.join(member.id for member in added)}",
    )


def find_joining_pods(world: ObservedState, diagnosis: Diagnosis) -> tuple[list[int], list[MemberObservation]]:
    """Returns the ordinals that still need a member, and the Pods that will join in the next membership change."""
    configuration = diagnosis.configuration
    if configuration is None:
        return [], []
    member_ordinals = {world.ordinal(member.id) for member in configuration.members}
    missing = [ordinal for ordinal in range(diagnosis.target) if ordinal not in member_ordinals]
    ready = [
        observation
        for observation in (world.member_at(ordinal) for ordinal in missing)
        if observation is not None and _is_idle(world, observation)
    ]
    future_voters = len(configuration.voters) + sum(member.promote for member in configuration.learners)
    if len(ready) < len(missing) and (future_voters + len(ready)) % 2 == 0:
        ready = ready[:-1]
    return missing, ready


def wait_for_learners(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns a `Wait` while new learners await promotion. This keeps the later planner rules from running."""
    configuration = diagnosis.configuration
    learners = [member.id for member in configuration.learners if member.promote] if configuration else []
    if not learners:
        return None
    reasons = "".join(
        f" {status.node_id} reports: {status.reason}."
        for _, status in iter_statuses(world)
        if status.node_id in learners and status.reason
    )
    return Wait(
        "CatchingUp", f"Waiting for {', '.join(learners)} to catch up with the leader and be promoted.{reasons}"
    )


def _is_idle(world: ObservedState, observation: MemberObservation) -> bool:
    """Returns True if the member is Idle, and neither its Pod nor its PVC is about to be deleted."""
    volume = world.volume(observation.pod.ordinal)
    ending = observation.pod.terminating or (
        volume is not None and (volume.terminating or needs_new_class(world, volume))
    )
    return observation.status is not None and observation.status.state is State.IDLE and not ending


def _build_member(world: ObservedState, observation: MemberObservation, scheme: str) -> MemberModel:
    assert observation.status is not None
    peer, client = world.urls(observation.pod.name, scheme)
    return MemberModel(id=observation.status.node_id, peer_url=peer, client_url=client, promote=True)


def _describe_pending_pods(world: ObservedState, diagnosis: Diagnosis, ordinals: list[int]) -> str:
    words = []
    for ordinal in ordinals:
        observation = world.member_at(ordinal)
        volume = world.volume(ordinal)
        why_new = explain_replacement(world, ordinal)
        if volume is not None and why_new:
            why = f"{why_new}. {find_obstacle(world, diagnosis, volume)}".strip(" .")
        elif observation is None or observation.status is None:
            why = explain_unreachable(world, ordinal)
        else:
            why = f"{observation.status.state}"
        words.append(f"{names.pod(world.cluster.name, ordinal)} ({why})")
    return ", ".join(words)
