"""Moves a member's clients to other members before any planner rule removes that member. This module is pure.

A drained member fails its readiness probe and has no clients, but it still participates in Raft.

* A drain delays a removal for a limited time only. The member is then removed whether or not it has drained.
* The last Ready Pods of the client Service are neither drained nor removed until a Pod that stays is Ready.
* If a removal is abandoned or has to wait, the operator ends the drain. Without an operator, the drain expires.
"""

from dataclasses import dataclass, replace

from oarlock.wire.admin_models import Drain, State

from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..state.observed import ObservedState, Pod, voters_of
from .actions import Configure, Decision, EndDrain, ReconcileAuth, StartDrain, Transfer, Wait

DELAY_SECONDS = 8.0  # Two readiness probes must fail, which takes 4 s. The rest is for kube-proxy to remove the Pod.
# A raised request timeout extends the next two limits by `Timing.extra_drain_seconds`.
MAX_WAIT_SECONDS = 45.0  # A healthy member needs at most 10 s after the delay.
TTL_SECONDS = 60.0  # This exceeds the patience, so the operator does not need to renew a drain.
MAX_STEP_SECONDS = 10.0

_SERVING = (State.PARTICIPATING, State.LAGGING, State.ISOLATED)
_REMOVALS = ("ScaleIn", "Replace", "ChangeStorageClass")


@dataclass(frozen=True, slots=True)
class DrainTimer:
    """Measures for how long consecutive reconciles have been draining members. Times are monotonic seconds.

    The interval between two reconciles counts as at most MAX_STEP_SECONDS. An outage of the API server therefore does
    not use up the patience.
    """

    seconds: float = 0.0
    updated_at: float | None = None

    def after(self, decision: Decision, now: float) -> DrainTimer:
        if isinstance(decision, ReconcileAuth):
            decision = decision.wait
        match decision:
            case StartDrain() | Wait(reason="DrainingMembers"):
                step = 0.0 if self.updated_at is None else min(now - self.updated_at, MAX_STEP_SECONDS)
                return DrainTimer(self.seconds + step, now)
            case _:
                return DrainTimer()


def with_drain(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Decision:
    """Returns `decision`, or the step of a drain that must come first."""
    if not diagnosis.confirmed or world.cluster.paused or world.cluster.deleting or isinstance(decision, Transfer):
        return decision
    pods, drains = _find_serving_voters(world, diagnosis)
    leaving: dict[str, Pod] = {}
    if isinstance(decision, Configure):
        staying = {member.id for member in decision.voters}
        leaving = {id_: pod for id_, pod in pods.items() if id_ not in staying}
        ready = {id_ for id_, pod in pods.items() if pod.ready and not pod.terminating}
        if ready and not ready & staying:
            waiting = f"A Pod that stays in the cluster must be Ready before {', '.join(leaving)} can be removed."
            decision, leaving = Wait("WaitingForMembers", waiting), {}
    operation = world.cluster.status.operation
    if operation is not None and operation.type in _REMOVALS:  # At other times, a drain is not the operator's.
        drained = {id_: pod for id_, pod in pods.items() if drains[id_] not in (None, Drain.NONE)}
        if needlessly_drained := {
            id_: pod for id_, pod in drained.items() if id_ not in leaving and not pod.terminating
        }:
            return EndDrain(
                needlessly_drained, f"the removal of {', '.join(needlessly_drained)} is no longer the next step"
            )
    pending = {id_: pod for id_, pod in leaving.items() if drains[id_] not in (None, Drain.DRAINED)}
    if not pending or not isinstance(decision, Configure):
        return decision
    if world.draining_seconds >= MAX_WAIT_SECONDS + world.timing.extra_drain_seconds:
        return replace(decision, why=f"{decision.why}; {', '.join(pending)} did not drain in time")
    if unasked := {id_: pod for id_, pod in pending.items() if drains[id_] is Drain.NONE}:
        return StartDrain(unasked, decision, decision.why)
    return Wait("DrainingMembers", f"Waiting for the clients of {', '.join(pending)} to move to other members.")


def _find_serving_voters(world: ObservedState, diagnosis: Diagnosis) -> tuple[dict[str, Pod], dict[str, Drain | None]]:
    """Returns the Pods and the drain states of the voters that may have clients, by node ID.

    The drain state is None while the member's event loop is blocked. A member whose disk is proven lost is omitted,
    because its removal is urgent.
    """
    assert diagnosis.configuration is not None
    voters = voters_of(diagnosis.configuration) - {id_ for id_, loss in diagnosis.losses.items() if not loss.given_up}
    serving = [
        (observation.pod, status)
        for observation, status in iter_statuses(world)
        if status.node_id in voters and status.state in _SERVING
    ]
    return {status.node_id: pod for pod, status in serving}, {status.node_id: status.drain for _, status in serving}
