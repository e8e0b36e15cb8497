"""Delivers each change to the matching watchers: in order, exactly once, and grouped by revision.

    entries applied --> the live feed records matches in topics --> fan-out --> each stream sends --> subscribers
                                                                                  |       ^
                                  a watcher that needs older matches gets them from a catch-up feed

Each watcher has its own position in history, and every event comes from the store, whether the event is new or old.
There is therefore no gap between history and live events, and no stream waits for another stream.
"""

from collections.abc import Callable
from itertools import count
from weakref import WeakValueDictionary

from oarlock.machine import Environment
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.runtime.sharing.scheduler import WATCHES
from oarlock.service.context import RequestContext
from oarlock.service.watch.fan_out import Group, with_watcher, without_watcher
from oarlock.service.watch.feeds import CatchUpFeeds, Cleanup, LiveFeed
from oarlock.service.watch.sender import Sender
from oarlock.service.watch.streams import Stream
from oarlock.service.watch.watchers import Watcher, WatcherState
from oarlock.service.watch.workers import Runner


class Delivery:
    """`close` closes a watcher. `check` returns the applied state, or None if this member cannot serve watches now."""

    def __init__(self, node: Node, close: Callable[[Watcher], None], check: Callable[[], Environment | None]) -> None:
        self.node, self.runner = node, Runner(node, check)
        self.live, self.catch_up = LiveFeed(node, self.runner), CatchUpFeeds(node, self.runner)
        self.sender = Sender(node, self.runner, close)
        self.stalled_since: dict[Stream, float] = {}  # the stalled streams that have a timeout, oldest first
        self._all = Group(self.runner, (WATCHES, None))
        self._groups: WeakValueDictionary[Flow, Group] = WeakValueDictionary()
        self._numbers = count()

    def open_stream(self, context: RequestContext) -> Stream:
        _, caller, connection = context.usage.flow
        groups = self._all, self._group((WATCHES, caller, None)), self._group((WATCHES, caller, connection, None))
        return Stream(self, context, (WATCHES, caller, connection, next(self._numbers)), groups)

    def _group(self, flow: Flow) -> Group:
        return self._groups.setdefault(flow, Group(self.runner, flow))

    def attach(self, watcher: Watcher) -> None:
        matcher, revision, stream = self.live.matcher, self.node.revision, watcher.stream
        if not matcher.topics and self.live.job is None:  # The live feed does not advance without topics.
            matcher.position = revision
        topic = watcher.topic = matcher.join(watcher.interest, revision)
        if topic.interest == watcher.interest:
            watcher.interest = topic.interest  # Equal watchers keep one copy of their keys.
        topic.watchers = with_watcher(topic.watchers, watcher)
        stream.watchers[watcher] = None
        for group in stream.groups:
            group.size += 1
        watcher.state = WatcherState.LIVE
        if not watcher.has_reached(matcher.position):
            watcher.set_catching_up(True)
            stream.wake(watcher)

    def detach(self, watcher: Watcher) -> None:
        watcher.topic.watchers = without_watcher(watcher.topic.watchers, watcher)
        self.live.matcher.leave(watcher.topic)
        for group in watcher.stream.groups:
            group.size -= 1
        watcher.stream.remove(watcher)

    def on_applied(self) -> None:
        self.runner.start_now(self.live)

    def free_memory(self) -> None:
        """Drops the matches and the encoded events, if everything has been sent."""
        if self.runner.jobs:
            return
        self.runner.reader.clear_cache()
        for retention in (self.live.retention, self.catch_up.retention):
            if retention.segments:
                Cleanup(self.runner, retention).start()
