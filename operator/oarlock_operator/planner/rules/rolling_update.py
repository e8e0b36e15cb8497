"""Updates every Pod to the current template while keeping a quorum of members participating.

When the spec changes, the operator first records the last good template and the operation. It then writes the new
template to the StatefulSet, and recreates the Pods one by one. If the first updated member crashes or does not start in
time, the operator records the template as failed. It then rolls out the last good template in the same way.

* `repair_pods` needs no quorum, because it only recreates Pods whose members are not participating anyway. If a bad
  template has broken a cluster, a corrected template can therefore still be rolled out.
* `roll_pods` recreates the other Pods: first those of impaired members, then the followers, then the leader.
* Only one Pod is removed at a time, even if several Pods look broken. A member that the operator cannot reach may still
  be part of a quorum.
* No Pod is removed while another Pod is missing or terminating. A Pod is never removed if Kubernetes would be unable to
  recreate it.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Literal

from oarlock.cluster.quorum_size import quorum
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.wire.admin_models import State

from ...api.spec import Resources
from ...api.status import OperationStatus, RolloutStatus
from ...diagnosis.diagnose import Diagnosis, list_blocked_claims
from ...diagnosis.external_failures import count_starting_seconds, is_crash_external
from ...diagnosis.isolation import cannot_elect, has_health_drain, has_stayed_isolated, is_isolated
from ...diagnosis.pod_names import explain_stale_names
from ...resources.statefulset import read_requested_image
from ...state.observed import MemberObservation, ObservedState, Pod, voters_of
from ...state.pod_status import find_member_container
from .. import pod_templates
from ..actions import Decision, RemovePod, Transfer, Wait, WriteOperation, WriteRollout
from ..certificates import is_postponed

ROLLING: Literal["RollingUpdate"] = "RollingUpdate"

ERROR_DEADLINE_SECONDS = 120.0
"""A new Pod counts as failed if Kubernetes still reports an error (ImagePullBackOff, CrashLoopBackOff) when the Pod
reaches this age. Kubernetes has retried several times by then, so another attempt is unlikely to succeed."""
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
    blocked_ordinal = _find_blocked_ordinal(world, diagnosis)
    # A Pod with a terminating PVC is left alone, because only that Pod keeps the PVC from being deleted.
    terminating_ordinals = {volume.ordinal for volume in world.volumes if volume.terminating}
    outdated = [pod for pod in pod_templates.list_outdated(world) if pod.ordinal not in terminating_ordinals]
    outdated = [pod for pod in outdated if blocked_ordinal is None or pod.ordinal < blocked_ordinal]
    broken = [pod for pod in outdated if _is_safe_to_remove(world, diagnosis, pod)]
    unwritten = pod_templates.read_live_hash(world) != pod_templates.choose_desired(world).hash
    if pod_templates.is_starting(world) or not (broken or (unwritten and _list_missing_pods(world, diagnosis))):
        return None
    if not unwritten and _describe_pod_changes(world, diagnosis, blocked_ordinal) is not None:
        return None  # No Pod can be removed yet, so do not displace the operation of another rule.
    # This rule never returns a `Wait`. It must not block the repairs of later rules, or wait for other clusters.
    if (first := _start_update(world, diagnosis, urgent=True)) is not None:
        return None if isinstance(first, Wait) else first
    if not broken or _describe_pod_changes(world, diagnosis, blocked_ordinal) is not None:
        return None
    # Unready Pods are recreated first, because the disruption budget may protect a Ready Pod until more Pods are Ready.
    pod = max(broken, key=lambda pod: (not pod.ready, pod.ordinal))
    return RemovePod(
        pod,
        f"{pod.name} is not participating ({_describe_state(world, pod)}) and is being recreated with the "
        "current template",
    )


def find_exempt_pod(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns the name of the Pod that the budget must release for an update, or an empty string.

    That Pod is Ready, but no quorum needs it. A lower `minAvailable` would let a drain evict a different Pod instead.
    """
    repair = repair_pods(world, diagnosis)
    if repair is None:
        return _find_exempt_impaired_pod(world, diagnosis)
    if not isinstance(repair, RemovePod) or not repair.pod.ready:
        return ""
    return repair.pod.name if cannot_elect(world, diagnosis) or _is_left_behind(world, diagnosis, repair.pod) else ""


def _find_exempt_impaired_pod(world: ObservedState, diagnosis: Diagnosis) -> str:
    if not diagnosis.confirmed or not any(_is_impaired(world, pod) for pod in world.pods):
        return ""
    assert diagnosis.configuration is not None
    step = roll_pods(world, diagnosis)
    if not isinstance(step, RemovePod) or not step.pod.ready or not _is_impaired(world, step.pod):
        return ""
    return step.pod.name if len(diagnosis.participating) >= quorum(len(diagnosis.configuration.voters)) else ""


