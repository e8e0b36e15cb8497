"""Filters and sorts the keys of a range, applies the query's limit, and counts all keys in the range.

The result is called a selection. A selection in key order keeps no items in memory, so its memory use does not depend
on the size of the range. A selection in any other order keeps the keys and their metadata in memory. It loads the
values one page at a time, as the pages are requested. Only a selection that sorts by value keeps the values in memory
too.
"""

from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple

from oarlock.kv import KeyValue, Page
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.kv.reads.query import MAX_PAGE_KEYS
from oarlock.service.reads.counts import RangeCounts
from oarlock.service.reads.sorting import Order, SortedItems
from oarlock.service.reads.views import PARTS, View, size_of


class RevisionFilter(NamedTuple):
    """Inclusive bounds on a key's `mod_revision` and `create_revision`. The value 0 means that there is no bound."""

    min_mod: int = 0
    max_mod: int = 0
    min_create: int = 0
    max_create: int = 0

    def matching(self, items: Sequence[KeyValue]) -> list[KeyValue]:
        min_mod, max_mod, min_create, max_create = self
        return [
            item
            for item in items
            if min_mod <= item.mod_revision <= (max_mod or item.mod_revision)
            and min_create <= item.create_revision <= (max_create or item.create_revision)
        ]


class RangeQuery(NamedTuple):
    """A read of the key range from `key` to `end`. For the special values of `end`, see `kv/key_ranges.py`."""

    key: bytes
    end: bytes = ONE_KEY
    revision: int | None = None  # None reads the latest revision.
    limit: int = 0  # 0 means that there is no limit.
    order: Order | None = None  # None is ascending key order.
    filter: RevisionFilter | None = None
    keys_only: bool = False
    count_only: bool = False
    stale: bool = False  # True if the read need not be linearizable
    sorted_keys: int = 0  # If this is set, `order` considers only that many keys from the start of the range.


class Selection:
    """The keys that a range query selects. They can be read any number of times while the request's `PinnedReader` is
    open.

    `count` and `more` are valid only after a complete iteration over `pages`. `count` is the number of keys in the
    range, regardless of the limit and the filter. `more` is True if the limit excluded a key.
    """

    def __init__(self, view: View, query: RangeQuery, counts: RangeCounts) -> None:
        self._view, self._query, self._counts = view, query, counts
        self._sorted: SortedItems | None = None
        self.revision = view.revision
        self.count = 0
        self.more = False

    def pages(self) -> AsyncIterator[list[KeyValue]]:
        """Yields the selected items. No page is empty. Raises ResultTooLarge and the errors of `PinnedReader`.

        The suspended generators refer to the page, so the caller must clear it before waiting for a slow client.
        """
        query = self._query
        self._counts.use_stored_count(self._view, query.key, query.end)
        if query.order is not None and query.end != ONE_KEY and not query.count_only:
            return self._sorted_pages(query.order)
        if query.filter is not None and not query.count_only:
            return self._filtered_pages(query.filter)
        return self._plain_pages()

    async def page(self, after: bytes = b"", limit: int | None = None, parts: int = PARTS) -> Page:
        """Returns one page in key order, without counting the rest of the range. The query must have no filter.

        The page has at most `limit` keys, which sort after `after`. It may be short or empty even if more pages follow.
        With `parts=1`, it has the size of a page of `/v1`.
        """
        query, size = self._query, min(limit, MAX_PAGE_KEYS) if limit else MAX_PAGE_KEYS
        return await self._view.page(
            query.key, query.end, after, size, keys_only=query.keys_only, count_only=query.count_only, parts=parts
        )

    async def count_after(self, after: bytes) -> int:
        """Returns the number of keys that are in the range and sort after `after`."""
        view, query = self._view, self._query
        stored = None if after else view.stored_count(query.key, query.end)
        return await view.count_keys(query.key, query.end, after) if stored is None else stored

    async def _plain_pages(self) -> AsyncIterator[list[KeyValue]]:
        view, query = self._view, self._query
        key_count, after, more = 0, b"", True
        while more and not 0 < query.limit <= key_count:
            page = await self.page(after, query.limit - key_count if query.limit else None)
            key_count, after, more = key_count + page.count, page.after, page.more
            items = list(page.items)
            del page
            if items:
                yield items
            elif query.count_only:
                break
        self.count = await self._counts.count(view, query.key, query.end, after, key_count) if more else key_count
        self.more = self.count > key_count and not query.count_only

    async def _filtered_pages(self, bounds: RevisionFilter) -> AsyncIterator[list[KeyValue]]:
        query = self._query
        count = matched = 0
        async for items in self._view.pages(query.key, query.end, keys_only=True):
            matching = bounds.matching(items)
            selected = matching[: max(query.limit - matched, 0)] if query.limit else matching
            count, matched = count + len(items), matched + len(matching)
            self._view.reader.usage.hold(keys_bytes := size_of(items))
            if selected and query.keys_only:
                yield selected
            else:
                async for page in self._view.with_values(selected):
                    yield page
            self._view.reader.usage.hold(-keys_bytes)
            if 0 < query.limit < matched:
                count = await self._counts.count(self._view, query.key, query.end, items[-1].key, count)
                break
        self.count, self.more = count, 0 < query.limit < matched

    async def _sorted_pages(self, order: Order) -> AsyncIterator[list[KeyValue]]:
        if self._sorted is None:
            self._sorted = await self._sort(order)
        has_values, wants_values = order.field == "value", not self._query.keys_only
        async for items in self._sorted.pages():
            if has_values == wants_values:
                yield items
            elif has_values:
                yield [_without_value(item) for item in items]
            else:
                async for page in self._view.with_values(items):
                    yield page

    async def _sort(self, order: Order) -> SortedItems:
        view, query = self._view, self._query
        result = SortedItems(view.reader, order, query.limit)
        count = matched = 0
        async for page in view.pages(query.key, query.end, keys_only=order.field != "value"):
            items = page[: query.sorted_keys - count] if query.sorted_keys else page
            matching = items if query.filter is None else query.filter.matching(items)
            count, matched = count + len(items), matched + len(matching)
            if matching:
                await result.add(matching)
            if count == query.sorted_keys:
                count = await self._counts.count(view, query.key, query.end, items[-1].key, count)
                break
        self.count, self.more = count, 0 < query.limit < matched
        return result


def _without_value(item: KeyValue) -> KeyValue:
    return KeyValue(item.key, b"", item.create_revision, item.mod_revision, item.version, item.lease)
