"""Detects that a cluster is making no progress, and reports it in the condition Progressing. It performs no I/O.

A cluster makes progress when it reaches a new state, or when the operator makes a new write. A state or write is new if
it has not occurred since the cluster was last idle. A crash loop therefore does not count as progress, and neither do
two steps that undo each other. The operator keeps trying when a cluster is stuck. Being stuck affects only the status
and the delay before the next reconcile.
"""

import math
import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace

from oarlock.cluster.copy_time import copy_seconds
from oarlock.wire.admin_models import State

from .. import names
from ..backoff import LONGEST_SECONDS
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..diagnosis.rotation import PATIENCE_SECONDS
from ..planner import action_descriptions
from ..planner.actions import Decision, Wait
from ..state.observed import ObservedState
from .conditions import ConditionValue, report_progressing

STUCK, PODS_REFUSED = "Stuck", "PodsRefused"
STUCK_SECONDS = 300.0
COPYING_SECONDS = 3600.0  # the lowest limit while a member copies or replays data, whose progress is not visible
# How long to wait before reporting that a Pod was rejected. A Pod is briefly missing during every restart, and the
# StatefulSet's warning event may be old.
REFUSED_SECONDS = 10.0
REPEATS = 6  # the number of consecutive repeated writes that counts as stuck
REMEMBERED = 1000  # the maximum number of states and writes that are remembered
SELF_EXPLANATORY = ("RestoreFailed", "FinalBackup", "Deleting")
_REJECTION = re.compile(r"is forbidden|denied|is invalid|failed calling webhook")


@dataclass(frozen=True, slots=True)
class Stall:
    """How long a cluster has made no progress. If the operator keeps repeating a write, `repeated` describes it."""

    seconds: float = 0.0
    repeated: str = ""


class ProgressTracker:
    """Tracks one cluster. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._known: dict[Hashable, None] = {}  # ordered by age
        self._since: float | None = None
        self._generation = 0
        self._repeats = 0
        self._last_write, self._written_at = "", 0.0

    def observe(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision, now: float) -> None:
        """Records the cluster's state in this reconcile. A state that has not been seen before counts as progress."""
        condition = report_progressing(world, diagnosis, decision, "")
        if world.cluster.generation != self._generation:
            self._generation, self._known, self._repeats = world.cluster.generation, {}, 0
        restarted = self._since is None
        if self._is_new(_fingerprint_state(world, diagnosis, condition.reason)):
            self._since, self._repeats = now, 0
        elif not _is_busy(world, condition):
            self._since = now
        if restarted:
            self._since = now - _inherited_seconds(world, diagnosis, condition)

    def wrote(self, what: str, identity: Hashable, now: float) -> None:
        """Records what one reconcile wrote. The writes count as progress unless they repeat earlier writes.

        `what` describes the writes for the status message. The writes count as a repetition if an earlier call had the
        same `identity`.
        """
        if self._is_new(identity):
            self._since, self._repeats = now, 0
        else:
            self._repeats, self._last_write, self._written_at = self._repeats + 1, what, now

    def forget(self) -> None:
        """Forgets the states and writes seen so far. Call it when a reconcile had nothing to write or wait for."""
        self._known, self._repeats = {}, 0

    def stall(self, now: float) -> Stall:
        seconds = 0.0 if self._since is None else now - self._since
        repeating = self._repeats >= REPEATS and now - self._written_at < 2 * LONGEST_SECONDS
        return Stall(seconds, self._last_write if repeating else "")

    def delay_seconds(self) -> float:
        """Returns the minimum delay between a write and the next reconcile.

        The delay doubles whenever the operator repeats an earlier write.
        """
        return min(LONGEST_SECONDS, 2.0 ** min(self._repeats - 2, 10)) if self._repeats >= 2 else 0.0

    def _is_new(self, what: Hashable) -> bool:
        new = what not in self._known
        self._known[what] = None
        if len(self._known) > REMEMBERED:
            del self._known[next(iter(self._known))]
        return new


def mark_if_stalled(
    condition: ConditionValue, world: ObservedState, diagnosis: Diagnosis, stall: Stall
) -> ConditionValue:
    """Returns the Progressing condition `condition`.

    If the cluster is stuck, the result has the status False, and a reason and message that describe the stall.
    """
    if condition.reason == "ReconcileError":
        return condition
    if stall.repeated:
        message = (
            f"The operator keeps repeating a step that has no lasting effect: {stall.repeated}. Check whether an "
            "admission webhook or another controller undoes it, and check the members' logs."
        )
        return ConditionValue(condition.type, False, STUCK, message)
    if not _is_busy(world, condition):
        return condition
    if stall.seconds >= REFUSED_SECONDS and (refused := _explain_pod_rejection(world)):
        waits = f" {condition.message}" if condition.awaited.has_fault else ""
        return replace(condition, status=False, reason=PODS_REFUSED, message=refused + waits)
    patience = _choose_deadline_seconds(world, diagnosis, condition)
    if stall.seconds < patience:
        return condition
    cause = [f"{condition.reason}: {condition.message}"] if condition.status else []
    since = f"{_describe_subject(world)} has made no progress for more than {patience // 60:.0f} minutes."
    return replace(condition, status=False, reason=STUCK, message=" ".join((since, *cause)))


