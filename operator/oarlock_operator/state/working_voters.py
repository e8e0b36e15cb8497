"""Decides whether a member contributes to the quorum, which its Pod's readiness does not show. This module is pure.

An isolated or impaired member can be Ready, because it still serves reads. The operator therefore corrects the
PodDisruptionBudget with this module, and `kubectl raft doctor` uses it to explain that budget.
"""

from __future__ import annotations

from oarlock.wire.admin_models import State, StatusResponse

from .timing import Timing


def explain_not_working(status: StatusResponse | None, leader: StatusResponse | None, timing: Timing) -> str:
    """Returns a clause that says why the member does not contribute to the quorum, or an empty string.

    If no leader is known, only the member's own report counts. A missing response could then mean that the caller is
    cut off from a healthy cluster.
    """
    if status is None:
        return "its member does not respond" if leader is not None else ""
    if status.state is not State.PARTICIPATING:
        return f"its member is {status.state.value}"
    if not status.storage.healthy:
        return "its member's storage has failed"
    if leader is None or status.node_id == leader.node_id:
        return ""
    if (status.cluster_id, status.leader) != (leader.cluster_id, leader.node_id):
        return "its member does not follow the leader"
    peer = leader.peers.get(status.node_id)
    if peer is None or peer.contact_age_seconds is None or peer.contact_age_seconds > timing.election_seconds:
        return "the leader receives nothing from its member"
    return "its member is impaired" if peer.impaired else ""
