"""Performs the steps for a cluster's child objects, so that an object that cannot be written delays nothing else.

* Each failed step has its own backoff, so the members are still polled at the usual interval.
* A watch event ends the backoff, unless the step failed slowly, as it does while an admission webhook is unreachable.
  A reconcile retries only one such step, which leaves time for the action.
* A failure is reported for as long as the step is planned and has not succeeded.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import structlog

from ..backoff import LONGEST_SECONDS
from ..diagnosis.diagnose import Diagnosis
from ..k8s.client import KubeError
from ..planner import prerequisites
from ..planner.children import ChildStep, describe_step, is_optional
from ..state.observed import ObservedState
from . import act, reconcile_errors
from .context import OperatorContext
from .deadline import Deadline

log = structlog.get_logger(__name__)

SLOW_SECONDS = 3.0
MAX_REPORTED = 3


class WritesStopped(Exception):
    """A step has failed, and the reconcile can write nothing else. `ChildWriter.error` has the cause."""


@dataclass(frozen=True, slots=True)
class _Failure:
    step: ChildStep
    message: str
    delay_seconds: float
    retry_at: float  # monotonic seconds
    was_slow: bool
    is_conflict: bool


class ChildWriter:
    """Writes the children of one cluster. Its in-memory state is safe to lose."""

    def __init__(self, context: OperatorContext, check_lease: Callable[[], None]):
        self._context, self._check_lease = context, check_lease
        self._failures: list[_Failure] = []
        self._written: list[ChildStep] = []  # the steps that succeeded in this reconcile, unless they are optional
        self._written_before: list[ChildStep] = []
        self.completed: list[str] = []  # the descriptions of all steps that succeeded in this reconcile

    @property
    def error(self) -> str:
        """The sentences that explain the failed steps, or an empty string."""
        return " ".join(sorted({failure.message for failure in self._failures})[:MAX_REPORTED])

    @property
    def has_only_conflicts(self) -> bool:
        return all(failure.is_conflict for failure in self._failures)

    @property
    def has_written(self) -> bool:
        return bool(self._written)

    @property
    def has_outdated_plan(self) -> bool:
        """Whether the action must be planned again. A write that something keeps undoing counts only once."""
        return any(step not in self._written_before for step in self._written)

    def choose_due(self, steps: Sequence[ChildStep], *, woken: bool) -> list[ChildStep]:
        """Returns the planned steps to attempt now, and forgets the failures of steps that are no longer planned."""
        self._failures = [failure for failure in self._failures if failure.step in steps]
        now = self._context.monotonic()
        slow = sorted((failure for failure in self._failures if failure.was_slow), key=lambda failure: failure.retry_at)
        waiting = [failure for failure in self._failures if now < failure.retry_at and (failure.was_slow or not woken)]
        postponed = [failure.step for failure in (*waiting, *slow[1:])]
        return [step for step in steps if step not in postponed]

    async def write(
        self,
        world: ObservedState,
        diagnosis: Diagnosis,
        steps: Sequence[ChildStep],
        due: Sequence[ChildStep],
        deadline: Deadline,
    ) -> None:
        """Attempts the due steps. Raises WritesStopped, or KubeError if the Lease is lost."""
        self._written_before, self._written, self.completed = self._written, [], []
        failed: list[ChildStep] = []
        for step in steps:
            may_run = step in due and not any(prerequisites.blocks_step(world, earlier, step) for earlier in failed)
            if may_run and (description := await self._attempt(world, step, deadline)):
                self.completed.append(description)
            elif prerequisites.blocks_everything(world, diagnosis, step):
                raise WritesStopped
            else:
                failed.append(step)

    async def _attempt(self, world: ObservedState, step: ChildStep, deadline: Deadline) -> str:
        """Returns a description of the write, or an empty string if it has failed."""
        self._check_lease()
        began = self._context.monotonic()
        last_delay = next((failure.delay_seconds for failure in self._failures if failure.step == step), 0.5)
        self._failures = [failure for failure in self._failures if failure.step != step]
        try:
            async with deadline.enforce():
                description = await act.perform_child_step(step, world, self._context.kube)
        except (KubeError, TimeoutError, reconcile_errors.FieldsOverridden) as error:
            message = reconcile_errors.explain(describe_step(world, step), error)
            log.warning("reconcile_failed", cluster=world.cluster.name, why=message)
            now, delay = self._context.monotonic(), min(2 * last_delay, LONGEST_SECONDS)
            was_slow, is_conflict = now - began >= SLOW_SECONDS, reconcile_errors.is_conflict(error)
            self._failures.append(_Failure(step, message, delay, now + delay, was_slow, is_conflict))
            if isinstance(error, TimeoutError):
                raise WritesStopped from error
            return ""
        log.info("object_applied", cluster=world.cluster.name, what=description)
        if not is_optional(step):
            self._written.append(step)
        return description
