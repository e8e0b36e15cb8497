"""Reports why the Pods do not have the spec's template although no update is running. This module is pure."""

from ....diagnosis.diagnose import Diagnosis
from ....state.observed import ObservedState
from ... import pod_templates, safety
from ...actions import Decision, Wait
from ...safety import Obstacle
from .states import Update, UpdateState, derive_state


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


def explain_hold(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns sentences that explain why an update waits for a leader, or an empty string."""
    state = derive_state(Update(world, diagnosis)) if world.statefulset is not None else None
    if state is UpdateState.HELD:
        cause = "The spec's Pod template is older than this outage, so no member is restarted for it."
    elif state is UpdateState.SUSPENDED:
        cause = "No member has proven the spec's Pod template, so stopped members get the last good template."
    else:
        return ""
    return (
        f"{cause} The update continues when a leader is elected. To apply a template without a leader, change "
        "spec.image, spec.resources or spec.pod now. A new Pod annotation is enough."
    )
