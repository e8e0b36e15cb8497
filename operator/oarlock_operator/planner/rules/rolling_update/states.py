"""Derives the state of a cluster's rolling update. This module is pure.

The state is never stored. It follows from the status, the StatefulSet and the Pods, so any operator can take over an
update at any step. A wait is a result within a state. If another operation takes `status.operation`, the update keeps
its state, and records itself again before its next step.
"""

from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property

from ....api.status import RolloutStatus
from ....diagnosis.diagnose import Diagnosis
from ....state.observed import ObservedState, Pod
from ... import pod_templates
from ...actions import RemovePod, Transfer, Wait
from . import failure, next_pod, records, repair


class UpdateState(StrEnum):
    SETTLED = "Settled"  # The working members run the spec's template.
    PENDING = "Pending"  # The desired template is neither recorded as an operation nor in the StatefulSet.
    WRITING = "Writing"  # The operation is recorded, but the StatefulSet has no revision for the template yet.
    CANARY = "Canary"  # No member has proven the new template yet, so it can still fail.
    ROLLING = "Rolling"  # A member has proven the new template, and the others follow.
    FINISHING = "Finishing"  # No Pod is left to restart, but the status still has the update's records.
    ROLLING_BACK = "RollingBack"  # The spec's template has failed, and the Pods return to the last good template.
    ROLLED_BACK = "RolledBack"  # The working members run the last good template instead of the spec's.
    HELD = "Held"  # The cluster has no leader, and the spec's template is older than the outage.
    SUSPENDED = "Suspended"  # The last good template replaces the spec's until the cluster has a leader.


@dataclass(frozen=True)
class Update:
    """One reconcile's view of the update. Each part is computed only if the state or its handler needs it."""

    world: ObservedState
    diagnosis: Diagnosis

    @property
    def rollout(self) -> RolloutStatus:
        return self.world.cluster.status.rollout or RolloutStatus()

    @property
    def has_leader(self) -> bool:
        return self.diagnosis.leader is not None and self.diagnosis.configuration is not None

    @cached_property
    def broken_pods(self) -> list[Pod]:
        """The outdated Pods that can be recreated without a quorum."""
        return repair.list_broken(self.world, self.diagnosis)

    @cached_property
    def next_restart(self) -> RemovePod | Transfer | Wait | None:
        """The step for the next running member. It is None if no member is left, or if the cluster has no leader."""
        return next_pod.plan_next_pod(self.world, self.diagnosis) if self.has_leader else None

    @cached_property
    def failure(self) -> str | None:
        """Why the new template has failed, if it has."""
        return failure.explain(self.world, self.diagnosis)


def derive_state(update: Update) -> UpdateState:
    """Returns the state of the update. The cluster must have a StatefulSet."""
    world = update.world
    if pod_templates.is_suspended(world):
        return UpdateState.SUSPENDED
    if pod_templates.is_held(world) and _is_incomplete(update):
        return UpdateState.HELD
    if not pod_templates.is_written(world):
        return UpdateState.WRITING if pod_templates.is_recorded(world) else UpdateState.PENDING
    if not pod_templates.read_revision(world):
        return UpdateState.WRITING if pod_templates.is_recorded(world) else _choose_resting_state(world)
    if update.failure is not None:
        return UpdateState.CANARY
    if _has_pods_left(update):
        if pod_templates.has_failed(world):
            return UpdateState.ROLLING_BACK
        return UpdateState.ROLLING if failure.is_proven(world, update.diagnosis) else UpdateState.CANARY
    if update.has_leader and records.finish(world, update.diagnosis) is not None:
        return UpdateState.FINISHING
    return _choose_resting_state(world)


def _is_incomplete(update: Update) -> bool:
    """Returns True unless the spec's template is on every Pod, and its update has finished."""
    world = update.world
    if not pod_templates.is_written(world) or pod_templates.is_recorded(world):
        return True
    return bool(update.rollout.good_hash or pod_templates.list_outdated(world))


def _has_pods_left(update: Update) -> bool:
    """Without a leader, the operator cannot tell whether a recorded update may finish."""
    if update.has_leader:
        return bool(update.broken_pods) or update.next_restart is not None
    return bool(update.broken_pods) or pod_templates.is_recorded(update.world)


def _choose_resting_state(world: ObservedState) -> UpdateState:
    return UpdateState.ROLLED_BACK if pod_templates.has_failed(world) else UpdateState.SETTLED
