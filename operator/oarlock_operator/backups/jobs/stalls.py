"""Explains why a backup, deletion or restore Job is not running. This module is pure."""

from functools import partial

from ...status.conditions import ConditionValue
from ..observed_state import Job, ObservedBackups


def detect_stall(view: ObservedBackups, name: str, job: Job | None) -> ConditionValue | None:
    """Returns the Stalled condition for the Job with this name, or None. `job` is None until the Job exists."""
    make_condition = partial(ConditionValue, "Stalled")
    if job is None:
        why = view.rejections.get(f"Job/{name}")
        return (
            make_condition(True, "JobRefused", f"Kubernetes rejected the Job {name}: {why.rstrip('.')}.")
            if why
            else None
        )
    if job.ended or job.deleting:
        return None
    if job.refused:
        advice = "Change the namespace's quota or admission policy, or change spec.job to satisfy it."
        return make_condition(
            True, "PodRefused", f"Kubernetes rejected the Pod of the Job {name}: {job.refused.rstrip('.')}. {advice}"
        )
    if job.slow:
        return make_condition(
            True, "PodWaiting", f"The Pod of the Job {name} is not running: {job.why_waiting.rstrip('.')}."
        )
    return None
