"""Removes the next member whose volume has the old storage class. See `diagnosis/storage_class.py` for the procedure.

The cluster has a temporary extra member during a storage class change. After this rule removes a member, the rules for
lost disks take over. They replace the removed member's PVC, and add a new member on the new PVC.

A member with a fault goes last, unless the quorum needs the others, because its replacement may never become a voter.
"""

from oarlock.cluster.transfer_reasons import TransferReason

from ...diagnosis.diagnose import Diagnosis, choose_transfer_target
from ...diagnosis.faults import Fault
from ...diagnosis.pod_names import explain_stale_names
from ...diagnosis.quarantines import explain_quarantines
from ...diagnosis.storage_class import describe_progress, has_different_class, is_changing_class, needs_new_class
from ...state.observed import MemberObservation, ObservedState, Volume
from .. import pod_templates, safety
from ..actions import Decision, Transfer, Wait
from ..safety import Obstacle
from .volume_replacement import find_obstacle


def change_storage_class(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    configuration, leader = diagnosis.configuration, diagnosis.leader
    if configuration is None or leader is None or leader.status is None:
        return None
    volumes = {volume.ordinal: volume for volume in world.volumes if needs_new_class(world, volume)}
    old = {id_: volumes[ordinal] for id_ in configuration.member_ids if (ordinal := world.ordinal(id_)) in volumes}
    if not old:
        return None
    own, working = leader.status.node_id, diagnosis.participating
    order = sorted(old, key=lambda id_: (id_ not in working, id_ == own, -old[id_].ordinal))
    obstacles = {id_: _find_obstacle(world, diagnosis, id_, old[id_]) for id_ in order}
    leaving_id = next((id_ for id_ in order if obstacles[id_] is None), order[0])
    subject = f"{describe_progress(world)}. The next volume cannot be replaced yet"
    if obstacle := obstacles[leaving_id]:
        return obstacle.as_wait("WaitingForMembers", subject)
    volume = old[leaving_id]
    if why := find_obstacle(world, diagnosis, volume, leaving_id) or explain_stale_names(world, volume.ordinal):
        return Wait("WaitingForMembers", f"{describe_progress(world)}. {why.rstrip('.')}.")
    if leaving_id == own:
        target = choose_transfer_target(world, diagnosis, diagnosis.voters.ids)
        why = f"{own} is the leader, and its volume is the next one to be replaced"
        return Transfer(leader.pod, target, why, TransferReason.STORAGE_CHANGE)
    why = f"removing {leaving_id} to replace its volume; {describe_progress(world)}"
    return safety.plan_removal(diagnosis, {leaving_id}, why)


def _find_obstacle(world: ObservedState, diagnosis: Diagnosis, node_id: str, volume: Volume) -> Obstacle | None:
    extra, fault = world.cluster.spec.replicas, diagnosis.faults.get(volume.ordinal)
    if extra not in diagnosis.voter_ordinals:
        return Obstacle("a temporary extra member must become a voter first", [extra])
    is_unknown = fault is None and node_id in diagnosis.voters.ids - diagnosis.participating
    if is_unknown or (fault is not None and _may_not_terminate(world.member_at(volume.ordinal), fault)):
        return Obstacle(f"{node_id} must be healthy and participating first", [volume.ordinal])
    return (
        safety.check_recreation(world, diagnosis)
        or safety.find_unfinished_step(world, diagnosis)
        or safety.find_replacement(world, diagnosis)
        or safety.check_removal(world, diagnosis, {node_id})
    )


def _may_not_terminate(seen: MemberObservation | None, fault: Fault) -> bool:
    """The deleted PVC of such a Pod would keep Kubernetes from creating other Pods. A hung process cannot be killed."""
    if seen is None or fault is Fault.TERMINATING or (fault is Fault.NODE and seen.pod.node):
        return True
    return seen.status.impairment == "disk_hung" if seen.status is not None else not seen.pod.why


def find_start_obstacle(world: ObservedState, diagnosis: Diagnosis) -> Obstacle | None:
    """Returns why the StatefulSet cannot be re-created with a new PVC template yet, or None.

    A new StatefulSet gets the spec's Pod template immediately. It adopts no terminating Pod, fails to create a Pod of
    that name, and then creates no later Pod either. A Pod whose Node is not ready may start to terminate at any time.
    If the operator cannot read Nodes, that may be true of every member that is not running.
    """
    if pod_templates.read_live_hash(world) != pod_templates.render_spec(world).hash or pod_templates.is_recorded(world):
        return Obstacle("the rolling update must finish first")
    for volume in world.volumes:
        is_due = volume.ordinal < world.cluster.spec.replicas and has_different_class(world, volume)
        if is_due and (why := explain_quarantines(world, volume)):
            return Obstacle(why.rstrip("."))
    is_blind = world.surroundings is not None and bool(world.surroundings.hidden)
    unsafe = (Fault.NODE, Fault.DOWN) if is_blind else (Fault.NODE,)
    at_risk = [pod for pod in world.pods if pod.node and diagnosis.faults.get(pod.ordinal) in unsafe]
    if ending := [pod.ordinal for pod in world.pods if pod.terminating or pod in at_risk]:
        return Obstacle(f"a new StatefulSet could not adopt {safety.join_pods(world, ending)}", ending)
    if world.live_replicas != diagnosis.replicas:
        return Obstacle("a change of the membership must finish first")
    return safety.check_recreation(world, diagnosis) or safety.find_unfinished_step(world, diagnosis)


def report_class_change(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports a storage class change that has not started."""
    volumes = [volume for volume in world.volumes if volume.ordinal < world.cluster.spec.replicas]
    if is_changing_class(world) or not any(has_different_class(world, volume) for volume in volumes):
        return None
    obstacle = find_start_obstacle(world, diagnosis) or Obstacle("the StatefulSet must be re-created first")
    return obstacle.as_wait("StorageClassDiffers", f"{describe_progress(world)}. The change cannot start yet")
