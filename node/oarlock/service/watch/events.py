"""Defines the events that the watch hub delivers, and the interface through which a protocol receives them."""

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final, Protocol

from oarlock.kv import KeyValue
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.reads import history
from oarlock.kv.reads.history import KeyChange
from oarlock.machine import Trees
from oarlock.runtime.clients.cold_reads import ColdRead, ColdReads
from oarlock.runtime.errors import RequestError

SLICE_CHANGES: Final = 256
EVENT_BYTES: Final = 768  # the approximate memory of an event or a batch, without its data


class UncheckedGap(ColdRead):
    """Interrupts a read of the history until a page check has ended."""

    def __init__(self, check: asyncio.Task[None]) -> None:
        self._check = check

    def load_then(self, callback: Callable[[], None], is_obsolete: Callable[[], bool] = lambda: False) -> None:
        self._drop_frames()
        self._check.add_done_callback(lambda _: callback())


class HistoryReader:
    """Holds the LMDB read transaction of the current step, and a cache of the events that were sent recently.

    An event reads its values through this object instead of holding a transaction itself. An event can therefore be
    kept across steps, because it always uses the transaction that is currently open.
    """

    trees: Trees

    def __init__(
        self, cold_reads: ColdReads, cache_bytes: int, check_gap: Callable[[int], asyncio.Task[None] | None]
    ) -> None:
        """For `check_gap`, see `Scrubber.check_gap`."""
        self._cold_reads, self._max_cached_bytes, self._check_gap = cold_reads, cache_bytes, check_gap
        self._lineage: object = None  # The cached events of a damaged state must not outlive it.
        self.interrupted: ColdRead | None = None  # The delivery continues when this read's pages have been loaded.
        self._intact_revision = 0
        self._events: dict[tuple[int, int], Event] = {}
        self._slices: dict[tuple[int, ...], RevisionSlice] = {}
        self.batches: dict[Hashable, EventBatch] = {}
        self.cached_bytes = 0

    def begin_step(self, trees: Trees, lineage: object) -> None:
        self.trees, self._intact_revision = trees, 0
        if self.cached_bytes > self._max_cached_bytes or lineage is not self._lineage:
            self._lineage = lineage
            self.clear_cache()

    def clear_cache(self) -> None:
        self._events, self._slices, self.batches, self.cached_bytes = {}, {}, {}, 0

    def is_compacted(self, revision: int, needs_previous: bool = False) -> bool:
        """Returns True if the sweep may have deleted changes of `revision`, or previous versions that are needed."""
        if not self._intact_revision:
            self._intact_revision = history.oldest_revision_with_previous(self.trees)
        if revision >= self._intact_revision:
            return False
        return needs_previous or revision < history.oldest_complete_revision(self.trees)

    def event(self, change: KeyChange) -> Event:
        key = change.revision, change.sub
        if key not in self._events:
            self._events[key] = Event(change, self)
            self.cached_bytes += EVENT_BYTES + len(change.key) + len(change.record)
        return self._events[key]

    def slice_at(self, cursor: RevisionCursor) -> RevisionSlice:
        key = cursor.revision, cursor.after, cursor.last
        if key not in self._slices:
            current = self._slices[key] = RevisionSlice(self, cursor.revision, cursor.after, cursor.last)
            self.cached_bytes += EVENT_BYTES + 8 * len(current.events)
        return self._slices[key]

    def changes(self, revision: int, sub: int, end: int, limit: int) -> tuple[list[KeyChange], bool]:
        """Works like `history.changes`, but raises ColdRead or DamagedState instead of passing an unexplained gap."""
        page, more = self.read(history.changes, revision, sub, end, limit)
        gap = history.last_gap(page, revision, sub, 0 if more else end)
        if gap and not history.is_expected_gap(self.trees, gap) and (check := self._check_gap(gap)) is not None:
            self.interrupted = UncheckedGap(check)
            raise self.interrupted
        return page, more

    def read[T, *Arguments](self, function: Callable[[Trees, *Arguments], T], *arguments: *Arguments) -> T:
        """Returns `function(trees, *arguments)`, or raises ColdRead."""
        try:
            return self._cold_reads.attempt(function, self.trees, *arguments)
        except ColdRead as cold:
            self.interrupted = cold
            raise


class Event:
    """One change of one key. Its values are loaded on demand, which works only while the hub is calling a subscriber.

    All subscribers get the same object, so they can share the encoded forms of the event through `remember`.
    Loading a value can raise ColdRead.
    """

    __slots__ = ("_reader", "change", "encoded")

    def __init__(self, change: KeyChange, reader: HistoryReader) -> None:
        self.change, self._reader = change, reader
        self.encoded: dict[Hashable, bytes] = {}

    def remember(self, form: Hashable, encoded: bytes) -> None:
        self.encoded[form] = encoded
        self._reader.cached_bytes += len(encoded)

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
        """True if the client is not reading, or its stream has ended. The hub then sends only errors to the stream."""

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

        Returns the size of the piece in bytes.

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
        """Reports that the watch has ended with an error. This may happen between two pieces of one revision.

        Any error other than WatchCompacted must end the whole stream.
        """


class ChangeSignal:
    """A watch subscriber that only wakes a waiting task: it calls `wake` at the first event or error."""

    paused = repeats_revision = merges_revisions = False

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake: Callable[[], None] | None = wake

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
        wake, self._wake = self._wake, None
        if wake is not None:
            wake()


class RevisionSlice:
    """One chunk of a revision whose changes are sent in several chunks.

    A sub-revision is the position of a change within its revision. The chunk starts after the sub-revision `after`,
    which is -1 for the first chunk. It extends at most to the sub-revision `last`. `more` is True if further changes up
    to `last` remain.
    """

    def __init__(self, reader: HistoryReader, revision: int, after: int, last: int) -> None:
        start = (revision, after) if after >= 0 else (revision - 1, LAST_SUB)
        changes, more = reader.changes(*start, revision, min(SLICE_CHANGES, last - after))
        self.more = more and changes[-1].sub < last
        self.events = [reader.event(change) for change in changes]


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
        self.has_events = False  # True once an event for the watcher has been found
        self.sent = 0  # the number of events that the subscriber has accepted

    def remaining(self, current: RevisionSlice, wants: Callable[[KeyChange], bool]) -> Iterator[Event]:
        while self._index < len(current.events):
            if wants(current.events[self._index].change):
                yield current.events[self._index]
                self.sent += 1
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
