"""Detects that a cluster is making no progress, and reports it in the condition Progressing. It performs no I/O.

A cluster makes progress when it reaches a new state, or when the operator makes a new write. A state or write is new if
it has not occurred since the cluster was last idle. A crash loop therefore does not count as progress, and neither do
two steps that undo each other. The operator keeps trying when a cluster is stuck. Being stuck affects only the status
and the delay before the next reconcile.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace

from oarlock.wire.admin_models import State

from .. import names
from ..api.status import NO_LASTING_EFFECT
from ..backoff import LONGEST_SECONDS
from ..diagnosis.diagnose import Diagnosis, answers
from ..planner import action_descriptions
from ..planner.actions import Decision, Wait
from ..state.observed import ObservedState
from .conditions import ConditionValue, progressing

STUCK, PODS_REFUSED = "Stuck", "PodsRefused"
PATIENCE_SECONDS = 300.0
COPYING_SECONDS = 3600.0  # the limit while a member copies or replays data; the operator cannot see that progress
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
        found = progressing(world, diagnosis, decision, "")
        if world.cluster.generation != self._generation:
            self._generation, self._known, self._repeats = world.cluster.generation, {}, 0
        restarted = self._since is None
        if self._is_new(_state(world, diagnosis, found.reason)):
            self._since, self._repeats = now, 0
        elif not _busy(world, found):
            self._since = now
        if restarted:
            self._since = now - _inherited_seconds(world, diagnosis, found)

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


def judged(found: ConditionValue, world: ObservedState, diagnosis: Diagnosis, stall: Stall) -> ConditionValue:
    """Returns the Progressing condition `found`.

    If the cluster is stuck, the result has the status False, and a reason and message that describe the stall.
    """
    if found.reason == "ReconcileError":
        return found
    if stall.repeated:
        message = (
            f"The operator keeps repeating a step that has {NO_LASTING_EFFECT}: {stall.repeated}. Check whether an "
            "admission webhook or another controller undoes it, and check the members' logs."
        )
        return replace(found, status=False, reason=STUCK, message=message)
    if not _busy(world, found):
        return found
    if stall.seconds >= REFUSED_SECONDS and (refused := _refused(world)):
        return replace(found, status=False, reason=PODS_REFUSED, message=refused)
    patience = _patience_seconds(world, diagnosis, found)
    if stall.seconds < patience:
        return found
    ending = [f"Pod {pod.name} is still terminating." for pod in world.pods if pod.terminating]
    cause = [f"{found.reason}: {found.message}"] if found.status else []
    since = f"{_subject(world)} has made no progress for more than {patience // 60:.0f} minutes."
    return replace(found, status=False, reason=STUCK, message=" ".join((since, *cause, *ending)))


def is_idle(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> bool:
    """Returns True if the operator has nothing to do for the cluster and is not waiting for anything."""
    return isinstance(decision, Wait) and not _busy(world, progressing(world, diagnosis, decision, ""))


def _busy(world: ObservedState, found: ConditionValue) -> bool:
    unfinished = found.reason == "Idle" and world.cluster.status.operation is not None
    return (bool(found.status) or unfinished) and found.reason not in SELF_EXPLANATORY


def _state(world: ObservedState, diagnosis: Diagnosis, reason: str) -> Hashable:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    peers = leader.status.peers if leader is not None and leader.status is not None else {}
    learners = [one.id for one in configuration.learners] if configuration is not None else []
    copied = tuple(peers[one].match_index for one in learners if one in peers and reason == "CatchingUp")
    answering = frozenset(status.node_id for _, status in answers(world))
    return reason, configuration.id if configuration else "", diagnosis.participating, answering, copied


def _patience_seconds(world: ObservedState, diagnosis: Diagnosis, found: ConditionValue) -> float:
    leader = diagnosis.leader
    peers = leader.status.peers if leader is not None and leader.status is not None else {}
    copying = any(
        status.state is State.REPLAYING or (status.node_id in peers and peers[status.node_id].progress == "snapshot")
        for _, status in answers(world)
    )
    if copying or found.reason == "Restoring":
        return COPYING_SECONDS
    return PATIENCE_SECONDS + (world.cluster.spec.min_ready_seconds if found.reason == "RollingUpdate" else 0)


def _inherited_seconds(world: ObservedState, diagnosis: Diagnosis, found: ConditionValue) -> float:
    """Returns the initial value of the no-progress timer after an operator restart, based on the cluster's status.

    If the timer started at zero, every operator restart would clear the reason `Stuck` although its cause remains.
    """
    for told in world.cluster.status.conditions:
        if told.type != "Progressing" or told.observed_generation != world.cluster.generation:
            continue
        if told.reason == PODS_REFUSED:
            return REFUSED_SECONDS
        if told.reason == STUCK and (not found.status or f" {found.reason}: " in told.message):
            return _patience_seconds(world, diagnosis, found)
    return 0.0


def _subject(world: ObservedState) -> str:
    status = world.cluster.status
    if status.recovery is not None and not status.recovery.outcome:
        return "Recovering the quorum"
    return action_descriptions.operation(status.operation) if status.operation is not None else "The cluster"


def _refused(world: ObservedState) -> str:
    """Returns why Kubernetes does not create a missing Pod, according to the StatefulSet's last warning."""
    name, there = world.cluster.name, {pod.ordinal for pod in world.pods}
    warning = world.around.warnings.get(name, "") if world.around is not None else ""
    missing = [names.pod(name, one) for one in range(world.live_replicas or 0) if one not in there]
    if not rejects(warning, missing):
        return ""
    return (
        f"Kubernetes rejects the creation of {', '.join(missing)}: {warning.rstrip('.')}. Change the quota, LimitRange "
        "or admission policy, or change spec.resources, spec.pod or spec.storage to satisfy it."
    )


def rejects(warning: str, pods: Sequence[str]) -> bool:
    """Returns True if this StatefulSet warning reports the rejection of one of these Pods or of its PVC."""
    return _REJECTION.search(warning) is not None and any(f"Pod {pod} " in warning for pod in pods)
