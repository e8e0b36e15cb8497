"""Recognizes a leader that only its followers can reach. This module is pure, and `kubectl raft` uses it too.

Such a leader may be the process of a force-deleted Pod, so a different member can respond under its Pod's name. Only
the leader itself can transfer its leadership, because only it can pause the writes until its successor has caught up.

Details of safety rule 60 (operations beside a fault):

* If a follower completes a barrier for a leader that the operator cannot reach, the cluster has a quorum. The operator
  then starts neither a repair without a leader nor a quorum recovery. It forces no election either, because that would
  leave writes with unknown outcomes, and the same leader could win again.
"""

from collections.abc import Collection
from dataclasses import dataclass

from oarlock.wire.admin_models import Role, StatusResponse

from .. import names
from .timing import Timing


@dataclass(frozen=True, slots=True)
class UnreachableLeader:
    node_id: str
    term: int
    followers: tuple[str, ...]  # the node IDs of the members that report this leader

    @property
    def name(self) -> str:
        return names.member_name(self.node_id)

    @property
    def evidence(self) -> str:
        """A sentence with what the followers know."""
        followers, verb = ", ".join(map(names.member_name, self.followers)), "s" * (len(self.followers) == 1)
        return f"{followers} receive{verb} heartbeats from the leader {self.node_id} in term {self.term}."


def find_unreachable_leader(statuses: Collection[StatusResponse], timing: Timing) -> UnreachableLeader | None:
    """Returns the leader of the latest term, if followers have just heard it, but `statuses` lacks its response.

    The followers of a crashed leader also report it for one election timeout.
    """
    term = max((status.term for status in statuses if status.leader), default=0)
    followers = [
        status
        for status in statuses
        if status.term == term
        and status.role is Role.FOLLOWER
        and status.leader
        and status.leader_contact_age_seconds is not None
        and status.leader_contact_age_seconds <= timing.election_timeout_milliseconds / 1000
    ]
    leader_id = followers[0].leader if followers else None
    if leader_id is None or any(status.node_id == leader_id for status in statuses):
        return None
    return UnreachableLeader(leader_id, term, tuple(sorted(status.node_id for status in followers)))
