"""Sorts the keys of a range in short steps, and within a memory limit.

Each page is sorted when it arrives, and the sorted runs are merged page by page when they are read. Both operations are
stable, so items with equal fields stay in key order. If the read has a limit of N items, at most about 2N items are
kept in memory.
"""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Iterable, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, Literal, NamedTuple, TypeAlias

from oarlock.kv import KeyValue
from oarlock.kv.query import MAX_PAGE_KEYS, PAGE_BYTES
from oarlock.service.errors import ResultTooLarge
from oarlock.service.reads.views import PinnedReader

ITEM_BYTES: Final = 200  # the memory of one item, without the bytes of its key and value

SortField: TypeAlias = Literal["key", "version", "create_revision", "mod_revision", "value"]


class Order(NamedTuple):
    field: SortField
    descending: bool


class SortedItems:
    """The first `limit` items in the given order, or all items if `limit` is 0.

    The memory of the items is charged to `reader.sort_memory` until the request ends.
    """

    def __init__(self, reader: PinnedReader, order: Order, limit: int) -> None:
        self._reader, self._limit = reader, limit
        self._field, self._descending = attrgetter(order.field), order.descending
        self._runs: list[list[KeyValue]] = []
        self._count = self._size_bytes = 0

    async def add(self, items: Sequence[KeyValue]) -> None:
        """Adds a page of items. The pages must be added in ascending key order. Raises ResultTooLarge."""
        run = sorted(items, key=self._field, reverse=self._descending)[: self._limit or None]
        self._add_run(run, _size_bytes(run))
        if 0 < 2 * self._limit <= self._count:
            best: list[KeyValue] = []
            size_bytes = 0
            async for page in self.pages():
                best += page
                size_bytes += _size_bytes(page)
            self._reader.sort_memory.release(self._size_bytes)
            self._runs, self._count, self._size_bytes = [], 0, 0
            self._add_run(best, size_bytes)

    async def pages(self) -> AsyncIterator[Sequence[KeyValue]]:
        """Yields the items in order. A page is never empty, and its total size is limited to about PAGE_BYTES."""
        merged = islice(heapq.merge(*self._runs, key=self._field, reverse=self._descending), self._limit or None)
        while True:
            await self._reader.pause()
            page: list[KeyValue] = []
            size_bytes = 0
            for item in merged:
                page.append(item)
                size_bytes += len(item.key) + len(item.value)
                if len(page) == MAX_PAGE_KEYS or size_bytes >= PAGE_BYTES:
                    break
            if not page:
                return
            self._reader.add_work(MAX_PAGE_KEYS if size_bytes >= PAGE_BYTES else len(page))
            yield page

    def _add_run(self, run: list[KeyValue], size_bytes: int) -> None:
        memory = self._reader.sort_memory
        if not memory.reserve(size_bytes):
            raise ResultTooLarge(
                f"the sorted reads on this member need more than {memory.budget.limit_bytes >> 20} MiB of memory; "
                "set a limit, read a smaller range, or read in ascending key order"
            )
        self._runs.append(run)
        self._count += len(run)
        self._size_bytes += size_bytes


def _size_bytes(items: Iterable[KeyValue]) -> int:
    return sum([ITEM_BYTES + len(item.key) + len(item.value) for item in items])
