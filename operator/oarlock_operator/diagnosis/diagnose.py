"""Derives a `Diagnosis` from the observed state, and defines the terms that the planner relies on. This module is pure.

* A configuration is **confirmed** if it is committed, is not joint, and was reported by the leader. That leader must
  have completed a barrier (a linearizable read) in this reconcile. The operator changes the membership or lowers the
  number of replicas only if the configuration is confirmed.
* A voter is **participating** if it works according to `oarlock.wire.voters`, its disk is not proven lost, and its Pod
  is not terminating. Safety checks count only participating voters.
* A member is **lost** if there is proof that its disk is lost. `disk_evidence.py` lists what counts as proof. Being
  unreachable is never proof. A member also counts as lost if it is *given up*, which means that it is marked for
  replacement. Such a member can be lost and participating at the same time.
"""

from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property

from oarlock.wire.admin_models import ConfigurationModel, Role, State, StatusResponse
from oarlock.wire.voters import Assessment, Standing, Voters, assess_voters, choose_successor

from .. import names
from ..state.disk_evidence import DiskLoss, is_quorum_lost
from ..state.observed import Barrier, MemberObservation, ObservedState, Pod, voters_of
from ..state.unreachable_leader import UnreachableLeader, find_unreachable_leader
from .copies import find_original, find_restored_voters
from .disk_loss import find_disk_loss
from .faults import Fault, find_faults, is_creation_rejected
from .hibernation import is_hibernated, replicas_before
from .old_release import is_stopped_for_upgrade
from .storage_class import is_changing_class
from .tls_migration import parse_log_position


class ClusterHealth(StrEnum):
    HIBERNATED = "Hibernated"  # No Pods should run, so the members' health is not checked and no member counts as lost.
    UNINITIALISED = "Uninitialised"  # No member holds data, and none ever did.
    FOREIGN_VOLUMES = "ForeignVolumes"  # The volumes hold an earlier cluster of this name, which has no quorum.
    SPLIT_IDENTITY = "SplitIdentity"  # There are conflicting cluster IDs.
    DATA_LOST = "DataLost"  # The cluster was bootstrapped, but every disk is empty.
    HEALTHY = "Healthy"
    DEGRADED = "Degraded"  # There is a quorum, but not every voter is participating.
    QUORUM_UNCERTAIN = "QuorumUncertain"  # There is no quorum, but enough members may still return.
    QUORUM_LOST = "QuorumLost"  # Too many disks are proven lost for the remaining members to form a quorum.


@dataclass(frozen=True)
class Diagnosis:
    verdict: ClusterHealth
    cluster_id: str  # the recorded ID, or else the ID that the members agree on; empty if unknown
    leader: MemberObservation | None  # set only if the leader completed the barrier
    configuration: ConfigurationModel | None  # the leader's, or else the newest that any member reported
    confirmed: bool
    voters: Voters
    lost: frozenset[str]
    target: int  # the number of voters that the planner works toward; it is lower while a scale-out is withdrawn
    replicas: int  # the number of replicas that the StatefulSet should have at the moment
    losses: Mapping[str, DiskLoss] = field(default_factory=dict)  # the evidence for each lost member, by node ID
    copied_from: str = ""  # the scope of the original, if this cluster is a copy; a copy never has a leader
    restored: frozenset[str] = frozenset()  # voters on restored volumes, if only a quorum recovery can replace them
    faults: Mapping[int, Fault] = field(default_factory=dict)  # the lasting faults, by ordinal
    voter_ordinals: frozenset[int] = frozenset()
    unreachable_leader: UnreachableLeader | None = None  # set instead of `leader` if a follower completed the barrier

    @property
    def has_quorum(self) -> bool:
        """Whether a leader has proven its quorum, even if the operator cannot reach that leader."""
        return self.leader is not None or self.unreachable_leader is not None

    @cached_property
    def participating(self) -> frozenset[str]:
        return self.voters.working

    @property
    def voter_pods(self) -> int:
        """The number of Pods up to the highest voter."""
        return max(self.voter_ordinals, default=-1) + 1

    def is_working(self, pod: Pod) -> bool:
        return any(names.member_name(id_) == pod.name for id_ in self.participating)

    def is_gone(self, node_id: str) -> bool:
        """Returns True if the member's disk is lost, and the member is not merely marked for replacement."""
        return node_id in self.losses and not self.losses[node_id].given_up

    @property
    def initialised(self) -> bool:
        return self.configuration is not None and bool(self.cluster_id)


