"""Chooses the running member that an update restarts next, in a cluster with a leader. This module is pure."""

from oarlock.cluster.transfer_reasons import TransferReason

from ....api.status import REVERT_SPEC
from ....diagnosis.diagnose import Diagnosis, choose_transfer_target
from ....diagnosis.faults import Fault
from ....diagnosis.pod_names import explain_stale_names
from ....state.observed import ObservedState, Pod
from ... import earlier_faults, pod_templates, safety
from ...actions import RemovePod, Transfer, Wait
from ...certificates import is_postponed
from ...earlier_faults import CAUSED_BY_TEMPLATES, has_stayed_ready
from ...safety import Obstacle, describe_state
from ..scale_up import is_waiting_learner
from .messages import describe_progress, wait


def plan_next_pod(world: ObservedState, diagnosis: Diagnosis) -> RemovePod | Transfer | Wait | None:
    """Returns the action for the next Pod, the reason why no Pod can be restarted yet, or None if none is left."""
    assert diagnosis.leader is not None
    outdated, leader = pod_templates.list_outdated(world), diagnosis.leader.pod
    if not outdated and not pod_templates.is_recorded(world):
        return None
    record = earlier_faults.collect(world, diagnosis)
    outdated = [pod for pod in outdated if pod.ordinal < max(diagnosis.target, diagnosis.voter_pods)]
    sick = [pod for pod in outdated if diagnosis.faults.get(pod.ordinal) in (Fault.IMPAIRED, Fault.CUT_OFF)]
    sick = [pod for pod in sick if safety.check_restart(world, diagnosis, pod) is None]
    pods = [pod for pod in outdated if pod.name not in record or pod.ordinal not in diagnosis.faults]
    if not sick and not pods and not pod_templates.is_recorded(world):
        return None
    if obstacle := _find_obstacle(world, diagnosis, record):
        return wait(world, *_with_suspects(world, diagnosis, obstacle))
    if not sick and not pods:
        return None
    if is_postponed(world):
        return wait(world, "the members' certificate must be restored first, because no new Pod could start")
    running = [
        pod for pod in pods if diagnosis.is_working(pod) or is_waiting_learner(diagnosis, world.member_at(pod.ordinal))
    ]
    # A Pod with a broken sidecar also goes first, because the disruption budget protects the others.
    next_pods = sick or [pod for pod in running if pod.unready_sidecar] or running
    if not next_pods:
        silent = ", ".join(f"{pod.name} ({describe_state(world, pod)})" for pod in pods)
        why = f"waiting for {silent} to participate again, or for Kubernetes to report an error"
        return wait(world, why, [pod.ordinal for pod in pods])
    pod = max(next_pods, key=lambda pod: (pod.uid != leader.uid, pod.ordinal))
    if obstacle := safety.check_restart(world, diagnosis, pod):
        return wait(world, *_with_suspects(world, diagnosis, obstacle))
    if stale_names := explain_stale_names(world, pod.ordinal):
        return wait(world, stale_names)
    voters, progress = diagnosis.voters.ids, describe_progress(world)
    if pod.uid != leader.uid or len(voters) == 1:
        return RemovePod(pod, f"{pod.name} is being restarted; {progress}", _describe_outage(len(voters), pod))
    why = f"{pod.name} is the leader and is restarted {'next' if sick or pod.unready_sidecar else 'last'}; {progress}"
    updated_ids = {id_ for id_ in voters if world.ordinal(id_) not in {pod.ordinal for pod in outdated}}
    target = choose_transfer_target(world, diagnosis, updated_ids) or choose_transfer_target(world, diagnosis, voters)
    return Transfer(leader, target, why, TransferReason.UPDATE)


def _find_obstacle(world: ObservedState, diagnosis: Diagnosis, record: dict[str, str]) -> Obstacle | None:
    """An updated Pod must be Ready as well as participating, so that clients can reach it before the next restart."""
    if obstacle := safety.check_recreation(world, diagnosis) or safety.find_unfinished_step(world, diagnosis):
        return obstacle
    seconds = world.cluster.spec.min_ready_seconds
    for pod in world.pods:
        if pod.ordinal >= diagnosis.target and pod.ordinal not in diagnosis.voter_ordinals and not pod.terminating:
            return Obstacle(f"waiting for {pod.name} to be removed")
        is_awaited = diagnosis.is_working(pod) and not earlier_faults.is_excused(world, diagnosis, record, pod)
        if is_awaited and not has_stayed_ready(world, pod) and pod_templates.is_updated(world, pod):
            goal = f"stay Ready for {seconds} s first (spec.minReadySeconds)" if pod.ready else "be Ready first"
            return Obstacle(f"{pod.name} has been restarted and must {goal}", [pod.ordinal])
    return None


def _describe_outage(voters: int, pod: Pod) -> str:
    if voters == 1:
        return f"{pod.name} is the only member, so the cluster is unavailable until it has restarted."
    return f"{pod.name} is one of two members, so no write is accepted until it has restarted." if voters == 2 else ""


def _with_suspects(world: ObservedState, diagnosis: Diagnosis, obstacle: Obstacle) -> Obstacle:
    """Suggests reverting if an updated member has a fault. A template that one member has proven is not rolled back."""
    updated = [pod.ordinal for pod in world.pods if pod not in pod_templates.list_outdated(world)]
    suspects = [ordinal for ordinal in updated if diagnosis.faults.get(ordinal) in CAUSED_BY_TEMPLATES]
    if not suspects or pod_templates.has_failed(world):
        return obstacle
    hint = f"If the current template keeps {safety.join_pods(world, suspects)} from working, {REVERT_SPEC}"
    return obstacle._replace(why=f"{obstacle.why.rstrip('.')}. {hint}")
