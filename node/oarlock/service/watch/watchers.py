"""Defines watchers, their filters and states, and the topics that hold them."""

from bisect import bisect_right
from dataclasses import dataclass
from enum import Enum, auto
from operator import attrgetter
from typing import Final, Protocol

from msgspec import Struct

from oarlock.kv.key_ranges import BOUND_BYTES, NO_END, ONE_KEY, end_of_prefix
from oarlock.kv.reads.history import KeyChange
from oarlock.runtime.errors import RequestError
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.runtime.sharing.memory import Account
from oarlock.service.auth import Caller
from oarlock.service.watch.events import RevisionCursor, Subscriber

_AFTER_ALL_KEYS: Final = b"\xff" * BOUND_BYTES

revision_of: Final = attrgetter("revision")


class Interest(Struct, frozen=True, gc=False):
    """A watcher's filter. `end` is the exclusive end of a key range, and is empty for a single key or a prefix."""

    key: bytes
    prefix: bool = False
    end: bytes = b""
    puts: bool = True
    deletes: bool = True

    @property
    def size_bytes(self) -> int:
        return len(self.key) + (0 if self.end == _AFTER_ALL_KEYS else len(self.end))

    def wants(self, change: KeyChange) -> bool:
        if not (self.deletes if change.deleted else self.puts):
            return False
        if self.end:
            return self.key <= change.key < self.end
        return change.key.startswith(self.key) if self.prefix else change.key == self.key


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

    def interest(self) -> Interest:
        prefix, end = self.prefix, b""
        if self.end == end_of_prefix(self.key):
            prefix = True
        elif self.end != ONE_KEY:
            end = _AFTER_ALL_KEYS if self.end == NO_END else self.end[:BOUND_BYTES]
        return Interest(self.key[:BOUND_BYTES], prefix, end, self.puts, self.deletes)


class WatcherState(Enum):
    LIVE = auto()  # It has received its events, and waits for a notification from the live feed.
    READY = auto()  # It may have events, and waits for its turn in its stream.
    QUEUED = auto()  # It needs matches that its topic does not have, and waits for a catch-up feed.
    CLOSED = auto()


class Watcher:
    """One open watch. Every matching change up to the revision `position` has been sent."""

    __slots__ = (
        *("backlog", "backlog_end", "closes_after_revision", "cursor", "heartbeats", "interest", "is_catching_up"),
        *("needs_previous", "position", "reported", "slot", "starts_at_floor", "state", "stream", "subscriber"),
        *("ticks", "topic"),
    )

    topic: Topic  # the topic in the live feed

    def __init__(self, request: WatchRequest, subscriber: Subscriber, stream: WatcherStream, position: int, ticks: int):
        self.interest = request.interest()
        self.heartbeats, self.needs_previous = request.heartbeats, request.needs_previous
        self.starts_at_floor = False  # True if the start revision was the compaction revision when the watch opened
        self.subscriber, self.stream = subscriber, stream
        self.position = position
        self.reported = position  # The client may resume after this revision, so no progress may be lower.
        self.state = WatcherState.CLOSED
        self.is_catching_up = False
        self.backlog: Topic | None = None  # the matches from a catch-up feed, up to the revision `backlog_end`
        self.backlog_end = 0
        self.cursor: RevisionCursor | None = None  # set while a revision is being sent in pieces
        self.closes_after_revision = False  # If True, the watcher closes after the last of those pieces.
        self.ticks = ticks  # the interval between progress messages, in ticks of the hub's timer
        self.slot = 0  # the watcher's slot in the hub's timer wheel

    def has_reached(self, revision: int) -> bool:
        """Returns True if no event up to `revision` is left to send. The live feed must have reached `revision`."""
        position, topic = self.position, self.topic
        return self.cursor is None and (position >= topic.latest or position >= max(revision, topic.complete_after))

    def set_catching_up(self, catching_up: bool) -> None:
        self.is_catching_up = catching_up
        self.subscriber.set_catching_up(catching_up)


class Match(Struct, gc=False):
    """The changes of one revision that match a topic. `first` and `last` are their lowest and highest sub-revision."""

    revision: int
    first: int
    last: int
    changes: list[KeyChange] | None  # None if the revision is too large to read at once


class Topic:
    __slots__ = ("complete_after", "interest", "latest", "matches", "size", "watchers")

    def __init__(self, interest: Interest, complete_after: int) -> None:
        self.interest, self.complete_after = interest, complete_after
        self.latest = complete_after  # No later match has been found.
        self.matches: list[Match] = []
        self.size = 0  # the number of watchers
        self.watchers: Branch | Watcher | None = None

    def drop_matches(self, revision: int) -> None:
        """Drops the matches up to `revision`."""
        if count := bisect_right(self.matches, revision, key=revision_of):
            self.complete_after = max(self.complete_after, self.matches[count - 1].revision)
            del self.matches[:count]


class Branch:
    """The watchers of one topic that belong to `owner`. A child that has had only one watcher is that watcher."""

    __slots__ = ("children", "is_queued", "owner", "revision")

    def __init__(self, owner: BranchOwner) -> None:
        self.owner = owner
        self.children: dict[object, Branch | Watcher] = {}
        self.revision = 0  # the revision of the waiting notification, if there is one
        self.is_queued = False  # True until the owner has passed on every notification

    def take_notification(self) -> tuple[int, list[Branch | Watcher]]:
        """Returns the waiting notification, and the children in reverse order."""
        revision, self.revision = self.revision, 0
        return revision, list(reversed(self.children.values()))

    def end_visit(self) -> None:
        self.is_queued = bool(self.revision)
        if self.is_queued:
            self.owner.branches.append(self)


class BranchOwner(Protocol):
    """A worker that passes on the notifications of its queued `branches` once it is started."""

    flow: Flow
    branches: list[Branch]

    def start(self) -> None: ...


class StreamGroup(BranchOwner, Protocol):
    """The counters of a group of streams. `fan_out.Group` implements this protocol."""

    size: int
    scans: int


class WatcherStream(BranchOwner, Protocol):
    """The stream that sends a watcher's events. `streams.Stream` implements this protocol."""

    groups: tuple[StreamGroup, StreamGroup, StreamGroup]
    caller: Caller
    account: Account
    watchers: dict[Watcher, None]

    def wake(self, watcher: Watcher) -> None: ...
    def send_now(self, watcher: Watcher) -> bool: ...
    def progress_of(self, watcher: Watcher) -> int | None: ...
    def remove(self, watcher: Watcher) -> None: ...
    def check_token(self) -> None: ...
    def fail(self, error: RequestError) -> None: ...
