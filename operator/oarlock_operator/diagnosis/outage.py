"""Distinguishes a Pod template that repairs an outage from a template that was already waiting. This module is pure.

When the operator first observes a cluster without a leader, it stores a hash of the requested template in
`status.outageHash`. The field keeps that value until a leader is back, so it survives a restart of the operator. A
template is a repair only if its hash differs. If the operator finds a new spec and an outage at the same time, the spec
counts as the earlier of the two, unless timestamps prove otherwise. See safety rule 63 (updates and outages).
"""

from ..resources.statefulset import build_template
from ..state.observed import MemberObservation, ObservedState
from ..state.pod_status import parse_timestamp
from ..state.tls_stage import stage_of_spec

NO_REQUEST = "none"  # the value of `status.outageHash` if no update was waiting when the outage began
CLOCK_MARGIN_SECONDS = 10.0  # for the differences between the clocks of the API server, the kubelets and the operator


def hash_request(world: ObservedState) -> str:
    """Returns a hash of the spec's Pod template that depends neither on the operator's defaults nor on the members."""
    return build_template(world.cluster, "", stage_of_spec(world.cluster.spec.tls)).hash


def compute_outage_hash(world: ObservedState) -> str | None:
    """Returns the value of `status.outageHash`."""
    if world.barrier is not None:
        return None
    return world.cluster.status.outage_hash or (NO_REQUEST if _was_edited_in_outage(world) else hash_request(world))


def predates_outage(world: ObservedState) -> bool:
    """Returns True if the cluster has no leader, and the requested template has not changed since it lost the leader.

    The result is False for a cluster without fault tolerance, in which every restart is an outage.
    """
    cluster = world.cluster
    is_fault_tolerant = cluster.status.replicas > 1 and max(cluster.status.replicas, cluster.spec.replicas) > 2
    outage_hash = compute_outage_hash(world) if is_fault_tolerant and _has_run(world) else None
    return outage_hash is not None and outage_hash == hash_request(world)


def _was_edited_in_outage(world: ObservedState) -> bool:
    """Returns True if an idle cluster has lost its leader and then got a new spec, both while no operator ran."""
    cluster, status = world.cluster, world.cluster.status
    was_idle = status.operation is None and all(member.updated for member in status.members)
    if not was_idle or cluster.generation == status.observed_generation:
        return False
    writes = (entry for entry in cluster.raw_metadata.get("managedFields", ()) if "f:spec" in entry.get("fieldsV1", {}))
    edited_at = max((parse_timestamp(entry.get("time")) for entry in writes), default=0.0)
    led_until = max((_find_last_contact(world, member) for member in world.observations), default=world.now)
    return edited_at > led_until + CLOCK_MARGIN_SECONDS


def _find_last_contact(world: ObservedState, member: MemberObservation) -> float:
    """Returns the latest time at which this member may have had a leader, in Unix seconds."""
    if member.status is None:
        return world.now if member.pod.ready else member.pod.unready_since or world.now
    age_seconds = member.status.leader_contact_age_seconds
    return world.now - age_seconds if age_seconds is not None else member.pod.running_since or world.now


def _has_run(world: ObservedState) -> bool:
    """Returns False until members of a new cluster, or of a cluster that was upgraded with a stop, have responded."""
    return bool(world.cluster.status.version)
