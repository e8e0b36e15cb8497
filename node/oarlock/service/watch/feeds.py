"""Reads the store's history for watchers. The live feed reads new changes, and catch-up feeds read older changes.

A feed only records matches and notifies their watchers. It never waits until the events have been sent, so neither a
slow client nor a large number of watchers can hold it back.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from oarlock.kv.reads import history
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.request_failures import request_error
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.service.watch.fan_out import notify
from oarlock.service.watch.topics import OBJECT_BYTES, Matcher, Retention, Segment
from oarlock.service.watch.watchers import BranchOwner, StreamGroup, Watcher, WatcherState, WatcherStream
from oarlock.service.watch.workers import HOUSEKEEPING, MATCHING, Job, Runner, Worker

SMALL_SEGMENT_BYTES: Final = 16 << 10
DIRECT_WATCHERS: Final = 4  # The live feed itself sends a small segment to this many watchers.
SCAN_BYTES: Final = 1 << 20
SCAN_PARTS: Final = 16
MAX_OWN_SCANS: Final = (16, 4, 2)  # for a member, a caller and a connection; further streams share catch-up feeds
MANY_WATCHERS: Final = 16


class LiveFeed(Worker):
    def __init__(self, node: Node, runner: Runner) -> None:
        super().__init__(runner, MATCHING)
        self._node = node
        self.matcher, self.retention = Matcher(runner.reader, 0), Retention(node.settings.tuning.watch_match_bytes)
        self.waiting: deque[tuple[int, Worker]] = deque()  # Each worker starts when the feed reaches its revision.

    def work(self) -> Job:
        matcher = self.matcher
        while matcher.topics and matcher.position < (end := self._node.revision):
            segment = Segment()
            try:
                if not (yield from matcher.advance(end, segment)):
                    yield from self._skip_to(history.oldest_complete_revision(self.runner.reader.trees) - 1, segment)
            except DamagedState, MemoryError:
                yield from self._skip_to(end, segment)
            except DAMAGE_ERRORS as error:
                self._node.environment.on_damage(error)
                yield from self._skip_to(end, segment)
            direct = DIRECT_WATCHERS if segment.size_bytes <= SMALL_SEGMENT_BYTES else 0
            for topic, revision in segment.topics.items():
                direct -= topic.size
                if topic.watchers is not None:
                    notify(topic.watchers, revision, sends=direct >= 0)
                if direct < 0:
                    yield None
            while self.waiting and self.waiting[0][0] <= matcher.position:
                self.waiting.popleft()[1].start()
                yield None
            if segment.topics and self.retention.add(segment):
                yield from self.retention.trim()
            if matcher.position < end:
                yield None

    def _skip_to(self, revision: int, segment: Segment) -> Job:
        """Skips history that cannot be read. The watchers that need it fail when they try to catch up."""
        for topic in list(self.matcher.topics.values()):
            topic.complete_after, topic.latest = max(topic.complete_after, revision), max(topic.latest, revision)
            segment.topics[topic] = self.matcher.position + 1
            segment.size_bytes += OBJECT_BYTES
            yield None
        self.matcher.position = segment.revision = revision


class CatchUpFeed(Worker):
    """Scans a limited section of history for the queued watchers. Those that are still behind are queued again."""

    def __init__(self, node: Node, runner: Runner, flow: Flow, retention: Retention, on_end: Callable[[], None]):
        super().__init__(runner, flow)
        self._node, self._retention, self._on_end = node, retention, on_end
        self.queued: deque[Watcher] = deque()

    def work(self) -> Job:
        while self.queued:
            watchers, self.queued = self.queued, deque()
            try:
                yield from self._scan(watchers)
            except DamagedState as error:
                yield from self._fail(watchers, error.with_traceback(None))
            except DAMAGE_ERRORS as error:
                self._node.environment.on_damage(error)
                yield from self._fail(watchers, DamagedState())
            except Exception as error:
                yield from self._fail(watchers, request_error(error))
        self._on_end()

    def _fail(self, watchers: deque[Watcher], error: RequestError) -> Job:
        """Ends watchers that would miss events, so that their clients resume elsewhere."""
        while watchers:
            if (watcher := watchers.pop()).state is WatcherState.QUEUED:
                watcher.stream.fail(error)
            yield None

    def _scan(self, watchers: deque[Watcher]) -> Job:
        end = self._node.revision
        matcher, segment = Matcher(self.runner.reader, end), Segment()
        for watcher in watchers:
            if watcher.state is WatcherState.QUEUED:
                watcher.backlog = matcher.join(watcher.interest, 0)
                matcher.position = min(matcher.position, watcher.position)
            yield None
        # A scan for many watchers is longer, so that it is worth the cost of indexing them.
        max_bytes = SCAN_BYTES + OBJECT_BYTES * len(matcher.topics)
        for _ in range(SCAN_PARTS + len(watchers) // MANY_WATCHERS):
            if matcher.position >= end or segment.size_bytes >= max_bytes:
                break
            reads_large = not segment.topics or len(watchers) >= MANY_WATCHERS  # Otherwise, send the matches first.
            if not (yield from matcher.advance(end, segment, reads_large=reads_large)):
                break
            yield None
        while watchers:
            if (watcher := watchers.popleft()).state is WatcherState.QUEUED:
                watcher.backlog_end = matcher.position
                watcher.stream.wake(watcher)
            if watcher.backlog is not None:
                matcher.leave(watcher.backlog)  # Freeing a large index at once would block the event loop.
            yield None
        if segment.topics and self._retention.add(segment):
            yield from self._retention.trim()


class CatchUpFeeds:
    """Gives each stream its own catch-up feeds, unless so many streams are behind that they must share the reading."""

    def __init__(self, node: Node, runner: Runner) -> None:
        self._node, self._runner = node, runner
        self.retention = Retention(node.settings.tuning.watch_match_bytes)
        self._feeds: dict[Flow, CatchUpFeed] = {}

    def distance_class(self, watcher: Watcher) -> int:
        """Watchers share a feed only if they are about equally far behind, within a factor of four."""
        return ((self._node.revision - watcher.position) >> 7).bit_length() // 2

    def enqueue(self, stream: WatcherStream, distance_class: int, watchers: list[Watcher]) -> None:
        kind = distance_class, len(stream.watchers) >= MANY_WATCHERS
        owner: BranchOwner = stream
        if _scan_flow(stream, kind) not in self._feeds:
            for group, limit in zip(stream.groups, MAX_OWN_SCANS, strict=True):
                if group.scans >= limit:
                    owner = group
        flow = _scan_flow(owner, kind)
        if flow not in self._feeds:
            groups: tuple[StreamGroup, ...] = stream.groups if owner is stream else ()
            for group in groups:
                group.scans += 1
            on_end = partial(self._remove, flow, groups)
            self._feeds[flow] = CatchUpFeed(self._node, self._runner, flow, self.retention, on_end)
        self._feeds[flow].queued += watchers
        self._feeds[flow].start()

    def _remove(self, flow: Flow, groups: tuple[StreamGroup, ...]) -> None:
        del self._feeds[flow]
        for group in groups:
            group.scans -= 1


def _scan_flow(owner: BranchOwner, kind: tuple[int, bool]) -> Flow:
    return *owner.flow[:-1], (owner.flow[-1], kind)


class Cleanup(Worker):
    """Drops the matches that are retained now."""

    def __init__(self, runner: Runner, retention: Retention) -> None:
        super().__init__(runner, HOUSEKEEPING)
        self._retention, self._count = retention, len(retention.segments)

    def work(self) -> Job:
        return self._retention.drop_oldest(self._count)