def roll_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Recreates the outdated Pods of participating or impaired members, after any membership and volume changes."""
    if world.statefulset is None or diagnosis.configuration is None or diagnosis.leader is None:
        return None
    pods = pod_templates.list_outdated(world)
    if not pods and not pod_templates.is_recorded(world):
        return _clear_failed_template(world)
    if not pods:
        return _start_update(world, diagnosis) or _finish_update(world, diagnosis)
    if world.refused:
        return None  # The rule `refused` reports this once no other rule has work to do.
    step = _plan_next_pod(world, diagnosis, pods)
    unwritten = pod_templates.read_live_hash(world) != pod_templates.choose_desired(world).hash
    if isinstance(step, Wait) and not pod_templates.is_recorded(world) and unwritten:
        return step  # Keep the old template until the first Pod can be recreated.
    return _start_update(world, diagnosis) or step


def report_rollback(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports that an update was rolled back, for as long as the spec still requests the template that failed."""
    rollout = world.cluster.status.rollout
    if rollout is None or not pod_templates.has_failed(world):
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
    unwritten = pod_templates.read_live_hash(world) != desired_hash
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
        rollout = _record_last_good(world, diagnosis)
        if rollout != (world.cluster.status.rollout or RolloutStatus()):
            return WriteRollout(rollout, version, "saving the last good template in case of a rollback")
        operation = OperationStatus(
            type=ROLLING, target=desired_hash, step="writing the Pod template", started_time=format_timestamp(world.now)
        )
        before = world.cluster.status.operation
        return WriteOperation(operation, before, version, f"the new template must be applied to {len(world.pods)} Pods")
    if unwritten:
        return _wait(world, "the new template is being written to the StatefulSet")
    if not pod_templates.read_revision(world):
        return _wait(world, "the StatefulSet controller has not seen the new template yet")
    return None


def _record_last_good(world: ObservedState, diagnosis: Diagnosis) -> RolloutStatus:
    """Returns the new `status.rollout`, which records the last good Pod template in case of a rollback.

    The StatefulSet's current template counts as good if its rolling update has finished, and a participating member
    uses that template. Otherwise the previously recorded template is kept.
    """
    rollout = world.cluster.status.rollout or RolloutStatus()
    live = pod_templates.read_live_hash(world)
    revision = pod_templates.read_revision(world)
    operation = world.cluster.status.operation
    if not pod_templates.has_failed(world):
        rollout = rollout.model_copy(update={"failed_hash": "", "failed_reason": ""})
    unfinished = operation is not None and (operation.type, operation.target) == (ROLLING, live)
    revisions = pod_templates.list_revisions(world.statefulset)
    runs = any(_is_participating(world, diagnosis, pod) for pod in world.pods if pod.revision in revisions)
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
    template as failed.
    """
    rollout, desired_hash = world.cluster.status.rollout, pod_templates.choose_desired(world).hash
    new = [pod for pod in world.pods if pod_templates.is_updated(world, pod)]
    if rollout is None or rollout.good_hash in ("", desired_hash) or not pod_templates.is_recorded(world):
        return None
    if any(_has_stayed_ready(world, pod) or _has_stepped_aside(world, pod) for pod in new):
        return None
    none_participates = not any(_is_participating(world, diagnosis, pod) for pod in new)
    reasons = (
        (_describe_crash(world, pod) if len(new) == 1 else None)
        or (_explain_overdue(world, pod) if none_participates else None)
        or _explain_overdue_sidecar(world, pod)
        for pod in new
    )
    why = next(filter(None, reasons), None)
    if why is None:
        return None
    failed = rollout.model_copy(update={"failed_hash": desired_hash, "failed_reason": why})
    return WriteRollout(failed, world.cluster.resource_version, f"{why}; rolling back to {rollout.good_image}")


def _has_stayed_ready(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the Pod has been Ready for at least `spec.minReadySeconds`."""
    return pod.ready and world.now - pod.ready_since >= world.cluster.spec.min_ready_seconds


