"""Removes surplus members.

Surplus learners never wait. If the leader is surplus, leadership is transferred first. One membership change removes
all surplus members. Once the leader has confirmed the new configuration (see `diagnose`), the operator lowers the
StatefulSet's replica count. The Pods of the removed members are deleted only then. A member is removed only if its
name has the form `<cluster>-<ordinal>`.
"""

from oarlock.cluster.transfer_reasons import TransferReason

from ...diagnosis.diagnose import Diagnosis, choose_transfer_target
from ...state.observed import ObservedState
from .. import safety
from ..actions import Decision, Transfer, Wait


def remove_members(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None or leader.status is None:
        return None
    leaving_ids = {id_ for id_ in configuration.member_ids if (world.ordinal(id_) or 0) >= diagnosis.target}
    if not leaving_ids:
        return None
    if (wait := _wait_if_unsafe(world, diagnosis, leaving_ids)) is not None:
        leaving_ids -= diagnosis.voters.ids
        if not leaving_ids:
            return wait
    if leader.status.node_id in leaving_ids:
        target = choose_transfer_target(world, diagnosis, diagnosis.voters.ids - leaving_ids)
        why = f"{leader.status.node_id} is the leader and is about to be removed"
        return Transfer(leader.pod, target, why, TransferReason.SCALE_DOWN)
    return safety.plan_removal(diagnosis, leaving_ids, f"removing {', '.join(sorted(leaving_ids))}")


def _wait_if_unsafe(world: ObservedState, diagnosis: Diagnosis, leaving_ids: set[str]) -> Wait | None:
    """A working voter leaves only if all members that stay are working voters, or the cluster would lose tolerance.

    A member whose PVC is being deleted still works, but it loses its data as soon as its Pod is deleted.
    """
    assert diagnosis.configuration is not None
    working = set(map(world.ordinal, diagnosis.participating))
    absent = [ordinal for ordinal in range(diagnosis.target) if ordinal not in working]
    is_joining = any(one.promote and one.id not in leaving_ids for one in diagnosis.configuration.learners)
    if diagnosis.voters.ids <= leaving_ids and not is_joining:
        why = "The scale-in is impossible, because none of the members that would remain is a voter."
        return Wait("CannotShrink", why, blocked=True, ordinals=frozenset(absent))
    obstacle = safety.check_removal(world, diagnosis, leaving_ids)
    if absent and safety.may_work(world, diagnosis, leaving_ids):
        why = f"{safety.join_pods(world, absent)} must be healthy and participating before other members are removed"
        obstacle = safety.Obstacle(why, absent)
    deleted = [volume.ordinal for volume in world.volumes if volume.terminating and volume.ordinal < diagnosis.target]
    if deleted and obstacle is None and safety.may_work(world, diagnosis, leaving_ids):
        why = f"{safety.join_pods(world, deleted)} must be replaced first, because of a PVC that is being deleted"
        obstacle = safety.Obstacle(why, deleted)
    return obstacle and obstacle.as_wait("CatchingUp" if is_joining else "WaitingForMembers", "The scale-in is waiting")
