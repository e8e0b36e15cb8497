"""Reads the store at fixed revisions over several iterations of the event loop.

Invariants:
* A request pins its revision, which keeps that revision readable even if it is compacted (see `runtime/pins.py`). Every
  read uses this pin, so a compaction during the request cannot make the read fail.
* A request reads about one page before it lets other work run (safety rule 25, short read transactions). A small read
  therefore never has to wait until a large read has finished.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager
from operator import attrgetter
from typing import Final, NamedTuple

from oarlock import kv
from oarlock.kv import KeyValue, Page
from oarlock.kv.key_ranges import ONE_KEY
from oarlock.kv.query import MAX_PAGE_KEYS, PAGE_BYTES
from oarlock.machine import Trees
from oarlock.machine.interruption import current
from oarlock.runtime.cold_reads import ColdReads
from oarlock.runtime.pins import Pin
from oarlock.service.errors import revision_error
from oarlock.service.long_operations import FairQueue, WaitForDisconnect, WaitingClient
from oarlock.service.memory_budget import MemoryBudget, Reservation

STEP_WORK: Final = 128
"""A request lets other tasks run after this many units of work.

Reading one key counts as one unit, and so does reading WORK_BYTES of values.
"""
WORK_BYTES: Final = 2048
_SEEK_WORK: Final = 4  # the cost of opening a read transaction and seeking to a key
_VALUE: Final = attrgetter("value")


class PinnedReader:
    """Holds the resources of one request while it reads keys. Leaving the `with` block releases them.

    The resources are the request's memory for sorting, its entry in the `FairQueue`, and a pin. The pin prevents
    compaction from deleting the revision that is being read.

    A pin ends after a time limit, or when the member installs a snapshot. A read then raises PinEnded. With
    `outlasts_pin`, the read continues instead, and fails only if its revision has been compacted. `/v1` needs this,
    because it has no time limit for a streamed list. A read can also raise Disconnected or another RequestError.
    """

    __slots__ = ("_client", "_outlasts_pin", "_pin", "_queue", "_work", "cold_reads", "sort_memory")

    def __init__(
        self,
        pin: Pin,
        queue: FairQueue,
        cold_reads: ColdReads,
        sort_memory: MemoryBudget,
        disconnect: WaitForDisconnect,
        *,
        outlasts_pin: bool,
    ) -> None:
        self._pin, self._outlasts_pin = pin, outlasts_pin
        self.sort_memory = Reservation(sort_memory)
        self._queue, self._client = queue, WaitingClient(disconnect, queue)
        self.cold_reads = cold_reads
        self._work = 0

    def __enter__(self) -> PinnedReader:
        return self

    def __exit__(self, *_: object) -> None:
        self._pin.release()
        if self.sort_memory.size_bytes:
            self.sort_memory.__exit__()
        self._client.__exit__()

    def trees(self) -> AbstractContextManager[Trees]:
        """Opens a read transaction, which must be closed before the next `await`."""
        return self._pin.reader(optional=self._outlasts_pin)

    async def pause(self, *, before_long_step: bool = False) -> None:
        """Yields to other tasks once this request has done STEP_WORK units of work since its last pause.

        Pass `before_long_step=True` if slow work comes next. The request then also pauses if this event loop iteration
        has already run other slow work.
        """
        if self._work >= STEP_WORK or (before_long_step and self._queue.busy):
            self._work = 0
            await self._client.yield_to_others()

    def add_work(self, work: int) -> None:
        self._work += work
        if self._work >= STEP_WORK:
            self._queue.occupy()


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
    ) -> Page:
        """Returns one page of a range. See `kv.range_page`."""
        reader = self.reader
        await reader.pause(before_long_step=end != ONE_KEY)
        try:
            page = await reader.cold_reads.run(
                kv.range_page, reader.trees, key, end, after, limit, keys_only, count_only, self.revision, self.changes
            )
        except kv.RevisionUnavailable as error:
            raise revision_error(error) from None
        ended_early = page.more and (count_only or page.count < limit)
        value_bytes = 0 if keys_only else sum(map(len, map(_VALUE, page.items)))
        reader.add_work(STEP_WORK if ended_early else _SEEK_WORK + page.count + value_bytes // WORK_BYTES)
        return page

    async def pages(self, key: bytes, end: bytes, *, keys_only: bool) -> AsyncIterator[Sequence[KeyValue]]:
        """Yields all keys of a range in key order. No page is empty."""
        after, more = b"", True
        while more:
            page = await self.page(key, end, after, keys_only=keys_only)
            after, more = page.after, page.more
            if page.items:
                yield page.items

    async def count_keys(self, key: bytes, end: bytes, after: bytes) -> int:
        """Returns the number of keys that are in a range and sort after `after`."""
        count, more = 0, True
        while more:
            page = await self.page(key, end, after, count_only=True)
            count, after, more = count + page.count, page.after, page.more
        return count

    async def with_values(self, items: Sequence[KeyValue]) -> AsyncIterator[Sequence[KeyValue]]:
        """Loads the value of each item in `items`. Every item's key must exist in this view.

        Yields the items in pages of about PAGE_BYTES.
        """
        reader, position = self.reader, 0
        while position < len(items):
            await reader.pause()
            page, value_bytes = await reader.cold_reads.run(self._read_values, reader.trees, items, position)
            position += len(page)
            reader.add_work(_SEEK_WORK * len(page) + value_bytes // WORK_BYTES)
            yield page

    def _read_values(self, trees: Trees, items: Sequence[KeyValue], position: int) -> tuple[list[KeyValue], int]:
        """Returns the page that starts at `items[position]`, and the size of its values."""
        page: list[KeyValue] = []
        value_bytes = 0
        while position < len(items) and value_bytes < PAGE_BYTES:
            current.check()
            item = kv.get(trees, items[position].key, self.revision, self.changes)
            assert item is not None, "a key has disappeared from a pinned revision"
            page.append(item)
            value_bytes += len(item.value)
            position += 1
        return page, value_bytes
