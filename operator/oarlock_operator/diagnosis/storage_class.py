"""Another storage class on a running cluster: which volumes are to be replaced for it. Pure.

    the StatefulSet is made anew with the class --> a further member becomes a voter --> one by one, the leader last:
    a member leaves, its place gets a new volume, and it comes back as a new voter --> the further member leaves

Everything follows from the classes that the volumes have. So an operator that comes anew goes on from there, and the
old class, asked for again, needs no way back of its own. Nothing begins before the StatefulSet makes volumes of the new
class: else a new volume would be like the old one.
"""

from __future__ import annotations

from ..state.observed import Manifest, ObservedState, Volume


def differs(world: ObservedState, volume: Volume) -> bool:
    """Has it another class than is asked for? A class that is absent means whatever the volumes got.

    Not where that class was asked for when it was made: an admission policy chose another, and would do so again.
    """
    wanted, spec = world.cluster.spec.storage.storage_class_name, volume.manifest.get("spec")
    if wanted is None or spec is None or spec.get("storageClassName") == wanted:
        return False
    made, since = (_created(one) for one in (volume.manifest, world.statefulset or {}))
    return not (_makes_new_ones(world) and since and made >= since)


def _created(manifest: Manifest) -> str:
    """Times of Kubernetes sort as text."""
    return str(manifest.get("metadata", {}).get("creationTimestamp") or "")


def _makes_new_ones(world: ObservedState) -> bool:
    """Does the StatefulSet ask for the class that is asked for?"""
    templates = (world.statefulset or {}).get("spec", {}).get("volumeClaimTemplates") or []
    wanted = world.cluster.spec.storage.storage_class_name
    return any(one["spec"].get("storageClassName") == wanted for one in templates)


def outlived(world: ObservedState, volume: Volume) -> bool:
    """Is it to be replaced by one of another class, and would a new one be of that?

    Beyond the members that shall stay, only one that never got a disk: others may hold what a person has kept.
    """
    kept = volume.ordinal >= world.cluster.spec.replicas and not volume.pending
    return not kept and differs(world, volume) and _makes_new_ones(world)


def changing(world: ObservedState) -> bool:
    """Are volumes replaced one by one? Only those of a cluster that exists: it has one member more meanwhile."""
    latch = world.cluster.status.bootstrap
    founded = latch is not None and bool(latch.cluster_id)
    places = [volume for volume in world.volumes if volume.ordinal < world.cluster.spec.replicas]
    return founded and any(outlived(world, volume) for volume in places)


def progress(world: ObservedState) -> str:
    replicas = world.cluster.spec.replicas
    old = sum(differs(world, volume) for volume in world.volumes if volume.ordinal < replicas)
    return f"{replicas - old} of {replicas} volumes have class {world.cluster.spec.storage.storage_class_name}"
