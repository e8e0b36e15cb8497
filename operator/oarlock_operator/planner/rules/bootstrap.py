"""Bootstraps a new cluster, or adopts the cluster that is already on the volumes.

Bootstrapping twice would create two clusters with the same name. The operator therefore never bootstraps while an old
disk may still hold a cluster. All of the following must hold in a single reconcile:

* Every PVC that is named after this cluster belongs to this RaftCluster, not to an earlier one of the same name.
* The member in every Pod reports Idle, along with the Pod's current UID.
* `status.bootstrap` has been written and read back. It names the seed, which is the first member of the new cluster.

A RaftCluster may be deleted before it has data, and then applied again. The new RaftCluster then finds the PVCs of the
deleted one. The state Idle does not prove that such a PVC never held data, because a member on a wiped or reset disk
also reports Idle. Before the operator adopts such a PVC, `_held` therefore checks further evidence that the PVC has
never held data.

    all Idle --> record the seed --> bootstrap --> the seed reports a cluster ID --> record the cluster ID

If the seed loses its disk before it responds, it gets a new node ID. The recorded bootstrap request still contains the
old node ID, so the operator records the seed again.
"""

from __future__ import annotations

from oarlock.wire.admin_models import State

from ... import names
from ...api.status import BootstrapStatus
from ...diagnosis.diagnose import Diagnosis, answers, foreign, holds_data
from ...diagnosis.pod_diagnostics import why_unreachable
from ...resources.pvc import ours
from ...state.observed import MemberObservation, ObservedState, Volume
from ..actions import Bootstrap, Decision, Note, TakeVolume, Wait, WriteLatch


