"""Builds the conditions Reconciling and Stalled, which Helm, Flux and other users of kstatus read. This module is pure.

* At most one of the two conditions is True. If neither is, the spec is in effect.
* Deployment tools give up as soon as they see Stalled. A problem that may resolve automatically therefore has a grace
  period, during which it is reported as Reconciling.
* A grace period starts again with each generation, so a corrected spec never inherits a failure. Its start is stored as
  the `lastTransitionTime` of Reconciling, and thus survives a restart of the operator.

Details of safety rule 45 (truthful status):

* `observedGeneration` and the conditions are written in one request, by one field manager.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from ..api.status import Condition
from .conditions import ConditionValue

RECONCILING, STALLED = "Reconciling", "Stalled"
DEFAULT_GRACE_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Current:
    """The spec is in effect, or its effect is postponed at a user's request."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class Pending:
    """The spec is not in effect. The object is stalled after `grace_seconds`, or never if that is None."""

    reason: str
    message: str
    grace_seconds: float | None = None


def find_condition(conditions: Iterable[Condition], type_: str) -> Condition | None:
    return next((condition for condition in conditions if condition.type == type_), None)


def build_condition(condition: ConditionValue, before: Condition | None, generation: int, now: datetime) -> Condition:
    """Returns the condition. `lastTransitionTime` changes only when the condition's `status` changes."""
    value = {True: "True", False: "False", None: "Unknown"}[condition.status]
    transition_time = before.last_transition_time if before is not None and before.status == value else None
    return Condition.model_validate(
        {
            "type": condition.type,
            "status": value,
            "reason": condition.reason,
            "message": condition.message[:32768],
            "observed_generation": generation,
            "last_transition_time": transition_time or now.strftime("%Y-%m-%dT%H:%M:%SZ"),
        }
    )


def build_conditions(
    outcome: Current | Pending, before: Sequence[Condition], generation: int, now: datetime
) -> tuple[Condition, Condition]:
    """Returns the conditions Reconciling and Stalled. `before` holds the object's present conditions."""
    reconciling, stalled = find_condition(before, RECONCILING), find_condition(before, STALLED)

    def continues(condition: Condition) -> bool:
        same_cause = (condition.reason, condition.observed_generation) == (outcome.reason, generation)
        return condition.status == "True" and same_cause

    is_stalled = False
    if isinstance(outcome, Pending) and outcome.grace_seconds is not None:
        seconds = 0.0
        if reconciling is not None and continues(reconciling):
            seconds = (now - datetime.fromisoformat(reconciling.last_transition_time)).total_seconds()
        elif reconciling is not None and reconciling.status == "True":
            reconciling = None  # The grace period starts now.
        is_stalled = seconds >= outcome.grace_seconds or (stalled is not None and continues(stalled))
    is_reconciling = isinstance(outcome, Pending) and not is_stalled
    progress = ConditionValue(RECONCILING, is_reconciling, outcome.reason, outcome.message)
    failure = (
        ConditionValue(STALLED, True, outcome.reason, outcome.message)
        if is_stalled
        else ConditionValue(STALLED, False, "NotStalled", "No change has failed.")
    )
    return build_condition(progress, reconciling, generation, now), build_condition(failure, stalled, generation, now)


def build_with_ready(
    ready: ConditionValue,
    grace_seconds: Mapping[str, float],
    before: Sequence[Condition],
    generation: int,
    now: datetime,
) -> list[Condition]:
    """Returns the condition `ready`, followed by either Reconciling or Stalled unless `ready` is True.

    `grace_seconds` holds the grace period of each reason that can stall the object.
    """
    conditions = [build_condition(ready, find_condition(before, ready.type), generation, now)]
    if not ready.status:
        outcome = Pending(ready.reason, ready.message, grace_seconds.get(ready.reason))
        pair = build_conditions(outcome, before, generation, now)
        conditions += [condition for condition in pair if condition.status == "True"]
    return conditions
