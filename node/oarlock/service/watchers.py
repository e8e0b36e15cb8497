"""Defines a watcher, its states, and the feeds that group watchers at the same position in history."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from oarlock.kv.history import KeyChange
from oarlock.service.auth import Caller
from oarlock.service.watch_events import RevisionCursor, Subscriber


@dataclass(frozen=True, slots=True)
class WatchRequest:
    key: bytes
    prefix: bool = False
    start_revision: int | None = None  # None means the next revision.
    puts: bool = True
    deletes: bool = True
    heartbeat_seconds: float | None = None  # shortens the interval of progress messages


class WatcherState(Enum):
    """The delivery state of a watcher.

    A watcher starts LIVE, or QUEUED if it starts at a past revision. It returns to one of these two states after it has
    stalled or received a large revision.
    """

    LIVE = auto()  # It is in the live feed, and receives each revision when it is applied.
    QUEUED = auto()  # It is behind the live feed, and waits for the next catch-up feed to start.
    CATCHING_UP = auto()  # It is in the catch-up feed.
    SENDING_PIECES = auto()  # It receives a large revision, one piece at a time.
    STALLED = auto()  # Its client is not reading.
    CLOSED = auto()


class Watcher:
    """One open watch. Every matching change up to the revision `position` has been sent."""

    __slots__ = (
        "caller",
        "cursor",
        "deletes",
        "key",
        "position",
        "prefix",
        "puts",
        "slot",
        "state",
        "subscriber",
        "ticks",
    )

    def __init__(self, request: WatchRequest, subscriber: Subscriber, caller: Caller, position: int, ticks: int):
        self.key, self.prefix, self.puts, self.deletes = request.key, request.prefix, request.puts, request.deletes
        self.subscriber, self.caller = subscriber, caller
        self.position = position
        self.state = WatcherState.CLOSED
        self.cursor: RevisionCursor | None = None  # set while a large revision is being sent
        self.ticks = ticks  # the interval between progress messages, in ticks of the hub's timer
        self.slot = 0  # the watcher's slot in the hub's timer wheel

    def wants(self, change: KeyChange) -> bool:
        if not (self.deletes if change.deleted else self.puts):
            return False
        return change.key.startswith(self.key) if self.prefix else change.key == self.key


class Feed:
    """A group of watchers that have received all changes up to `position`. The watchers are indexed by key and prefix.

    An individual watcher may be ahead of `position`, for example if its watch starts at a later revision.
    """

    def __init__(self, position: int) -> None:
        self.position = position
        self.watchers: dict[Watcher, None] = {}
        self._keys: dict[bytes, dict[Watcher, None]] = {}
        self._prefixes: dict[bytes, dict[Watcher, None]] = {}
        self._lengths: dict[int, int] = {}  # the number of prefixes of each length
        # The next revision may be too large to scan in one loop iteration. These fields then hold the scan's progress:
        # the matching watchers so far, and the last scanned sub-revision.
        self.large: set[Watcher] | None = None
        self.large_sub = -1

    def accepts(self, watcher: Watcher) -> bool:
        """Returns True if the watcher can join this feed without missing a change."""
        return watcher.position >= self.position + (self.large is not None)

    def add(self, watcher: Watcher) -> None:
        self.watchers[watcher] = None
        index, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        if watcher.prefix and watcher.key not in index:
            self._lengths[length] = self._lengths.get(length, 0) + 1
        index.setdefault(watcher.key, {})[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        del self.watchers[watcher]
        index, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        del index[watcher.key][watcher]
        if not index[watcher.key]:
            del index[watcher.key]
            if watcher.prefix:
                self._lengths[length] -= 1
                if not self._lengths[length]:
                    del self._lengths[length]
        if self.large is not None:
            self.large.discard(watcher)
        if not self.watchers:
            self.large = None

    def interested_in(self, change: KeyChange) -> Iterator[Watcher]:
        for watchers in (
            self._keys.get(change.key, {}),
            *[self._prefixes.get(change.key[:length], {}) for length in self._lengths if length <= len(change.key)],
        ):
            for watcher in watchers:
                if change.revision > watcher.position and (watcher.deletes if change.deleted else watcher.puts):
                    yield watcher
