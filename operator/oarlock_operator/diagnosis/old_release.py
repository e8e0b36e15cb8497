"""Detects members that run an old release, from which no rolling upgrade leads to this one. This module is pure.

Such a cluster keeps its Pod template until it is upgraded with a stop (`planner/rules/upgrade_with_stop.py`). The
release is the one that a member reports or that `status.version` records, because an image's tag proves nothing. See
safety rule 34 (mixed versions).
"""

from functools import lru_cache

from oarlock.cluster.releases import is_before_previous_release, parse_release

from ..state.observed import MemberObservation, ObservedState
from .hibernation import is_resuming
from .kept_image import find_current_image, find_kept_image

_is_old = lru_cache(maxsize=256)(is_before_previous_release)  # A reconcile checks the same few versions many times.


def find_old_release(world: ObservedState) -> str:
    """Returns the lowest old release that a member runs or last ran, or an empty string if there is none."""
    reported = (seen.status.version for seen in world.observations if seen.status and not is_downgraded(world, seen))
    return min(filter(_is_old, (world.cluster.status.version, *reported)), key=parse_release, default="")


def is_downgraded(world: ObservedState, member: MemberObservation) -> bool:
    """Returns True if a rolling update has given an old release to this member of a newer cluster.

    That update has failed. The member does not make the cluster count as old, or the update could not be rolled back.
    """
    recorded, rollout = world.cluster.status.version, world.cluster.status.rollout
    if member.status is None or not _is_old(member.status.version) or not recorded or _is_old(recorded):
        return False
    return rollout is not None and bool(rollout.good_hash) and member.pod.revision != rollout.revision


def find_upgrade_image(world: ObservedState) -> str:
    """Returns the image that `spec.image` names if the cluster does not have it yet, or an empty string."""
    image = world.cluster.spec.image and (find_kept_image(world) or world.cluster.spec.image)
    return image if image and image != find_current_image(world) else ""


def is_stopped_for_upgrade(world: ObservedState) -> bool:
    """Returns True if an old cluster should resume with a new image, and must not start any Pod before that.

    A cluster that has lost both its StatefulSet and its Pods is stopped too.
    """
    if world.cluster.spec.hibernated or world.cluster.deleting or not find_old_release(world):
        return False
    is_stopped = (is_resuming(world) and world.live_replicas == 0) or not find_current_image(world)
    return is_stopped and bool(find_upgrade_image(world))
