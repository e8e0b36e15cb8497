"""Starts range reads, and manages the resources that are shared by all range reads on a member."""

from collections.abc import Sequence
from typing import NamedTuple

from oarlock import kv
from oarlock.runtime.node import Node
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import revision_error
from oarlock.service.long_operations import WaitForDisconnect
from oarlock.service.reads.counts import RangeCounts
from oarlock.service.reads.selections import RangeQuery, Selection
from oarlock.service.reads.views import PinnedReader, View
from oarlock.service.types import LINEARIZABLE, Freshness


class RangeRead(NamedTuple):
    """A range read in progress.

    Iterate over `selection.pages()` inside a `with reader` block. Leaving the block releases the read's resources.
    """

    reader: PinnedReader
    selection: Selection
    revision: int  # the store's revision when the read began, also if the query asks for an older revision


class Ranges:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node
        self._counts = RangeCounts()

    async def begin(
        self, context: RequestContext, query: RangeQuery, freshness: Freshness, disconnect: WaitForDisconnect
    ) -> RangeRead:
        """Starts to read a range of keys."""
        context.usage.key = query.key
        context.caller.check_read_range(query.key, query.end)
        await self._consensus.wait_until_fresh(context, freshness)
        revision = current = self._node.revision
        if query.revision is not None:
            revision = query.revision
            check_revision(self._node, revision)
        reader = self.reader(context, revision, disconnect)
        return RangeRead(reader, self.select(View(reader, revision), query), current)

    def reader(self, context: RequestContext, revision: int, disconnect: WaitForDisconnect) -> PinnedReader:
        """Returns a reader. While it is open, compaction cannot delete `revision` or any later revision."""
        pin = self._node.pins.hold(revision)
        self._counts.use_state(pin.lineage)
        return PinnedReader(self._node, pin, context.usage, disconnect)

    def select(self, view: View, query: RangeQuery) -> Selection:
        return Selection(view, query, self._counts)


def check_revision(node: Node, revision: int) -> None:
    """Raises an error if `revision` cannot be read, because it has been compacted or does not exist yet."""
    with node.environment.reader() as trees:
        try:
            kv.check_revision(trees, revision)
        except kv.RevisionUnavailable as error:
            raise revision_error(error) from None


def required_freshness(queries: Sequence[RangeQuery], reported_revision: int) -> Freshness:
    """Even stale reads wait for `reported_revision`, the highest revision that this member has sent to clients.

    Without a leader, they wait only for a revision that a query names, which must not be rejected as a future one.
    """
    if not queries or not all(query.stale for query in queries):
        return LINEARIZABLE
    named_revision = min(reported_revision, max(query.revision or 0 for query in queries))
    return Freshness(stale=True, min_revision=named_revision, preferred_revision=reported_revision)
