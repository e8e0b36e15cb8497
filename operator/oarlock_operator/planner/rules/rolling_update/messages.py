"""Builds the messages with which a rolling update waits. This module is pure."""

from collections.abc import Collection
from typing import Literal

from ....state.observed import ObservedState
from ... import pod_templates
from ...actions import Wait
from ...safety import Obstacle

ROLLING: Literal["RollingUpdate"] = "RollingUpdate"


def wait(world: ObservedState, why: str, ordinals: Collection[int] = ()) -> Wait:
    rollout = world.cluster.status.rollout
    is_failed = rollout is not None and pod_templates.has_failed(world)
    subject = (
        f"The update has failed ({rollout.failed_reason}). Its rollback"
        if rollout and is_failed
        else "The rolling update"
    )
    return Obstacle(why, ordinals).as_wait(ROLLING, f"{subject} is waiting ({describe_progress(world)})")


def describe_progress(world: ObservedState) -> str:
    new = sum(pod_templates.is_updated(world, pod) is True for pod in world.pods)
    return f"{new} of {len(world.pods)} Pods run the current template"
