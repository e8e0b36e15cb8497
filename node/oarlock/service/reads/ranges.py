"""Starts range reads, and manages the resources that are shared by all range reads on a member."""

from __future__ import annotations

from typing import Final, NamedTuple

from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.long_operations import FairQueue, WaitForDisconnect
from oarlock.service.memory_budget import MemoryBudget
from oarlock.service.ranges import check_revision
from oarlock.service.reads.counts import RangeCounts
from oarlock.service.reads.selections import RangeQuery, Selection
from oarlock.service.reads.views import PinnedReader, View
from oarlock.service.types import LINEARIZABLE, Freshness

SORT_MEMORY_BYTES: Final = 64 << 20


class RangeRead(NamedTuple):
    """A range read in progress.

    Iterate over `selection.pages()` inside a `with reader` block. Leaving the block releases the read's resources.
    """

    reader: PinnedReader
    selection: Selection
    revision: int  # the store's revision when the read began, also if the query asks for an older revision


class RangeReads:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node
        self._queue, self._counts = FairQueue(), RangeCounts()
        self.sort_memory = MemoryBudget(SORT_MEMORY_BYTES)

    async def begin(
        self, context: RequestContext, query: RangeQuery, reported_revision: int, disconnect: WaitForDisconnect
    ) -> RangeRead:
        """Starts to read a range of keys.

        `reported_revision` is the highest revision that this member has reported to clients. Even a stale read waits
        until the member has applied that revision.
        """
        context.caller.check_read_range(query.key, query.end)
        await self._consensus.wait_until_fresh(context, freshness(query.stale, reported_revision))
        revision = current = self._node.revision
        if query.revision is not None:
            revision = query.revision
            check_revision(self._node, revision)
        reader = self.reader(revision, disconnect)
        return RangeRead(reader, self.select(View(reader, revision), query), current)

    def reader(self, revision: int, disconnect: WaitForDisconnect) -> PinnedReader:
        """Returns a reader. While it is open, compaction cannot delete `revision` or any later revision."""
        self._counts.use_state(self._node.environment)
        return PinnedReader(self._node.pins.hold(revision), self._queue, self.sort_memory, disconnect)

    def select(self, view: View, query: RangeQuery) -> Selection:
        return Selection(view, query, self._counts)


def freshness(stale: bool, reported_revision: int) -> Freshness:
    return Freshness(stale=True, min_revision=reported_revision) if stale else LINEARIZABLE
