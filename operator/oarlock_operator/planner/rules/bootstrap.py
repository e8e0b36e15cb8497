"""Bootstraps a new cluster, or adopts the cluster that is already on the volumes.

Bootstrapping twice would create two clusters with the same name. The operator therefore never bootstraps while an old
disk may still hold a cluster. All of the following must hold in a single reconcile:

* Every PVC that is named after this cluster belongs to this RaftCluster, not to an earlier one of the same name.
* The member in every Pod reports Idle, along with the Pod's current UID.
* Every Pod has the TLS that the spec requires.
* `status.bootstrap` has been written and read back. It names the seed, which is the first member of the new cluster.

A RaftCluster may be deleted before it has data, and then applied again. The new RaftCluster then finds the PVCs of the
deleted one. The state Idle does not prove that such a PVC never held data, because a member on a wiped or reset disk
also reports Idle. Before the operator adopts such a PVC, `_explain_not_adoptable` therefore checks further evidence
that the PVC has never held data.

    all Idle --> record the seed --> bootstrap --> the seed reports a cluster ID --> record the cluster ID

If the seed loses its disk before it responds, it gets a new node ID. The recorded bootstrap request still contains the
old node ID, so the operator records the seed again.

The bootstrap request itself enables authentication, so the cluster stays closed if the operator stops after it. See
safety rule 64 (secure defaults).

Details of safety rule 16 (cluster ID binding):

* The operator sends `force_empty` only for a RaftCluster without a recorded cluster ID, when every member is `Idle` and
  no PVC of an earlier RaftCluster remains.
"""

from oarlock.cluster.releases import is_before_previous_release, is_previous_release
from oarlock.version import __version__
from oarlock.wire.admin_models import State

from ... import names
from ...api.status import BootstrapStatus
from ...diagnosis.diagnose import Diagnosis, holds_data, iter_statuses, list_foreign_claims
from ...diagnosis.pod_diagnostics import explain_unreachable
from ...diagnosis.tls_migration import find_target_stage
from ...resources.pvc import is_managed
from ...state.observed import MemberObservation, ObservedState, Volume
from ...state.tls_stage import TlsStage
from ..actions import AdoptVolume, Bootstrap, Decision, RecordVolumeUid, Wait, WriteBootstrap


