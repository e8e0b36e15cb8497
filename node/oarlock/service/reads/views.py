"""Reads the store at fixed revisions over several iterations of the event loop.

Invariants:
* A request pins its revision, which keeps that revision readable even if it is compacted (see
  `runtime/clients/pins.py`). Every read uses this pin, so a compaction cannot make it fail while the pin lasts.
* A request reads one page in each step of the scheduler (safety rule 25, short read transactions). A small read
  therefore never has to wait until a large read has finished.
* A large read holds no page while it waits for memory, and no grant while it waits for its client (safety rule 53,
  fair sharing). After such a wait, it asks only for the memory of its next page.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager
from operator import attrgetter
from typing import Final, NamedTuple

from oarlock import kv
from oarlock.kv import KeyValue, Page
from oarlock.kv.key_ranges import NO_END, ONE_KEY
from oarlock.kv.reads.key_count import stored_key_count
from oarlock.kv.reads.query import MAX_PAGE_KEYS, PAGE_BYTES
from oarlock.machine import Trees
from oarlock.machine.interruption import current
from oarlock.runtime.clients.pins import Pin
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.errors import CompactedDuringRead, ServiceError, revision_error
from oarlock.service.long_operations import LongOperation, WaitForDisconnect

PARTS: Final = 4  # A page that fits into one step is this many times smaller than a page of `/v1`.
STEP_KEYS: Final = MAX_PAGE_KEYS // PARTS
STEP_BYTES: Final = PAGE_BYTES // PARTS
ITEM_BYTES: Final = 200  # the memory of one item, without the bytes of its key and value
SMALL_READ_BYTES: Final = 32 << 10
WORKING_BYTES: Final = 4 << 20  # A larger read reserves this much for its current page, in decoded and encoded form.
_KEY: Final = attrgetter("key")
_VALUE: Final = attrgetter("value")


class PinnedReader(LongOperation):
    """Holds the resources of one request while it reads keys. Leaving the `with` block releases them.

    The resources are the request's working memory and a pin. The pin prevents compaction from deleting the revision
    that is being read.

    A pin ends after a time limit, or when the member installs a snapshot. The read then continues for as long as it
    takes, unless its revision is compacted. A read can also raise Disconnected or a RequestError.
    """

    def __init__(self, node: Node, pin: Pin, usage: RequestUsage, disconnect: WaitForDisconnect) -> None:
        super().__init__(node.scheduler, usage, disconnect)
        self._pin = pin
        self.cold_reads = node.cold_reads
        self.load = node.load
        self.sorted_bytes = self._read_bytes = 0
        self._has_read = self._had_grant = False

    def __exit__(self, *_: object) -> None:
        self._pin.release()
        super().__exit__()

    def trees(self) -> AbstractContextManager[Trees]:
        """Opens a read transaction, which must be closed before the next `await`."""
        return self._pin.reader(optional=True)

    def convert_error(self, error: kv.RevisionUnavailable) -> ServiceError:
        if isinstance(error, kv.Compacted) and self._pin.ended:
            return CompactedDuringRead(str(error), error.floor)
        return revision_error(error)

    @property
    def is_short(self) -> bool:
        """True if the request may read a single key without waiting for its turn."""
        return not self._has_read and not self._scheduler.is_busy

    def may_keep(self, size_bytes: int) -> bool:
        """Counts the memory of a page that was read. If the result is False, drop it and call `wait_for_memory`."""
        self._has_read = True
        self._read_bytes += size_bytes
        if self._read_bytes <= SMALL_READ_BYTES:
            return True
        self._scheduler.occupy()
        page_bytes, grant = 2 * size_bytes, self.usage.grant
        continues, self._had_grant = self._had_grant or grant is not None, True
        if grant is not None and page_bytes > grant.size_bytes:
            self.usage.release_grant()
        working_bytes = page_bytes if continues else max(WORKING_BYTES, page_bytes)
        return self.request_memory(working_bytes, page_bytes, continues=continues)


def size_of(items: Sequence[KeyValue]) -> int:
    return ITEM_BYTES * len(items) + sum(map(len, map(_KEY, items))) + sum(map(len, map(_VALUE, items)))


class View(NamedTuple):
    """A read-only view of the store at `revision`.

    If `changes` is set to N, the view includes only the first N changes of `revision`. A read can thus see the state in
    the middle of a transaction.
    """

    reader: PinnedReader
    revision: int
    changes: int | None = None

    async def page(
        self,
        key: bytes,
        end: bytes,
        after: bytes = b"",
        limit: int = MAX_PAGE_KEYS,
        *,
        keys_only: bool = False,
        count_only: bool = False,
        parts: int = PARTS,
    ) -> Page:
        """Returns one page of a range. See `kv.range_page`."""
        reader, limit = self.reader, min(limit, MAX_PAGE_KEYS // parts)
        arguments = key, end, after, limit, keys_only, count_only, self.revision, self.changes, parts
        while True:
            if end != ONE_KEY or not reader.is_short:
                await reader.share_loop()
            try:
                page = await reader.cold_reads.run(kv.range_page, reader.trees, *arguments)
            except kv.RevisionUnavailable as error:
                raise reader.convert_error(error) from None
            if reader.may_keep(ITEM_BYTES * len(page.items) + page.size_bytes):
                reader.usage.keys += page.count
                if page.more:
                    reader.load.record_progress(reader.usage)
                return page
            del page
            await reader.wait_for_memory()

    async def pages(self, key: bytes, end: bytes, *, keys_only: bool) -> AsyncIterator[Sequence[KeyValue]]:
        """Yields all keys of a range in key order. No page is empty."""
        after, more = b"", True
        while more:
            page = await self.page(key, end, after, keys_only=keys_only)
            after, more = page.after, page.more
            if page.items:
                yield page.items

    def stored_count(self, key: bytes, end: bytes) -> int | None:
        """Returns the number of keys in a range without reading them, or None if the store does not record it.

        The store records the number of all keys at its current revision. Call this method before the request waits for
        anything, because the next write ends that revision.
        """
        if key > b"\0" or end != NO_END or self.changes is not None:  # No key is empty.
            return None
        with self.reader.trees() as trees:
            return stored_key_count(trees, self.revision)

    async def count_keys(self, key: bytes, end: bytes, after: bytes) -> int:
        """Returns the number of keys that are in a range and sort after `after`."""
        count, more = 0, True
        while more:
            page = await self.page(key, end, after, count_only=True)
            count, after, more = count + page.count, page.after, page.more
        return count

    async def with_values(self, items: Sequence[KeyValue]) -> AsyncIterator[list[KeyValue]]:
        """Loads the value of each item in `items`. Every item's key must exist in this view.

        Yields the items in pages of about STEP_BYTES.
        """
        reader, position = self.reader, 0
        while position < len(items):
            await reader.share_loop()
            try:
                page = await reader.cold_reads.run(self._read_values, reader.trees, items, position)
            except kv.RevisionUnavailable as error:
                raise reader.convert_error(error) from None
            if reader.may_keep(size_of(page)):
                position += len(page)
                yield page
            else:
                del page
                await reader.wait_for_memory()

    def _read_values(self, trees: Trees, items: Sequence[KeyValue], position: int) -> list[KeyValue]:
        """Returns the page that starts at `items[position]`."""
        page: list[KeyValue] = []
        value_bytes = 0
        while position < len(items) and value_bytes < STEP_BYTES:
            current.check()
            item = kv.get(trees, items[position].key, self.revision, self.changes)
            assert item is not None, "a key has disappeared from a pinned revision"
            page.append(item)
            value_bytes += len(item.value)
            position += 1
        return page
