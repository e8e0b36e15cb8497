"""Replaces the PVC of a member's Pod, and deletes PVCs that are not needed.

    the member leaves the configuration --> delete the PVC --> remove the Pod --> the StatefulSet recreates both

The PVC is deleted before the Pod. If the Pod were removed first, its replacement would mount the old PVC, which would
then stay Terminating forever. If the member still responds and has a healthy disk, the operator keeps the PVC and
resets the member, which moves its data to quarantine. A PVC is replaced only while the working voters are a quorum.
Once a member has been removed on request, a proven leader is enough, because a sick voter needs that successor.

No PVC is deleted while it holds a quarantine that is not expendable (see `diagnosis/quarantines.py`).

A Pod cannot terminate while its disk hangs or its Node is off. The operator force-deletes it only if a user has
requested the replacement. See safety rule 61 (requested replacements).

Details of safety rule 61 (requested replacements):

* A removed member writes nothing, so it no longer reports a slow disk. The decision for a new volume is therefore
  stored on the PVC before the removal. It is erased if the request is withdrawn while the member is configured. The
  same applies on a Node that is off. A voter that still commits stays while its PVC cannot be deleted.
* A member with a healthy disk keeps its volume, because a statically provisioned one may have no successor.
* A Pod is force-deleted only by its UID, after its grace period, while the requested member's PVC is terminating and no
  configured member has its ordinal. The annotation alone is not enough, because it outlives the replacement.
* The old process may run again. Its node ID has a tombstone (rule 15, IDs are never reused), and its successor has a
  different volume, so it can neither vote nor damage any data.
"""

from collections.abc import Iterator

from oarlock.cluster.quorum_size import quorum

from ... import names
from ...diagnosis.diagnose import Diagnosis
from ...diagnosis.disk_loss import explain_replacement, is_replacement_requested
from ...diagnosis.quarantines import explain_quarantines
from ...resources.pvc import is_managed
from ...state.observed import ObservedState, Volume
from ..actions import Decision, DeleteVolume, RemovePod, Wait
from ..certificates import explain_postponement

PROTECTION = "kubernetes.io/pvc-protection"


def replace_volumes(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next step for the first volume that must be replaced. Blocked replacements are skipped."""
    configuration = diagnosis.configuration
    if configuration is None or not diagnosis.confirmed:
        return None
    member_ordinals = set(map(world.ordinal, configuration.member_ids))
    for ordinal in range(diagnosis.target):
        volume, why = world.volume(ordinal), explain_replacement(world, ordinal)
        if volume is None or not why or find_obstacle(world, diagnosis, volume):
            continue
        if ordinal in member_ordinals and not volume.pending:  # A PVC that was never bound holds no member's data.
            continue
        if not volume.terminating:
            return DeleteVolume(volume, why)
        pod = next((pod for pod in world.pods if pod.ordinal == ordinal), None)
        if pod is not None and not pod.terminating:
            return RemovePod(pod, f"{why}, and the deletion cannot finish until the PVC's Pod is removed")
        is_removed = ordinal not in member_ordinals and is_replacement_requested(world, volume)
        if pod is not None and is_removed and world.now > pod.deletion_due and not pod.finalizers:
            why = f"{pod.name} has not terminated within its grace period, and its member {volume.member} was removed"
            return RemovePod(pod, why, force=True)
    return None


def find_obstacle(world: ObservedState, diagnosis: Diagnosis, volume: Volume, leaving_id: str = "") -> str:
    """Returns a message that explains why this volume cannot be replaced and what to do, or an empty string.

    `leaving_id` is the member that is removed first, if the volume still has one.
    """
    if why := explain_undeletable(world, volume):
        return why
    staying = diagnosis.voters.ids - {leaving_id}
    absent = ", ".join(sorted(staying - diagnosis.participating))
    is_given_up = is_replacement_requested(world, volume) and volume.member not in diagnosis.voters.members
    if (
        absent
        and not (is_given_up and diagnosis.confirmed)
        and len(staying & diagnosis.participating) < quorum(len(staying))
    ):
        return f"{absent} must be healthy and participating before PVC {volume.name} is replaced."
    return explain_postponement(world)


def explain_undeletable(world: ObservedState, volume: Volume) -> str:
    """Returns a message if something other than the member has a claim to this PVC, or an empty string."""
    if held := [finalizer for finalizer in volume.finalizers if finalizer != PROTECTION]:
        return (
            f"PVC {volume.name} has the finalizer {', '.join(held)}. The controller or user that set the finalizer "
            f"must remove it (see kubectl get pvc {volume.name} -o yaml). Until then, the operator does not disrupt "
            "any other member."
        )
    if not is_managed(world.cluster, volume):
        return f"PVC {volume.name} was created for another RaftCluster. Delete it manually if you do not need its data."
    if why := explain_quarantines(world, volume):
        return why
    pod = names.pod(world.cluster.name, volume.ordinal)
    if world.surroundings is None or world.surroundings.mounts is None:
        return f"The operator has not yet checked whether another Pod uses PVC {volume.name}."
    if others := [name for name in world.surroundings.mounts.get(volume.name, ()) if name != pod]:
        return f"PVC {volume.name} is also used by Pod {', '.join(others)}. Delete that Pod."
    return ""


def drop_volumes(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Deletes a PVC if its ordinal has neither a Pod nor a member in the confirmed configuration.

    The PVC is deleted only if `whenScaled` is Delete, if it was never bound, or if it belonged to the extra member that
    runs during a storage class change.
    """
    unused = _list_unused(world, diagnosis)
    return next((DeleteVolume(volume, why) for volume, why in unused if not explain_quarantines(world, volume)), None)


def report_kept_volumes(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports the PVCs that `drop_volumes` keeps. No member needs their deletion, so the cluster counts as idle."""
    messages = [explain_quarantines(world, volume) for volume, _ in _list_unused(world, diagnosis)]
    return Wait("Idle", " ".join(filter(None, messages))) if any(messages) else None


def _list_unused(world: ObservedState, diagnosis: Diagnosis) -> Iterator[tuple[Volume, str]]:
    """Yields each unused PVC that is not retained, with the reason for its deletion."""
    configuration = diagnosis.configuration
    if not diagnosis.confirmed or configuration is None:
        return
    members = {world.ordinal(member.id) for member in configuration.members}
    pods = {pod.ordinal for pod in world.pods}
    for volume in world.volumes:
        is_managed = volume.cluster_uid == world.cluster.uid and not volume.terminating
        beyond = volume.ordinal >= max(diagnosis.replicas, world.live_replicas or 0, world.cluster.spec.replicas)
        if is_managed and beyond and volume.ordinal not in members | pods and (why := _explain_deletion(world, volume)):
            yield volume, why


def _explain_deletion(world: ObservedState, volume: Volume) -> str:
    """Returns why an unused volume should be deleted, or an empty string if it is retained."""
    if world.cluster.spec.storage.retention.when_scaled == "Delete":
        return "its member was removed, and storage.retention.whenScaled is Delete"
    if volume.temporary:
        return "it belonged to the temporary member of a storage class change"
    return "it was never bound to a volume" if volume.pending else ""
