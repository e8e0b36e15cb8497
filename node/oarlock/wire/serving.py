"""Decides from a member's status whether it can take over from a voter. This module does no I/O.

The command and the operator both check this before they remove a voter, because a promoted member can have lost its
state since. See safety rule 13 (unique peer URLs and promotion).
"""

from oarlock.wire.admin_models import State, StatusResponse

_ACTIVE_STATES = (State.PARTICIPATING, State.LAGGING, State.ISOLATED)  # A learner is always Lagging.


def is_intact(status: StatusResponse) -> bool:
    return status.storage.integrity == "intact"


def explain_unable_to_serve(status: StatusResponse, target_index: int, *, may_be_damaged: bool = False) -> str:
    """Returns why the member cannot serve the state at `target_index`, or an empty string if it can.

    The caller must keep the target fixed while it waits, because a member never reaches a moving target under load.
    """
    detail = f" ({status.reason})" if status.reason else ""
    if status.state not in _ACTIVE_STATES:
        return f"{status.node_id} is {status.state}{detail}"
    if not is_intact(status) and not may_be_damaged:
        return f"the state of {status.node_id} is damaged{detail}"
    if not status.storage.healthy:
        return f"the storage of {status.node_id} has failed ({status.storage.failure})"
    if status.applied_index < target_index:
        space = ", and is low on disk space" if status.storage.low_on_space else ""
        progress = f"index {status.applied_index} of {target_index}"
        return f"{status.node_id} has applied the log only up to {progress}{detail}{space}"
    return ""
