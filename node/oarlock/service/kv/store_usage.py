"""Measures which prefixes fill the store, with a scan that can take minutes.

The scan pins no revision, so it has no time limit, and neither delays a compaction nor fails because of one. In return,
each key is counted as it is when the scan reaches it.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Final, NamedTuple

from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads.usage import LARGEST_KEYS, UsageCounter, UsageReport
from oarlock.kv.reads.version_sizes import read_sizes
from oarlock.machine import Trees
from oarlock.service.auth import check_still_valid
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.long_operations import LongOperation, WaitForDisconnect
from oarlock.service.types import Freshness

PROGRESS_SECONDS: Final = 1.0
_ENTRY_BYTES: Final = 2 * MAX_KEY_BYTES + 512  # An entry has its own name and its parent's name.


class UsageQuery(NamedTuple):
    prefix: bytes
    depth: int
    limit: int
    freshness: Freshness


class StoreUsage:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def measure(
        self,
        context: RequestContext,
        query: UsageQuery,
        disconnect: WaitForDisconnect,
        on_progress: Callable[[int], Awaitable[None]] | None = None,
    ) -> UsageReport:
        """Scans a prefix. About once a second, `on_progress` receives the number of changes that have been read."""
        node, usage = self._node, context.usage
        usage.key = query.prefix
        context.caller.check_read_prefix(query.prefix)
        await self._consensus.wait_until_fresh(context, query.freshness)
        with LongOperation(node.scheduler, usage, disconnect) as operation:
            if not operation.request_memory((query.depth * query.limit + LARGEST_KEYS) * _ENTRY_BYTES):
                await operation.wait_for_memory()
            with self._reader() as trees:
                metadata = read_metadata(trees)
            del trees  # Even an ended transaction occupies one of LMDB's reader slots until it is freed.
            counter = UsageCounter(query.prefix, query.depth, query.limit, metadata.floor)
            scanned, reported_at = 0, node.loop.time()
            start: bytes | None = b""
            while start is not None:
                if on_progress is not None and node.loop.time() - reported_at >= PROGRESS_SECONDS:
                    await on_progress(scanned)
                    reported_at = node.loop.time()
                await operation.share_loop()
                sizes, start = await node.cold_reads.run(read_sizes, self._reader, query.prefix, start)
                check_still_valid(node, context.caller)
                counter.add(sizes)
                usage.keys = scanned = scanned + len(sizes)
            return counter.finish(metadata.revision)

    def _reader(self) -> AbstractContextManager[Trees]:
        return self._node.environment.reader()
