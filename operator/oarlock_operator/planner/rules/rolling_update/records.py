"""Plans the writes of `status.rollout` and `status.operation` for a rolling update. This module is pure.

Each write is read back before the next step, so an operator may stop after any of them.
"""

from datetime import UTC, datetime

from ....api.status import OperationStatus, RolloutStatus
from ....diagnosis.diagnose import Diagnosis
from ....diagnosis.outage import hash_request
from ....state.observed import ObservedState
from ... import earlier_faults, last_good, pod_templates
from ...actions import Wait, WriteOperation, WriteRollout
from .messages import ROLLING, wait


def begin(world: ObservedState, diagnosis: Diagnosis, *, is_urgent: bool) -> WriteRollout | WriteOperation | Wait:
    """Records the last good template and the earlier faults, and then the operation."""
    if world.refused:
        return Wait("TemplateRefused", pod_templates.explain_refusal(world), blocked=True)
    if world.rollout_blockers and not is_urgent:
        return Wait(
            "WaitingForOtherClusters",
            "The operator updates only a limited number of clusters at a time. Waiting for the rolling updates of "
            f"{', '.join(world.rollout_blockers)}.",
        )
    if not pod_templates.read_revision(world):
        return wait(world, "the StatefulSet controller has not processed the last change yet")
    rollout = earlier_faults.refresh(world, diagnosis, _without_superseded(world, last_good.choose(world, diagnosis)))
    return _write(world, rollout, "saving the last good template in case of a rollback") or record_operation(
        world, f"the new template must be applied to {len(world.pods)} Pods"
    )


def record_operation(world: ObservedState, why: str) -> WriteOperation:
    """Records an update to the desired template, which permits the write of that template to the StatefulSet."""
    target, started_time = pod_templates.choose_desired(world).hash, format_timestamp(world.now)
    operation = OperationStatus(type=ROLLING, target=target, step="writing the Pod template", started_time=started_time)
    return WriteOperation(operation, world.cluster.status.operation, world.cluster.resource_version, why)


def refresh_faults(world: ObservedState, diagnosis: Diagnosis) -> WriteRollout | None:
    rollout = earlier_faults.refresh(world, diagnosis, _read(world))
    return _write(world, rollout, "recording the faults that the update has not caused")


def correct_last_good(world: ObservedState, diagnosis: Diagnosis) -> WriteRollout | None:
    return _write(world, last_good.choose(world, diagnosis), "updating the record of the last good template")


def fail(world: ObservedState, why: str) -> WriteRollout | None:
    """Marks the spec's template as failed, which makes the last good template the desired one."""
    changes = {"failed_hash": pod_templates.choose_desired(world).hash, "failed_reason": why}
    return _write(world, _read(world).model_copy(update=changes), f"{why}; rolling back to {_read(world).good_image}")


def suspend(world: ObservedState, why: str) -> WriteRollout | None:
    """Makes the last good template the desired one, without marking the spec's template as failed."""
    rollout = _without_superseded(world, _read(world)).model_copy(update={"suspended_hash": hash_request(world)})
    return _write(world, rollout, f"suspending the update, because {why}")


def resume(world: ObservedState) -> WriteRollout | None:
    rollout = _read(world).model_copy(update={"suspended_hash": None})
    return _write(world, rollout, "resuming the update, because the cluster has a leader again")


def finish(world: ObservedState, diagnosis: Diagnosis) -> WriteRollout | WriteOperation | None:
    """Saves the template as the last good one, clears the operation, and then clears the update's other records."""
    rollout, operation = _read(world), world.cluster.status.operation
    is_recorded = operation is not None and operation.type == ROLLING
    has_other_template = rollout.good_hash != pod_templates.read_live_hash(world)
    if has_other_template and (rollout.good_hash or is_recorded) and _works_with_template(world, diagnosis):
        kept = rollout.model_dump(include={"earlier_faults", "scale_out_withdrawn"})
        saved = last_good.describe_live_template(world).model_copy(update=kept)
        return _write(world, saved, "saving the updated template as the last good one")
    if is_recorded:
        return WriteOperation(None, operation, world.cluster.resource_version, f"operation {ROLLING} has finished")
    cleared = rollout.model_copy(update={"earlier_faults": None, "scale_out_withdrawn": None})
    return _write(world, _without_superseded(world, cleared), "clearing the records of the last update")


def _works_with_template(world: ObservedState, diagnosis: Diagnosis) -> bool:
    return any(
        diagnosis.is_working(pod)
        and pod_templates.is_updated(world, pod)
        and earlier_faults.has_stayed_ready(world, pod)
        for pod in world.pods
    )


def _without_superseded(world: ObservedState, rollout: RolloutStatus) -> RolloutStatus:
    """Forgets a failed or suspended template that the spec no longer requests, so that a user can try it again."""
    failed = {} if pod_templates.has_failed(world) else {"failed_hash": "", "failed_reason": ""}
    return rollout.model_copy(update={"suspended_hash": None, **failed})


def _read(world: ObservedState) -> RolloutStatus:
    return world.cluster.status.rollout or RolloutStatus()


def _write(world: ObservedState, rollout: RolloutStatus, why: str) -> WriteRollout | None:
    """Returns None if the status already has this value."""
    return None if rollout == _read(world) else WriteRollout(rollout, world.cluster.resource_version, why)


def format_timestamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