def is_idle(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> bool:
    """Returns True if the operator has nothing to do for the cluster and is not waiting for anything."""
    return isinstance(decision, Wait) and not _is_busy(world, report_progressing(world, diagnosis, decision, ""))


def _is_busy(world: ObservedState, condition: ConditionValue) -> bool:
    unfinished = condition.reason == "Idle" and world.cluster.status.operation is not None
    return (bool(condition.status) or unfinished) and condition.reason not in SELF_EXPLANATORY


def _fingerprint_state(world: ObservedState, diagnosis: Diagnosis, reason: str) -> Hashable:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    peers = leader.status.peers if leader is not None and leader.status is not None else {}
    learners = [member.id for member in configuration.learners] if configuration is not None else []
    copied = tuple(peers[learner].match_index for learner in learners if learner in peers and reason == "CatchingUp")
    if reason == "CatchingUp":
        copied += tuple(status.applied_index for _, status in iter_statuses(world) if status.node_id in learners)
    # An updated member must not resemble its predecessor, or the end of its long start would not count as progress.
    answering = frozenset(
        (status.node_id, member.pod.revision, status.state is State.REPLAYING)
        for member, status in iter_statuses(world)
    )
    return reason, configuration.id if configuration else "", diagnosis.participating, answering, copied


def _choose_deadline_seconds(world: ObservedState, diagnosis: Diagnosis, condition: ConditionValue) -> float:
    leader = diagnosis.leader
    peers = leader.status.peers if leader is not None and leader.status is not None else {}
    copying = any(
        status.state is State.REPLAYING
        or status.storage.integrity == "repairing"
        or (status.node_id in peers and peers[status.node_id].progress == "snapshot")
        for _, status in iter_statuses(world)
    )
    # A leader that retains no snapshots must take one before a new member can start its download.
    preparing = leader is not None and leader.status is not None and leader.status.taking_snapshot
    if copying or (preparing and condition.reason == "CatchingUp") or condition.reason in ("Restoring", "Migrating"):
        return max(
            [
                COPYING_SECONDS,
                *(_round_to_hours(copy_seconds(status.state_bytes)) for _, status in iter_statuses(world)),
            ]
        )
    spec = world.cluster.spec
    # STUCK_SECONDS already allows for the default DNS cache.
    pause_seconds = max(
        spec.min_ready_seconds if condition.reason == "RollingUpdate" else 0, spec.dns_cache_seconds or 0
    )
    return STUCK_SECONDS + (PATIENCE_SECONDS if condition.reason == "RotatingToken" else pause_seconds)


def _round_to_hours(seconds: float) -> float:
    """Rounds a limit up, so that the message that names it does not change with every write."""
    return math.ceil(seconds / 3600) * 3600.0


def _inherited_seconds(world: ObservedState, diagnosis: Diagnosis, condition: ConditionValue) -> float:
    """Returns the initial value of the no-progress timer after an operator restart, based on the cluster's status.

    If the timer started at zero, every operator restart would clear the reason `Stuck` although its cause remains.
    """
    progress = world.cluster.status.progress  # An operator of release 0.7.0 stores none.
    has_same_cause = not condition.status or progress is None or progress.stuck_reason == condition.reason
    for previous in world.cluster.status.conditions:
        if previous.type != "Progressing" or previous.observed_generation != world.cluster.generation:
            continue
        if previous.reason == PODS_REFUSED:
            return REFUSED_SECONDS
        if previous.reason == STUCK and has_same_cause:
            return _choose_deadline_seconds(world, diagnosis, condition)
    return 0.0


def _describe_subject(world: ObservedState) -> str:
    status = world.cluster.status
    if status.recovery is not None and not status.recovery.outcome:
        return "Recovering the quorum"
    return action_descriptions.describe_operation(status.operation) if status.operation is not None else "The cluster"


def _explain_pod_rejection(world: ObservedState) -> str:
    """Returns why Kubernetes does not create a missing Pod, according to the StatefulSet's last warning."""
    name, pod_ordinals = world.cluster.name, {pod.ordinal for pod in world.pods}
    warning = world.surroundings.warnings.get(name, "") if world.surroundings is not None else ""
    missing = [names.pod(name, ordinal) for ordinal in range(world.live_replicas or 0) if ordinal not in pod_ordinals]
    if not reports_pod_rejection(warning, missing):
        return ""
    return (
        f"Kubernetes rejects the creation of {', '.join(missing)}: {warning.rstrip('.')}. Change the quota, LimitRange "
        "or admission policy, or change spec.resources, spec.pod or spec.storage to satisfy it."
    )


def reports_pod_rejection(warning: str, pods: Sequence[str]) -> bool:
    """Returns True if this StatefulSet warning reports the rejection of one of these Pods or of its PVC."""
    return _REJECTION.search(warning) is not None and any(f"Pod {pod} " in warning for pod in pods)
