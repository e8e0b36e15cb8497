"""Distinguishes a lasting isolation from an election in progress. This module is pure."""

from collections.abc import Set
from typing import Final

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.voters import is_isolated

from ..state.observed import MemberObservation, ObservedState

HEALTH_OWNER: Final = "health"  # the owner of the drains of `planner/health_drain.py`
ELECTION_GRACE_SECONDS = 10.0  # After the election timeout, this allows for new connections and repeated elections.


def cannot_elect(world: ObservedState, voters: Set[str], lost: Set[str]) -> bool:
    """Returns True if a majority of the voters is running, but has had no leader for much longer than an election.

    No quorum is then left to protect, and a restart with a corrected template may help. The result is False
    while another voter is starting, so the Pods restart one at a time. While a voter fails to start, a majority must
    keep running, so that a bad image reaches only a minority.
    """
    ordinals = set(map(world.ordinal, voters - lost))
    members = [member for member in world.observations if member.pod.ordinal in ordinals]
    others = [member for member in members if not has_stayed_isolated(world, member)]
    spare = len(members) - len(others) - quorum(len(voters))
    if spare < 0 or not all(member.pod.is_overdue(world.now) for member in others):
        return False
    return spare > 0 or not any(member.status or member.pod.waiting or member.pod.crash for member in others)


def has_stayed_isolated(world: ObservedState, member: MemberObservation) -> bool:
    """Returns True if the member is Ready or drained, and has had no leader for much longer than an election."""
    if member.status is None or not is_isolated(member.status, world.timing.election_seconds):
        return False
    seconds = world.timing.election_seconds + ELECTION_GRACE_SECONDS
    contact_age = member.status.leader_contact_age_seconds
    has_started = has_health_drain(member.status) or (member.pod.ready and world.now - member.pod.ready_since > seconds)
    return has_started and (contact_age is None or contact_age > seconds)


def has_health_drain(status: StatusResponse) -> bool:
    return HEALTH_OWNER in (status.drain_owners or ())
