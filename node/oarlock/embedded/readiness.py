"""Checks whether an embedded member can serve, and whether the cluster can rely on it while another member restarts.

`Node.ready` is not enough, because it deliberately stays true for a member that has lost contact with the others.
"""

from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node


async def explain_unready(node: Node, seconds: float) -> str:
    """Returns why the member is not ready, or "" if it is. A majority has `seconds` to confirm the member's state."""
    try:
        if reason := _local_reason(node):
            return reason
        await node.barrier(seconds)
        return _local_reason(node)  # The entries that the member has just applied may have demoted it.
    except RequestError as error:
        return error.message + _missing_voters(node)


def _local_reason(node: Node) -> str:
    """Returns a reason that needs no message to another member, or "". Raises RequestError."""
    configuration, status = node.active_driver().core.committed_placed.configuration, node.status()
    if status.storage.failure is not None:
        return status.storage.failure
    if status.leader is None:
        return f"it knows of no leader{_missing_voters(node)}"
    if configuration.min_voters:
        return f"the new cluster accepts commands once {configuration.min_voters} voters have joined"
    if configuration.outgoing:  # The old voters still need their own majority, so a new voter cannot replace one yet.
        return f"a membership change is in progress{_missing_voters(node)}"
    if node.node_id not in configuration.voter_ids:
        return status.reason or "it is not a voter yet"
    is_serving = node.ready or node.participation.stop_requested  # The application's last requests are still served.
    if is_serving and not node.active_driver().replica.writes.awaits_version:
        return ""
    return status.reason or "the cluster does not accept commands yet"


def _missing_voters(node: Node) -> str:
    """Returns a clause with the URL of each voter to which this member has no connection, or ""."""
    voters = node.driver.core.placed.configuration.all_voters if node.driver is not None else ()
    errors = node.transport.lasting_errors()
    missing = [
        f"{voter.peer_url} ({errors[voter.id].message})" if voter.id in errors else voter.peer_url
        for voter in voters
        if voter.id != node.node_id and not node.transport.connected(voter.id)
    ]
    return f"; check the connection to {', '.join(missing)}" if missing else ""
