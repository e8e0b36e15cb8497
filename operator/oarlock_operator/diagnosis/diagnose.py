"""Diagnose: what a world means. Pure; every word of the planner is defined here, once.

The three words that matter:

* **confirmed**: the configuration is committed, not joint, and was told by a leader that passed a barrier in this pass.
  Only a confirmed configuration permits a membership change or fewer replicas.
* **participating**: a voter of this cluster that says so, follows this leader, and has a healthy disk. Gates count
  nothing else.
* **lost**: proven, in one of the ways of `evidence`. A member that does not answer is never lost: that is uncertain,
  not proof. One that is *given up* is lost too, but participates for as long as it does.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass, field
from enum import StrEnum

from oarlock.wire.admin_models import ConfigurationModel, MemberModel, Role, State, StatusResponse

from ..state.observed import MemberObservation, ObservedState, quorum, voters_of
from .copies import copied_from, restored
from .disk_loss import DiskLoss, loss
from .hibernation import hibernates, replicas_before
from .storage_class import changing
from .tls_migration import place


class ClusterHealth(StrEnum):
    HIBERNATED = "Hibernated"  # there shall be no pods: nobody is judged, and nothing counts as lost
    UNINITIALISED = "Uninitialised"  # nobody holds data, and nobody ever did
    FOREIGN_VOLUMES = "ForeignVolumes"  # disks of an earlier cluster of this name, and no quorum of it to adopt
    SPLIT_IDENTITY = "SplitIdentity"  # two cluster ids claim to be this one
    DATA_LOST = "DataLost"  # it was founded, and every disk is empty
    HEALTHY = "Healthy"
    DEGRADED = "Degraded"  # a quorum, but not everybody
    QUORUM_UNCERTAIN = "QuorumUncertain"  # no quorum now; enough members may still return
    QUORUM_LOST = "QuorumLost"  # so many disks are proven lost that no quorum can return


@dataclass(frozen=True, slots=True)
class Diagnosis:
    verdict: ClusterHealth
    cluster_id: str  # effective; empty when none is known
    leader: MemberObservation | None  # only one that passed the barrier
    configuration: ConfigurationModel | None  # the leader's; else the newest that anybody told
    confirmed: bool
    participating: frozenset[str]
    lost: frozenset[str]
    target: int  # voters that the plan works towards
    replicas: int  # that the StatefulSet shall have now
    losses: Mapping[str, DiskLoss] = field(default_factory=dict)  # of each that is lost: how that is known
    copied_from: str = ""  # the scope of the original, if this cluster is a copy; a copy never has a leader
    restored: frozenset[str] = frozenset()  # voters on restored volumes that only a recovery can replace

    @property
    def initialised(self) -> bool:
        return self.configuration is not None and bool(self.cluster_id)


def diagnose(world: ObservedState) -> Diagnosis:
    """The meaning of a world. Never raises."""
    latch = world.cluster.status.bootstrap
    founded = latch.cluster_id if latch else ""
    claims = _cluster_ids(world, founded)
    cluster_id = founded or (claims[0] if len(claims) == 1 else "")
    original = copied_from(world, cluster_id)
    leader = None if original else _leader(world, cluster_id)  # A copy's leader would lead the original's members.
    configuration = _configuration(world, leader, cluster_id)
    if hibernates(world, configuration):
        return _hibernated(world, cluster_id, configuration)
    confirmed = (
        leader is not None and configuration is not None and configuration.committed and not configuration.outgoing
    )
    losses = _losses(world, configuration) if configuration else {}
    gone = frozenset(id_ for id_, found in losses.items() if not found.given_up)
    participating = (
        frozenset(_participating(world, configuration, leader, cluster_id, gone)) if configuration else frozenset()
    )
    # Until the latch of min_voters opens, no write is accepted: a smaller spec must wait until it has been reached.
    target = max(world.cluster.spec.replicas, configuration.min_voters if configuration and cluster_id else 0)
    target += changing(world)  # a further member votes before an old one leaves
    return Diagnosis(
        verdict=_verdict(world, founded, claims, configuration, leader, participating, gone),
        cluster_id=cluster_id,
        leader=leader,
        configuration=configuration,
        confirmed=confirmed,
        participating=participating,
        lost=frozenset(losses),
        losses=losses,
        target=target,
        replicas=_replicas(world, configuration, confirmed, target, adopted=bool(founded)),
        copied_from=original,
        restored=restored(world, configuration, frozenset(losses)),
    )


def _cluster_ids(world: ObservedState, founded: str) -> list[str]:
    """Returns the ids that members report. A retained volume of a recovered cluster does not prevent an adoption."""
    found = {status.cluster_id for _, status in answers(world) if status.cluster_id and status.state != State.STALE}
    replaced = set() if founded else {status.recovered_from for _, status in answers(world)}
    return sorted(found - replaced)


def _hibernated(world: ObservedState, cluster_id: str, configuration: ConfigurationModel | None) -> Diagnosis:
    """Also while the last pods end: what they say, and what is missing, is no reason to act."""
    return Diagnosis(
        verdict=ClusterHealth.HIBERNATED,
        cluster_id=cluster_id,
        leader=None,
        configuration=configuration,
        confirmed=False,
        participating=frozenset(),
        lost=frozenset(),
        target=world.cluster.spec.replicas,
        replicas=0,
    )


def answers(world: ObservedState) -> Iterator[tuple[MemberObservation, StatusResponse]]:
    """Those that answered, with their answers."""
    for seen in world.seen:
        if seen.status is not None:
            yield seen, seen.status


def differing(diagnosis: Diagnosis) -> list[str]:
    """Members whose state is not the leader's, by what the leader sees, and of whom nobody knows yet who is wrong."""
    leader, configuration = diagnosis.leader, diagnosis.configuration
    if leader is None or leader.status is None or configuration is None:
        return []
    peers = leader.status.peers
    known = {member.id for member in everybody(configuration)} - diagnosis.lost
    return sorted(id_ for id_ in known if id_ in peers and peers[id_].diverged)


