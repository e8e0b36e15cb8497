"""Recreates the outdated Pods whose members cannot vote, or cannot elect a leader. This module is pure.

These steps need no quorum. A repair removes only one Pod at a time, even if several Pods look broken, because a member
that the operator cannot reach may still be part of a quorum.

Details of safety rule 63 (updates and outages):

* Kubernetes recreates Pods from the StatefulSet, so an unproven template leaves the StatefulSet during an outage. That
  suspension restarts no running member, and does not mark the template as failed.
* A repair reaches the stopped members first. It restarts no running member while an updated member that was running
  before has yet to start. If it revives none of the stopped members in time, it is suspended.
"""

from oarlock.wire.admin_models import State
from oarlock.wire.voters import is_isolated

from ....diagnosis.diagnose import Diagnosis, list_blocked_claims
from ....diagnosis.faults import Fault
from ....diagnosis.isolation import cannot_elect
from ....state.observed import ObservedState, Pod
from ... import earlier_faults, pod_templates
from ...actions import RemovePod
from ...safety import describe_state
from .failure import explain_overdue, list_updated


def list_broken(world: ObservedState, diagnosis: Diagnosis) -> list[Pod]:
    """Returns the outdated Pods that are safe to remove, and that Kubernetes can recreate."""
    if pod_templates.is_starting(world):
        return []
    return [pod for pod in _list_replaceable(world, diagnosis) if _is_safe_to_remove(world, diagnosis, pod)]


def needs_new_template(world: ObservedState, diagnosis: Diagnosis, broken: list[Pod]) -> bool:
    """Returns True if the StatefulSet should get the desired template although no running member can be restarted.

    That is the case if a Pod is broken or missing. It is also the case if a suspended update has left a stopped Pod
    behind, because the deadline of that Pod runs only while the StatefulSet has its template.
    """
    if pod_templates.is_starting(world):
        return False
    rollout, revisions = world.cluster.status.rollout, pod_templates.list_revisions(world.statefulset)
    is_missing = not set(range(diagnosis.replicas)) <= {pod.ordinal for pod in world.pods}
    operation = world.cluster.status.operation
    was_suspended = rollout is not None and operation is not None and operation.target == rollout.good_hash
    is_left_behind = was_suspended and any(pod.revision not in revisions and not pod.ready for pod in world.pods)
    return bool(broken) or is_missing or is_left_behind


def plan_removal(world: ObservedState, diagnosis: Diagnosis, broken: list[Pod]) -> RemovePod | None:
    """Returns the removal of the next broken Pod, or None if there is none, or if it must wait."""
    if not broken or _is_changing(world, diagnosis):
        return None
    # Stopped members go first. Unready Pods follow, because the disruption budget may protect a Ready Pod.
    pod = max(broken, key=lambda pod: (not _responds(world, pod), not pod.ready, pod.ordinal))
    if diagnosis.leader is None and _responds(world, pod) and _awaits_start(world, diagnosis):
        return None
    why = f"{pod.name} is not participating ({describe_state(world, pod)}) and is being recreated"
    return RemovePod(pod, f"{why} with the current template")


def explain_futility(world: ObservedState, diagnosis: Diagnosis, broken: list[Pod]) -> str | None:
    """Returns why a repair without a leader has led nowhere, or None while it may still succeed.

    A member that was already stopped is no evidence against the template. The repair has nevertheless ended if none of
    the updated members has started in time, and no further member can be restarted.
    """
    if diagnosis.leader is not None or _is_changing(world, diagnosis):
        return None
    may_restart_running = cannot_elect(world, diagnosis.voters.ids, diagnosis.lost)
    if any(may_restart_running or not _responds(world, pod) for pod in broken):
        return None
    tried = [pod for pod in list_updated(world) if diagnosis.faults.get(pod.ordinal) is not Fault.NODE]
    reasons = [explain_overdue(world, pod) for pod in tried]
    return reasons[0] if reasons and all(reasons) else None


