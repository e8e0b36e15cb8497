"""Expands the PersistentVolumeClaims `data-<name>-N`, and sets their owner and annotations.

The StatefulSet creates the PVCs. This module only changes PVCs that were created for this RaftCluster or adopted by it.

Expansion does not wait for a quorum or any other condition, because it must be able to fix a cluster with full disks.

With `whenDeleted: Delete`, the RaftCluster is an owner (but not the controller) of the PVCs. Garbage collection then
deletes them even if the operator is not running. With `Retain`, the PVCs have no owner. If the spec requires a final
backup, the PVCs also have no owner until that backup has been taken.
"""

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import build_patch
from ..quantities import evaluate_quantity, format_size
from ..state.observed import Cluster, Volume
from . import security_record
from .common import build_merge_patch, deletes_volumes, is_owned

MIN_SIZE = "128Mi"
"""The minimum volume size. A volume of this size holds a new member's log, state file and ballast file (reserved
space), and still has 64 MiB free. A member rejects put requests if less than 64 MiB is free."""


def build_metadata_patch(cluster: Cluster, volume: Volume, member: str = "", *, new: bool = False) -> Manifest | None:
    """Returns a manifest that sets the PVC's owner and annotations.

    Returns None if the owner and annotations are already correct, or if the operator does not manage the PVC.

    `member` is the node ID of the member that has, or is about to have, data on the volume. If it is empty, the
    recorded node ID is kept. `new` means that the volume has never held data.

    The manifest repeats the current size, because server-side apply removes a previously applied field if it is
    omitted. The PVC is expanded in a separate request (`build_expansion_patch`). If the expansion were part of this
    manifest, its rejection would also block the change of the owner reference, which decides whether the data outlives
    the cluster.
    """
    if not is_managed(cluster, volume) or volume.terminating or not volume.manifest:
        return None
    node_id = member or volume.member
    temporary = _is_temporary(cluster, volume, new=new)
    live = is_owned(volume.manifest, cluster), volume.member, volume.temporary
    is_annotated = {*names.UNPRUNED, *_record_class(cluster, volume)} <= _read_annotations(volume).keys()
    has_record = security_record.build_annotation(cluster).items() <= _read_annotations(volume).items()
    if (deletes_volumes(cluster), node_id, temporary) == live and is_annotated and has_record:
        return None
    return _build_claim(cluster, volume, node_id, read_requested_size(volume), temporary=temporary)


def build_common_patch(cluster: Cluster, volume: Volume) -> Manifest | None:
    """Returns a merge patch that updates the PVC's common labels and annotations, or None if none is needed."""
    if not is_managed(cluster, volume) or volume.terminating:
        return None
    changes = build_patch(volume.manifest.get("metadata", {}), cluster.spec.common_metadata)
    return build_merge_patch(volume.manifest, changes) if changes else None


def build_expansion_patch(cluster: Cluster, volume: Volume, member: str = "", *, new: bool = False) -> Manifest | None:
    """Returns a manifest that expands the PVC to `spec.storage.size`, or None if that is impossible or unneeded."""
    if (
        not is_managed(cluster, volume)
        or volume.terminating
        or not volume.manifest
        or not needs_expansion(cluster, volume)
    ):
        return None
    temporary = _is_temporary(cluster, volume, new=new)
    return _build_claim(cluster, volume, member or volume.member, cluster.spec.storage.size, temporary=temporary)


def read_requested_class(volume: Volume) -> str | None:
    """Returns the PVC's storage class if a spec has named it, or None if the PVC got the default class."""
    return _read_annotations(volume).get(names.CLASS_ANNOTATION)


def _record_class(cluster: Cluster, volume: Volume) -> dict[str, str]:
    actual = volume.manifest.get("spec", {}).get("storageClassName")
    requested = cluster.spec.storage.storage_class_name, read_requested_class(volume)
    return {names.CLASS_ANNOTATION: actual} if actual is not None and actual in requested else {}


def _read_annotations(volume: Volume) -> dict[str, str]:
    return dict(volume.manifest.get("metadata", {}).get("annotations", {}))


