"""Decides whether a step may take voters away, by restarting or removing them. This module is pure.

Every operation uses this one check. Only the repair of a Pod whose member cannot vote, or cannot elect a leader, does
not (`rules/rolling_update/repair.py`). See safety rule 60 (operations beside a fault).

Details of safety rule 60 (operations beside a fault):

* A restart needs a quorum of the other working voters, even if its member does not work, because an impaired voter
  still commits.
* A removal needs a quorum of working voters in the new configuration. A learner may always leave.
* No working voter is taken away while a healthy member is joining, or before the voter that an update has restarted
  works again. Only a later update may pass that voter, once its fault has lasted. None is removed before the previous
  removed voter has a successor.
"""

from collections.abc import Collection, Iterable, Set
from typing import NamedTuple

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.serving import explain_unable_to_serve, is_intact
from oarlock.wire.voters import Standing

from .. import names
from ..diagnosis.diagnose import Diagnosis, iter_statuses, list_blocked_claims
from ..diagnosis.storage_class import needs_new_class
from ..diagnosis.tls_migration import parse_log_position
from ..state.observed import ObservedState, Pod
from . import earlier_faults, pod_templates
from .actions import Configure, Wait


class Obstacle(NamedTuple):
    """A clause that explains why a step must wait, and the ordinals of the members that it waits for."""

    why: str
    ordinals: Collection[int] = ()

    def as_wait(self, reason: str, subject: str) -> Wait:
        return Wait(reason, f"{subject}: {self.why}.", ordinals=frozenset(self.ordinals))


