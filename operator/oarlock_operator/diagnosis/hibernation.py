"""Hibernation: a cluster without pods, whose volumes and Secrets stay. Pure.

    spec.hibernated: true --> no pods --> false --> as many pods as before --> every voter participates

How many pods there were is noted on the StatefulSet in the same write that takes them away, and stays there until every
voter participates again: so no crash comes between the two, and a smaller `spec.replicas` is carried out by the members
that are awake, never by leaving some asleep.
"""

from __future__ import annotations

from oarlock.wire.admin_models import ConfigurationModel

from .. import names
from ..state.observed import ObservedState

START_SECONDS = 120.0
"""So long the pods of a cluster that resumes may take to start before their absence means anything."""


def hibernates(world: ObservedState, configuration: ConfigurationModel | None) -> bool:
    """Shall there be no pods now?"""
    cluster = world.cluster
    if not cluster.spec.hibernated or cluster.deleting:
        return False
    return world.live_replicas == 0 or not (cluster.paused or ending(world, configuration))


def ending(world: ObservedState, configuration: ConfigurationModel | None) -> list[str]:
    """Claims of members that are being deleted, and are there only for as long as their pods run.

    `configuration` is the newest that anybody told; without one, each claim with a member on it counts.
    """
    running = {pod.ordinal for pod in world.pods}
    members = {member.id for member in (*configuration.voters, *configuration.learners)} if configuration else None
    return [
        volume.name
        for volume in world.volumes
        if volume.terminating
        and volume.ordinal in running
        and volume.member
        and (members is None or volume.member in members)
    ]


def replicas_before(world: ObservedState) -> int:
    """Replicas of the StatefulSet, or those that it had before it hibernated; 0 where nobody knows."""
    return max(world.live_replicas or 0, _noted(world))


def places(world: ObservedState) -> range:
    """Ordinals of the pods that are there or shall be, also after a hibernation."""
    there = max((pod.ordinal + 1 for pod in world.pods), default=0)
    return range(max(world.cluster.spec.replicas, replicas_before(world), there))


def resumes(world: ObservedState) -> bool:
    """Was it woken, and is not yet as it was before?"""
    return _noted(world) > 0 and not world.cluster.spec.hibernated


def _noted(world: ObservedState) -> int:
    annotations = (world.statefulset or {}).get("metadata", {}).get("annotations", {})
    text = str(annotations.get(names.HIBERNATED_ANNOTATION, ""))
    return int(text) if text.isdecimal() else 0