def _is_temporary(cluster: Cluster, volume: Volume, *, new: bool) -> bool:
    """Returns True if the volume exists only for the extra member during a change of storage class.

    The volume stops being temporary if a user raises `spec.replicas` above the volume's ordinal. A volume that was
    retained after a scale-in never becomes temporary.
    """
    return volume.ordinal >= cluster.spec.replicas and (volume.temporary or new)


def _build_claim(cluster: Cluster, volume: Volume, node_id: str, size: str, *, temporary: bool) -> Manifest:
    # The claim template of an older StatefulSet lacks the annotations for Argo CD. A user's own values are kept.
    annotations = {key: _read_annotations(volume).get(key, value) for key, value in names.UNPRUNED.items()}
    annotations |= {names.MEMBER_ANNOTATION: node_id} if node_id else {}
    annotations |= _record_class(cluster, volume) | security_record.build_annotation(cluster)
    if temporary or volume.temporary:  # "false" is explicit, because another field manager could keep an omitted key
        annotations[names.TEMPORARY_ANNOTATION] = "true" if temporary else "false"
    owners = [names.owner(cluster.name, cluster.uid, controller=False)] if deletes_volumes(cluster) else []
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": volume.name,
            "namespace": cluster.namespace,
            # The UID is a precondition, so that applying this manifest cannot recreate a deleted PVC.
            "uid": volume.uid,
            "annotations": annotations,
            **({"ownerReferences": owners} if owners else {}),
        },
        "spec": {"resources": {"requests": {"storage": size}}},
    }


def is_managed(cluster: Cluster, volume: Volume) -> bool:
    """Returns True if the operator may manage the PVC for this RaftCluster.

    That is the case if the PVC was created for this RaftCluster. If the RaftCluster adopted a cluster from existing
    volumes, the result is True for all of its PVCs.
    """
    bootstrap = cluster.status.bootstrap
    return volume.cluster_uid == cluster.uid or (bootstrap is not None and bootstrap.adopted)


def read_requested_size(volume: Volume) -> str:
    return str(volume.manifest.get("spec", {}).get("resources", {}).get("requests", {}).get("storage", "0"))


def needs_expansion(cluster: Cluster, volume: Volume) -> bool:
    """Returns True if the PVC is bound and its requested size is below the spec. An unbound PVC cannot be expanded."""
    bound = volume.manifest.get("status", {}).get("phase") == "Bound"
    return bound and evaluate_quantity(cluster.spec.storage.size) > evaluate_quantity(read_requested_size(volume))


def explain_too_small(cluster: Cluster) -> str:
    """Returns a condition message if `spec.storage.size` is too small to accept writes, or else an empty string."""
    size = cluster.spec.storage.size
    if evaluate_quantity(size) >= evaluate_quantity(MIN_SIZE):
        return ""
    unit = f'means {size} bytes; did you mean "{size}Gi"?' if size.isdigit() else "is too small."
    return f'storage.size "{size}" {unit} A member needs at least {MIN_SIZE}.'


def is_shrink_requested(cluster: Cluster, volume: Volume) -> bool:
    """Returns True if the spec asks for a smaller size than the PVC has requested.

    A volume cannot shrink, so the operator only reports the difference in a condition.
    """
    return evaluate_quantity(cluster.spec.storage.size) < evaluate_quantity(read_requested_size(volume))


def describe_expansion(volume: Volume) -> str:
    """Returns a condition message if the volume has not reached the PVC's requested size, or else an empty string."""
    status, desired = volume.manifest.get("status", {}), read_requested_size(volume)
    capacity = status.get("capacity", {}).get("storage")
    if capacity is None or evaluate_quantity(capacity) >= evaluate_quantity(desired):
        return ""
    messages = [
        str(condition["message"]).rstrip(". ")
        for condition in status.get("conditions") or []
        if condition.get("message")
    ]
    detail = f": {messages[-1]}" if messages else ""
    return f"PVC {volume.name} is being expanded from {format_size(capacity)} to {format_size(desired)}{detail}."
