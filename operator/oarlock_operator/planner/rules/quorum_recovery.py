"""Recovers a lost quorum, but only on request. See safety rule 37 (quorum recovery) in
docs/development/safety-rules.md.

1. A user requests the recovery. Once the quorum is proven lost, the operator records the recovery in `status.recovery`.
2. `Recover` makes one member the leader of a new cluster. If the request is withdrawn first, `Wake` unfreezes the
   members instead.
3. The operator records the new cluster ID in `status.bootstrap`.
4. The recovery finishes when the cluster has grown back to its full size.

The request is the annotation `oarlock.dev/recover` with the UID of this RaftCluster. A request is carried out only
once, and its outcome stays in `status.recovery` until the annotation is removed. Before the operator freezes the
members, it checks the member of each Pod ordinal. Each member must either respond or have permanently lost its disk.

The same request is also used to detach a copied cluster from its original, and to let the operator manage a cluster on
restored volumes (see `wait_for_detach.py`).
"""

from __future__ import annotations

from collections.abc import Iterator

from oarlock.wire.admin_models import State

from ... import names
from ...api.status import BootstrapStatus, RecoveryStatus
from ...diagnosis.diagnose import ClusterHealth, Diagnosis, answers, everybody, foreign
from ...diagnosis.disk_loss import permanently_gone, stranded
from ...diagnosis.pod_diagnostics import why_unreachable
from ...state.observed import Cluster, MemberObservation, ObservedState, quorum, voters_of
from ..actions import Decision, Recover, Wait, Wake, WriteLatch, WriteRecovery
from .bootstrap import leaving, note_needed
from .rolling_update import repair_pods, stamp