def check_restart(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> Obstacle | None:
    """The other working voters must be a quorum, unless the user has asked for no fault tolerance."""
    voters, others = diagnosis.voters.ids, {id_ for id_ in diagnosis.participating if world.ordinal(id_) != pod.ordinal}
    needed = len(voters) - 1 if max(len(voters), world.cluster.spec.replicas) <= 2 else quorum(len(voters))
    if pod.ordinal not in diagnosis.voter_ordinals or len(others) >= needed:
        return None
    why = f"without it, {len(others)} of {len(voters)} voters would participate, but a quorum needs {needed}"
    absent = set(_list_absent(world, diagnosis, voters)) - {pod.ordinal}
    return Obstacle(f"{pod.name} cannot be restarted: {why}", absent)


def check_removal(world: ObservedState, diagnosis: Diagnosis, leaving: Set[str]) -> Obstacle | None:
    """The working voters that stay must be a quorum of the new configuration. A learner may always leave.

    The leaving voters vote until the change is committed, so the old configuration keeps whatever quorum it has.
    """
    staying = diagnosis.voters.ids - leaving
    if staying == diagnosis.voters.ids:
        return None
    if len(diagnosis.participating & staying) < quorum(len(staying)):
        return Obstacle("too few other voters are participating", _list_absent(world, diagnosis, staying))
    if not may_work(world, diagnosis, leaving):
        return None
    if why := _explain_unable_to_take_over(world, diagnosis, leaving):
        return Obstacle(why)
    ordinals = set(map(world.ordinal, leaving))
    return find_unfinished_step(world, diagnosis, ordinals) or find_replacement(world, diagnosis)


def plan_removal(diagnosis: Diagnosis, leaving: Set[str], why: str) -> Configure:
    """Returns the change that removes these members, after `check_removal` has permitted it."""
    configuration, leader = diagnosis.configuration, diagnosis.leader
    assert configuration is not None
    assert leader is not None
    voters = tuple(member for member in configuration.voters if member.id not in leaving)
    learners = tuple(member for member in configuration.learners if member.id not in leaving)
    return Configure(leader.pod, voters, learners, configuration.id, why)


def may_work(world: ObservedState, diagnosis: Diagnosis, node_ids: Set[str]) -> bool:
    """Returns True if one of these members is a voter that works, or that has no known fault."""
    voters = node_ids & diagnosis.voters.ids
    return any(
        id_ in diagnosis.participating or world.ordinal(id_) not in diagnosis.faults
        for id_ in voters
        if not diagnosis.is_gone(id_)
    )


def _explain_unable_to_take_over(world: ObservedState, diagnosis: Diagnosis, leaving: Set[str]) -> str:
    """The participating voters that stay must have applied the configuration, which includes their own promotion.

    Unlike the commit index, that target does not move under load. They must also be intact, unless only damaged members
    leave. See safety rule 13 (unique peer URLs and promotion).
    """
    assert diagnosis.configuration is not None
    statuses = [status for _, status in iter_statuses(world) if status.node_id in diagnosis.participating]
    working = [status for status in statuses if status.node_id in leaving]
    _, target_index = parse_log_position(diagnosis.configuration)
    problems = (
        explain_unable_to_serve(status, target_index, may_be_damaged=not any(map(is_intact, working)))
        for status in statuses
        if working and status.node_id not in leaving
    )
    return "; ".join(filter(None, problems))


def find_unfinished_step(
    world: ObservedState, diagnosis: Diagnosis, ignored: Collection[int | None] = ()
) -> Obstacle | None:
    """Finds a restarting or joining member. Despite a fault, a voter counts if an update has restarted it."""
    assert diagnosis.configuration is not None
    faults, record = diagnosis.faults, earlier_faults.collect(world, diagnosis)
    is_updating = is_update_unfinished(world, diagnosis)
    for pod in (pod for pod in world.pods if pod.ordinal not in ignored):
        is_awaited = is_updating and pod.ordinal in diagnosis.voter_ordinals
        is_awaited = is_awaited and not earlier_faults.is_excused(world, diagnosis, record, pod)
        if pod.terminating and (is_awaited or pod.ordinal not in faults):
            return Obstacle(f"waiting for {pod.name} to terminate", [pod.ordinal])
        if is_awaited and not diagnosis.is_working(pod) and _may_be_restarted(world, diagnosis, pod):
            template = "the new" if pod_templates.is_updated(world, pod) else "a superseded"
            why = f"{pod.name} runs {template} template and must participate first ({describe_state(world, pod)})"
            return Obstacle(why, [pod.ordinal])
    flagged = {world.ordinal(learner.id) for learner in diagnosis.configuration.learners if learner.promote}
    vacant = set(range(diagnosis.target)) - diagnosis.voter_ordinals
    for ordinal in sorted(set(range(diagnosis.target)) - faults.keys() - {*ignored}):
        name, seen = names.pod(world.cluster.name, ordinal), world.member_at(ordinal)
        if seen is None:
            return Obstacle(f"waiting for {name} to be created")
        is_held_up = not vacant.isdisjoint(flagged & faults.keys() if ordinal in flagged else faults)
        if ordinal in vacant and (seen.status is None or not is_held_up):
            return Obstacle(f"waiting for {name} to become a voter", [ordinal])
    return None


def _may_be_restarted(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    """A member that the leader hears on the last good template has returned, even if the operator cannot reach it.

    After a further edit of the spec, a member on the superseded template counts until it has a lasting fault.
    """
    rollout, hidden = world.cluster.status.rollout, map(world.ordinal, diagnosis.voters.having(Standing.HIDDEN))
    is_hidden, is_good = pod.ordinal in hidden, rollout is not None and pod.revision == rollout.revision
    if pod_templates.is_updated(world, pod):
        return not (is_good and is_hidden)
    return bool(rollout and rollout.revision) and not (is_good or is_hidden or pod.ordinal in diagnosis.faults)


def is_update_unfinished(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True while a written template is being rolled out, even if another operation has taken the record."""
    has_record = bool(world.cluster.status.rollout and world.cluster.status.rollout.earlier_faults)
    is_needed = has_record or any(map(diagnosis.is_working, pod_templates.list_outdated(world)))
    return (is_needed or pod_templates.is_recorded(world)) and pod_templates.is_written(world)


def find_replacement(world: ObservedState, diagnosis: Diagnosis) -> Obstacle | None:
    """Finds a removed voter that has no successor yet. Further removals would shrink the cluster step by step.

    An unfinished scale-out counts only while the cluster has fewer than three voters.
    """
    assert diagnosis.configuration is not None
    operation = world.cluster.status.operation
    replaced = {*world.cluster.given_up, *([operation.target] if operation and operation.type == "Replace" else ())}
    vacant = {*range(max(3, diagnosis.voter_pods)), *map(world.ordinal, replaced)} - diagnosis.voter_ordinals
    # A learner that a storage class change has not reached yet was never removed by that change.
    learners = set(map(world.ordinal, diagnosis.configuration.member_ids))
    vacant -= learners & {volume.ordinal for volume in world.volumes if needs_new_class(world, volume)}
    ordinals = [ordinal for ordinal in range(diagnosis.target) if ordinal in vacant]
    return Obstacle(f"{join_pods(world, ordinals)} must become a voter first", ordinals) if ordinals else None


def check_recreation(world: ObservedState, diagnosis: Diagnosis) -> Obstacle | None:
    """Returns why Kubernetes might not recreate a Pod that the operator removes now, or None."""
    if claims := list_blocked_claims(world, diagnosis):
        why = f"waiting for PVC {', '.join(claims)} to be deleted, because it could block the creation of a Pod"
        return Obstacle(why, [volume.ordinal for volume in world.volumes if volume.name in claims])
    if missing := [ordinal for ordinal in range(diagnosis.voter_pods) if world.member_at(ordinal) is None]:
        return Obstacle(f"waiting for {join_pods(world, missing)} to be created", missing)
    return None


def describe_state(world: ObservedState, pod: Pod) -> str:
    seen = world.member_at(pod.ordinal)
    if seen is None or seen.status is None:
        return seen.why if seen is not None else pod.why or "its status has not been requested yet"
    return f"{seen.status.state}: {seen.status.reason}" if seen.status.state == "Outdated" else seen.status.state


def join_pods(world: ObservedState, ordinals: Iterable[int]) -> str:
    return ", ".join(names.pod(world.cluster.name, ordinal) for ordinal in sorted(ordinals))


def _list_absent(world: ObservedState, diagnosis: Diagnosis, voters: Set[str]) -> list[int]:
    return [ordinal for ordinal in map(world.ordinal, voters - diagnosis.participating) if ordinal is not None]
