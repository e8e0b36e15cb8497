"""PersistentVolumeClaims `data-<name>-N`: made by the StatefulSet; here they grow, and are owned or not.

Growing needs no quorum and no gate: a full disk must be curable. With `whenDeleted: Delete` the claims get the
RaftCluster as an owner (not its controller), so that garbage collection takes them with it even if the operator is
dead; with Retain they have none, nor before a last backup that is asked for. Only claims that were made for this very
object, or that it took over, are touched.
"""

from __future__ import annotations

from .. import names
from ..quantities import quantity, readable
from ..state.observed import Cluster, Manifest, Volume
from .common import deletes_volumes, owned

LEAST = "128Mi"
"""Log, state and reserve of a new member, and the 64 MiB below which it refuses puts."""


def marked(cluster: Cluster, volume: Volume, member: str = "", *, new: bool = False) -> Manifest | None:
    """What to apply to an existing claim, so that it has its owner and its member; None when it has, or is not ours.

    `member` is the node id of whoever holds data on it, or is about to; empty when nobody does, and what was noted
    stays. `new`: nothing was ever on it. The size is sent as it is: a field that we once applied and then omit would be
    removed. To grow is a request of its own, since Kubernetes refuses one as a whole, and the owner says whether the
    data outlives the cluster.
    """
    if not ours(cluster, volume) or volume.terminating or not volume.manifest:
        return None
    noted = member or volume.member
    temporary = _temporary(cluster, volume, new=new)
    live = owned(volume.manifest, cluster), volume.member, volume.temporary
    if (deletes_volumes(cluster), noted, temporary) == live and names.UNPRUNED.keys() <= _annotations(volume).keys():
        return None
    return _claim(cluster, volume, noted, requested(volume), temporary=temporary)


def grown(cluster: Cluster, volume: Volume, member: str = "", *, new: bool = False) -> Manifest | None:
    """What to apply so that it has the size that is asked for; None when it has, or is not ours."""
    if not ours(cluster, volume) or volume.terminating or not volume.manifest or not grows(cluster, volume):
        return None
    temporary = _temporary(cluster, volume, new=new)
    return _claim(cluster, volume, member or volume.member, cluster.spec.storage.size, temporary=temporary)


def _annotations(volume: Volume) -> dict[str, str]:
    return dict(volume.manifest.get("metadata", {}).get("annotations", {}))


def _temporary(cluster: Cluster, volume: Volume, *, new: bool) -> bool:
    """Is it there for a further member only? Not once the spec asks for as many. A volume that was kept stays kept."""
    return volume.ordinal >= cluster.spec.replicas and (volume.temporary or new)


def _claim(cluster: Cluster, volume: Volume, noted: str, size: str, *, temporary: bool) -> Manifest:
    # The claim template of an older StatefulSet lacks the annotations for Argo CD. A user's own values stay.
    annotations = {key: _annotations(volume).get(key, value) for key, value in names.UNPRUNED.items()}
    annotations |= {names.MEMBER_ANNOTATION: noted} if noted else {}
    if temporary or volume.temporary:  # said, not left out: who else has applied it would keep it
        annotations[names.TEMPORARY_ANNOTATION] = "true" if temporary else "false"
    owners = [names.owner(cluster.name, cluster.uid, controller=False)] if deletes_volumes(cluster) else []
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": volume.name,
            "namespace": cluster.namespace,
            # A precondition: applied to a claim that is gone, this must not make a new one.
            "uid": volume.uid,
            "annotations": annotations,
            **({"ownerReferences": owners} if owners else {}),
        },
        "spec": {"resources": {"requests": {"storage": size}}},
    }


def ours(cluster: Cluster, volume: Volume) -> bool:
    """Made for this very object, or taken over with the cluster that is on it."""
    latch = cluster.status.bootstrap
    return volume.cluster_uid == cluster.uid or (latch is not None and latch.adopted)


def requested(volume: Volume) -> str:
    return str(volume.manifest.get("spec", {}).get("resources", {}).get("requests", {}).get("storage", "0"))


def grows(cluster: Cluster, volume: Volume) -> bool:
    """A claim that is not bound yet cannot grow; it is asked again once it is."""
    bound = volume.manifest.get("status", {}).get("phase") == "Bound"
    return bound and quantity(cluster.spec.storage.size) > quantity(requested(volume))


def too_small(cluster: Cluster) -> str:
    """A sentence where no member could take a write on a volume of the size that is asked for; else empty."""
    size = cluster.spec.storage.size
    if quantity(size) >= quantity(LEAST):
        return ""
    unit = f'means {size} bytes; did you mean "{size}Gi"?' if size.isdigit() else "is too small."
    return f'storage.size "{size}" {unit} A member needs at least {LEAST}.'


def shrinks(cluster: Cluster, volume: Volume) -> bool:
    """Is less asked for than this volume has? Reported, never done."""
    return quantity(cluster.spec.storage.size) < quantity(requested(volume))


def growing(volume: Volume) -> str:
    """What a volume waits for that is smaller than its claim, as a sentence; empty when it is not."""
    status, wanted = volume.manifest.get("status", {}), requested(volume)
    capacity = status.get("capacity", {}).get("storage")
    if capacity is None or quantity(capacity) >= quantity(wanted):
        return ""
    said = [str(one["message"]).rstrip(". ") for one in status.get("conditions") or [] if one.get("message")]
    return f"{volume.name} has {readable(capacity)}, and grows to {readable(wanted)}{f': {said[-1]}' if said else ''}."