def recover(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    decision = _next(world, diagnosis)
    # Recreating a Pod with a corrected template may bring back the member that the recovery is waiting for.
    return (repair_pods(world, diagnosis) or decision) if isinstance(decision, Wait) else decision


def _next(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    cluster, latch = world.cluster, world.cluster.status.recovery
    if latch is None:
        if asked(cluster):
            return _begin(world, diagnosis)
        return _wake(world, "the recovery was canceled") if _frozen_by_us(world) else None
    founded = cluster.status.bootstrap
    settled = bool(latch.outcome) or (founded is not None and founded.recovered_from == latch.cluster_id)
    if settled and not asked(cluster):
        return WriteRecovery(None, cluster.resource_version, "the recovery request was removed")
    if latch.outcome:
        return None
    if settled:
        whole = diagnosis.verdict is ClusterHealth.HEALTHY and len(diagnosis.participating) >= diagnosis.target
        return _end(world, latch, "Recovered", "all members are participating again") if whole else None
    if found := successors(world, latch.cluster_id):
        return _adopt(world, latch, found)
    if not asked(cluster):
        if _frozen_by_us(world):
            return _wake(world, "the recovery request was removed")
        return WriteRecovery(None, cluster.resource_version, "the recovery was canceled")
    if _has_quorum(world, diagnosis):
        if _frozen_by_us(world):
            return _wake(world, "a quorum is available again")
        return _end(world, latch, "NotNeeded", "a quorum is available again") if diagnosis.leader is not None else None
    return _blocked(world, diagnosis) or Recover(latch, f"the quorum of {latch.cluster_id} is lost")


def asked(cluster: Cluster) -> bool:
    return names.asks_to_recover(cluster.annotations, cluster.uid)


def successors(world: ObservedState, lost: str) -> dict[str, MemberObservation]:
    """Finds the new clusters that quorum recoveries have created from the cluster with the ID `lost`.

    Returns one member of each recovered cluster, keyed by the new cluster ID.
    """
    return {
        status.cluster_id: seen
        for seen, status in answers(world)
        if status.cluster_id and status.recovered_from == lost and status.cluster_id != lost
    }


def accounts(world: ObservedState, diagnosis: Diagnosis) -> Iterator[str]:
    """Yields a message for each member or volume that blocks a recovery because it may still have data.

    The message tells the user what to do.
    """
    replace, cluster = names.REPLACE_ANNOTATION, world.cluster
    known = {member.id for member in everybody(diagnosis.configuration)} if diagnosis.configuration else set()
    known |= {volume.member for volume in world.volumes if volume.member and _has_place(world, volume.ordinal)}
    here = {status.node_id for _, status in answers(world)}
    for id_ in sorted(known - here):
        if not permanently_gone(world, id_):
            ordinal = world.ordinal(id_)
            why = why_unreachable(world, ordinal) if ordinal is not None else "it has no Pod"
            yield (
                f"{id_} is unreachable but may still have its data ({why}). Start it. If its disk is permanently "
                f"lost, run: kubectl annotate -n {cluster.namespace} raft/{cluster.name} --overwrite {replace}={id_}."
            )
    placed = {world.ordinal(id_) for id_ in known}
    for volume in world.volumes:
        seen = world.at(volume.ordinal)
        silent = seen is None or seen.status is None
        unknown = silent and volume.ordinal not in placed and _has_place(world, volume.ordinal) and not volume.pending
        if unknown and not stranded(world, seen.pod if seen is not None else None, volume):
            pod = names.pod(cluster.name, volume.ordinal)
            yield (
                f"The contents of PVC {volume.name} are unknown ({why_unreachable(world, volume.ordinal)}). "
                f"Start Pod {pod}."
            )


def _begin(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    cluster, founded = world.cluster, world.cluster.status.bootstrap
    lost = founded.cluster_id if founded is not None else ""
    suspect = bool(diagnosis.copied_from or diagnosis.restored)
    if not lost and foreign(world) and (suspect or diagnosis.leader is None):
        return _take_over(world, diagnosis)
    latch = RecoveryStatus(
        request_id=f"{_prefix(world)}{cluster.resource_version}",
        cluster_id=lost,
        lost=tuple(sorted(id_ for id_ in diagnosis.losses if permanently_gone(world, id_))),
        started_time=stamp(world.now),
    )
    if not lost or (diagnosis.leader is not None and not suspect):
        return _end(world, latch, "NotNeeded", "the cluster has a quorum" if lost else "the cluster does not exist yet")
    if successors(world, lost):
        return WriteRecovery(latch, cluster.resource_version, f"cluster {lost} was already recovered manually")
    if diagnosis.verdict is ClusterHealth.DATA_LOST:
        return None
    if suspect:
        what = f"is a copy of {diagnosis.copied_from}" if diagnosis.copied_from else "runs on restored volumes"
        why = f"cluster {lost} {what}, and a user has requested a new cluster with its data"
        return _blocked(world, diagnosis) or WriteRecovery(latch, cluster.resource_version, why)
    if diagnosis.verdict is not ClusterHealth.QUORUM_LOST:
        return _blocked(world, diagnosis) or Wait(
            "WaitingForLeader", "Enough members are responding to form a quorum. Waiting for them to elect a leader."
        )
    return _blocked(world, diagnosis) or WriteRecovery(
        latch, cluster.resource_version, f"cluster {lost} has lost its quorum, and a user has requested a recovery"
    )


def _take_over(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Records the ID of the cluster on the volumes.

    A recovery needs this ID, but the status of a recreated RaftCluster does not contain it.
    """
    holders = [(seen, status) for seen, status in answers(world) if status.cluster_id == diagnosis.cluster_id]
    if not holders or leaving(world):
        return None
    seen, status = holders[0]
    latch = BootstrapStatus(seed=seen.pod.name, node_id=status.node_id, cluster_id=diagnosis.cluster_id, adopted=True)
    why = f"the volumes hold cluster {diagnosis.cluster_id}, and a user has requested a recovery"
    return WriteLatch(latch, world.cluster.resource_version, why)


def _blocked(world: ObservedState, diagnosis: Diagnosis) -> Wait | None:
    obstacles = " ".join(accounts(world, diagnosis))
    return Wait("RecoveryBlocked", f"The cluster cannot be recovered yet. {obstacles}") if obstacles else None


def _adopt(world: ObservedState, latch: RecoveryStatus, found: dict[str, MemberObservation]) -> Decision:
    founded = world.cluster.status.bootstrap
    if len(found) > 1 or founded is None or founded.cluster_id != latch.cluster_id:
        both = " and ".join(sorted(found))
        return Wait(
            "SplitIdentity",
            f"Cluster {latch.cluster_id} was recovered as {both}. Decide which cluster to keep.",
            blocked=True,
        )
    ((cluster_id, seen),) = found.items()
    assert seen.status is not None
    if (note := note_needed(world, seen)) is not None:
        return note  # The member's volume was restored, so the member must record the UID of the restored PVC.
    volume = world.volume(seen.pod.ordinal)
    changed = {
        "adopted": founded.adopted or (volume is not None and volume.name in foreign(world)),
        "cluster_id": cluster_id,
        "recovered_from": latch.cluster_id,
        "seed": seen.pod.name,
        "node_id": seen.status.node_id,
    }
    why = f"{seen.pod.name} kept its data and is now the first member of cluster {cluster_id}"
    if latch.lost:
        why += f"; any writes that were stored only on {', '.join(latch.lost)} are lost"
    return WriteLatch(founded.model_copy(update=changed), world.cluster.resource_version, why)


def _has_quorum(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the responding voters with intact data would form a quorum after being unfrozen."""
    if diagnosis.configuration is None or diagnosis.copied_from:
        return False
    halves = [voters_of(diagnosis.configuration), frozenset(m.id for m in diagnosis.configuration.outgoing)]
    sound = {status.node_id for _, status in answers(world) if status.storage.healthy and status.state in _SOUND}
    sound -= {id_ for id_, loss in diagnosis.losses.items() if not loss.given_up}
    return all(len(half & sound) >= quorum(len(half)) for half in halves if half)


_SOUND = (State.FROZEN, State.PARTICIPATING, State.ISOLATED, State.LAGGING)


def _end(world: ObservedState, latch: RecoveryStatus, outcome: str, why: str) -> WriteRecovery:
    done = latch.model_copy(update={"outcome": outcome})
    return WriteRecovery(done, world.cluster.resource_version, why)


def _wake(world: ObservedState, why: str) -> Wake | None:
    founded = world.cluster.status.bootstrap
    return Wake(founded.cluster_id, f"{_prefix(world)}wake", why) if founded is not None else None


def _frozen_by_us(world: ObservedState) -> bool:
    """Returns True if the operator has frozen a member of this cluster. Manually frozen members are left frozen."""
    founded = world.cluster.status.bootstrap
    ours = founded.cluster_id if founded is not None else ""
    return any(s.cluster_id == ours and (s.frozen_by or "").startswith(_prefix(world)) for _, s in answers(world))


def _prefix(world: ObservedState) -> str:
    return f"recover.{world.cluster.uid}."


def _has_place(world: ObservedState, ordinal: int) -> bool:
    return ordinal < max(world.live_replicas or 0, *(pod.ordinal + 1 for pod in world.pods), 0)
