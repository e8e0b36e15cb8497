"""Defines the events that the watch hub delivers, and the interface through which a protocol receives them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final, Protocol, TypeVar, TypeVarTuple

from oarlock.kv import KeyValue, history
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.history import KeyChange
from oarlock.machine import Trees
from oarlock.runtime.cold_reads import ColdRead, ColdReads
from oarlock.runtime.errors import RequestError

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

SLICE_CHANGES: Final = 256


class HistoryReader:
    """Holds the LMDB read transaction of the current event loop iteration, so that `Event` objects can read values.

    An event reads its values through this object instead of holding a transaction itself. An event can therefore be
    kept across iterations, because it always uses the transaction that is currently open.
    """

    trees: Trees

    def __init__(self, cold_reads: ColdReads) -> None:
        self._cold_reads = cold_reads
        self.interrupted: ColdRead | None = None  # The delivery continues when this read's pages have been loaded.

    def read(self, function: Callable[[Trees, *Arguments], T], *arguments: *Arguments) -> T:
        """Returns `function(trees, *arguments)`, or raises ColdRead."""
        try:
            return self._cold_reads.attempt(function, self.trees, *arguments)
        except ColdRead as cold:
            self.interrupted = cold
            raise


class Event:
    """One change of one key. Its values are loaded on demand, which works only while the hub is calling a subscriber.

    All subscribers get the same object, so they can cache the encoded forms of the event in `encoded` and share them.
    Loading a value can raise ColdRead.
    """

    __slots__ = ("_reader", "change", "encoded")

    def __init__(self, change: KeyChange, reader: HistoryReader) -> None:
        self.change, self._reader = change, reader
        self.encoded: dict[Hashable, bytes] = {}

    def item(self) -> KeyValue:
        """Returns the key, the value and the metadata that the change wrote. The change must be a put."""
        return self._reader.read(history.item_of, self.change)

    def previous(self) -> KeyValue | None:
        """Returns the version that the change replaced, or None if there was none or it has been compacted."""
        return self._reader.read(history.previous_version, self.change)


class EventBatch:
    """The events to send to a subscriber in one message. Subscribers that match the same events share one batch.

    Usually, all events belong to `revision`. If the subscriber accepts several revisions in one message, `revision` is
    the revision of the last event.
    """

    __slots__ = ("encoded", "events", "revision")

    def __init__(self, revision: int, events: Sequence[Event]) -> None:
        self.revision, self.events = revision, events
        self.encoded: dict[Hashable, bytes] = {}


class Subscriber(Protocol):
    """The object through which a protocol handler receives the events of one watch. None of its methods may block."""

    @property
    def paused(self) -> bool:
        """True if the client is not reading. While this is True, the hub sends the subscriber only errors."""

    @property
    def repeats_revision(self) -> bool:
        """True if the subscriber wants the hub to repeat the revision that it has just delivered in pieces.

        The hub checks this property after the revision's last piece. A subscriber can thus go through the events twice:
        first to compute the size of its message, and then to send the message.
        """

    @property
    def merges_revisions(self) -> bool:
        """True if one message of the protocol can hold the events of several revisions."""

    def on_resume(self, callback: Callable[[], None]) -> None:
        """Registers a function to call when a client that had stopped reading starts to read again."""

    def start(self) -> None:
        """Reports that the watch has been accepted. It is called before any other method."""

    def set_catching_up(self, catching_up: bool) -> None:
        """Tells the subscriber whether the next events are past events (True) or new events as they happen (False).

        A subscriber may buffer events while it is catching up. It must send the buffered events when it has caught up.
        """

    def send(self, batch: EventBatch) -> int | None:
        """Sends the events in one message, and returns the number of bytes written.

        If the events are too large for one write, the subscriber may write nothing and return None. The hub then
        delivers the revision in pieces, through `send_piece`. If an event raises ColdRead, the subscriber must have
        written nothing, and must let the exception propagate.
        """

    def send_piece(self, revision: int, events: Iterator[Event], *, last: bool) -> int:
        """Sends the next piece of a revision's events. A piece has as many events as fit into one write.

        Returns a number of bytes, which the hub deducts from its output budget for this event loop iteration.

        The subscriber may stop before the iterator `events` is exhausted. The last event that it took from the iterator
        then counts as unsent, and the next call starts with that event. `last` is True if `events` extends to the end
        of the revision. If an event raises ColdRead, the subscriber must end the piece before that event.
        """

    def send_progress(self, revision: int, *, resumable: bool) -> None:
        """Reports that all changes up to `revision` have been sent.

        `resumable` is False if the watch starts at a future revision. In that case, a client that reconnects must not
        use `revision` as its starting point.
        """

    def fail(self, error: RequestError) -> None:
        """Reports that the watch has ended with an error. This may happen between two pieces of one revision."""


class ChangeSignal:
    """A watch subscriber that only wakes a waiting task: it completes a future at the first event or error."""

    paused = repeats_revision = merges_revisions = False

    def __init__(self, future: asyncio.Future[None]) -> None:
        self._future = future

    def on_resume(self, callback: Callable[[], None]) -> None:
        """Does nothing, because this subscriber never pauses."""

    def start(self) -> None:
        """Does nothing, because this subscriber needs no setup."""

    def set_catching_up(self, catching_up: bool) -> None:
        """Does nothing, because this subscriber never buffers events."""

    def send(self, batch: EventBatch) -> int:
        self._signal()
        return 0

    def send_piece(self, revision: int, events: Iterator[Event], *, last: bool) -> int:
        deque(events, maxlen=0)
        self._signal()
        return 0

    def send_progress(self, revision: int, *, resumable: bool) -> None:
        """Does nothing, because a progress message is not a change."""

    def fail(self, error: RequestError) -> None:
        self._signal()

    def _signal(self) -> None:
        if not self._future.done():
            self._future.set_result(None)


class RevisionSlice:
    """One chunk of a revision whose changes are sent in several chunks.

    A sub-revision is the position of a change within its revision. The chunk starts after the sub-revision `after`,
    which is -1 for the first chunk. It extends at most to the sub-revision `last`. `more` is True if further changes up
    to `last` remain.
    """

    def __init__(self, reader: HistoryReader, revision: int, after: int, last: int) -> None:
        start = (revision, after) if after >= 0 else (revision - 1, LAST_SUB)
        changes, more = reader.read(history.changes, *start, revision, min(SLICE_CHANGES, last - after))
        self.start, self.last = (revision, after), last
        self.more = more and changes[-1].sub < last
        self.events = [Event(change, reader) for change in changes]


class RevisionCursor:
    """The position of one watcher within a revision whose events are sent in several pieces.

    `first` and `last` are the positions (sub-revisions) of the watcher's first and last event within the revision. Only
    the changes between them are read. Reading the whole revision for each watcher would be too slow, because thousands
    of watchers may each match just one of its keys.
    """

    def __init__(self, revision: int, first: int, last: int) -> None:
        self.revision, self.first, self.last = revision, first, last
        self.after = first - 1  # the sub-revision after which the current RevisionSlice starts
        self._index = 0  # the index of the next event within that slice

    def remaining(self, current: RevisionSlice, wants: Callable[[KeyChange], bool]) -> Iterator[Event]:
        while self._index < len(current.events):
            if wants(current.events[self._index].change):
                yield current.events[self._index]
            self._index += 1

    def advance(self, current: RevisionSlice) -> bool:
        """Moves the cursor to the next chunk of changes, if all events of the chunk `current` have been sent.

        Returns True if the watcher has now received all of its events in the revision.
        """
        if self._index < len(current.events):
            return False
        if current.more:
            self.after, self._index = current.events[-1].change.sub, 0
        return not current.more
