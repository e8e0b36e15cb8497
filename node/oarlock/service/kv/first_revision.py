"""Prepares the store for etcd's clients, which treat revision 0 as "the latest revision".

Because 0 has that special meaning, they must never see the store at revision 0.
If the store is still at revision 0 when such a client sends a request, the member first raises the revision to 1,
without a watch event. If no etcd client ever uses the cluster, the store stays at revision 0 until the first write.

etcd's clients also expect that a member never goes back to an earlier revision. A restarted member continues
from a checkpoint, which may be older than the revisions that it had already reported. The member must therefore
catch up before it serves these clients.
"""

from oarlock.kv.commands import Begin, encode
from oarlock.service.consensus import Consensus
from oarlock.service.errors import check_ok


class FirstRevision:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node
        self._has_passed_barrier = False

    @property
    def exists(self) -> bool:
        """True if this member is ready to serve etcd's clients.

        That requires a store revision of at least 1. After a restart, the member must also be back at
        the highest revision that it had reported to clients.
        """
        driver = self._node.driver
        return (
            driver is not None
            and driver.environment.revision > 0
            and (self._has_passed_barrier or self._has_caught_up_without_leader)
        )

    @property
    def _has_caught_up_without_leader(self) -> bool:
        """True if this member has no leader, but has applied every entry that was in its log at startup.

        Such a member may serve serializable reads.
        """
        driver = self._node.driver
        return (
            driver is not None
            and not self._node.leader
            and driver.environment.applied.index >= driver.replica.last_index_at_start
        )

    @property
    def is_due(self) -> bool:
        """True if `create` still has to run before this member can serve etcd's clients.

        That is the case if the store is still at revision 0, or if this member has not caught up since its restart.
        """
        return self._node.driver is not None and not self.exists

    async def catch_up(self) -> None:
        """After a restart, waits until this member is back at the highest revision that it had reported to clients."""
        if not (self._has_passed_barrier or self._has_caught_up_without_leader):
            await self._consensus.read_barrier()
            self._has_passed_barrier = True

    async def create(self) -> None:
        """Prepares this member for etcd's clients: catches up with the leader, and moves a store at revision 0 to 1."""
        node, consensus = self._node, self._consensus
        await consensus.read_barrier()
        self._has_passed_barrier = True
        if node.revision == 0:
            result = check_ok(await consensus.deadlines.wait(node.propose(encode(Begin()), grows=False)))
            await consensus.wait_for_revision(result.revision)
