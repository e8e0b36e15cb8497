"""Recovers a lost quorum, but only on request. See safety rule 37 (quorum recovery) in
docs/development/safety-rules.md.

1. A user requests the recovery. Once the quorum is proven lost, the operator records the recovery in `status.recovery`.
2. `Recover` makes one member the leader of a new cluster. If the request is withdrawn first, `Unfreeze` unfreezes the
   members instead.
3. The operator records the new cluster ID in `status.bootstrap`.
4. The recovery finishes when the cluster has grown back to its full size.

The request is the annotation `oarlock.dev/recover` with the UID of this RaftCluster. A request is carried out only
once, and its outcome stays in `status.recovery` until the annotation is removed. Before the operator freezes the
members, it checks the member of each Pod ordinal. Each member must either respond or have permanently lost its disk.

The same request is also used to detach a copied cluster from its original, and to let the operator manage a cluster on
restored volumes (see `wait_for_detach.py`).

Details of safety rule 37 (quorum recovery):

* Neither silence nor a deleted PersistentVolumeClaim proves that a member is gone. Proof is that its Pod responds with
  a different node ID, that its disk is bound to a Node that is gone or out of service, or that a person declares it
  gone.
"""

from collections.abc import Iterator

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import State

from ... import names
from ...api.status import BootstrapStatus, RecoveryStatus
from ...diagnosis.diagnose import ClusterHealth, Diagnosis, iter_statuses, list_foreign_claims
from ...diagnosis.disk_loss import explain_stranded, is_permanently_gone
from ...diagnosis.pod_diagnostics import explain_unreachable
from ...state.observed import Cluster, MemberObservation, ObservedState, voters_of
from ..actions import Decision, Recover, Unfreeze, Wait, WriteBootstrap, WriteRecovery
from .bootstrap import list_predecessor_claims, record_volume_uid
from .rolling_update import format_timestamp, repair_pods