def diagnose(world: ObservedState) -> Diagnosis:
    """Returns the diagnosis of the observed state. Never raises."""
    bootstrap = world.cluster.status.bootstrap
    recorded_id = bootstrap.cluster_id if bootstrap else ""
    claims = _list_cluster_ids(world, recorded_id)
    cluster_id = recorded_id or (claims[0] if len(claims) == 1 else "")
    original = find_original(world, cluster_id)
    # A leader in a copy is ignored, because its configuration still lists the members of the original cluster.
    leader = None if original else _find_leader(world, cluster_id)
    configuration = _find_configuration(world, leader, cluster_id)
    if is_hibernated(world, configuration) or is_stopped_for_upgrade(world):
        return _diagnose_hibernated(world, cluster_id, configuration)
    confirmed = (
        leader is not None and configuration is not None and configuration.committed and not configuration.outgoing
    )
    losses = _find_losses(world, configuration) if configuration else {}
    gone = frozenset(id_ for id_, disk_loss in losses.items() if not disk_loss.given_up)
    voters = _assess_voters(world, configuration, leader, cluster_id, gone)
    ordinals = frozenset(ordinal for ordinal in map(world.ordinal, voters.ids) if ordinal is not None)
    # A new cluster accepts no writes until it first reaches `min_voters` voters. A lower `spec.replicas` therefore
    # takes effect only after that.
    target = max(world.cluster.spec.replicas, configuration.min_voters if configuration and cluster_id else 0)
    # During a storage class change, an extra voter joins before an old voter leaves.
    target += is_changing_class(world)
    if ordinals and configuration is not None and not configuration.min_voters and _is_withdrawn(world, ordinals):
        target = min(target, max(ordinals) + 1)
    return Diagnosis(
        verdict=_assess_health(world, recorded_id, claims, configuration, leader, voters.working, gone),
        cluster_id=cluster_id,
        leader=leader,
        configuration=configuration,
        confirmed=confirmed,
        voters=voters,
        lost=frozenset(losses),
        losses=losses,
        target=target,
        replicas=_compute_replicas(world, configuration, confirmed, target, adopted=bool(recorded_id)),
        copied_from=original,
        restored=find_restored_voters(world, configuration, frozenset(losses)),
        faults=find_faults(world, voters, has_leader=leader is not None),
        voter_ordinals=ordinals,
        unreachable_leader=None if original else _find_unreachable_leader(world, cluster_id),
    )


def _is_withdrawn(world: ObservedState, voter_ordinals: frozenset[int]) -> bool:
    """Returns True if the Pods above the highest voter must go, because they could take a voter's Node or quota.

    Both conditions outlast the withdrawal, so the operator does not alternate between adding and removing Pods.
    """
    rollout, size = world.cluster.status.rollout, max(voter_ordinals) + 1
    lacks_pod = any(world.member_at(ordinal) is None for ordinal in voter_ordinals)
    is_displacing = lacks_pod and (is_creation_rejected(world) or world.live_replicas == size)
    return is_displacing or bool(rollout and rollout.scale_out_withdrawn)


def _list_cluster_ids(world: ObservedState, recorded_id: str) -> list[str]:
    """Returns the cluster IDs that the members report.

    A quorum recovery gives the cluster a new ID, but a retained volume may still have the old ID. While the
    RaftCluster's status records no cluster ID, the result omits that old ID. Otherwise the operator would see two
    conflicting IDs, and could not adopt the recovered cluster.
    """
    cluster_ids = {
        status.cluster_id for _, status in iter_statuses(world) if status.cluster_id and status.state != State.STALE
    }
    replaced = set() if recorded_id else {status.recovered_from for _, status in iter_statuses(world)}
    return sorted(cluster_ids - replaced)


def _diagnose_hibernated(world: ObservedState, cluster_id: str, configuration: ConfigurationModel | None) -> Diagnosis:
    """Returns the diagnosis of a hibernated cluster. Pods that are still terminating are ignored."""
    return Diagnosis(
        verdict=ClusterHealth.HIBERNATED,
        cluster_id=cluster_id,
        leader=None,
        configuration=configuration,
        confirmed=False,
        voters=Voters(),
        lost=frozenset(),
        target=world.cluster.spec.replicas,
        replicas=0,
    )


