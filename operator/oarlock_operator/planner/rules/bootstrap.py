"""Rules until a cluster exists: found a new one, or adopt the one that is on the disks.

A second founding would be a second cluster under the same name, so all of this must hold in one pass: every volume of
this name was made for this very object; every pod answers Idle with its current uid; and the latch in status, which
names the seed, was read back. Never beside an old disk.

A RaftCluster that was deleted before it had data, and applied again, finds volumes of its predecessor. They are taken
over with proof alone, since a disk that was wiped or reset calls itself empty too: see `_held`.

    all Idle ──latch──> all Idle, latched ──bootstrap──> the seed has a cluster id ──latch──> founded
                 │  the seed's disk vanished before it answered: latch anew (its id is part of the request)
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
    """Everything before `status.bootstrap.clusterID` is set; None afterwards."""
    latch = world.cluster.status.bootstrap
    if latch is not None and latch.cluster_id:
        return None
    initialised = [(seen, status) for seen, status in answers(world) if status.cluster_id]
    if initialised:
        return _existing(world, diagnosis, latch)
    missing = _not_idle(world, diagnosis)
    if missing and holds_data(world):
        return Wait("WaitingForPods", f"The volumes hold a cluster's data; waiting for its members: {missing}.")
    if missing:
        return Wait("WaitingForPods", f"The cluster is bootstrapped once every member is up and empty: {missing}.")
    if old := foreign(world):
        if held := {volume.name: why for volume in world.volumes if (why := _held(world, volume))}:
            return Wait("ForeignVolumes", _foreign_words(world, old, held), blocked=True)
        volume = next(volume for volume in world.volumes if volume.name in old)
        return TakeVolume(volume, f"{volume.name} was made for an earlier RaftCluster, and never had data")
    for seen in world.seen:
        note = note_needed(world, seen)
        if note is not None:
            return note
    return _found(world, latch)


def _held(world: ObservedState, volume: Volume) -> str:
    """Why this volume may have held data, or may not stay; empty where it is proven that it never did.

    The member on it is Idle: `found` has made sure of that. It must have looked for quarantines, and found none.
    """
    seen = world.at(volume.ordinal)
    if volume.member:
        return f"was the disk of {volume.member}"
    if volume.terminating:
        return "is being deleted, and its pod holds it"
    if volume.pending:
        return ""  # there never was a disk
    if _goes(world, volume):
        return "is deleted with the RaftCluster that it was made for"
    if seen is None or seen.status is None:
        return "has no member that could say what it holds"
    if seen.status.storage.quarantines:
        return "holds data that was set aside"
    if not seen.status.storage.quarantines_known:
        return f"has a member of version {seen.status.version}, which cannot say whether data was set aside"
    return ""


def _goes(world: ObservedState, volume: Volume) -> bool:
    """Does an earlier RaftCluster own it, and take it along?"""
    return any(owner["uid"] != world.cluster.uid for owner in volume.owners if owner["kind"] == names.KIND)


def leaving(world: ObservedState) -> list[str]:
    """Returns the claims that garbage collection deletes together with an earlier RaftCluster."""
    return [volume.name for volume in world.volumes if _goes(world, volume)]


def untouched(world: ObservedState, seen: MemberObservation) -> TakeVolume | None:
    """Take over the volume of an Idle member that was made for an earlier RaftCluster, if it never held data."""
    volume = world.volume(seen.pod.ordinal)
    if volume is None or ours(world.cluster, volume) or _held(world, volume):
        return None
    return TakeVolume(volume, f"{volume.name} was made for an earlier RaftCluster, and never had data")


def _foreign_words(world: ObservedState, old: list[str], held: dict[str, str]) -> str:
    both = " ".join(f"pvc/{name} pod/{name.removeprefix('data-')}" for name in held)
    return (
        f"{', '.join(old)} were made for an earlier RaftCluster, and may have held its data: "
        f"{'; '.join(f'{name} {why}' for name, why in held.items())}. If that data may go, delete the claims with "
        f"their pods: kubectl delete -n {world.cluster.namespace} {both}. Else bring its other members back."
    )


def _existing(world: ObservedState, diagnosis: Diagnosis, latch: BootstrapStatus | None) -> Decision:
    """Somebody holds data already: the cluster we asked for, or one that was here before this object."""
    leader = diagnosis.leader
    if going := leaving(world):
        return Wait("ForeignVolumes", f"{', '.join(going)} are deleted with the RaftCluster that they were made for.")
    if leader is None or leader.status is None:
        reason = "ForeignVolumes" if foreign(world) else "WaitingForLeader"
        return Wait(reason, "Members hold data of a cluster; the operator adopts it when a quorum answers.")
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
        f"The volumes hold cluster {diagnosis.cluster_id}, which has a quorum: adopted",
    )


def _not_idle(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Who is not yet up and empty, in words; empty when all are."""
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
            reasons.append(f"{name} has no volume claim")
    return "; ".join(reasons)


def _found(world: ObservedState, latch: BootstrapStatus | None) -> Decision:
    seed = world.at(0)
    if seed is None or seed.status is None:
        return Wait("WaitingForPods", "The first member does not answer yet.")
    node_id = seed.status.node_id
    if latch is None or latch.node_id != node_id:
        # The incarnation is random, so the request is new exactly when the seed's disk is.
        wanted = BootstrapStatus(
            seed=seed.pod.name,
            node_id=node_id,
            request_id=f"{world.cluster.uid}.{node_id}",
            requested_cluster_id=f"{world.cluster.name}-{world.cluster.uid}",
            min_voters=world.cluster.spec.replicas,
        )
        return WriteLatch(wanted, world.cluster.resource_version, f"{seed.pod.name} bootstraps the cluster")
    if world.cluster.spec.bootstrap is not None and world.cluster.spec.bootstrap.restore is not None:
        said = world.cluster.status.restore  # by the loop of backups, whose Job asks the seed for the same
        if said is not None and said.reason == "RestoreFailed":
            return Wait("RestoreFailed", said.message)
        if said is not None and said.reason == "JobStalled":
            return Wait("JobStalled", said.message, blocked=True)
        return Wait(
            "Restoring", said.message if said is not None and said.message else "The cluster begins with a backup."
        )
    return Bootstrap(seed.pod, latch)


def note_needed(world: ObservedState, seen: MemberObservation) -> Note | None:
    """An Idle member is told its volume before it is admitted, so that a volume restored under it is noticed later."""
    volume = world.volume(seen.pod.ordinal)
    if seen.status is None or volume is None or seen.status.volume_uid == volume.uid:
        return None
    return Note(seen.pod, volume.uid)