def transfer_target(diagnosis: Diagnosis, leaving: Set[str]) -> str:
    """Who leads best when these leave; empty when nobody can. Of sound members one whose state is not that of the
    leader who leaves (a person may have given it up for that), then who has most of its log, then by name."""
    assert diagnosis.leader is not None
    assert diagnosis.leader.status is not None
    match = {id_: peer.match_index for id_, peer in diagnosis.leader.status.peers.items()}
    others = differing(diagnosis)
    heirs = sorted(diagnosis.participating - leaving)
    return max(heirs, key=lambda id_: (id_ not in diagnosis.lost, id_ in others, match.get(id_, -1)), default="")


def blocked_claims(world: ObservedState, diagnosis: Diagnosis) -> list[str]:
    """Claims that are ending but not gone: until then the controller recreates no pod of that or a later ordinal."""
    return [volume.name for volume in world.volumes if volume.terminating and volume.ordinal < diagnosis.replicas]


def everybody(configuration: ConfigurationModel) -> Iterator[MemberModel]:
    """Voters, learners and outgoing voters, each id once."""
    told: set[str] = set()
    for member in (*configuration.voters, *configuration.learners, *configuration.outgoing):
        if member.id not in told:
            told.add(member.id)
            yield member


def _leader(world: ObservedState, cluster_id: str) -> MemberObservation | None:
    if world.barrier is None or not cluster_id:
        return None
    for seen, status in answers(world):
        same = status.node_id == world.barrier.node_id and status.term == world.barrier.term
        if same and status.role is Role.LEADER and status.cluster_id == cluster_id:
            return seen
    return None


def _configuration(
    world: ObservedState, leader: MemberObservation | None, cluster_id: str
) -> ConfigurationModel | None:
    """The leader's; without a leader the newest that a member of this cluster told (by term, then index)."""
    if leader is not None and leader.status is not None:
        return leader.status.configuration
    told = [
        status.configuration for _, status in answers(world) if status.cluster_id == cluster_id and status.configuration
    ]
    return max(told, key=place, default=None) if cluster_id else None


def _losses(world: ObservedState, configuration: ConfigurationModel) -> dict[str, DiskLoss]:
    found = {member.id: loss(world, member.id) for member in everybody(configuration)}
    return {id_: one for id_, one in found.items() if one is not None}


