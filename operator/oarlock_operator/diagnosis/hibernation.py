"""Determines whether a cluster is hibernated or resuming. A hibernated cluster keeps its volumes but has no Pods.

This module is pure.

    spec.hibernated: true --> no Pods --> spec.hibernated: false --> as many Pods as before --> all voters participate

The operator scales the StatefulSet to zero and records the previous number of replicas in an annotation. Both happen in
one write, so an operator crash cannot lose that number. The annotation stays until every voter participates again. If
`spec.replicas` was lowered in the meantime, all members resume first and the cluster then scales in normally.
"""

from oarlock.wire.admin_models import ConfigurationModel

from .. import names
from ..state.observed import ObservedState

START_SECONDS = 120.0
"""When a cluster resumes, its Pods have this long to start. After that, the operator treats them as broken."""


def is_hibernated(world: ObservedState, configuration: ConfigurationModel | None) -> bool:
    """Returns True if the cluster should have no Pods because it is hibernated."""
    cluster = world.cluster
    if not cluster.spec.hibernated or cluster.deleting:
        return False
    return world.live_replicas == 0 or not (cluster.paused or list_terminating_claims(world, configuration))


def list_terminating_claims(world: ObservedState, configuration: ConfigurationModel | None) -> list[str]:
    """Returns the members' PVCs that are being deleted and still have a Pod.

    Kubernetes delays the deletion of a PVC only while a Pod uses it. If the cluster hibernated now, its Pods would be
    removed, and these PVCs would be deleted immediately.

    `configuration` is the newest configuration that any member reported. If it is None, every PVC that is annotated
    with a node ID counts as a member's PVC.
    """
    running = {pod.ordinal for pod in world.pods}
    members = configuration.member_ids if configuration else None
    return [
        volume.name
        for volume in world.volumes
        if volume.terminating
        and volume.ordinal in running
        and volume.member
        and (members is None or volume.member in members)
    ]


def replicas_before(world: ObservedState) -> int:
    """Returns the StatefulSet's current replica count, or its count before hibernation, or 0 if neither is known."""
    return max(world.live_replicas or 0, _read_recorded_replicas(world))


def list_ordinals(world: ObservedState) -> range:
    """Returns the ordinals of the Pods that exist or should exist, including those that return after hibernation."""
    pod_count = max((pod.ordinal + 1 for pod in world.pods), default=0)
    return range(max(world.cluster.spec.replicas, replicas_before(world), pod_count))


def is_resuming(world: ObservedState) -> bool:
    """Returns True if the cluster is resuming from hibernation and some voters are not participating yet."""
    return _read_recorded_replicas(world) > 0 and not world.cluster.spec.hibernated


def _read_recorded_replicas(world: ObservedState) -> int:
    annotations = (world.statefulset or {}).get("metadata", {}).get("annotations", {})
    text = str(annotations.get(names.HIBERNATED_ANNOTATION, ""))
    return int(text) if text.isdecimal() else 0