def _has_stepped_aside(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the member has run for `spec.minReadySeconds`, and is impaired or drained for its health."""
    member = world.member_at(pod.ordinal)
    if member is None or member.status is None or pod.unready_sidecar:
        return False
    has_kept_running = world.now - pod.running_since >= world.cluster.spec.min_ready_seconds
    return has_kept_running and (_is_impaired(world, pod) or has_health_drain(member.status))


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
        return f"{pod.name} cannot run with the cluster's data ({_describe_state(world, pod)})"
    if age <= (ERROR_DEADLINE_SECONDS if pod.waiting else START_DEADLINE_SECONDS):
        return None
    return f"{pod.name} did not start within {age:.0f} s ({_describe_state(world, pod)})"


def _finish_update(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Waits until the members in all updated Pods are participating. Returns None when the update is complete."""
    why = explain_unsettled(world, diagnosis) or next(_describe_unready_pods(world, diagnosis), None)
    return _wait(world, why) if why else None


def _clear_failed_template(world: ObservedState) -> Decision | None:
    """Clears the record of a failed template once the spec requests a different one.

    If a user later changes the spec back to the failed template, the operator therefore tries that template again.
    """
    rollout = world.cluster.status.rollout
    if rollout is None or not rollout.failed_hash or pod_templates.has_failed(world):
        return None
    cleared = rollout.model_copy(update={"failed_hash": "", "failed_reason": ""})
    return WriteRollout(cleared, world.cluster.resource_version, "the spec no longer requests the failed template")


# ---- choosing the next Pod


def _plan_next_pod(world: ObservedState, diagnosis: Diagnosis, pods: list[Pod]) -> Decision:
    """Returns the action for the next Pod, or the reason why no Pod can be restarted yet."""
    leader, configuration = diagnosis.leader, diagnosis.configuration
    assert leader is not None
    assert leader.status is not None
    assert configuration is not None
    if (why := explain_unsettled(world, diagnosis) or next(_describe_unready_pods(world, diagnosis), None)) is not None:
        return _wait(world, why)
    if is_postponed(world):
        return _wait(world, "the members' certificate must be restored first, because no new Pod could start")
    participating_pods = [pod for pod in pods if _is_participating(world, diagnosis, pod)]
    # A Pod with an impaired member or a broken sidecar goes first, because the disruption budget protects the others.
    impaired = [pod for pod in pods if _is_impaired(world, pod)]
    next_pods = impaired or [pod for pod in participating_pods if pod.unready_sidecar] or participating_pods
    followers = [pod for pod in next_pods if pod.uid != leader.pod.uid]
    if not next_pods:
        silent = ", ".join(f"{pod.name} ({_describe_state(world, pod)})" for pod in pods)
        return _wait(
            world, f"the update is waiting for {silent} to participate again, or for Kubernetes to report an error"
        )
    pod = max(followers, key=lambda pod: pod.ordinal, default=leader.pod)
    voters, left = len(voters_of(configuration)), len(diagnosis.participating) - (pod in participating_pods)
    if voters > 2 and left < quorum(voters):
        why = f"without it, {left} of {voters} voters would participate, but a quorum needs {quorum(voters)}"
        return _wait(world, f"{pod.name} cannot be restarted: {why}")
    if voters == 2 and left < 1:
        return _wait(world, f"{pod.name} cannot be restarted until the other voter participates")
    if stale_names := explain_stale_names(world, pod.ordinal):
        return _wait(world, stale_names)
    if pod.uid != leader.pod.uid or voters == 1:
        return RemovePod(
            pod, f"{pod.name} is being restarted; {_describe_progress(world)}", _describe_outage(voters, pod)
        )
    candidates = diagnosis.participating - {leader.status.node_id}
    target = max(sorted(candidates), key=lambda id_: _read_match_index(leader, id_))
    order = "next" if impaired or pod.unready_sidecar else "last"
    return Transfer(
        leader.pod,
        target,
        f"{pod.name} is the leader and is restarted {order}; {_describe_progress(world)}",
        TransferReason.UPDATE,
    )


def explain_unsettled(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    """Returns why the operator must not remove any Pod at the moment, or None."""
    if claims := list_blocked_claims(world, diagnosis):
        return f"waiting for PVC {', '.join(claims)} to be deleted, because it could block the creation of a Pod"
    return _describe_pod_changes(world, diagnosis)


def _describe_pod_changes(world: ObservedState, diagnosis: Diagnosis, blocked_ordinal: int | None = None) -> str | None:
    """Returns a phrase such as "waiting for demo-1 to terminate" if Pods are terminating or missing, or else None.

    If `blocked_ordinal` is set, it is the lowest ordinal whose Pod Kubernetes currently cannot create. Pods with that
    ordinal or a higher one are ignored.
    """
    if ending := [
        pod.name for pod in world.pods if pod.terminating and (blocked_ordinal is None or pod.ordinal < blocked_ordinal)
    ]:
        return f"waiting for {', '.join(ending)} to terminate"
    if missing := _list_missing_pods(world, diagnosis, blocked_ordinal):
        return f"waiting for {', '.join(missing)} to be created"
    return None


def _find_blocked_ordinal(world: ObservedState, diagnosis: Diagnosis) -> int | None:
    """Returns the lowest ordinal whose Pod cannot be created because its PVC is still terminating, or None.

    Kubernetes creates no Pod with a higher ordinal either.
    """
    pod_ordinals = {pod.ordinal for pod in world.pods if not pod.terminating}
    blocked = [volume.ordinal for volume in world.volumes if volume.name in list_blocked_claims(world, diagnosis)]
    return min((ordinal for ordinal in blocked if ordinal not in pod_ordinals), default=None)


def _list_missing_pods(world: ObservedState, diagnosis: Diagnosis, blocked_ordinal: int | None = None) -> list[str]:
    pod_ordinals = {pod.ordinal for pod in world.pods}
    replicas = diagnosis.replicas if blocked_ordinal is None else blocked_ordinal
    return [f"{world.cluster.name}-{ordinal}" for ordinal in range(replicas) if ordinal not in pod_ordinals]


def _describe_unready_pods(world: ObservedState, diagnosis: Diagnosis) -> Iterator[str]:
    """Yields a clause for each updated Pod that the update must wait for.

    The Pod must be Ready as well as participating, so that clients can reach it before the next Pod is restarted.
    """
    for pod in world.pods:
        if pod_templates.is_updated(world, pod) is not True:
            continue
        if not _is_participating(world, diagnosis, pod):
            yield f"{pod.name} runs the new template and must participate first ({_describe_state(world, pod)})"
        elif not pod.ready:
            yield f"{pod.name} runs the new template and must be Ready first"
        elif not _has_stayed_ready(world, pod):
            seconds = world.cluster.spec.min_ready_seconds
            yield f"{pod.name} runs the new template and must stay Ready for {seconds} s first (spec.minReadySeconds)"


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
    if is_isolated(observation.status, world.timing):
        if diagnosis.leader is not None:
            return _is_left_behind(world, diagnosis, pod)
        return not _awaits_election(world, pod, observation.status.leader_contact_age_seconds)
    return observation.status.state in (State.IDLE, State.OUTDATED)


def _is_left_behind(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    """Returns True if this Pod stays isolated from a quorum, and no participating member has the same template."""
    observation = world.member_at(pod.ordinal)
    if not diagnosis.confirmed or observation is None or not has_stayed_isolated(world, observation):
        return False
    return not any(_is_participating(world, diagnosis, other) for other in world.pods if other.revision == pod.revision)


def _awaits_election(world: ObservedState, pod: Pod, contact_age_seconds: float | None) -> bool:
    """Returns True if members with a longer election timeout than this Pod's may still be waiting for the leader."""
    if contact_age_seconds is None:
        return False
    return pod.timing.election_seconds < contact_age_seconds <= world.timing.election_seconds


# ---- helpers and messages


def _is_participating(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    observation = world.member_at(pod.ordinal)
    return (
        observation is not None
        and observation.status is not None
        and observation.status.node_id in diagnosis.participating
    )


def _is_impaired(world: ObservedState, pod: Pod) -> bool:
    observation = world.member_at(pod.ordinal)
    return observation is not None and observation.status is not None and bool(observation.status.impairment)


def _read_match_index(leader: MemberObservation, node_id: str) -> int:
    peer = leader.status.peers.get(node_id) if leader.status is not None else None
    return peer.match_index if peer is not None else -1


def _describe_state(world: ObservedState, pod: Pod) -> str:
    observation = world.member_at(pod.ordinal)
    if observation is None:
        return pod.why or "its status has not been requested yet"
    if observation.status is None:
        return observation.why
    return (
        f"{observation.status.state}: {observation.status.reason}"
        if observation.status.state is State.OUTDATED
        else observation.status.state
    )


def _describe_outage(voters: int, pod: Pod) -> str:
    if voters == 1:
        return f"{pod.name} is the only member, so the cluster is unavailable until it has restarted."
    return f"{pod.name} is one of two members, so no write is accepted until it has restarted." if voters == 2 else ""


def _describe_progress(world: ObservedState) -> str:
    new = sum(pod_templates.is_updated(world, pod) is True for pod in world.pods)
    return f"{new} of {len(world.pods)} Pods run the current template"


def _wait(world: ObservedState, why: str) -> Wait:
    return Wait(ROLLING, f"{_describe_progress(world)}: {why}.")


def format_timestamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
