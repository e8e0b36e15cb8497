"""Returns the facts that a member reports about its own health. This module does no I/O.

The state `Lagging` has many causes, so every reader of a status uses `facts_of` instead of combining other fields.
A member of release 0.7.0 sends no facts, and only this module derives them.

Details of safety rule 59 (working voters):

* A block by the disk takes precedence over the loss of contact that it causes.
"""

from oarlock.cluster.problems import SLOW_SYNC_SECONDS
from oarlock.cluster.remedies import DISK_IS_FULL
from oarlock.wire.admin_models import FactsModel, State, StatusResponse

DEFAULT_CONTACT_SECONDS = 2.0  # twice the default election timeout
_VOTING_STATES = (State.PARTICIPATING, State.ISOLATED, State.LAGGING)


def facts_of(status: StatusResponse, contact_seconds: float = DEFAULT_CONTACT_SECONDS) -> FactsModel:
    """`contact_seconds` is twice the election timeout. It affects only `is_isolated` of a member of release 0.7.0."""
    return status.facts or _derive(status, contact_seconds)


def is_blocked(status: StatusResponse) -> bool:
    """Returns True if the member's disk blocks its event loop. It then neither votes nor loads new credentials."""
    return facts_of(status).loop_blocked_seconds is not None


def _derive(status: StatusResponse, contact_seconds: float) -> FactsModel:
    storage, age = status.storage, status.leader_contact_age_seconds
    has_stand_in = status.impairment == "disk_hung" and status.drain_owners is None and age is None
    is_lagging = status.state is State.LAGGING
    if status.impairment:  # An impairment hides the state Isolated.
        is_isolated, is_stuck = is_lagging and (age is None or age > contact_seconds), False
    else:
        is_isolated = status.state is State.ISOLATED
        is_stuck = is_lagging and (storage.low_on_space or storage.integrity != "intact")
    return FactsModel(
        can_vote=status.state in _VOTING_STATES and not (status.failed or has_stand_in),
        can_store=storage.healthy and not (is_stuck or has_stand_in),
        is_isolated=is_isolated and not has_stand_in,
        disk=_derive_disk(status),
        loop_blocked_seconds=0.0 if has_stand_in else None,
    )


def _derive_disk(status: StatusResponse) -> str:
    if status.storage.healthy:
        if status.impairment == "disk_hung":
            return "hung"
        return "slow" if status.impairment == "disk_slow" or status.sync_seconds > SLOW_SYNC_SECONDS else "ok"
    if status.failed or status.state not in (*_VOTING_STATES, State.REPLAYING):
        return "unknown"  # `storage.failure` only repeats the reason for the member's state.
    return "full" if status.storage.failure in (None, DISK_IS_FULL) else "failed"
