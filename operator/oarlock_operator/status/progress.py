"""Builds `status.progress`, which has the details of the condition Progressing for programs. This module is pure.

A condition's message is only for people, so no program may search it.
"""

from .. import names
from ..api.status import ProgressStatus
from ..state.observed import ObservedState
from .conditions import ConditionValue
from .stall_detection import STUCK, Stall


def build_progress(
    world: ObservedState, activity: ConditionValue, progressing: ConditionValue, stall: Stall
) -> ProgressStatus | None:
    """`activity` is the condition before the stall detection, and `progressing` is the condition that is reported."""
    is_stuck = progressing.reason == STUCK
    repeats_step = is_stuck and bool(stall.repeated)
    progress = ProgressStatus(
        stuck_reason=activity.reason if is_stuck and not repeats_step else None,
        repeats_step=repeats_step or None,
        waiting_for=tuple(names.pod(world.cluster.name, n) for n in sorted(progressing.awaited.ordinals)) or None,
        waits_for_fault=progressing.awaited.has_fault or None,
        suspects_template=progressing.awaited.suspects_template or None,
    )
    return progress if progress != ProgressStatus() else None
