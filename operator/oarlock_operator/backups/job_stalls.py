"""Explains why a Job does not run, for backups, deletions and restores alike. Pure."""

from __future__ import annotations

from functools import partial

from ..status.conditions import ConditionValue
from .observed_state import Job, ObservedBackups


def stall(view: ObservedBackups, name: str, job: Job | None) -> ConditionValue | None:
    """Returns the condition Stalled for the Job of this name, or None. `job` is None if it does not exist yet."""
    say = partial(ConditionValue, "Stalled")
    if job is None:
        why = view.rejections.get(f"Job/{name}")
        return say(True, "JobRefused", f"Kubernetes refuses the Job {name}: {why.rstrip('.')}.") if why else None
    if job.ended or job.deleting:
        return None
    if job.refused:
        advice = "Fix that in the namespace, or change spec.job."
        return say(
            True, "PodRefused", f"Kubernetes refuses the pod of the Job {name}: {job.refused.rstrip('.')}. {advice}"
        )
    if job.slow:
        return say(True, "PodWaiting", f"The pod of the Job {name} does not run: {job.waits.rstrip('.')}.")
    return None
