"""Sorts the keys of a range in short steps, and within a memory limit.

Each page is sorted when it arrives, and the sorted runs are merged page by page when they are read. Both operations are
stable, so items with equal fields stay in key order. If the read has a limit of N items, at most about 2N items are
kept in memory.
"""

import heapq
from collections.abc import AsyncIterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, Literal, NamedTuple

from oarlock.kv import KeyValue
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.service.errors import ResultTooLarge
from oarlock.service.reads.views import STEP_BYTES, STEP_KEYS, PinnedReader, size_of

MAX_SORTED_BYTES: Final = 64 << 20  # for one request

type SortField = Literal["key", "version", "create_revision", "mod_revision", "value"]


class Order(NamedTuple):
    field: SortField
    descending: bool


class SortedItems:
    """The first `limit` items in the given order, or all items if `limit` is 0.

    The memory of the items counts toward the memory budget until the request ends.
    """

    def __init__(self, reader: PinnedReader, order: Order, limit: int) -> None:
        self._reader, self._limit = reader, limit
        self._field, self._descending = attrgetter(order.field), order.descending
        self._runs: list[list[KeyValue]] = []
        self._count = self._size_bytes = 0

    async def add(self, items: Sequence[KeyValue]) -> None:
        """Adds a page of items. The pages must be added in ascending key order. Raises RequestError."""
        run = sorted(items, key=self._field, reverse=self._descending)[: self._limit or None]
        self._add_run(run, size_of(run))
        if 0 < 2 * self._limit <= self._count:
            best: list[KeyValue] = []
            size_bytes = 0
            async for page in self.pages():
                best += page
                size_bytes += size_of(page)
            self._reader.usage.hold(-self._size_bytes)
            self._reader.sorted_bytes -= self._size_bytes
            self._runs, self._count, self._size_bytes = [], 0, 0
            self._add_run(best, size_bytes)

    async def pages(self) -> AsyncIterator[list[KeyValue]]:
        """Yields the items in order. A page is never empty, and its total size is limited to about STEP_BYTES."""
        merged = islice(heapq.merge(*self._runs, key=self._field, reverse=self._descending), self._limit or None)
        while True:
            await self._reader.share_loop()
            page: list[KeyValue] = []
            size_bytes = 0
            for item in merged:
                page.append(item)
                size_bytes += len(item.key) + len(item.value)
                if len(page) == STEP_KEYS or size_bytes >= STEP_BYTES:
                    break
            if not page:
                return
            yield page

    def _add_run(self, run: list[KeyValue], size_bytes: int) -> None:
        self._reader.sorted_bytes += size_bytes
        if self._reader.sorted_bytes > MAX_SORTED_BYTES:
            raise ResultTooLarge(
                f"sorting these keys needs more than {MAX_SORTED_BYTES >> 20} MiB of memory; "
                "set a limit, read a smaller range, or read in ascending key order"
            )
        if not self._reader.usage.reserve(size_bytes):
            raise out_of_memory()
        self._runs.append(run)
        self._count += len(run)
        self._size_bytes += size_bytes