def _participating(
    world: ObservedState,
    configuration: ConfigurationModel,
    leader: MemberObservation | None,
    cluster_id: str,
    lost: frozenset[str],
) -> Iterator[str]:
    if leader is None or leader.status is None:
        return
    voters = voters_of(configuration)
    for seen, status in answers(world):
        if (
            status.state is State.PARTICIPATING
            and status.node_id in voters
            and status.node_id not in lost
            and status.cluster_id == cluster_id
            and status.leader == leader.status.node_id
            and status.storage.healthy
            and not seen.pod.terminating
        ):
            yield status.node_id


def _verdict(
    world: ObservedState,
    founded: str,
    claims: list[str],
    configuration: ConfigurationModel | None,
    leader: MemberObservation | None,
    participating: frozenset[str],
    lost: frozenset[str],
) -> ClusterHealth:
    if founded and claims and founded not in claims:
        return ClusterHealth.SPLIT_IDENTITY
    if not founded and len(claims) > 1:
        return ClusterHealth.SPLIT_IDENTITY
    if configuration is None:
        if founded:
            empty = [status.state is State.IDLE for _, status in answers(world)]
            all_answer = len(empty) == len(world.seen) == (world.live_replicas or 0) and bool(empty)
            return ClusterHealth.DATA_LOST if all_answer and all(empty) else ClusterHealth.QUORUM_UNCERTAIN
        return ClusterHealth.FOREIGN_VOLUMES if foreign(world) else ClusterHealth.UNINITIALISED
    voters = voters_of(configuration)
    if leader is not None:
        return ClusterHealth.HEALTHY if participating == voters else ClusterHealth.DEGRADED
    if len(voters - lost) < quorum(len(voters)):
        return ClusterHealth.QUORUM_LOST
    if not founded and foreign(world):
        return ClusterHealth.FOREIGN_VOLUMES
    return ClusterHealth.QUORUM_UNCERTAIN


def holds_data(world: ObservedState) -> bool:
    """Was there ever a cluster on these volumes, whoever answers now?"""
    latch = world.cluster.status.bootstrap
    return bool(latch and latch.cluster_id) or any(volume.member for volume in world.volumes)


def foreign(world: ObservedState) -> list[str]:
    """Names of the volumes that were made for another object than this one."""
    return [volume.name for volume in world.volumes if volume.cluster_uid != world.cluster.uid]


def _replicas(
    world: ObservedState, configuration: ConfigurationModel | None, confirmed: bool, target: int, *, adopted: bool
) -> int:
    """How many pods there shall be: raised from anybody's configuration, lowered only from a confirmed one.

    A member that was removed keeps its old configuration, in which it still stands; the tombstones of all committed
    configurations take such ids out, else the StatefulSet would go up and down for as long as its pod is ending.
    """
    spec = max(world.cluster.spec.replicas, target)
    if confirmed and adopted and configuration is not None:
        return max(spec, _pods_for(world, configuration, frozenset()))
    told = [status.configuration for _, status in answers(world) if status.configuration is not None]
    dead = frozenset(id_ for one in told if one.committed for id_ in one.tombstones)
    needed = max((_pods_for(world, one, dead) for one in told), default=0)
    before = replicas_before(world)
    if world.live_replicas is None:  # made anew around its pods: none of them may go for that
        before = max((pod.ordinal + 1 for pod in world.pods), default=0)
    # Before a cluster is founded or adopted, every old disk gets its pod: only a member can say what its disk holds. So
    # it is where nothing else tells how many members there are.
    known = adopted and before > 0
    disks = 0 if known else max((volume.ordinal + 1 for volume in world.volumes if not volume.pending), default=0)
    if not adopted and not told:  # a pod without a disk may go: it holds nothing
        return max(spec, needed, disks)
    return max(spec, before, needed, disks)


def _pods_for(world: ObservedState, configuration: ConfigurationModel, dead: frozenset[str]) -> int:
    ordinals = [world.ordinal(member.id) for member in everybody(configuration) if member.id not in dead]
    return 1 + max((ordinal for ordinal in ordinals if ordinal is not None), default=-1)