def recover_quorum(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    decision = _plan_step(world, diagnosis)
    if diagnosis.unreachable_leader is not None and isinstance(decision, Wait):
        return None  # A later gate reports that leader, and no Pod may be repaired beside it.
    # Recreating a Pod with a corrected template may bring back the member that the recovery is waiting for.
    return (repair_pods(world, diagnosis) or decision) if isinstance(decision, Wait) else decision


def _plan_step(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    cluster, recovery = world.cluster, world.cluster.status.recovery
    if recovery is None:
        if is_recovery_requested(cluster):
            return _start_recovery(world, diagnosis)
        return _unfreeze_members(world, "the recovery was canceled") if _is_frozen_by_operator(world) else None
    bootstrap = cluster.status.bootstrap
    settled = bool(recovery.outcome) or (bootstrap is not None and bootstrap.recovered_from == recovery.cluster_id)
    if settled and not is_recovery_requested(cluster):
        return WriteRecovery(None, cluster.resource_version, "the recovery request was removed")
    if recovery.outcome:
        return None
    if settled:
        is_full_size = diagnosis.verdict is ClusterHealth.HEALTHY and len(diagnosis.participating) >= diagnosis.target
        return (
            _finish_recovery(world, recovery, "Recovered", "all members are participating again")
            if is_full_size
            else None
        )
    if observations := find_successors(world, recovery.cluster_id):
        return _adopt_successor(world, recovery, observations)
    if not is_recovery_requested(cluster):
        if _is_frozen_by_operator(world):
            return _unfreeze_members(world, "the recovery request was removed")
        return WriteRecovery(None, cluster.resource_version, "the recovery was canceled")
    if diagnosis.unreachable_leader is not None or _has_quorum(world, diagnosis):
        if _is_frozen_by_operator(world):
            return _unfreeze_members(world, "a quorum is available again")
        return (
            _finish_recovery(world, recovery, "NotNeeded", "a quorum is available again")
            if diagnosis.has_quorum
            else None
        )
    return _wait_if_blocked(world, diagnosis) or Recover(recovery, f"the quorum of {recovery.cluster_id} is lost")


def is_recovery_requested(cluster: Cluster) -> bool:
    return names.requests_recovery(cluster.annotations, cluster.uid)


def find_successors(world: ObservedState, lost: str) -> dict[str, MemberObservation]:
    """Finds the new clusters that quorum recoveries have created from the cluster with the ID `lost`.

    Returns one member of each recovered cluster, keyed by the new cluster ID.
    """
    return {
        status.cluster_id: observation
        for observation, status in iter_statuses(world)
        if status.cluster_id and status.recovered_from == lost and status.cluster_id != lost
    }


def describe_obstacles(world: ObservedState, diagnosis: Diagnosis) -> Iterator[str]:
    """Yields a message for each member or volume that blocks a recovery because it may still have data.

    The message tells the user what to do.
    """
    replace, cluster = names.REPLACE_ANNOTATION, world.cluster
    member_ids = set(diagnosis.configuration.member_ids) if diagnosis.configuration else set()
    member_ids |= {
        volume.member for volume in world.volumes if volume.member and _is_active_ordinal(world, volume.ordinal)
    }
    responding_ids = {status.node_id for _, status in iter_statuses(world)}
    for id_ in sorted(member_ids - responding_ids):
        if not is_permanently_gone(world, id_):
            ordinal = world.ordinal(id_)
            why = explain_unreachable(world, ordinal) if ordinal is not None else "it has no Pod"
            yield (
                f"{id_} is unreachable but may still have its data ({why}). Start it. If its disk is permanently "
                f"lost, run: kubectl annotate -n {cluster.namespace} raft/{cluster.name} --overwrite {replace}={id_}."
            )
    member_ordinals = {world.ordinal(id_) for id_ in member_ids}
    for volume in world.volumes:
        observation = world.member_at(volume.ordinal)
        silent = observation is None or observation.status is None
        unknown = (
            silent
            and volume.ordinal not in member_ordinals
            and _is_active_ordinal(world, volume.ordinal)
            and not volume.pending
        )
        if unknown and not explain_stranded(world, observation.pod if observation is not None else None, volume):
            pod = names.pod(cluster.name, volume.ordinal)
            yield (
                f"The contents of PVC {volume.name} are unknown ({explain_unreachable(world, volume.ordinal)}). "
                f"Start Pod {pod}."
            )


def _start_recovery(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    cluster, bootstrap = world.cluster, world.cluster.status.bootstrap
    lost = bootstrap.cluster_id if bootstrap is not None else ""
    suspect = bool(diagnosis.copied_from or diagnosis.restored)
    if not lost and list_foreign_claims(world) and (suspect or not diagnosis.has_quorum):
        return _record_cluster_id(world, diagnosis)
    recovery = RecoveryStatus(
        request_id=f"{_format_request_prefix(world)}{cluster.resource_version}",
        cluster_id=lost,
        lost=tuple(sorted(id_ for id_ in diagnosis.losses if is_permanently_gone(world, id_))),
        started_time=format_timestamp(world.now),
    )
    if not lost or (diagnosis.has_quorum and not suspect):
        return _finish_recovery(
            world, recovery, "NotNeeded", "the cluster has a quorum" if lost else "the cluster does not exist yet"
        )
    if diagnosis.unreachable_leader is not None:
        return None  # Even on restored volumes, a recovery could not freeze that leader.
    if find_successors(world, lost):
        return WriteRecovery(recovery, cluster.resource_version, f"cluster {lost} was already recovered manually")
    if diagnosis.verdict is ClusterHealth.DATA_LOST:
        return None
    if suspect:
        what = f"is a copy of {diagnosis.copied_from}" if diagnosis.copied_from else "runs on restored volumes"
        why = f"cluster {lost} {what}, and a user has requested a new cluster with its data"
        return _wait_if_blocked(world, diagnosis) or WriteRecovery(recovery, cluster.resource_version, why)
    if diagnosis.verdict is not ClusterHealth.QUORUM_LOST:
        return _wait_if_blocked(world, diagnosis) or Wait(
            "WaitingForLeader", "Enough members are responding to form a quorum. Waiting for them to elect a leader."
        )
    return _wait_if_blocked(world, diagnosis) or WriteRecovery(
        recovery, cluster.resource_version, f"cluster {lost} has lost its quorum, and a user has requested a recovery"
    )


def _record_cluster_id(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Records the ID of the cluster on the volumes.

    A recovery needs this ID, but the status of a recreated RaftCluster does not contain it.
    """
    holders = [
        (observation, status)
        for observation, status in iter_statuses(world)
        if status.cluster_id == diagnosis.cluster_id
    ]
    if not holders or list_predecessor_claims(world):
        return None
    seed, status = holders[0]
    bootstrap = BootstrapStatus(
        seed=seed.pod.name, node_id=status.node_id, cluster_id=diagnosis.cluster_id, adopted=True
    )
    why = f"the volumes hold cluster {diagnosis.cluster_id}, and a user has requested a recovery"
    return WriteBootstrap(bootstrap, world.cluster.resource_version, why)


def _wait_if_blocked(world: ObservedState, diagnosis: Diagnosis) -> Wait | None:
    obstacles = " ".join(describe_obstacles(world, diagnosis))
    return Wait("RecoveryBlocked", f"The cluster cannot be recovered yet. {obstacles}") if obstacles else None


def _adopt_successor(
    world: ObservedState, recovery: RecoveryStatus, observations: dict[str, MemberObservation]
) -> Decision:
    bootstrap = world.cluster.status.bootstrap
    if len(observations) > 1 or bootstrap is None or bootstrap.cluster_id != recovery.cluster_id:
        both = " and ".join(sorted(observations))
        return Wait(
            "SplitIdentity",
            f"Cluster {recovery.cluster_id} was recovered as {both}. Decide which cluster to keep.",
            blocked=True,
        )
    ((cluster_id, observation),) = observations.items()
    assert observation.status is not None
    if (note := record_volume_uid(world, observation)) is not None:
        return note  # The member's volume was restored, so the member must record the UID of the restored PVC.
    volume = world.volume(observation.pod.ordinal)
    changed = {
        "adopted": bootstrap.adopted or (volume is not None and volume.name in list_foreign_claims(world)),
        "cluster_id": cluster_id,
        "recovered_from": recovery.cluster_id,
        "seed": observation.pod.name,
        "node_id": observation.status.node_id,
    }
    why = f"{observation.pod.name} kept its data and is now the first member of cluster {cluster_id}"
    if recovery.lost:
        why += f"; any writes that were stored only on {', '.join(recovery.lost)} are lost"
    return WriteBootstrap(bootstrap.model_copy(update=changed), world.cluster.resource_version, why)


def _has_quorum(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the responding voters with intact data would form a quorum after being unfrozen."""
    if diagnosis.configuration is None or diagnosis.copied_from:
        return False
    halves = [voters_of(diagnosis.configuration), frozenset(m.id for m in diagnosis.configuration.outgoing)]
    intact_ids = {
        status.node_id
        for _, status in iter_statuses(world)
        if status.storage.healthy and status.state in _INTACT_STATES
    }
    intact_ids -= {id_ for id_, loss in diagnosis.losses.items() if not loss.given_up}
    return all(len(half & intact_ids) >= quorum(len(half)) for half in halves if half)


_INTACT_STATES = (State.FROZEN, State.PARTICIPATING, State.ISOLATED, State.LAGGING)


def _finish_recovery(world: ObservedState, recovery: RecoveryStatus, outcome: str, why: str) -> WriteRecovery:
    final_recovery = recovery.model_copy(update={"outcome": outcome})
    return WriteRecovery(final_recovery, world.cluster.resource_version, why)


def _unfreeze_members(world: ObservedState, why: str) -> Unfreeze | None:
    bootstrap = world.cluster.status.bootstrap
    return (
        Unfreeze(bootstrap.cluster_id, f"{_format_request_prefix(world)}wake", why) if bootstrap is not None else None
    )


def _is_frozen_by_operator(world: ObservedState) -> bool:
    """Returns True if the operator has frozen a member of this cluster. Manually frozen members are left frozen."""
    bootstrap = world.cluster.status.bootstrap
    cluster_id = bootstrap.cluster_id if bootstrap is not None else ""
    return any(
        s.cluster_id == cluster_id and (s.frozen_by or "").startswith(_format_request_prefix(world))
        for _, s in iter_statuses(world)
    )


def _format_request_prefix(world: ObservedState) -> str:
    return f"recover.{world.cluster.uid}."


def _is_active_ordinal(world: ObservedState, ordinal: int) -> bool:
    return ordinal < max(world.live_replicas or 0, *(pod.ordinal + 1 for pod in world.pods), 0)