def restore_stopped_pod(world: ObservedState, diagnosis: Diagnosis) -> RemovePod | None:
    """Returns the removal of a Pod that fails to start with the template of a suspended update, if there is one.

    A running or starting member is left alone, because the next quorum may need it.
    """
    if not pod_templates.is_written(world) or pod_templates.is_starting(world):
        return None
    for pod in _list_replaceable(world, diagnosis):
        has_error = pod.waiting or pod.is_unschedulable or pod.crash or pod.ordinal in diagnosis.faults
        if has_error and not (pod.terminating or pod.ready or pod.unready_sidecar or _responds(world, pod)):
            why = f"{pod.name} is not running ({describe_state(world, pod)}) and is being recreated"
            return RemovePod(pod, f"{why} with the last good template")
    return None


def _list_replaceable(world: ObservedState, diagnosis: Diagnosis) -> list[Pod]:
    """A Pod with a terminating PVC is left alone, because only that Pod keeps the PVC from being deleted."""
    terminating_ordinals = {volume.ordinal for volume in world.volumes if volume.terminating}
    outdated = [pod for pod in pod_templates.list_outdated(world) if pod.ordinal not in terminating_ordinals]
    return [pod for pod in outdated if pod.ordinal < _count_creatable_pods(world, diagnosis)]


def _is_changing(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True while a Pod is missing or terminates normally."""
    limit = _count_creatable_pods(world, diagnosis)
    # A missing Pod of a scale-out does not count while the operator could withdraw it.
    needed = min(limit, diagnosis.voter_pods) if diagnosis.confirmed else limit
    missing = set(range(diagnosis.replicas)) - {pod.ordinal for pod in world.pods}
    return any(ordinal < needed for ordinal in missing) or any(
        pod.terminating and pod.ordinal < limit and pod.ordinal not in diagnosis.faults for pod in world.pods
    )


def _awaits_start(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the new template has stopped a member, and no member has started with that template yet."""
    if pod_templates.is_returning(world):
        return False
    updated, record = list_updated(world), earlier_faults.collect(world, diagnosis)
    return any(pod.name not in record for pod in updated) and not any(_responds(world, pod) for pod in updated)


def _responds(world: ObservedState, pod: Pod) -> bool:
    observation = world.member_at(pod.ordinal)
    return observation is not None and observation.status is not None


def _count_creatable_pods(world: ObservedState, diagnosis: Diagnosis) -> int:
    """Kubernetes creates no Pod at or above the lowest ordinal whose PVC is still terminating."""
    pod_ordinals = {pod.ordinal for pod in world.pods if not pod.terminating}
    blocked = [volume.ordinal for volume in world.volumes if volume.name in list_blocked_claims(world, diagnosis)]
    return min((ordinal for ordinal in blocked if ordinal not in pod_ordinals), default=diagnosis.replicas)


def _is_safe_to_remove(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    """Returns True if the Pod is safe to remove, because the Pod has failed or its member is inactive.

    The result is False for a member that is replaying its log or copying data. It is also False if the only sign of a
    failure is that the operator cannot reach the member.
    """
    observation = world.member_at(pod.ordinal)
    if observation is None or pod.terminating:
        return False
    if observation.status is None and pod.unready_sidecar:
        return False  # The member passes its readiness probe.
    if observation.status is None:
        return not pod.ready and (bool(pod.why) or pod_templates.uses_failed_template(world, pod))
    if is_isolated(observation.status, world.timing.election_seconds):
        age_seconds = observation.status.leader_contact_age_seconds
        return diagnosis.leader is None and not _awaits_election(world, pod, age_seconds)
    return observation.status.state in (State.IDLE, State.OUTDATED)


def _awaits_election(world: ObservedState, pod: Pod, contact_age_seconds: float | None) -> bool:
    """Returns True if members with a longer election timeout than this Pod's may still be waiting for the leader."""
    if contact_age_seconds is None:
        return False
    return pod.timing.election_seconds < contact_age_seconds <= world.timing.election_seconds