def bootstrap_cluster(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next bootstrap or adoption step, or None once `status.bootstrap.clusterID` is set."""
    latch = world.cluster.status.bootstrap
    if latch is not None and latch.cluster_id:
        return None
    initialised = [(seen, status) for seen, status in answers(world) if status.cluster_id]
    if initialised:
        return _existing(world, diagnosis, latch)
    missing = _not_idle(world, diagnosis)
    if missing and holds_data(world):
        return Wait("WaitingForPods", f"The volumes hold an existing cluster. Waiting for its members: {missing}.")
    if missing:
        return Wait(
            "WaitingForPods",
            "The cluster will be bootstrapped once every member is running and empty. Waiting for these members: "
            f"{missing}.",
        )
    if old := foreign(world):
        if held := {volume.name: why for volume in world.volumes if (why := _held(world, volume))}:
            return Wait("ForeignVolumes", _foreign_words(world, old, held), blocked=True)
        volume = next(volume for volume in world.volumes if volume.name in old)
        return TakeVolume(volume, f"{volume.name} was created for an earlier RaftCluster and has never held data")
    for seen in world.seen:
        note = note_needed(world, seen)
        if note is not None:
            return note
    return _found(world, latch)


def _held(world: ObservedState, volume: Volume) -> str:
    """Returns the reason not to adopt this PVC, or an empty string if the PVC has never held data.

    The caller has checked that the member on this PVC is Idle. An Idle member does not prove that the PVC never held
    data, so this function also requires the member to report that it has no quarantined data. The result completes a
    sentence that starts with the PVC's name.
    """
    seen = world.at(volume.ordinal)
    if volume.member:
        return f"was the disk of {volume.member}"
    if volume.terminating:
        return "is being deleted but is still in use by its Pod"
    if volume.pending:
        return ""  # It was never bound to a volume.
    if _goes(world, volume):
        return "will be deleted with the RaftCluster that it was created for"
    if seen is None or seen.status is None:
        return "has no running member that can report its contents"
    if seen.status.storage.quarantines:
        return "holds quarantined data"
    if not seen.status.storage.quarantines_known:
        return f"is used by a member of version {seen.status.version}, which cannot report quarantined data"
    return ""


def _goes(world: ObservedState, volume: Volume) -> bool:
    """Returns True if an earlier RaftCluster owns the PVC. Garbage collection will delete such a PVC."""
    return any(owner["uid"] != world.cluster.uid for owner in volume.owners if owner["kind"] == names.KIND)


def leaving(world: ObservedState) -> list[str]:
    """Returns the names of the PVCs that an earlier RaftCluster owns. Garbage collection will delete these PVCs."""
    return [volume.name for volume in world.volumes if _goes(world, volume)]


def untouched(world: ObservedState, seen: MemberObservation) -> TakeVolume | None:
    """Returns an action that adopts the PVC of the Pod in `seen`, or None if the PVC should not be adopted.

    The caller has checked that the Pod's member is Idle. The PVC is adopted if it was created for an earlier
    RaftCluster and never held data.
    """
    volume = world.volume(seen.pod.ordinal)
    if volume is None or ours(world.cluster, volume) or _held(world, volume):
        return None
    return TakeVolume(volume, f"{volume.name} was created for an earlier RaftCluster and has never held data")


def _foreign_words(world: ObservedState, old: list[str], held: dict[str, str]) -> str:
    both = " ".join(f"pvc/{name} pod/{name.removeprefix('data-')}" for name in held)
    return (
        f"Some PVCs ({', '.join(old)}) were created for an earlier RaftCluster and may have held its data: "
        f"{'; '.join(f'{name} {why}' for name, why in held.items())}. To keep that data, bring back the other members "
        "of the earlier cluster. To discard it, delete the PVCs and their Pods: "
        f"kubectl delete -n {world.cluster.namespace} {both}"
    )


def _existing(world: ObservedState, diagnosis: Diagnosis, latch: BootstrapStatus | None) -> Decision:
    """Returns the next bootstrap step when members already have data.

    The data comes either from the bootstrap that the operator requested, or from an earlier RaftCluster.
    """
    leader = diagnosis.leader
    if going := leaving(world):
        return Wait(
            "ForeignVolumes",
            f"Waiting for Kubernetes to delete the PVCs that an earlier RaftCluster owns: {', '.join(going)}.",
        )
    if leader is None or leader.status is None:
        reason = "ForeignVolumes" if foreign(world) else "WaitingForLeader"
        return Wait(
            reason,
            "The members already have the data of an existing cluster. The operator will adopt that cluster once it "
            "has a quorum.",
        )
    ours = latch is not None and diagnosis.cluster_id.startswith(f"{latch.requested_cluster_id}+")
    if ours and latch is not None:
        finished = latch.model_copy(update={"cluster_id": diagnosis.cluster_id})
        return WriteLatch(finished, world.cluster.resource_version, f"{latch.seed} has bootstrapped the cluster")
    adopted = BootstrapStatus(
        seed=leader.pod.name, node_id=leader.status.node_id, cluster_id=diagnosis.cluster_id, adopted=True
    )
    return WriteLatch(
        adopted,
        world.cluster.resource_version,
        f"adopting cluster {diagnosis.cluster_id}, which is already on the volumes and has a quorum",
    )


def _not_idle(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Describes the members that are not yet running and Idle. Returns an empty string if there are none."""
    reasons = []
    for ordinal in range(diagnosis.replicas):
        name = names.pod(world.cluster.name, ordinal)
        seen = world.at(ordinal)
        if seen is None or seen.status is None:
            reasons.append(f"{name}: {why_unreachable(world, ordinal)}")
        elif seen.pod.terminating:
            reasons.append(f"{name} is being deleted")
        elif seen.status.state is not State.IDLE:
            reasons.append(f"{name} is {seen.status.state}")
        elif world.volume(ordinal) is None:
            reasons.append(f"{name} has no PVC")
    return "; ".join(reasons)


def _found(world: ObservedState, latch: BootstrapStatus | None) -> Decision:
    seed = world.at(0)
    if seed is None or seed.status is None:
        return Wait("WaitingForPods", "Waiting for the first member to respond.")
    node_id = seed.status.node_id
    if latch is None or latch.node_id != node_id:
        # A node ID has a random suffix for each disk. The request ID thus changes only if the seed gets a new disk.
        wanted = BootstrapStatus(
            seed=seed.pod.name,
            node_id=node_id,
            request_id=f"{world.cluster.uid}.{node_id}",
            requested_cluster_id=f"{world.cluster.name}-{world.cluster.uid}",
            min_voters=world.cluster.spec.replicas,
        )
        return WriteLatch(wanted, world.cluster.resource_version, f"{seed.pod.name} will bootstrap the cluster")
    if world.cluster.spec.bootstrap is not None and world.cluster.spec.bootstrap.restore is not None:
        said = world.cluster.status.restore  # The backup loop writes this field. The restore Job bootstraps the seed.
        if said is not None and said.reason == "RestoreFailed":
            return Wait("RestoreFailed", said.message)
        if said is not None and said.reason == "JobStalled":
            return Wait("JobStalled", said.message, blocked=True)
        return Wait(
            "Restoring",
            said.message if said is not None and said.message else "The cluster is being restored from a backup.",
        )
    return Bootstrap(seed.pod, latch)


def note_needed(world: ObservedState, seen: MemberObservation) -> Note | None:
    """Returns an action that sends the PVC's UID to the member, or None if the member already has that UID.

    A member stores this UID on its volume before it joins the cluster. If the volume is later restored into a new PVC,
    the stored UID differs from the PVC's UID, so the operator can detect the restore.
    """
    volume = world.volume(seen.pod.ordinal)
    if seen.status is None or volume is None or seen.status.volume_uid == volume.uid:
        return None
    return Note(seen.pod, volume.uid)
