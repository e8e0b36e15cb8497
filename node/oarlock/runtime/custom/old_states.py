"""Keeps data from before cluster version 3 at its version until the members' states are known to be equal.

Before version 3, every member executed each command, so a nondeterministic command made the states diverge. From then
on, followers receive only the rows that a command changed, and would mix the leader's state with their own.

Invariants (safety rule 34, mixed versions):
* Only the members that the leader hears are compared. They are a quorum, and an absent member is compared when it
  returns, under safety rule 26 (state hash comparison).
* No state is replaced unless the user has chosen the leader's state, by deploying a newer version of the class.

Details of safety rule 34 (mixed versions):

* A changed class could replay the old calls differently. After the activation of version 3, each member therefore takes
  a snapshot and deletes its older ones. If it restarts before that, it checks the replay against its intact state file.
"""

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.raft.types import NodeId
from oarlock.runtime.context import Context
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.state.state_file import StateFile

ABSENT_TIMEOUTS = 3  # A member is absent if the leader has not heard it for this many election timeouts.


class OldStates:
    def __init__(self, context: Context, replica: Replica, state: StateFile) -> None:
        self._context, self._replica, self._state = context, replica, state

    @property
    def _may_differ(self) -> bool:
        environment = self._state.environment
        return bool(environment.class_version) and environment.cluster_version < self._context.machine.executes_since

    def obstacle(self) -> str:
        """On the leader, returns why the cluster version must not rise yet, or ""."""
        if not self._may_differ:
            return ""
        reports = self._replica.reports
        unmatched = [peer for peer in self._present_peers() if not reports.matches(peer)]
        waiting = f"the cluster accepts no write until cluster version {OLDEST_SERVED_VERSION} is active"
        if differing := [peer for peer in unmatched if peer in reports.finding.differing]:
            return (
                f"{waiting}, and the state of {', '.join(differing)} differs from the leader's; replace those members,"
                " or increase the `version` of the state machine class to make them copy the leader's state"
            )
        if unmatched:
            return (
                f"{waiting}, and the state of {', '.join(unmatched)} has not been compared with the leader's; if this"
                " persists, stop or replace those members"
            )
        return ""

    def peers_to_replace(self) -> list[NodeId]:
        """On the leader, returns the members whose state differs, and which run the leader's newer class version."""
        if not self._may_differ:
            return []
        version = self._replica.version
        own, members = version.own, version.members
        is_held = any(one.holds_class for one in members.values())
        if own.class_version <= self._state.environment.class_version or is_held:
            return []
        differing = self._replica.reports.finding.differing
        return [peer for peer in differing if members[peer].class_version == own.class_version]

    def _present_peers(self) -> list[NodeId]:
        """A new leader counts every peer at first, so that it compares the members that were started together."""
        since = self._context.now() - ABSENT_TIMEOUTS * self._context.settings.election_timeout_seconds
        peers = self._replica.core.peers.items()
        return [peer for peer, progress in peers if (progress.contact_at or progress.created_at) > since]
