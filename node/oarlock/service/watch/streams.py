"""Sends the events of the watchers that share one output, in the time share of their caller and connection.

Invariants:
* The watchers take turns with one message each. A message that is sent in pieces is complete before the next starts.
* The token is checked in the same step in which an event is sent (safety rule 36, replicated permissions).
* While the client is not reading, the stream does no work and buffers nothing (safety rule 33, bounded resources).

Details of safety rule 42 (watch progress):

* The revision R of a progress response (rule 42) is the last revision that the live feed has matched. The stream sends
  its events up to R, and holds back later ones. The stream responds only if every covered watcher has all its events up
  to R and none after, is not catching up, and starts at R + 1 or earlier (`Stream.progress_of`). Otherwise, or if the
  stream must wait for its client, the request gets no response, and the client asks again.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Generator
from typing import Final, NamedTuple, Protocol

from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.service.auth import ANONYMOUS, invalidation_error, is_invalidated, with_current_permissions
from oarlock.service.context import RequestContext
from oarlock.service.watch.fan_out import notify
from oarlock.service.watch.feeds import CatchUpFeeds, LiveFeed
from oarlock.service.watch.sender import MERGED_REVISIONS, Sender
from oarlock.service.watch.watchers import Branch, StreamGroup, Watcher, WatcherState
from oarlock.service.watch.workers import SUSPEND, Job, Runner, Worker

DIRECT_MESSAGES: Final = 4
MIN_WATCHERS_TO_PAUSE: Final = 64
"""A stream pauses after it has served this many watchers, unless they are far behind.

