"""Updates every Pod to the current template while keeping a quorum of members participating.

When the spec changes, the operator first records the last good template and the operation. It then writes the new
template to the StatefulSet, and recreates the Pods one by one. If the first updated member crashes or does not start in
time, the operator records the template as failed. It then rolls out the last good template in the same way.

* `repair_pods` needs no quorum, because it only recreates Pods whose members cannot vote, or cannot elect a leader. If
  a bad template has broken a cluster, a corrected template can therefore still be rolled out.
* `roll_pods` recreates the other Pods: first those of impaired or cut-off members, then the followers, then the leader.
* Only one Pod is removed at a time, even if several Pods look broken. A member that the operator cannot reach may still
  be part of a quorum.
* The update finishes without the members in `earlier_faults.py`. Such a member is restarted when it works again.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime
from typing import Literal

from oarlock.cluster.releases import PREVIOUS_RELEASE
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import State
from oarlock.wire.voters import is_isolated

from ...api.spec import Resources
from ...api.status import REVERT_SPEC, OperationStatus, RolloutStatus
from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, iter_statuses, list_blocked_claims
from ...diagnosis.external_failures import count_starting_seconds, is_crash_external
from ...diagnosis.faults import Fault
from ...diagnosis.isolation import cannot_elect, has_health_drain
from ...diagnosis.old_release import is_downgraded
from ...diagnosis.pod_names import explain_stale_names
from ...resources.statefulset import read_requested_image
from ...state.observed import ObservedState, Pod
from ...state.pod_status import find_member_container
from .. import earlier_faults, pod_templates, safety
from ..actions import Decision, RemovePod, Transfer, Wait, WriteOperation, WriteRollout
from ..certificates import is_postponed
from ..earlier_faults import CAUSED_BY_TEMPLATES, ERROR_DEADLINE_SECONDS, has_stayed_ready
from ..safety import Obstacle, describe_state
from .scale_up import is_waiting_learner

ROLLING: Literal["RollingUpdate"] = "RollingUpdate"

START_DEADLINE_SECONDS = 600.0
"""A new Pod counts as failed if its member has not responded by the time the Pod reaches this age, even if Kubernetes
reports no error. The value equals the default progress deadline of a Deployment, and allows for a slow image pull or a
Node that is starting. The deadline does not apply once the member responds, even if the member then replays its log for
an hour."""


def repair_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Marks a template as failed if the first updated member did not start, and repairs outdated Pods.

    An outdated Pod is repaired by recreating it, but only if its member is not participating in the cluster.
    """
    if world.statefulset is None:
        return None
    if (given_up := _mark_template_failed(world, diagnosis)) is not None:
        return given_up
    limit = _count_creatable_pods(world, diagnosis)
    # A Pod with a terminating PVC is left alone, because only that Pod keeps the PVC from being deleted.
    terminating_ordinals = {volume.ordinal for volume in world.volumes if volume.terminating}
    outdated = [pod for pod in pod_templates.list_outdated(world) if pod.ordinal not in terminating_ordinals]
    broken = [pod for pod in outdated if pod.ordinal < limit and _is_safe_to_remove(world, diagnosis, pod)]
    missing = set(range(diagnosis.replicas)) - {pod.ordinal for pod in world.pods}
    unwritten = not pod_templates.is_written(world)
    if pod_templates.is_starting(world) or not (broken or (unwritten and missing)):
        return None
    # A missing Pod of a scale-out does not count while the operator could withdraw it.
    needed = min(limit, diagnosis.voter_pods) if diagnosis.confirmed else limit
    is_changing = any(ordinal < needed for ordinal in missing) or any(
        pod.terminating and pod.ordinal < limit and pod.ordinal not in diagnosis.faults for pod in world.pods
    )
    if not unwritten and is_changing:
        return None  # No Pod can be removed yet, so do not displace the operation of another rule.
    # This rule never returns a `Wait`. It must not block the repairs of later rules, or wait for other clusters.
    if (first := _start_update(world, diagnosis, urgent=True)) is not None:
        return None if isinstance(first, Wait) else first
    if not broken or is_changing:
        return None
    # Unready Pods are recreated first, because the disruption budget may protect a Ready Pod until more Pods are Ready.
    pod = max(broken, key=lambda pod: (not pod.ready, pod.ordinal))
    return RemovePod(
        pod,
        f"{pod.name} is not participating ({describe_state(world, pod)}) and is being recreated with the "
        "current template",
    )


