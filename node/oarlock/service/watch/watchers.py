"""Defines watchers, their states, and feeds. A feed is a group of watchers at the same position in history."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, TypeAlias

from oarlock.kv.history import KeyChange
from oarlock.kv.key_ranges import BOUND_BYTES, NO_END, ONE_KEY, end_of_prefix
from oarlock.service.auth import Caller
from oarlock.service.watch.events import Event, RevisionCursor, Subscriber
from oarlock.service.watch.intervals import IntervalIndex

_AFTER_ALL_KEYS: Final = b"\xff" * BOUND_BYTES

Interest: TypeAlias = tuple[bytes, bool, bytes, bool, bool]
"""A watcher's filter, as the tuple (key, prefix, end, puts, deletes).

Watchers with equal filters match the same changes.
"""


@dataclass(frozen=True, slots=True)
class WatchRequest:
    """A watch of one key, of a prefix, or of the range from `key` to `end` (see `kv/key_ranges.py`).

    If `heartbeats` is True, the watch hub sends a progress message at the start and at intervals. The hub also closes
    the watch if the client stops reading. If `heartbeats` is False, the protocol handler must ask the hub for the
    progress. In that mode, the watch stays open while the client is not reading, and later continues where it stopped.
    It also stays open without a leader, and the protocol handler must close it when the member sends its clients away.
    """

    key: bytes
    prefix: bool = False
    start_revision: int | None = None  # None means the next revision.
    puts: bool = True
    deletes: bool = True
    heartbeat_seconds: float | None = None  # shortens the interval of progress messages
    heartbeats: bool = True
    end: bytes = ONE_KEY
    needs_previous: bool = False  # If True, the watch fails once a version that an event replaced has been compacted.


class WatcherState(Enum):
    """The delivery state of a watcher.

    A new watcher is QUEUED if it starts at a past revision, and LIVE otherwise. A watcher is STALLED while its client
    is not reading, and SENDING_PIECES while the events of one revision are sent to it in several pieces. When it leaves
    one of these two states, it becomes LIVE or QUEUED again.
    """

    LIVE = auto()  # It is in the live feed, and receives each revision when it is applied.
    QUEUED = auto()  # It is behind the live feed, and waits for the next catch-up feed to start.
    CATCHING_UP = auto()  # It is in the catch-up feed.
    SENDING_PIECES = auto()  # It receives the events of one revision in several pieces.
    STALLED = auto()  # Its client is not reading.
    CLOSED = auto()


class Watcher:
    """One open watch. Every matching change up to the revision `position` has been sent.

    If the watch covers a key range, `end` is the exclusive end of that range. If it covers a single key or a prefix,
    `end` is empty.
    """

    __slots__ = (
        "caller",
        "cursor",
        "deletes",
        "end",
        "heartbeats",
        "interest",
        "key",
        "needs_previous",
        "position",
        "prefix",
        "puts",
        "slot",
        "starts_at_floor",
        "state",
        "subscriber",
        "ticks",
    )

    def __init__(self, request: WatchRequest, subscriber: Subscriber, caller: Caller, position: int, ticks: int):
        self.key, self.prefix, self.end = request.key[:BOUND_BYTES], request.prefix, b""
        if request.end == end_of_prefix(request.key):
            self.prefix = True
        elif request.end != ONE_KEY:
            self.end = _AFTER_ALL_KEYS if request.end == NO_END else request.end[:BOUND_BYTES]
        self.puts, self.deletes = request.puts, request.deletes
        self.interest: Interest = (self.key, self.prefix, self.end, self.puts, self.deletes)
        self.heartbeats, self.needs_previous = request.heartbeats, request.needs_previous
        self.starts_at_floor = False  # True if the start revision was the compaction revision when the watch opened
        self.subscriber, self.caller = subscriber, caller
        self.position = position
        self.state = WatcherState.CLOSED
        self.cursor: RevisionCursor | None = None  # set while a revision is being sent in pieces
        self.ticks = ticks  # the interval between progress messages, in ticks of the hub's timer
        self.slot = 0  # the watcher's slot in the hub's timer wheel

    def wants(self, change: KeyChange) -> bool:
        if not (self.deletes if change.deleted else self.puts):
            return False
        if self.end:
            return self.key <= change.key < self.end
        return change.key.startswith(self.key) if self.prefix else change.key == self.key


@dataclass(slots=True)
class Broadcast:
    """Tracks the delivery of one revision to a feed's watchers. The delivery can take several event loop iterations."""

    revision: int
    remaining: deque[tuple[Watcher, list[Event]]]  # the watchers that have not been served, each with its events
    later: list[Event] | None  # the later events that may share a message with the revision, or None to merge nothing


class Feed:
    """A group of watchers that have received all changes up to the revision `position`.

    The feed indexes its watchers by key, prefix and range. An individual watcher may be ahead of `position`, for
    example if its watch starts at a later revision.
    """

    def __init__(self, position: int) -> None:
        self.position = position
        self.watchers: dict[Watcher, None] = {}
        self._keys: dict[bytes, dict[Watcher, None]] = {}
        self._prefixes: dict[bytes, dict[Watcher, None]] = {}
        self._lengths: dict[int, int] = {}  # the number of prefixes of each length
        self._ranges: IntervalIndex[Watcher] = IntervalIndex()
        # The next revision may be too large to scan in one loop iteration. These fields then hold the scan's progress:
        # the first and last matching sub-revision of each watcher so far, and the last scanned sub-revision.
        self.large: dict[Watcher, list[int]] | None = None
        self.large_sub = -1
        self.broadcast: Broadcast | None = None  # set if only some of the watchers have received the next revision

    def accepts(self, watcher: Watcher) -> bool:
        """Returns True if the watcher can join this feed without missing a change."""
        return watcher.position >= self.position + (self.large is not None)

    def add(self, watcher: Watcher) -> None:
        self.watchers[watcher] = None
        if watcher.end:
            self._ranges.add(watcher.key, watcher.end, watcher)
            return
        index, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        if watcher.prefix and watcher.key not in index:
            self._lengths[length] = self._lengths.get(length, 0) + 1
        index.setdefault(watcher.key, {})[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        del self.watchers[watcher]
        if self.large is not None:
            self.large.pop(watcher, None)
        if not self.watchers:
            self.large = self.broadcast = None
        if watcher.end:
            self._ranges.remove(watcher.key, watcher.end, watcher)
            return
        index, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        del index[watcher.key][watcher]
        if not index[watcher.key]:
            del index[watcher.key]
            if watcher.prefix:
                self._lengths[length] -= 1
                if not self._lengths[length]:
                    del self._lengths[length]

    def interested_in(self, change: KeyChange) -> Iterator[Watcher]:
        for watchers in (
            self._keys.get(change.key, {}),
            *[self._prefixes.get(change.key[:length], {}) for length in self._lengths if length <= len(change.key)],
            *(self._ranges.containing(change.key) if self._ranges.root is not None else ()),
        ):
            for watcher in watchers:
                if change.revision > watcher.position and (watcher.deletes if change.deleted else watcher.puts):
                    yield watcher
