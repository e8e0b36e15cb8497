"""Adds members. A new member starts as an empty Pod, joins as a learner, and is then promoted to voter.

All missing members are added in one change, and the leader promotes them together once they have caught up. The cluster
therefore never passes through an even number of voters. An even number is avoided because it tolerates no more failures
than the odd number below it. If some Pods are not available yet, the operator adds members only for the available Pods.
If that would make the number of voters even, one of these Pods is left over. Once a missing Pod is overdue or rejected,
the leftover Pod joins as a learner without the flag `promote`, so that the data has one more copy. That learner gets
the flag when a further Pod joins, or when `spec.replicas` no longer needs one. A learner with a lasting fault
loses its flag if that lets other members become voters, or if its promotion would raise the quorum that evictions must
leave.

Details of safety rule 60 (operations beside a fault):

* The Pods above the highest voter are withdrawn while a voter's Pod is rejected, or for as long as an update can
  proceed after one of them had a fault. Both conditions outlast the withdrawal, so the Pods do not come and go.
"""

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import MemberModel, State

from ... import names
from ...diagnosis.diagnose import Diagnosis, iter_statuses
from ...diagnosis.disk_loss import explain_replacement
from ...diagnosis.pod_diagnostics import explain_unreachable
from ...diagnosis.storage_class import is_changing_class
from ...diagnosis.tls_migration import collect_schemes
from ...state.observed import MemberObservation, ObservedState, voters_of
from ..actions import Configure, Decision, Wait
from .bootstrap import adopt_unused_volume, record_volume_uid
from .displaced_voter import list_displacements
from .volume_replacement import find_obstacle


