"""Computes the conditions Available, Progressing and Degraded of a RaftCluster. This module is pure.

The rules of Available and Degraded are in available.py and degraded.py. Progressing follows the planner's decision.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from .. import names
from ..diagnosis.diagnose import Diagnosis
from ..diagnosis.faults import describe_endings, list_lasting_waits
from ..diagnosis.pod_diagnostics import explain_unreachable
from ..planner import action_descriptions, pod_templates
from ..planner.actions import IDLE, Decision, ReconcileAuth, TakeSnapshot, Wait
from ..planner.children import list_live_children
from ..planner.earlier_faults import CAUSED_BY_TEMPLATES
from ..resources.mutations import describe_accepted
from ..state.observed import ObservedState
from . import available, degraded
from .verdicts import describe_expansions, join

MIGRATION_FAILED = "MigrationFailed"


@dataclass(frozen=True, slots=True)
class Awaited:
    """The Pods that the condition Progressing waits for. `ProgressStatus` describes the two flags."""

    ordinals: frozenset[int] = frozenset()
    has_fault: bool = False
    suspects_template: bool = False


@dataclass(frozen=True, slots=True)
class ConditionValue:
    """A condition without its timestamp. A `status` of None means Unknown."""

    type: str
    status: bool | None
    reason: str
    message: str
    awaited: Awaited = Awaited()


def report_available(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> ConditionValue:
    verdicts = (rule(world, diagnosis, decision) for rule in available.RULES)
    return ConditionValue("Available", *next(verdict for verdict in verdicts if verdict is not None))


def report_progressing(world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> ConditionValue:
    """Returns the condition Progressing, which is True while the operator makes a change or waits for its effect."""
    make_condition = partial(ConditionValue, "Progressing")
    if error:
        return make_condition(False, "ReconcileError", error)
    if world.cluster.awaits_final_backup:
        last = world.cluster.status.final_backup
        if last is None:
            return make_condition(True, "FinalBackup", "The final backup is about to start.")
        if last.reason == "JobStalled":
            return make_condition(False, "JobStalled", last.message)
        return make_condition(last.reason not in ("Failed", "Hibernated"), "FinalBackup", last.message)
    if isinstance(decision, TakeSnapshot | ReconcileAuth):
        decision = decision.wait  # These are background actions, and must not make the condition flap.
    if not isinstance(decision, Wait):
        operation = world.cluster.status.operation
        return make_condition(
            True,
            operation.type if operation is not None else action_descriptions.choose_reason(decision),
            action_descriptions.describe_action(decision),
        )
    if decision.reason != "Idle":
        refused = pod_templates.explain_refusal(world)
        message = join(decision.message, "" if refused in decision.message else refused)
        return make_condition(not decision.blocked, decision.reason, message, _find_awaited(world, diagnosis, decision))
    live, waits = (
        world.live_replicas,
        join(
            decision.message * (decision != IDLE),
            describe_expansions(world, diagnosis),
            names.explain_invalid_replacement(world.cluster.name, world.cluster.annotations),
        ),
    )
    if live != diagnosis.replicas or len(world.pods) != diagnosis.replicas:
        ordinals = sorted({pod.ordinal for pod in world.pods} ^ set(range(diagnosis.replicas)))
        why = f"The cluster has {len(world.pods)} Pods and needs {diagnosis.replicas}."
        if ordinals and ordinals[0] < diagnosis.replicas:
            why += f" {names.pod(world.cluster.name, ordinals[0])}: {explain_unreachable(world, ordinals[0])}."
        elif ordinals:
            why += " The scale-in finishes when the surplus Pods have terminated."
        endings = describe_endings(world, diagnosis.voters, diagnosis.faults, ordinals, why + decision.message)
        return make_condition(
            True, "ScalingPods", join(why, waits, *endings), _find_awaited(world, diagnosis, decision, ordinals)
        )
    # A member that is about to be replaced must not report the failure of an earlier spec.
    if (failure := degraded.migration_failed(world, diagnosis)) and pod_templates.read_revision(world):
        return make_condition(False, MIGRATION_FAILED, failure.message)
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    if leading is not None and (version := leading.pending_class_version):
        return make_condition(True, "Migrating", f"The leader is activating version {version} of the state machine.")
    awaited = _find_awaited(world, diagnosis, decision)
    if leading is not None and (version := leading.held_class_version):
        held = f"Version {version} of the state machine is held. To activate it, remove spec.holdClassVersion."
        return make_condition(False, "Idle", join(waits, held), awaited)
    return make_condition(False, "Idle", (waits or IDLE.message) + _describe_mutations(world), awaited)


def _find_awaited(world: ObservedState, diagnosis: Diagnosis, wait: Wait, further: Iterable[int] = ()) -> Awaited:
    ordinals = wait.ordinals.union(further)
    has_fault = bool(list_lasting_waits(world, diagnosis.voters, diagnosis.faults, ordinals))
    outdated = pod_templates.list_outdated(world)
    is_updating = bool(outdated) and not pod_templates.has_failed(world)
    updated = (pod.ordinal for pod in world.pods if pod.ordinal in ordinals and pod not in outdated)
    is_suspect = is_updating and any(diagnosis.faults.get(ordinal) in CAUSED_BY_TEMPLATES for ordinal in updated)
    return Awaited(ordinals, has_fault, is_suspect)


def _describe_mutations(world: ObservedState) -> str:
    children = sorted(list_live_children(world).items())
    changed = "; ".join(f"{key} ({fields})" for key, live in children if (fields := describe_accepted(live)))
    return f" The operator keeps these changes of admission policies or other clients: {changed}." if changed else ""


def report_degraded(world: ObservedState, diagnosis: Diagnosis) -> ConditionValue:
    verdicts = (rule(world, diagnosis) for rule in degraded.RULES)
    return ConditionValue("Degraded", *next(verdict for verdict in verdicts if verdict is not None))