def iter_statuses(world: ObservedState) -> Iterator[tuple[MemberObservation, StatusResponse]]:
    """Yields each member that responded, with its status."""
    for observation in world.observations:
        if observation.status is not None:
            yield observation, observation.status


def list_diverged(diagnosis: Diagnosis) -> list[str]:
    """Returns the members whose state differs from the leader's, according to the leader. Lost members are omitted."""
    leader, configuration = diagnosis.leader, diagnosis.configuration
    if leader is None or leader.status is None or configuration is None:
        return []
    peers = leader.status.peers
    member_ids = set(configuration.member_ids) - diagnosis.lost
    return sorted(id_ for id_ in member_ids if id_ in peers and peers[id_].diverged)


def choose_transfer_target(world: ObservedState, diagnosis: Diagnosis, among: Set[str]) -> str:
    """Returns the participating voter in `among` that should succeed the leader, or an empty string.

    A voter that is marked for replacement is the last resort. A voter whose state differs from the leader's is
    preferred, because a user may be replacing the leader to get rid of the leader's incorrect state.
    """
    assert diagnosis.leader is not None
    assert diagnosis.leader.status is not None
    working = diagnosis.participating & among
    staying = working - diagnosis.lost
    choices = (
        choose_successor(diagnosis.leader.status, world.timing.election_seconds, candidates)
        for candidates in (staying & set(list_diverged(diagnosis)), staying, working)
    )
    return next(filter(None, choices), "")


def list_blocked_claims(world: ObservedState, diagnosis: Diagnosis) -> list[str]:
    """Returns the terminating PVCs. Until such a PVC is gone, Kubernetes creates no Pod at its ordinal or above."""
    return [volume.name for volume in world.volumes if volume.terminating and volume.ordinal < diagnosis.replicas]


def _find_leader(world: ObservedState, cluster_id: str) -> MemberObservation | None:
    if world.barrier is None or not cluster_id:
        return None
    for observation, status in iter_statuses(world):
        same = status.node_id == world.barrier.node_id and status.term == world.barrier.term
        if same and status.role is Role.LEADER and status.cluster_id == cluster_id:
            return observation
    return None


def _find_unreachable_leader(world: ObservedState, cluster_id: str) -> UnreachableLeader | None:
    statuses = [status for _, status in iter_statuses(world) if status.cluster_id == cluster_id]
    leader = find_unreachable_leader(statuses, world.timing)
    return leader if leader is not None and world.barrier == Barrier(leader.node_id, leader.term) else None


def _find_configuration(
    world: ObservedState, leader: MemberObservation | None, cluster_id: str
) -> ConfigurationModel | None:
    """Returns the leader's configuration, or else the newest configuration that a member of this cluster reports.

    Configurations are ordered by term, and then by log index.
    """
    if leader is not None and leader.status is not None:
        return leader.status.configuration
    configurations = [
        status.configuration
        for _, status in iter_statuses(world)
        if status.cluster_id == cluster_id and status.configuration
    ]
    return max(configurations, key=parse_log_position, default=None) if cluster_id else None


def _find_losses(world: ObservedState, configuration: ConfigurationModel) -> dict[str, DiskLoss]:
    disk_losses = {member.id: find_disk_loss(world, member.id) for member in configuration.members}
    return {id_: disk_loss for id_, disk_loss in disk_losses.items() if disk_loss is not None}


def _assess_voters(
    world: ObservedState,
    configuration: ConfigurationModel | None,
    leader: MemberObservation | None,
    cluster_id: str,
    gone: frozenset[str],
) -> Voters:
    own = [(seen.pod, status) for seen, status in iter_statuses(world) if status.cluster_id in (cluster_id, None)]
    leader_id = leader.status.node_id if leader is not None and leader.status is not None else None
    statuses = {status.node_id: status for _, status in own}
    voters = assess_voters(configuration, statuses, leader_id, world.timing.election_seconds)
    stopping = {status.node_id for pod, status in own if pod.terminating}
    corrections = dict.fromkeys(voters.working & stopping, Assessment(Standing.STARTING, "its Pod is terminating"))
    corrections |= dict.fromkeys(voters.working & gone, Assessment(Standing.FAILING, "its disk is lost"))
    return replace(voters, members={**voters.members, **corrections})