def add_members(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None:
        return None
    missing, ready = find_joining_pods(world, diagnosis)
    if not missing:
        return None
    flagged = {member.id for member in _list_flagged(world, diagnosis)}
    held_up = {member.id for member in configuration.learners if member.promote} - flagged
    voters = len(configuration.voters)
    raises_quorum = quorum(voters + len(held_up)) > quorum(voters)
    if not ready and not raises_quorum:
        # A PVC is not replaced while the working voters are no quorum, so the sick voters then prolong this wait.
        is_held = len(diagnosis.participating) < quorum(voters) and any(explain_replacement(world, n) for n in missing)
        return Wait(
            "WaitingForPods",
            f"Waiting for {_describe_pending_pods(world, diagnosis, missing)} before adding members.",
            ordinals=frozenset((*missing, *(diagnosis.voter_ordinals if is_held else ()))),
        )
    newcomers = [observation for observation in ready if _is_idle(world, observation)]
    for observation in newcomers:
        if world.volume(observation.pod.ordinal) is None:
            return Wait("WaitingForPods", f"{observation.pod.name} has no PVC yet.")
        if (first := adopt_unused_volume(world, observation) or record_volume_uid(world, observation)) is not None:
            return first
    scheme = "https" if collect_schemes(configuration) == {"https"} else "http"  # the same as the existing members
    added = tuple(_build_member(world, candidate, scheme) for candidate in newcomers)
    promoted = find_next_voters(world, diagnosis)
    learners = tuple(
        member.model_copy(update={"promote": member.id in promoted | flagged}) if promoted or raises_quorum else member
        for member in (*configuration.learners, *added)
    )
    why = f"promoting {', '.join(sorted(promoted))}" if promoted else f"not promoting {', '.join(sorted(held_up))} yet"
    why = f"adding {', '.join(member.id for member in added)}" if added else why
    return Configure(leader.pod, tuple(configuration.voters), learners, configuration.id, why)


def find_joining_pods(world: ObservedState, diagnosis: Diagnosis) -> tuple[list[int], list[MemberObservation]]:
    """Returns the ordinals that still need a voter, and the Pods that the next change adds or flags for promotion."""
    missing, ready, leftover = _split_candidates(world, diagnosis)
    if leftover is not None and _is_idle(world, leftover) and _needs_copy(world, diagnosis, missing):
        return missing, [*ready, leftover]
    return missing, ready


def find_next_voters(world: ObservedState, diagnosis: Diagnosis) -> set[str]:
    """Returns the node IDs that the next membership change flags for promotion."""
    _, ready, _ = _split_candidates(world, diagnosis)
    return {observation.status.node_id for observation in ready if observation.status is not None}


def is_waiting_learner(diagnosis: Diagnosis, observation: MemberObservation | None) -> bool:
    """Returns True if the Pod runs an intact learner that is not flagged for promotion."""
    learners = diagnosis.configuration.learners if diagnosis.configuration is not None else []
    return observation is not None and any(not m.promote and _is_intact(diagnosis, observation, m.id) for m in learners)


def _is_intact(diagnosis: Diagnosis, seen: MemberObservation, node_id: str) -> bool:
    status = seen.status
    if status is None or seen.pod.terminating or node_id in diagnosis.lost or seen.pod.ordinal in diagnosis.faults:
        return False
    return status.node_id == node_id and status.state in (State.LAGGING, State.PARTICIPATING)


def _list_flagged(world: ObservedState, diagnosis: Diagnosis) -> list[MemberModel]:
    """Returns the learners that the leader will promote. The fault of one learner holds up all of them."""
    flagged = (
        [member for member in diagnosis.configuration.learners if member.promote] if diagnosis.configuration else []
    )
    return [] if any(world.ordinal(member.id) in diagnosis.faults for member in flagged) else flagged


def _split_candidates(
    world: ObservedState, diagnosis: Diagnosis
) -> tuple[list[int], list[MemberObservation], MemberObservation | None]:
    """Returns the ordinals that still need a voter, the Pods that may become voters now, and the leftover Pod."""
    configuration = diagnosis.configuration
    if configuration is None:
        return [], [], None
    flagged = _list_flagged(world, diagnosis)
    voter_ordinals = {world.ordinal(member.id) for member in (*configuration.all_voters, *flagged)}
    member_ids = {world.ordinal(member.id): member.id for member in configuration.members}
    missing = [ordinal for ordinal in range(diagnosis.target) if ordinal not in voter_ordinals]
    # A Pod that may have taken a voter's Node must stay empty, so that it can make room.
    ready, unfit = [], {*diagnosis.faults, *(pod.ordinal for pod, _, _ in list_displacements(world, diagnosis))}
    for ordinal in (ordinal for ordinal in missing if ordinal not in unfit):
        seen, node_id = world.member_at(ordinal), member_ids.get(ordinal)
        if seen is not None and (_is_idle(world, seen) if node_id is None else _is_intact(diagnosis, seen, node_id)):
            ready.append(seen)
        elif any((other or 0) > ordinal for other in member_ids.keys() - voter_ordinals):
            break  # A waiting learner must not take the turn of a replacement that is about to start.
    future_voters = len(configuration.voters) + len(flagged)
    if ready and len(ready) < len(missing) and (future_voters + len(ready)) % 2 == 0:
        return missing, ready[:-1], ready[-1]
    return missing, ready, None


def _needs_copy(world: ObservedState, diagnosis: Diagnosis, missing: list[int]) -> bool:
    """Returns True if one of the `missing` Pods is overdue or rejected, so that the wait for it may be long.

    While a voter has no Node, the leftover Pod stays empty, because it may have to make room (`displaced_voter.py`).
    """
    assert diagnosis.configuration is not None
    absent = set(map(world.ordinal, voters_of(diagnosis.configuration) - diagnosis.participating))
    if any(pod.ordinal in absent and not pod.node for pod in world.pods):
        return False
    overdue = [pod.ordinal for pod in world.pods if pod.is_overdue(world.now)]
    return any(n in diagnosis.faults and (n in overdue or world.member_at(n) is None) for n in missing)


def report_withdrawal(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.target >= world.cluster.spec.replicas + is_changing_class(world):
        return None
    missing = frozenset(ordinal for ordinal in diagnosis.voter_ordinals if world.member_at(ordinal) is None)
    until = "every voter has a Pod" if missing else "the rolling update has finished"
    why = f"The scale-out is withdrawn until {until}, because a further Pod could take a voter's Node or quota."
    return Wait("WaitingForPods", why, ordinals=missing)


def wait_for_learners(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns a `Wait` while new learners await promotion. `add_members` reports a learner with a fault."""
    learners = [member.id for member in _list_flagged(world, diagnosis)]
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
    ending = observation.pod.terminating or explain_replacement(world, observation.pod.ordinal)
    return observation.status is not None and observation.status.state is State.IDLE and not ending


def _build_member(world: ObservedState, observation: MemberObservation, scheme: str) -> MemberModel:
    assert observation.status is not None
    peer, client = world.urls(observation.pod.name, scheme)
    return MemberModel(id=observation.status.node_id, peer_url=peer, client_url=client)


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
        elif ordinal in diagnosis.faults and observation.status.node_id in diagnosis.voters.members:
            why = diagnosis.voters.members[observation.status.node_id].reason
        elif is_waiting_learner(diagnosis, observation):
            why = "a learner until a further Pod can join"
        else:
            why = f"{observation.status.state}"
        words.append(f"{names.pod(world.cluster.name, ordinal)} ({why})")
    return ", ".join(words)