def bootstrap_cluster(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Returns the next bootstrap or adoption step, or None once `status.bootstrap.clusterID` is set."""
    bootstrap = world.cluster.status.bootstrap
    if bootstrap is not None and bootstrap.cluster_id:
        return None
    initialised = [(observation, status) for observation, status in iter_statuses(world) if status.cluster_id]
    if initialised:
        return _plan_with_existing_data(world, diagnosis, bootstrap)
    missing = _describe_not_idle(world, diagnosis)
    if missing and holds_data(world):
        return Wait("WaitingForPods", f"The volumes hold an existing cluster. Waiting for its members: {missing}.")
    if missing:
        return Wait(
            "WaitingForPods",
            "The cluster will be bootstrapped once every member is running and empty. Waiting for these members: "
            f"{missing}.",
        )
    if old := list_foreign_claims(world):
        if held := {volume.name: why for volume in world.volumes if (why := _explain_not_adoptable(world, volume))}:
            return Wait("ForeignVolumes", _describe_foreign_claims(world, old, held), blocked=True)
        volume = next(volume for volume in world.volumes if volume.name in old)
        return AdoptVolume(volume, f"{volume.name} was created for an earlier RaftCluster and has never held data")
    for candidate in world.observations:
        note = record_volume_uid(world, candidate)
        if note is not None:
            return note
    return _plan_new_cluster(world, bootstrap)


def _explain_not_adoptable(world: ObservedState, volume: Volume) -> str:
    """Returns the reason not to adopt this PVC, or an empty string if the PVC has never held data.

    The caller has checked that the member on this PVC is Idle. An Idle member does not prove that the PVC never held
    data, so this function also requires the member to report that it has no quarantined data. The result completes a
    sentence that starts with the PVC's name.
    """
    observation = world.member_at(volume.ordinal)
    if volume.member:
        return f"was the disk of {volume.member}"
    if volume.terminating:
        return "is being deleted but is still in use by its Pod"
    if volume.pending:
        return ""  # It was never bound to a volume.
    if volume.is_owned_by_predecessor(world.cluster):
        return "will be deleted with the RaftCluster that it was created for"
    if observation is None or observation.status is None:
        return "has no running member that can report its contents"
    if observation.status.storage.quarantines:
        return "holds quarantined data"
    if not observation.status.storage.quarantines_known:
        return "is used by a member that has not checked it for quarantined data yet"
    return ""


def list_predecessor_claims(world: ObservedState) -> list[str]:
    """Returns the names of the PVCs that an earlier RaftCluster owns. Garbage collection will delete these PVCs."""
    return [volume.name for volume in world.volumes if volume.is_owned_by_predecessor(world.cluster)]


def adopt_unused_volume(world: ObservedState, observation: MemberObservation) -> AdoptVolume | None:
    """Returns an action that adopts the PVC of the Pod in `observation`, or None if the PVC should not be adopted.

    The caller has checked that the Pod's member is Idle. The PVC is adopted if it was created for an earlier
    RaftCluster and never held data.
    """
    volume = world.volume(observation.pod.ordinal)
    if volume is None or is_managed(world.cluster, volume) or _explain_not_adoptable(world, volume):
        return None
    return AdoptVolume(volume, f"{volume.name} was created for an earlier RaftCluster and has never held data")


def _describe_foreign_claims(world: ObservedState, old: list[str], held: dict[str, str]) -> str:
    both = " ".join(f"pvc/{name} pod/{name.removeprefix('data-')}" for name in held)
    return (
        f"Some PVCs ({', '.join(old)}) were created for an earlier RaftCluster and may have held its data: "
        f"{'; '.join(f'{name} {why}' for name, why in held.items())}. To keep that data, bring back the other members "
        "of the earlier cluster. To discard it, delete the PVCs and their Pods: "
        f"kubectl delete -n {world.cluster.namespace} {both}"
    )


def _plan_with_existing_data(world: ObservedState, diagnosis: Diagnosis, bootstrap: BootstrapStatus | None) -> Decision:
    """Returns the next bootstrap step when members already have data.

    The data comes either from the bootstrap that the operator requested, or from an earlier RaftCluster.
    """
    leader = diagnosis.leader
    if doomed_claims := list_predecessor_claims(world):
        return Wait(
            "ForeignVolumes",
            f"Waiting for Kubernetes to delete the PVCs that an earlier RaftCluster owns: {', '.join(doomed_claims)}.",
        )
    if leader is None or leader.status is None:
        reason = "ForeignVolumes" if list_foreign_claims(world) else "WaitingForLeader"
        return Wait(
            reason,
            "The members already have the data of an existing cluster. The operator will adopt that cluster once it "
            "has a quorum.",
        )
    was_requested = bootstrap is not None and diagnosis.cluster_id.startswith(f"{bootstrap.requested_cluster_id}+")
    if was_requested and bootstrap is not None:
        finished = bootstrap.model_copy(update={"cluster_id": diagnosis.cluster_id})
        return WriteBootstrap(
            finished, world.cluster.resource_version, f"{bootstrap.seed} has bootstrapped the cluster"
        )
    adopted = BootstrapStatus(
        seed=leader.pod.name, node_id=leader.status.node_id, cluster_id=diagnosis.cluster_id, adopted=True
    )
    return WriteBootstrap(
        adopted,
        world.cluster.resource_version,
        f"adopting cluster {diagnosis.cluster_id}, which is already on the volumes and has a quorum",
    )


def _describe_not_idle(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Describes the members that are not yet running and Idle. Returns an empty string if there are none."""
    reasons = []
    for ordinal in range(diagnosis.replicas):
        name = names.pod(world.cluster.name, ordinal)
        observation = world.member_at(ordinal)
        if observation is None or observation.status is None:
            reasons.append(f"{name}: {explain_unreachable(world, ordinal)}")
        elif observation.pod.terminating:
            reasons.append(f"{name} is being deleted")
        elif observation.status.state is not State.IDLE:
            reasons.append(f"{name} is {observation.status.state}")
        elif world.volume(ordinal) is None:
            reasons.append(f"{name} has no PVC")
    return "; ".join(reasons)


def _plan_new_cluster(world: ObservedState, bootstrap: BootstrapStatus | None) -> Decision:
    seed = world.member_at(0)
    if seed is None or seed.status is None:
        return Wait("WaitingForPods", "Waiting for the first member to respond.")
    spec, release = world.cluster.spec, seed.status.version
    is_old = is_previous_release(release) or is_before_previous_release(release)
    restores = spec.bootstrap is not None and spec.bootstrap.restore is not None
    if spec.authenticates and is_old and not restores:  # The restore Job knows whether the backup has authentication.
        return Wait(
            "ImageTooOld",
            f"The members run Oarlock {release}, which cannot create a cluster that requires "
            f"authentication from the start. Set spec.image to an image of Oarlock {__version__}. Alternatively, set "
            "spec.auth.enabled to false, and to true once the cluster is available.",
            blocked=True,
        )
    stage = find_target_stage(world)
    if stage is not TlsStage.PLAIN and (outdated := [pod.name for pod in world.pods if pod.tls_stage is not stage]):
        return Wait("WaitingForPods", f"Waiting for these Pods to be recreated with TLS: {', '.join(outdated)}.")
    node_id = seed.status.node_id
    if bootstrap is None or bootstrap.node_id != node_id:
        # A node ID has a random suffix for each disk. The request ID thus changes only if the seed gets a new disk.
        desired = BootstrapStatus(
            seed=seed.pod.name,
            node_id=node_id,
            request_id=f"{world.cluster.uid}.{node_id}",
            requested_cluster_id=f"{world.cluster.name}-{world.cluster.uid}",
            min_voters=world.cluster.spec.replicas,
        )
        return WriteBootstrap(desired, world.cluster.resource_version, f"{seed.pod.name} will bootstrap the cluster")
    if restores:
        # The backup loop writes this field. The restore Job bootstraps the seed.
        restore_status = world.cluster.status.restore
        if restore_status is not None and restore_status.reason == "RestoreFailed":
            return Wait("RestoreFailed", restore_status.message)
        if restore_status is not None and restore_status.reason == "JobStalled":
            return Wait("JobStalled", restore_status.message, blocked=True)
        return Wait(
            "Restoring",
            restore_status.message
            if restore_status is not None and restore_status.message
            else "The cluster is being restored from a backup.",
        )
    return Bootstrap(seed.pod, bootstrap, None if spec.auth is None or is_old else spec.auth.enabled)


def record_volume_uid(world: ObservedState, observation: MemberObservation) -> RecordVolumeUid | None:
    """Returns an action that sends the PVC's UID to the member, or None if the member already has that UID.

    A member stores this UID on its volume before it joins the cluster. If the volume is later restored into a new PVC,
    the stored UID differs from the PVC's UID, so the operator can detect the restore.
    """
    volume = world.volume(observation.pod.ordinal)
    if observation.status is None or volume is None or observation.status.volume_uid == volume.uid:
        return None
    return RecordVolumeUid(observation.pod, volume.uid)
