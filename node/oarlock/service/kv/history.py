"""Compacts the store's history, and computes the hash of the store at a revision."""

from dataclasses import dataclass
from typing import Final

from oarlock.kv import RevisionUnavailable, compaction, encode_compact
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads.revision_hash import RevisionHasher
from oarlock.machine import Status
from oarlock.machine.interruption import ReadInterrupted, interruptible
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.sharing.scheduler import SWEEPING
from oarlock.service.auth import audit
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, check_ok, revision_error
from oarlock.service.long_operations import LongOperation, WaitForDisconnect, WaitingClient
from oarlock.service.reads.ranges import check_revision

SWEEP_RETRY_SECONDS: Final = 0.01  # the polling interval while a pin or other work delays the sweep


@dataclass(frozen=True, slots=True)
class RevisionHash:
    value: int  # an unsigned 32-bit number, which is equal on all members for the same `hashed_revision`
    hashed_revision: int
    compact_revision: int  # the store's compaction revision when the request began, or 0 if there is none
    revision: int  # the store's revision when the request began


class History:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def compact(self, context: RequestContext, revision: int) -> int:
        """Discards the history before `revision`, and returns the store's revision.

        The method returns only after this member has applied the compaction, so later requests to this member see its
        effect.
        """
        context.caller.check_admin()
        result = await self._consensus.propose(context, encode_compact(revision), grows=False)
        if result.status == Status.COMPACTED:
            raise ServiceError("compacted", f"the history before revision {revision} has already been compacted")
        if result.status == Status.FUTURE:
            raise ServiceError(
                "future_revision", f"cannot compact to a future revision; the current revision is {result.revision}"
            )
        check_ok(result)
        audit(self._node, context.caller, "compacted", revision=revision)
        if self._compact_revision() < revision:
            await self._consensus.read_barrier()
        return result.revision

    async def wait_for_sweep(self, revision: int, disconnect: WaitForDisconnect) -> None:
        """After a successful `compact` to `revision`, waits until this member has deleted the compacted versions.

        The duration depends on the amount of history, so there is no deadline. Raises Disconnected or RequestError.
        """
        node = self._node
        with WaitingClient(disconnect) as client:
            while not self._is_swept(revision):
                await node.scheduler.turn(SWEEPING)
                if node.housekeeping.maintain():
                    await client.check_connection()
                elif not self._is_swept(revision):
                    await client.wait(node.loop.create_future(), node.loop.time() + SWEEP_RETRY_SECONDS)

    async def hash(self, context: RequestContext, revision: int, disconnect: WaitForDisconnect) -> RevisionHash:
        """Hashes this member's own state at `revision`, or at its current revision if `revision` is not positive.

        The method needs no leader. Raises RevisionCompacted, RevisionInFuture or Disconnected.
        """
        context.caller.check_admin()
        node = self._node
        node.apply_now()
        floor, current = self._compact_revision(), node.revision
        hasher = RevisionHasher(revision if revision > 0 else current)
        check_revision(node, hasher.revision)
        budget = FaultBudget(node.host)
        with (
            node.pins.hold(hasher.revision) as pin,
            LongOperation(node.scheduler, context.usage, disconnect) as operation,
        ):
            while True:
                await operation.share_loop()
                try:
                    with pin.reader(optional=True) as trees:
                        if interruptible(budget.check, hasher.step, trees):
                            return RevisionHash(hasher.value, hasher.revision, floor, current)
                except ReadInterrupted:  # Page faults have used up this iteration. The hasher keeps its progress.
                    await operation.check_connection()
                except RevisionUnavailable as error:
                    raise revision_error(error) from None

    def _compact_revision(self) -> int:
        with self._node.environment.reader() as trees:
            return read_metadata(trees).floor

    def _is_swept(self, revision: int) -> bool:
        with self._node.environment.reader() as trees:
            return compaction.has_reached(trees, revision)
