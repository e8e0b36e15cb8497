"""Delays large events while the member lacks the memory to queue them (safety rule 53, fair sharing).

Each watcher's message is a separate copy, so one large value could otherwise fill the memory through its watchers.

Invariants:
* A stream waits only while the transport disconnects clients that do not read, which frees the memory for it.
* A small event never waits here. The transport pauses a connection that has not accepted its earlier output.
* A wait ends after MAX_WAIT_SECONDS, because other requests may keep the memory indefinitely.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.errors import overloaded
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.service.watch.events import ChangeSignal, Event, HistoryReader
from oarlock.service.watch.watchers import Watcher, WatcherState

SMALL_EVENTS_BYTES: Final = 4096
MAX_WAIT_SECONDS: Final = 10.0


class NoMemory(ColdRead):
    """Interrupts a stream before it has written anything, as a read of a cold page does."""

    def __init__(self, waits: MemoryWaits, watcher: Watcher) -> None:
        self._waits, self._watcher = waits, watcher

    def load_then(self, callback: Callable[[], None], is_obsolete: Callable[[], bool] = lambda: False) -> None:
        self._drop_frames()
        self._waits.add(self._watcher, callback)


class MemoryWaits:
    def __init__(self, loop: asyncio.AbstractEventLoop, reader: HistoryReader, budget: MemoryBudget) -> None:
        self._loop, self._reader, self._budget = loop, reader, budget
        self._waiting: list[tuple[Watcher, Callable[[], None], float]] = []

    def check(self, watcher: Watcher, events: Sequence[Event] | None = None) -> None:
        """Raises ColdRead if the watcher must wait. Without `events`, its next message counts as large."""
        if isinstance(watcher.subscriber, ChangeSignal) or not watcher.stream.account.lacks_memory:
            return
        if events is None or not _are_small(events):
            self._reader.interrupted = NoMemory(self, watcher)
            raise self._reader.interrupted

    def add(self, watcher: Watcher, resume: Callable[[], None]) -> None:
        self._waiting.append((watcher, resume, self._loop.time() + MAX_WAIT_SECONDS))

    def poll(self) -> None:
        """Resumes the streams that have memory again, and ends those that have waited too long."""
        waiting, self._waiting, now = self._waiting, [], self._loop.time()
        accounts = (watcher.stream.account for watcher, _, _ in waiting if watcher.state is not WatcherState.CLOSED)
        self._budget.delays_events = any(not account.is_heavy for account in accounts)
        for watcher, resume, deadline in waiting:
            if watcher.state is not WatcherState.CLOSED and watcher.stream.account.lacks_memory:
                if now < deadline:
                    self._waiting.append((watcher, resume, deadline))
                    continue
                watcher.stream.fail(overloaded("this member has no memory for this watch's events; use another member"))
            resume()


def _are_small(events: Sequence[Event]) -> bool:
    """Counts the previous values too, because only the subscriber knows whether it sends them."""
    size_bytes = 0
    for event in events:
        size_bytes += len(event.change.record)
        if size_bytes <= SMALL_EVENTS_BYTES and (previous := event.previous()) is not None:
            size_bytes += len(previous.key) + len(previous.value)
        if size_bytes > SMALL_EVENTS_BYTES:
            return False
    return True