The member handles more writes in the meantime, so each watcher's next message combines more revisions. A few large
messages are much cheaper than many small ones. A single write is not delayed, because the pause follows its events.
"""
PAUSE_SECONDS_PER_WATCHER: Final = 40e-6
MAX_PAUSE_SECONDS: Final = 0.04


class _ProgressRequest(NamedTuple):
    min_revision: int
    respond: Callable[[int], None]
    finished: asyncio.Future[None]


class SharedDelivery(Protocol):
    """The parts of `delivery.Delivery` that all streams of a member use."""

    node: Node
    runner: Runner
    live: LiveFeed
    catch_up: CatchUpFeeds
    sender: Sender
    stalled_since: dict[Stream, float]


class Stream(Worker):
    """`groups` holds the groups of all callers, of the stream's caller and of its connection."""

    __slots__ = (
        *("_delivery", "_matcher", "_progress", "_progress_revision", "_ready", "_stalled"),
        *("account", "branches", "caller", "groups", "watchers"),
    )

    def __init__(
        self,
        delivery: SharedDelivery,
        context: RequestContext,
        flow: Flow,
        groups: tuple[StreamGroup, StreamGroup, StreamGroup],
    ):
        super().__init__(delivery.runner, flow)
        self._delivery, self._matcher, self.groups = delivery, delivery.live.matcher, groups
        self.caller, self.account = context.caller, context.usage.account
        self.watchers: dict[Watcher, None] = {}
        self.branches: list[Branch] = []
        self._ready: dict[Watcher, None] = {}
        self._stalled = False
        self._progress: _ProgressRequest | None = None
        self._progress_revision: int | None = None  # No later event is sent until the progress request is finished.

    def wake(self, watcher: Watcher) -> None:
        """Gives a turn to a watcher that is LIVE or QUEUED."""
        watcher.state = WatcherState.READY
        self._ready[watcher] = None
        if self._stalled:
            self._delivery.node.metrics.watchers_stalled += 1
        elif self.job is None:
            self.start()

    def remove(self, watcher: Watcher) -> None:
        del self.watchers[watcher]
        if watcher.state is WatcherState.READY:
            del self._ready[watcher]
            self._delivery.node.metrics.watchers_stalled -= self._stalled
        watcher.state, watcher.cursor = WatcherState.CLOSED, None
        if not self.watchers:
            self._end_progress_request()
        if not self._ready:
            self._resume()

    def fail(self, error: RequestError) -> None:
        """Ends the stream. One subscriber reports the error, and the protocol then closes the other watchers."""
        if self.watchers:
            watcher, _ = self.watchers.popitem()  # Unlike iterating, this does not slow down after many removals.
            self.watchers[watcher] = None
            self._delivery.sender.fail(watcher, error)

    def check_token(self) -> None:
        node = self._delivery.node
        if (self.caller is not ANONYMOUS or node.auth.state.on) and is_invalidated(node, self.caller):
            self.fail(invalidation_error(node, self.caller))
        elif self.caller is not ANONYMOUS:
            self.caller = with_current_permissions(node, self.caller)

    def before_step(self) -> None:
        self.check_token()

    # -- sending ----------------------------------------------------------------------------------------------------

    def send_now(self, watcher: Watcher) -> bool:
        """Sends a few messages to a LIVE watcher, in another worker's step. Returns False if it still needs a turn."""
        if self.job is not None:
            return False
        self.check_token()
        end, reader = self._matcher.position, self.runner.reader
        for _ in range(DIRECT_MESSAGES):
            if watcher.state is WatcherState.CLOSED or watcher.cursor is not None or watcher.subscriber.paused:
                break
            self._delivery.sender.send_next(watcher, end)
            if watcher.has_reached(end):
                return True
            if reader.interrupted is not None:
                reader.interrupted = None  # Only this stream should wait for the disk.
                break
        return watcher.state is WatcherState.CLOSED

    def work(self) -> Job:
        while self.branches or self._ready or self._due_request():
            branches, self.branches = self.branches, []
            for branch in branches:
                revision, watchers = branch.take_notification()
                while watchers:
                    notify(watchers.pop(), revision, sends=False)
                    if not len(watchers) % 64:
                        yield None
                branch.end_visit()
            yield from self._serve_ready()
            if self._progress and (request := self._due_request()):
                yield from self._report_progress(request)

    def _serve_ready(self) -> Job:
        """Gives one turn to each watcher that is ready now."""
        sender, catch_up = self._delivery.sender, self._delivery.catch_up
        remaining, count = deque(self._ready), len(self._ready)
        behind: dict[int, list[Watcher]] = {}
        while remaining:
            watcher, end = remaining[0], self._matcher.position
            if watcher.state is WatcherState.READY:
                if watcher.subscriber.paused:
                    yield self._stall(watcher)
                    continue
                if not sender.send_next(watcher, end, count):
                    del self._ready[watcher]
                    watcher.state = WatcherState.QUEUED
                    watcher.set_catching_up(True)
                    behind.setdefault(catch_up.distance_class(watcher), []).append(watcher)
                elif watcher in self._ready and watcher.has_reached(end):
                    del self._ready[watcher]
                    watcher.state, watcher.backlog = WatcherState.LIVE, None
                    if watcher.is_catching_up:
                        watcher.set_catching_up(False)
            if watcher.cursor is None:
                remaining.popleft()
            yield None
        if not self._ready:
            self._ready = {}  # An emptied dictionary keeps its size, and is slow to iterate.
        for distance_class, watchers in behind.items():
            catch_up.enqueue(self, distance_class, watchers)
        if count >= MIN_WATCHERS_TO_PAUSE and (seconds := self._pause_seconds(watcher, count)):
            self._delivery.node.loop.call_later(seconds, self.runner.submit, self)
            yield SUSPEND

    def _pause_seconds(self, last_served: Watcher, count: int) -> float:
        topic = last_served.topic
        if not last_served.subscriber.merges_revisions or topic.latest - last_served.position >= MERGED_REVISIONS:
            return 0.0
        return min(MAX_PAUSE_SECONDS, PAUSE_SECONDS_PER_WATCHER * max(count, topic.size))

    def _stall(self, watcher: Watcher) -> bool:
        node = self._delivery.node
        self._stalled = True
        node.metrics.watchers_stalled += len(self._ready)
        if watcher.heartbeats:
            self._delivery.stalled_since[self] = node.loop.time()
        self._end_progress_request()
        watcher.subscriber.on_resume(self._resume)
        return SUSPEND

    def _resume(self) -> None:
        if self._stalled:
            self._stalled = False
            self._delivery.node.metrics.watchers_stalled -= len(self._ready)
            self._delivery.stalled_since.pop(self, None)
            self.runner.submit(self)

    # -- progress (safety rule 42, watch progress) ------------------------------------------------------------------

    def progress_of(self, watcher: Watcher) -> int | None:
        """Returns a revision up to which the watcher has received all events, and after which it can resume."""
        revision = self._matcher.position if self._progress_revision is None else self._progress_revision
        if watcher.state is WatcherState.CLOSED or watcher.is_catching_up:
            return None
        if not watcher.has_reached(revision) or watcher.reported > revision:
            return None
        watcher.position, watcher.reported = max(watcher.position, revision), revision
        return revision

    async def report_progress(self, respond: Callable[[int], None]) -> None:
        """Sends the events that have been applied, and calls `respond` with the progress of all watchers.

        `respond` is not called if a watcher is catching up, starts in the future, or has to wait for the client. No
        watcher may be added until this method returns.
        """
        node, live = self._delivery.node, self._delivery.live
        if self._stalled or not self.watchers:
            return
        request = self._progress = _ProgressRequest(node.revision, respond, node.loop.create_future())
        if self._due_request():
            self.start()
        else:
            live.waiting.append((request.min_revision, self))
            live.start()
        await request.finished

    def _due_request(self) -> _ProgressRequest | None:
        return self._progress if self._progress and self._progress.min_revision <= self._matcher.position else None

    def _report_progress(self, request: _ProgressRequest) -> Job:
        revision = self._progress_revision = self._matcher.position
        is_reached = yield from self._advance_all(request, revision)
        self._progress_revision = None
        if self._progress is request:
            if is_reached:
                request.respond(revision)
            self._end_progress_request()

    def _advance_all(self, request: _ProgressRequest, revision: int) -> Generator[bool | None, None, bool]:
        for watcher in list(self.watchers):
            while watcher.state is not WatcherState.CLOSED and self.progress_of(watcher) is None:
                if watcher.cursor is None and (
                    self._progress is not request
                    or watcher.is_catching_up
                    or watcher.position < watcher.topic.complete_after
                    or watcher.reported > revision
                ):
                    return False
                if watcher.subscriber.paused:
                    yield self._stall(watcher)
                else:
                    self._delivery.sender.send_next(watcher, revision)
                    yield None
            yield None
        return True

    def _end_progress_request(self) -> None:
        request, self._progress = self._progress, None
        if request is not None and not request.finished.done():
            request.finished.set_result(None)