def find_exempt_pod(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns the name of the Ready Pod that the budget must release to repair a cluster without a leader, if any."""
    if diagnosis.leader is not None or not cannot_elect(world, diagnosis.voters.ids, diagnosis.lost):
        return ""
    repair = repair_pods(world, diagnosis)
    return repair.pod.name if isinstance(repair, RemovePod) and repair.pod.ready else ""


def roll_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Recreates the outdated Pods of the members that respond, and finishes the update."""
    if world.statefulset is None or diagnosis.configuration is None or diagnosis.leader is None:
        return None
    rollout, operation = world.cluster.status.rollout or RolloutStatus(), world.cluster.status.operation
    step, is_written = _plan_next_pod(world, diagnosis), pod_templates.is_written(world)
    if step is None and is_written:
        if pod_templates.read_revision(world):
            return _finish_update(world)
        return _start_update(world, diagnosis) if pod_templates.is_recorded(world) else None
    # An update that must wait displaces no other operation, and writes its template only if it is being reverted.
    may_wait = operation is None if is_written else rollout.good_hash == pod_templates.choose_desired(world).hash
    if pod_templates.is_recorded(world) or (not world.refused and (may_wait or not isinstance(step, Wait))):
        return _start_update(world, diagnosis) or step
    # The rule `report_refusal` reports a rejected template.
    refresh = _record_faults(world, diagnosis) if rollout.earlier_faults or rollout.scale_out_withdrawn else None
    return refresh or (None if world.refused else step)


def report_outdated_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports the members without which an update has finished."""
    left = [pod.ordinal for pod in pod_templates.list_outdated(world) if pod.ordinal in diagnosis.faults]
    if not left or not pod_templates.is_written(world) or safety.is_update_unfinished(world, diagnosis):
        return None
    why = f"{safety.join_pods(world, left)} will get the current Pod template later"
    return Obstacle(why, left).as_wait("Idle", "The rolling update has finished on the working members")


def report_rollback(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports that an update was rolled back, for as long as the spec still requests the template that failed."""
    rollout = world.cluster.status.rollout
    if rollout is None or not pod_templates.has_failed(world) or safety.is_update_unfinished(world, diagnosis):
        return None
    return Wait(
        "RolledBack",
        f"The update was rolled back: {rollout.failed_reason}. The members run the last good template "
        f"(image {rollout.good_image}). To try again, change spec.image, spec.resources or spec.pod.",
        blocked=True,
    )


def report_refusal(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports that Kubernetes would reject the new Pods. The members keep running unchanged in the meantime."""
    return Wait("TemplateRefused", pod_templates.explain_refusal(world), blocked=True) if world.refused else None


# ---- starting and finishing an update


def _start_update(world: ObservedState, diagnosis: Diagnosis, *, urgent: bool = False) -> Decision | None:
    """Records the last good template and the operation, then waits until the StatefulSet has the new template.

    Returns None once Pods can be recreated.
    """
    desired_hash, version = pod_templates.choose_desired(world).hash, world.cluster.resource_version
    if not pod_templates.is_recorded(world):
        if world.refused:
            return Wait("TemplateRefused", pod_templates.explain_refusal(world), blocked=True)
        if world.rollout_blockers and not urgent:
            return Wait(
                "WaitingForOtherClusters",
                "The operator updates only a limited number of clusters at a time. Waiting for the rolling updates of "
                f"{', '.join(world.rollout_blockers)}.",
            )
        if not pod_templates.read_revision(world):
            return _wait(world, "the StatefulSet controller has not processed the last change yet")
        rollout = earlier_faults.refresh(world, diagnosis, _record_last_good(world, diagnosis))
        if rollout != (world.cluster.status.rollout or RolloutStatus()):
            return WriteRollout(rollout, version, "saving the last good template in case of a rollback")
        operation = OperationStatus(
            type=ROLLING, target=desired_hash, step="writing the Pod template", started_time=format_timestamp(world.now)
        )
        before = world.cluster.status.operation
        return WriteOperation(operation, before, version, f"the new template must be applied to {len(world.pods)} Pods")
    if not pod_templates.is_written(world):
        return _wait(world, "the new template is being written to the StatefulSet")
    if not pod_templates.read_revision(world):
        return _wait(world, "the StatefulSet controller has not seen the new template yet")
    return _record_faults(world, diagnosis)


def _record_faults(world: ObservedState, diagnosis: Diagnosis) -> WriteRollout | None:
    before = world.cluster.status.rollout or RolloutStatus()
    after, why = earlier_faults.refresh(world, diagnosis, before), "recording the faults that the update has not caused"
    return WriteRollout(after, world.cluster.resource_version, why) if after != before else None


def _record_last_good(world: ObservedState, diagnosis: Diagnosis) -> RolloutStatus:
    """Returns the new `status.rollout`, which records the last good Pod template in case of a rollback.

    The StatefulSet's current template counts as good if its rolling update has finished, and every participating
    member uses that template. Otherwise the previously recorded template is kept.
    """
    rollout = world.cluster.status.rollout or RolloutStatus()
    live = pod_templates.read_live_hash(world)
    revision = pod_templates.read_revision(world)
    operation = world.cluster.status.operation
    if not pod_templates.has_failed(world):
        rollout = rollout.model_copy(update={"failed_hash": "", "failed_reason": ""})
    unfinished = operation is not None and (operation.type, operation.target) == (ROLLING, live)
    revisions = pod_templates.list_revisions(world.statefulset)
    used = {pod.revision for pod in world.pods if diagnosis.is_working(pod)}
    runs = used <= revisions if used and rollout.good_hash else not used.isdisjoint(revisions)
    if (
        pod_templates.choose_desired(world).hash in (live, rollout.good_hash)
        or unfinished
        or not runs
        or world.statefulset is None
    ):
        return rollout
    container = find_member_container(world.statefulset["spec"]["template"])
    return RolloutStatus(
        revision=revision,
        good_image=read_requested_image(world.statefulset),
        good_resources=Resources.model_validate(container["resources"]) if container.get("resources") else None,
        good_hash=live,
    )


def _mark_template_failed(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Marks the new template as failed if the first updated Pod has crashed, or an updated Pod did not start in time.

    A slow start is not a failure if a member with the new template is already participating, unless a sidecar keeps its
    Pod unready. Once an updated Pod has been Ready for `spec.minReadySeconds`, this function no longer marks the
    template as failed. A member's earlier fault is no evidence, but a different fault is. An old release always fails
    the template, because its member becomes Ready even if the others refuse it.
    """
    rollout, desired_hash = world.cluster.status.rollout, pod_templates.choose_desired(world).hash
    if rollout is None or rollout.good_hash in ("", desired_hash) or not safety.is_update_unfinished(world, diagnosis):
        return None
    why = _explain_downgrade(world) or _explain_failed_start(world, diagnosis)
    if why is None:
        return None
    failed = rollout.model_copy(update={"failed_hash": desired_hash, "failed_reason": why})
    return WriteRollout(failed, world.cluster.resource_version, f"{why}; rolling back to {rollout.good_image}")


def _explain_downgrade(world: ObservedState) -> str | None:
    for member, status in iter_statuses(world):
        if is_downgraded(world, member) and pod_templates.is_updated(world, member.pod):
            return f"{member.pod.name} runs release {status.version}, which is older than {PREVIOUS_RELEASE}"
    return None


def _explain_failed_start(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    record = earlier_faults.collect(world, diagnosis)
    new = [pod for pod in world.pods if pod_templates.is_updated(world, pod)]
    tested = [pod for pod in new if pod.name not in record]
    if any(has_stayed_ready(world, pod) for pod in new) or any(_has_stepped_aside(world, pod) for pod in tested):
        return None
    none_participates = not any(map(diagnosis.is_working, new))
    reasons = (
        (_describe_crash(world, pod) if len(tested) <= 1 else None)
        or (_explain_overdue(world, pod) if none_participates else None)
        or _explain_overdue_sidecar(world, pod)
        for pod in new
        # A member in a crash loop has no fault for as long as it runs.
        if record.get(pod.name) != diagnosis.faults.get(pod.ordinal, Fault.DOWN)
    )
    return next(filter(None, reasons), None)


def _has_stepped_aside(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the member has run for `spec.minReadySeconds`, and is impaired or drained for its health."""
    member = world.member_at(pod.ordinal)
    if member is None or member.status is None or pod.unready_sidecar:
        return False
    has_kept_running = world.now - pod.running_since >= world.cluster.spec.min_ready_seconds
    return has_kept_running and (bool(member.status.impairment) or has_health_drain(member.status))


def _describe_crash(world: ObservedState, pod: Pod) -> str | None:
    why = pod.crash.description if pod.crash is not None and not is_crash_external(world, pod) else pod.sidecar_crash
    return f"{pod.name} crashed: {why}" if why and not pod.terminating else None


def _explain_overdue_sidecar(world: ObservedState, pod: Pod) -> str | None:
    deadline = ERROR_DEADLINE_SECONDS if pod.waiting else START_DEADLINE_SECONDS
    if pod.unready_sidecar and world.now - pod.created > deadline:
        return f"{pod.name} did not become Ready within {deadline:.0f} s ({pod.unready_sidecar})"
    return None


def _explain_overdue(world: ObservedState, pod: Pod) -> str | None:
    """Returns a clause that explains why a new Pod has failed, or None if it may still start."""
    observation, age = world.member_at(pod.ordinal), count_starting_seconds(world, pod)
    state = observation.status.state if observation is not None and observation.status is not None else None
    if pod.ready or pod.terminating or not pod.created or state not in (None, State.OUTDATED):
        return None
    if state is State.OUTDATED:  # Waiting would not help.
        return f"{pod.name} cannot run with the cluster's data ({describe_state(world, pod)})"
    if age <= (ERROR_DEADLINE_SECONDS if pod.waiting else START_DEADLINE_SECONDS):
        return None
    return f"{pod.name} did not start within {age:.0f} s ({describe_state(world, pod)})"


def _finish_update(world: ObservedState) -> Decision | None:
    """Clears the operation, then the earlier faults, and a failed template that the spec no longer requests.

    If a user later changes the spec back to the failed template, the operator therefore tries that template again.
    """
    status, version = world.cluster.status, world.cluster.resource_version
    if status.operation is not None and status.operation.type == ROLLING:
        return WriteOperation(None, status.operation, version, f"operation {ROLLING} has finished")
    changes: dict[str, str | None] = {"earlier_faults": None, "scale_out_withdrawn": None}
    changes |= {} if pod_templates.has_failed(world) else {"failed_hash": "", "failed_reason": ""}
    cleared = status.rollout and status.rollout.model_copy(update=changes)
    if cleared is None or cleared == status.rollout:
        return None
    return WriteRollout(cleared, version, "clearing the records of the last update")


# ---- choosing the next Pod


def _plan_next_pod(world: ObservedState, diagnosis: Diagnosis) -> RemovePod | Transfer | Wait | None:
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
        return _wait(world, *_with_suspects(world, diagnosis, obstacle))
    if not sick and not pods:
        return None
    if is_postponed(world):
        return _wait(world, "the members' certificate must be restored first, because no new Pod could start")
    running = [
        pod for pod in pods if diagnosis.is_working(pod) or is_waiting_learner(diagnosis, world.member_at(pod.ordinal))
    ]
    # A Pod with a broken sidecar also goes first, because the disruption budget protects the others.
    next_pods = sick or [pod for pod in running if pod.unready_sidecar] or running
    if not next_pods:
        silent = ", ".join(f"{pod.name} ({describe_state(world, pod)})" for pod in pods)
        why = f"waiting for {silent} to participate again, or for Kubernetes to report an error"
        return _wait(world, why, [pod.ordinal for pod in pods])
    pod = max(next_pods, key=lambda pod: (pod.uid != leader.uid, pod.ordinal))
    if obstacle := safety.check_restart(world, diagnosis, pod):
        return _wait(world, *_with_suspects(world, diagnosis, obstacle))
    if stale_names := explain_stale_names(world, pod.ordinal):
        return _wait(world, stale_names)
    voters, progress = diagnosis.voters.ids, _describe_progress(world)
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
            return Obstacle(f"{pod.name} runs the new template and must {goal}", [pod.ordinal])
    return None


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


# ---- messages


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


def _describe_progress(world: ObservedState) -> str:
    new = sum(pod_templates.is_updated(world, pod) is True for pod in world.pods)
    return f"{new} of {len(world.pods)} Pods run the current template"


def _wait(world: ObservedState, why: str, ordinals: Collection[int] = ()) -> Wait:
    rollout = world.cluster.status.rollout
    is_failed = rollout is not None and pod_templates.has_failed(world)
    subject = (
        f"The update has failed ({rollout.failed_reason}). Its rollback"
        if rollout and is_failed
        else "The rolling update"
    )
    return Obstacle(why, ordinals).as_wait(ROLLING, f"{subject} is waiting ({_describe_progress(world)})")


def format_timestamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
