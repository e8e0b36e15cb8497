"""Chooses the next step of a rolling update, with one handler for each state. This module is pure.

A step is either urgent or regular. The planner takes an urgent step before its other operations, and even without a
leader (`repair_pods`). It takes a regular step after them (`roll_pods`). An urgent step is never a `Wait`, because it
must not block the repairs of later rules.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from oarlock.wire.admin_models import State

from ....diagnosis.diagnose import Diagnosis, iter_statuses
from ....diagnosis.isolation import cannot_elect
from ....state.observed import ObservedState
from ... import last_good, pod_templates
from ...actions import Decision, RemovePod, Wait
from . import failure, records, repair
from .messages import wait
from .states import Update, UpdateState, derive_state


class Step(NamedTuple):
    decision: Decision
    is_urgent: bool


def repair_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the update's next step if that step is urgent."""
    step = _choose_step(Update(world, diagnosis))
    return step.decision if step is not None and step.is_urgent else None


def roll_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the update's next step if that step is regular."""
    update = Update(world, diagnosis)
    step = _choose_step(update) if update.has_leader else None
    return step.decision if step is not None and not step.is_urgent else None


def find_exempt_pod(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns the name of the Ready Pod that the budget must release to repair a cluster without a leader, if any."""
    if diagnosis.leader is not None or not cannot_elect(world, diagnosis.voters.ids, diagnosis.lost):
        return ""
    decision = repair_pods(world, diagnosis)
    return decision.pod.name if isinstance(decision, RemovePod) and decision.pod.ready else ""


def _choose_step(update: Update) -> Step | None:
    return None if update.world.statefulset is None else HANDLERS[derive_state(update)](update)


# ---- the handlers


def _handle_settled(update: Update) -> Step | None:
    return None


def _handle_pending(update: Update) -> Step | None:
    """Records the last good template and the operation. Broken Pods need no rollout slot for that."""
    world, diagnosis = update.world, update.diagnosis
    if repair.needs_new_template(world, diagnosis, update.broken_pods) and (
        step := _urgent(records.begin(world, diagnosis, is_urgent=True))
    ):
        return step
    # An update that must wait writes its template only if that is the last good one.
    return _begin_unless_waiting(update, may_wait=pod_templates.is_returning(world))


def _handle_writing(update: Update) -> Step | None:
    """Waits for `planner/children.py`, which writes the template, and then for the StatefulSet controller."""
    if not pod_templates.is_written(update.world):
        return _regular(wait(update.world, "the new template is being written to the StatefulSet"))
    return _regular(wait(update.world, "the StatefulSet controller has not seen the new template yet"))


def _handle_canary(update: Update) -> Step | None:
    """Restarts members until one of them proves the template, or fails with it."""
    world = update.world
    if step := _correct_last_good(update) or _fail_template(update):
        return step
    if update.rollout.good_hash and (why := repair.explain_futility(world, update.diagnosis, update.broken_pods)):
        return _urgent(records.suspend(world, why))
    return _restart_next(update)


def _handle_rolling(update: Update) -> Step | None:
    """Restarts the remaining members. A failure pauses the update, but does not roll it back."""
    return _restart_next(update)


def _handle_finishing(update: Update) -> Step | None:
    return _regular(records.finish(update.world, update.diagnosis))


def _handle_rolling_back(update: Update) -> Step | None:
    return _correct_last_good(update) or _restart_next(update)


def _handle_rolled_back(update: Update) -> Step | None:
    """Keeps the record's cluster version current. `report_rollback` reports the state."""
    return _correct_last_good(update)


def _handle_held(update: Update) -> Step | None:
    """Restarts no member, and suspends the update if Kubernetes could give an unproven template to a further Pod."""
    world, diagnosis = update.world, update.diagnosis
    has_good_template = last_good.choose(world, diagnosis).good_hash == pod_templates.read_live_hash(world)
    if has_good_template or not pod_templates.read_revision(world):
        return None
    if step := _correct_last_good(update) or _fail_template(update):
        return step
    # While a member participates, the operator may merely have missed the leader.
    is_outage_certain = all(status.state is not State.PARTICIPATING for _, status in iter_statuses(world))
    if is_outage_certain and update.rollout.good_hash and not failure.has_ready_user(world):
        return _urgent(records.suspend(world, "the cluster has lost its leader before a member proved the template"))
    return None


def _handle_suspended(update: Update) -> Step | None:
    """Returns the StatefulSet and the stopped members to the last good template, until the cluster has a leader."""
    world, diagnosis = update.world, update.diagnosis
    if update.has_leader:
        return _urgent(records.resume(world))
    if step := _correct_last_good(update):
        return step
    if not pod_templates.is_recorded(world):
        return _urgent(records.record_operation(world, "the last good template applies until a leader is elected"))
    return _urgent(repair.restore_stopped_pod(world, diagnosis))


HANDLERS: Mapping[UpdateState, Callable[[Update], Step | None]] = {
    UpdateState.SETTLED: _handle_settled,
    UpdateState.PENDING: _handle_pending,
    UpdateState.WRITING: _handle_writing,
    UpdateState.CANARY: _handle_canary,
    UpdateState.ROLLING: _handle_rolling,
    UpdateState.FINISHING: _handle_finishing,
    UpdateState.ROLLING_BACK: _handle_rolling_back,
    UpdateState.ROLLED_BACK: _handle_rolled_back,
    UpdateState.HELD: _handle_held,
    UpdateState.SUSPENDED: _handle_suspended,
}


# ---- steps that several states share


def _restart_next(update: Update) -> Step | None:
    """Recreates a broken Pod, or else restarts the next running member. The status must be up to date first."""
    world, diagnosis = update.world, update.diagnosis
    removal = repair.plan_removal(world, diagnosis, update.broken_pods)
    if pod_templates.is_recorded(world):
        refresh = records.refresh_faults(world, diagnosis)
        return _urgent(refresh or removal) if removal else _regular(refresh or update.next_restart)
    if removal and (step := _urgent(records.begin(world, diagnosis, is_urgent=True))):
        return step
    # An update that must wait displaces no other operation.
    return _begin_unless_waiting(update, may_wait=world.cluster.status.operation is None)


def _begin_unless_waiting(update: Update, *, may_wait: bool) -> Step | None:
    """Records the update if its next restart is possible, or if `may_wait` is set. Otherwise reports the obstacle."""
    world, diagnosis, restart = update.world, update.diagnosis, update.next_restart
    if not update.has_leader:
        return None
    if restart is None and pod_templates.is_written(world):
        return _regular(records.finish(world, diagnosis))
    if not world.refused and (may_wait or not isinstance(restart, Wait)):
        return _regular(records.begin(world, diagnosis, is_urgent=False))
    has_records = update.rollout.earlier_faults or update.rollout.scale_out_withdrawn
    refresh = records.refresh_faults(world, diagnosis) if has_records else None
    return _regular(refresh or (None if world.refused else restart))  # `report_refusal` reports a rejected template.


def _correct_last_good(update: Update) -> Step | None:
    return _urgent(records.correct_last_good(update.world, update.diagnosis))


def _fail_template(update: Update) -> Step | None:
    return None if update.failure is None else _urgent(records.fail(update.world, update.failure))


def _urgent(decision: Decision | None) -> Step | None:
    return None if decision is None or isinstance(decision, Wait) else Step(decision, is_urgent=True)


def _regular(decision: Decision | None) -> Step | None:
    return None if decision is None else Step(decision, is_urgent=False)
