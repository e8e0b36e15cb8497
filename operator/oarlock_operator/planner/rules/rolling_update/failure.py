"""Decides whether the members that have a new template prove it, or fail with it. This module is pure."""

from oarlock.cluster.releases import PREVIOUS_RELEASE
from oarlock.wire.admin_models import State

from ....diagnosis.diagnose import Diagnosis, iter_statuses
from ....diagnosis.external_failures import count_starting_seconds, is_crash_external
from ....diagnosis.faults import Fault
from ....diagnosis.isolation import has_health_drain
from ....diagnosis.old_release import is_downgraded
from ....state.observed import ObservedState, Pod
from ... import earlier_faults, pod_templates, safety
from ...earlier_faults import ERROR_DEADLINE_SECONDS, has_stayed_ready
from ...safety import describe_state

START_DEADLINE_SECONDS = 600.0
"""A new Pod counts as failed if its member has not responded by the time the Pod reaches this age, even if Kubernetes
reports no error. The value equals the default progress deadline of a Deployment, and allows for a slow image pull or a
Node that is starting. The deadline does not apply once the member responds, even if the member then replays its log for
an hour."""


def explain(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    """Returns why the new template has failed, or None if it has not failed, or if no rollback is possible.

    A template fails if the first updated Pod crashes, or if an updated Pod does not start in time. A proven template
    fails only if it has an old release, whose member becomes Ready even if the others refuse it.
    """
    rollout = world.cluster.status.rollout
    if rollout is None or not rollout.good_hash or pod_templates.is_returning(world):
        return None
    if not safety.is_update_unfinished(world, diagnosis):
        return None
    return _explain_downgrade(world) or (
        None if is_proven(world, diagnosis) else _explain_failed_start(world, diagnosis)
    )


def is_proven(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the desired template is the last good one, or if a member has run it for long enough."""
    if pod_templates.is_returning(world) or has_ready_user(world):
        return True
    record = earlier_faults.collect(world, diagnosis)
    return any(_has_stepped_aside(world, pod) for pod in list_updated(world) if pod.name not in record)


def has_ready_user(world: ObservedState) -> bool:
    """Returns True if a Pod with the StatefulSet's template has been Ready for `spec.minReadySeconds`."""
    revisions = pod_templates.list_revisions(world.statefulset)
    return any(pod.revision in revisions and has_stayed_ready(world, pod) for pod in world.pods)


def list_updated(world: ObservedState) -> list[Pod]:
    return [pod for pod in world.pods if pod_templates.is_updated(world, pod)]


def _explain_downgrade(world: ObservedState) -> str | None:
    for member, status in iter_statuses(world):
        if is_downgraded(world, member) and pod_templates.is_updated(world, member.pod):
            return f"{member.pod.name} runs release {status.version}, which is older than {PREVIOUS_RELEASE}"
    return None


def _explain_failed_start(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    """A slow start is not a failure if a member with the new template participates, unless a sidecar keeps it unready.

    A member's earlier fault is no evidence, but a different fault is.
    """
    record, new = earlier_faults.collect(world, diagnosis), list_updated(world)
    tested = [pod for pod in new if pod.name not in record]
    none_participates = not any(map(diagnosis.is_working, new))
    reasons = (
        (_describe_crash(world, pod) if len(tested) <= 1 else None)
        or (explain_overdue(world, pod) if none_participates else None)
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


def explain_overdue(world: ObservedState, pod: Pod) -> str | None:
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
