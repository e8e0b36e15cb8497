"""Decides whether a RaftCluster's spec is in effect, is being applied, or has failed. This module is pure.

* An idle planner does not prove that the spec is in effect. The planner is also idle while child objects are being
  written, while the StatefulSet controller lags, and while authentication is being enabled.
* A difference that no rollback could undo, such as volumes that are larger than requested, is not a failure. It appears
  only in the condition Degraded.
* So does a member with a lasting fault, while a majority serves clients. That member gets the spec when it returns. If
  it were awaited, Helm would roll back every change during an incident, including the removal of a user.
"""

from collections.abc import Iterator, Sequence

from oarlock.cluster import problems
from oarlock.cluster.quorum_size import quorum

from ..diagnosis import client_ca
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..diagnosis.faults import Fault
from ..diagnosis.tls_migration import find_target_stage
from ..planner import certificates, pod_templates
from ..planner.actions import Decision, ReconcileAuth
from ..resources.pvc import describe_expansion, explain_too_small
from ..state.observed import ObservedState, Pod
from .conditions import MIGRATION_FAILED, ConditionValue, report_progressing
from .kstatus import DEFAULT_GRACE_SECONDS, Current, Pending
from .stall_detection import STUCK, STUCK_SECONDS
from .verdicts import join

GRACE_SECONDS = {
    "RolledBack": 0.0,
    MIGRATION_FAILED: 0.0,
    STUCK: 0.0,
    "TemplateRefused": 30.0,  # The same release may be about to create the missing object.
    "RestoreFailed": DEFAULT_GRACE_SECONDS,
    certificates.MISSING: STUCK_SECONDS,  # An issuer can take minutes.
}
"""The grace periods by reason of Progressing. Any other reason has the default period if Progressing is False."""
SETTLING_SECONDS = 600.0  # the grace period for work that Kubernetes or the members do without the operator


def assess(
    world: ObservedState,
    diagnosis: Diagnosis,
    decision: Decision,
    available: ConditionValue,
    progressing: ConditionValue,
) -> Current | Pending:
    """Returns the outcome of the present spec, given the conditions Available and Progressing of this reconcile."""
    reason, message = progressing.reason, progressing.message
    activity = report_progressing(world, diagnosis, decision, "")
    if activity.reason == "Paused":
        return Current(activity.reason, activity.message)
    if reason == "Hibernated":
        return Current(reason, message)
    if not world.cluster.spec.hibernated and (why := explain_too_small(world.cluster)):
        return Pending("InvalidSpec", why, 0.0)
    if available.reason == "NameTaken":
        return Pending(available.reason, available.message, DEFAULT_GRACE_SECONDS)
    if reason == STUCK and activity.reason == "WaitingForOtherClusters":  # A long queue is not a failure.
        return Pending(activity.reason, activity.message)
    if reason != "Idle":
        return Pending(
            reason, message, GRACE_SECONDS.get(reason, None if progressing.status else DEFAULT_GRACE_SECONDS)
        )
    if available.reason in problems.COMMIT_STALLED.reasons:
        return Pending(available.reason, available.message)
    return next(_list_remaining_work(world, diagnosis, decision), Current("UpToDate", "The spec is in effect."))


def _list_remaining_work(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Iterator[Pending]:
    """Yields the parts of the spec that are not in effect although the planner is idle."""
    if world.children_differ:
        yield Pending("UpdatingObjects", "The cluster's Kubernetes objects are being updated.")
    if not pod_templates.read_revision(world):
        why = "The StatefulSet controller has not processed the last change yet."
        yield Pending("WaitingForStatefulSet", why, SETTLING_SECONDS)
    pods = _list_awaited_pods(world, diagnosis)
    if unready := [pod.name for pod in pods if pod.terminating or not pod.ready]:
        yield Pending("PodsNotReady", f"These Pods are not Ready: {', '.join(unready)}.")
    if _is_tls_pending(world, pods):
        why = "Not every member uses the requested TLS mode and the current certificate yet."
        yield Pending("UpdatingTLS", why, SETTLING_SECONDS)
    if problem := client_ca.find_problem(world):
        yield Pending(*problem, DEFAULT_GRACE_SECONDS)
    if _is_auth_pending(world, decision):
        why = "The members have not confirmed the authentication settings yet."
        yield Pending("UpdatingAuth", why, SETTLING_SECONDS)
    ordinals = {pod.ordinal for pod in pods} | {n for n, fault in diagnosis.faults.items() if fault is Fault.STORAGE}
    if why := join(*(describe_expansion(volume) for volume in world.volumes if volume.ordinal in ordinals)):
        yield Pending("VolumesGrowing", why, SETTLING_SECONDS)
    if outdated := ", ".join(pod.name for pod in pod_templates.list_outdated(world) if pod in pods):
        yield Pending("PodsNotReady", f"These Pods are updated when their members work again: {outdated}.")


def _list_awaited_pods(world: ObservedState, diagnosis: Diagnosis) -> Sequence[Pod]:
    """Returns the Pods without a lasting fault, or all Pods unless a majority of them is Ready."""
    if sum(pod.ready and not pod.terminating for pod in world.pods) < quorum(len(world.pods)):
        return world.pods
    broken = {pod.ordinal for pod in world.pods if pod.unready_sidecar and pod.is_overdue(world.now)}
    return [pod for pod in world.pods if pod.ordinal not in broken | diagnosis.faults.keys()]


def _is_tls_pending(world: ObservedState, pods: Sequence[Pod]) -> bool:
    if any(pod.tls_stage is not find_target_stage(world) for pod in pods):
        return True
    statuses = (status for seen, status in iter_statuses(world) if seen.pod in pods)
    loaded = {status.certificate.id for status in statuses if status.certificate is not None}
    current = certificates.read_current(world) if loaded else None
    return current is not None and loaded != {current.id}


def _is_auth_pending(world: ObservedState, decision: Decision) -> bool:
    """Returns True until `spec.auth` is in effect. A step for a RaftUser appears only in that RaftUser's status."""
    if isinstance(decision, ReconcileAuth) and getattr(decision.step, "user", None) is None:
        return True
    auth = world.cluster.spec.auth
    if auth is None:
        return False
    return world.access is None or any(status.access_rights != auth.enabled for _, status in iter_statuses(world))