def _assess_health(
    world: ObservedState,
    recorded_id: str,
    claims: list[str],
    configuration: ConfigurationModel | None,
    leader: MemberObservation | None,
    participating: frozenset[str],
    lost: frozenset[str],
) -> ClusterHealth:
    if recorded_id and claims and recorded_id not in claims:
        return ClusterHealth.SPLIT_IDENTITY
    if not recorded_id and len(claims) > 1:
        return ClusterHealth.SPLIT_IDENTITY
    if configuration is None:
        if recorded_id:
            empty = [status.state is State.IDLE for _, status in iter_statuses(world)]
            all_answer = len(empty) == len(world.observations) == (world.live_replicas or 0) and bool(empty)
            return ClusterHealth.DATA_LOST if all_answer and all(empty) else ClusterHealth.QUORUM_UNCERTAIN
        return ClusterHealth.FOREIGN_VOLUMES if list_foreign_claims(world) else ClusterHealth.UNINITIALISED
    voters = voters_of(configuration)
    if leader is not None:
        return ClusterHealth.HEALTHY if participating == voters else ClusterHealth.DEGRADED
    if is_quorum_lost(voters, lost, [member.id for member in configuration.outgoing]):
        return ClusterHealth.QUORUM_LOST
    if not recorded_id and list_foreign_claims(world):
        return ClusterHealth.FOREIGN_VOLUMES
    return ClusterHealth.QUORUM_UNCERTAIN


def holds_data(world: ObservedState) -> bool:
    """Returns True if the status or a PVC annotation shows that the volumes have held a cluster's data.

    No member needs to respond.
    """
    bootstrap = world.cluster.status.bootstrap
    return bool(bootstrap and bootstrap.cluster_id) or any(volume.member for volume in world.volumes)


def list_foreign_claims(world: ObservedState) -> list[str]:
    """Returns the names of the PVCs that were created for a different RaftCluster object."""
    return [volume.name for volume in world.volumes if volume.cluster_uid != world.cluster.uid]


def _compute_replicas(
    world: ObservedState, configuration: ConfigurationModel | None, confirmed: bool, target: int, *, adopted: bool
) -> int:
    """Returns the desired number of Pods.

    The number goes up as soon as any member reports a Raft configuration that needs more Pods. It goes down only on the
    basis of a confirmed configuration (see the module docstring).

    A removed member keeps reporting an old configuration that includes its own node ID. A node ID is therefore ignored
    if any committed configuration marks it as removed with a tombstone. Otherwise the StatefulSet would scale up and
    down for as long as that member's Pod is terminating.
    """
    if confirmed and adopted and configuration is not None:
        return max(target, _count_needed_pods(world, configuration, frozenset()))
    configurations = [status.configuration for _, status in iter_statuses(world) if status.configuration is not None]
    dead = frozenset(
        id_ for configuration in configurations if configuration.committed for id_ in configuration.tombstones
    )
    needed = max((_count_needed_pods(world, configuration, dead) for configuration in configurations), default=0)
    before = replicas_before(world)
    if world.live_replicas is None:  # The StatefulSet is being recreated, and the new one must keep all existing Pods.
        before = max((pod.ordinal + 1 for pod in world.pods), default=0)
    # Before a cluster is bootstrapped or adopted, every existing volume gets a Pod, because only a member can report
    # what its disk holds. Every volume also gets a Pod if the previous number of replicas is unknown.
    is_count_known = adopted and before > 0
    disks = (
        0 if is_count_known else max((volume.ordinal + 1 for volume in world.volumes if not volume.pending), default=0)
    )
    if not adopted and not configurations:  # A Pod without a bound volume holds no data, so it may be deleted.
        # A scheduled Pod has a bound volume, even if a stale read shows its PVC as pending.
        scheduled = max((pod.ordinal + 1 for pod in world.pods if pod.node), default=0)
        return max(target, needed, disks, min(before, scheduled))
    return max(target, before, needed, disks)


def _count_needed_pods(world: ObservedState, configuration: ConfigurationModel, dead: frozenset[str]) -> int:
    ordinals = [world.ordinal(member.id) for member in configuration.members if member.id not in dead]
    return 1 + max((ordinal for ordinal in ordinals if ordinal is not None), default=-1)
