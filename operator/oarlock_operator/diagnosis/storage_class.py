"""Determines which volumes must be replaced when the storage class of a running cluster changes. This module is pure.

1. The StatefulSet is recreated with the new class. No volume is replaced before this step, because the replacement
   would still get the old class.
2. An extra member joins and becomes a voter.
3. Each member in turn is removed, gets a new volume, and rejoins as a new voter. The leader goes last.
4. The extra member is removed.

Progress is derived entirely from the classes of the existing PVCs. A restarted operator therefore continues where the
previous one stopped. For the same reason, a change back to the old class needs no separate rollback procedure.
"""

from .. import names
from ..api.base import Manifest
from ..state.observed import ObservedState, Volume


def has_different_class(world: ObservedState, volume: Volume) -> bool:
    """Returns True if the PVC's storage class differs from the spec. If the spec has no class, every class matches.

    There is one exception. If the StatefulSet requested the right class but the PVC was created with a different class,
    an admission policy must have changed the request. The result is then False, because the policy would change the
    class of a replacement PVC too.
    """
    return _has_unexplained_class(world, volume) and not _was_created_for_class(world, volume)


def has_unrecorded_substitute(world: ObservedState, volume: Volume) -> bool:
    """Returns True if only the age of the StatefulSet shows that an admission policy has chosen the PVC's class."""
    return _has_unexplained_class(world, volume) and _was_created_for_class(world, volume)


def _has_unexplained_class(world: ObservedState, volume: Volume) -> bool:
    desired, spec = world.cluster.spec.storage.storage_class_name, volume.manifest.get("spec")
    substituted = volume.manifest.get("metadata", {}).get("annotations", {}).get(names.SUBSTITUTE_ANNOTATION)
    return spec is not None and desired not in (None, spec.get("storageClassName"), substituted)


def _was_created_for_class(world: ObservedState, volume: Volume) -> bool:
    claim_created, since = (_read_creation_time(manifest) for manifest in (volume.manifest, world.statefulset or {}))
    return bool(_template_has_new_class(world) and since and claim_created >= since)


def _read_creation_time(manifest: Manifest) -> str:
    """Returns the creation timestamp. Kubernetes timestamps can be compared as strings."""
    return str(manifest.get("metadata", {}).get("creationTimestamp") or "")


def _template_has_new_class(world: ObservedState) -> bool:
    """Returns True if the StatefulSet's PVC template has the storage class in the spec."""
    templates = (world.statefulset or {}).get("spec", {}).get("volumeClaimTemplates") or []
    desired = world.cluster.spec.storage.storage_class_name
    return any(template["spec"].get("storageClassName") == desired for template in templates)


def needs_new_class(world: ObservedState, volume: Volume) -> bool:
    """Returns True if the PVC has the wrong storage class, and a replacement PVC would get the requested class.

    The result is False for a bound PVC whose ordinal is `spec.replicas` or higher. Such a PVC may be left from a
    scale-in, and may hold data that a user chose to retain.
    """
    is_retained = volume.ordinal >= world.cluster.spec.replicas and not volume.pending
    return not is_retained and has_different_class(world, volume) and _template_has_new_class(world)


def is_changing_class(world: ObservedState) -> bool:
    """Returns True if a bootstrapped cluster has volumes left to replace. Such a cluster runs one extra member."""
    bootstrap = world.cluster.status.bootstrap
    is_bootstrapped = bootstrap is not None and bool(bootstrap.cluster_id)
    member_volumes = [volume for volume in world.volumes if volume.ordinal < world.cluster.spec.replicas]
    return is_bootstrapped and any(needs_new_class(world, volume) for volume in member_volumes)


def describe_progress(world: ObservedState) -> str:
    replicas = world.cluster.spec.replicas
    old = sum(has_different_class(world, volume) for volume in world.volumes if volume.ordinal < replicas)
    return f"{replicas - old} of {replicas} volumes have class {world.cluster.spec.storage.storage_class_name}"
