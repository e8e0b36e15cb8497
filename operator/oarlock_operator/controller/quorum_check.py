"""Confirms, just before a voter's Pod is removed, that a quorum of the other voters stores a new log entry.

The plan rests on statuses that can be three seconds old, and the barrier may have been confirmed by the leaving voter
itself. This check finds a second fault in that time. See safety rule 60 (operations beside a fault).

Details of safety rule 60 (operations beside a fault):

* If the leader accepts no writes, its last entry and a recent contact suffice. A leader of release 0.7 does not report
  its own durable index, so it counts unless it is impaired.
"""

from contextlib import aclosing

from oarlock.wire.admin_models import Role, StatusResponse
from oarlock.wire.voters import Standing

from ..admin_client import MemberClient, MemberError
from ..diagnosis.diagnose import Diagnosis
from ..planner.actions import Wait
from ..state.observed import ObservedState, Pod
from .eviction import ActionDeferred


async def confirm_quorum_without(pod: Pod, world: ObservedState, diagnosis: Diagnosis, members: MemberClient) -> None:
    """Raises ActionDeferred unless the other working voters are a quorum now, or the Pod is exempt from the check."""
    leader = diagnosis.leader
    if leader is None or leader.status is None or _is_exempt(pod, world, diagnosis):
        return
    others = {id_ for id_ in diagnosis.participating if world.ordinal(id_) != pod.ordinal}
    why = "too few other voters are participating"
    try:
        async with aclosing(members.watch_new_entry(world.endpoint(leader.pod))) as reports:
            async for index, status in reports:
                if not _is_same_leadership(leader.status, status):
                    why = "the leader or the membership has just changed"
                    break
                confirmed = others & _list_acknowledging(status, index, world.timing.recent_contact_seconds)
                if diagnosis.voters.count_spare(confirmed) >= 0:
                    return
                if missing := sorted(others - confirmed):
                    why = f"{', '.join(missing)} did not acknowledge a new log entry"
    except MemberError as error:
        why = f"a request to the leader {leader.pod.name} failed: {error.why.rstrip('.')}"
    summary = f"{pod.name} is not restarted yet, because a quorum without it is not confirmed"
    absent = frozenset(n for n in diagnosis.voter_ordinals if n != pod.ordinal)
    raise ActionDeferred(Wait("QuorumUnconfirmed", f"{summary}: {why}. The operator retries.", ordinals=absent))


def _is_exempt(pod: Pod, world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns True if the Pod has no member that can vote, or if the user has asked for no fault tolerance."""
    voters = diagnosis.voters
    voting = voters.ids - voters.having(Standing.SILENT, Standing.DISABLED)
    return pod.ordinal not in map(world.ordinal, voting) or max(len(voters.ids), world.cluster.spec.replicas) <= 2


def _is_same_leadership(observed: StatusResponse, current: StatusResponse) -> bool:
    is_same_term = (current.node_id, current.term) == (observed.node_id, observed.term)
    return is_same_term and current.role is Role.LEADER and current.configuration == observed.configuration


def _list_acknowledging(leader: StatusResponse, index: int, contact_seconds: float) -> set[str]:
    """Returns the unimpaired members that have stored the log up to `index`, and that the leader still hears.

    A leader of release 0.7 does not report its own durable index, so it counts unless it is impaired.
    """
    peers = {
        id_
        for id_, peer in leader.peers.items()
        if peer.match_index >= index
        and not peer.impaired
        and peer.contact_age_seconds is not None
        and peer.contact_age_seconds <= contact_seconds
    }
    has_stored = leader.durable_index is None or leader.durable_index >= index
    return peers | {leader.node_id} if has_stored and not leader.impairment else peers
