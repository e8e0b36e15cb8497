"""Opens and closes watches, reports their progress, and ends the watches that this member can no longer serve.

The hub serves the watches of every protocol. `delivery.py` sends their events.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import takewhile
from math import inf
from typing import Final

from oarlock.kv.key_ranges import end_of_prefix
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import history
from oarlock.machine import Environment
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.errors import RequestError, no_leader, overloaded
from oarlock.runtime.lifecycle.client_lifecycle import NO_LEADER_SECONDS, Kind
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.capacity import WATCH_BYTES
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.auth import CLUSTER, current_caller
from oarlock.service.context import RequestContext
from oarlock.service.errors import WatcherTooSlow
from oarlock.service.token_recheck import TokenRecheck
from oarlock.service.watch.delivery import Delivery
from oarlock.service.watch.events import ChangeSignal, Subscriber
from oarlock.service.watch.sender import compacted_error
from oarlock.service.watch.streams import Stream
from oarlock.service.watch.watchers import Watcher, WatcherState, WatcherStream, WatchRequest
from oarlock.service.watch.workers import HOUSEKEEPING, Wakeups

MAX_WATCHERS: Final = 100_000  # Only light clients can open further watches (safety rule 33, bounded resources).
FEW_WATCHERS: Final = 100  # A connection with fewer watchers may use the reserve of the member's capacity.
FREE_KEY_BYTES: Final = 256  # Beyond this size, the keys of a watcher count toward the memory budget.
TICK_SECONDS: Final = 0.1
WHEEL_SLOTS: Final = 95  # ticks between two progress messages, unless the watcher asks for a shorter heartbeat
SLOW_SECONDS: Final = 10.0  # If a client reads nothing for this long, it is disconnected.


class WatchHub:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._streams: dict[WatcherStream, None] = {}  # the streams that have watchers
        self._leader_bound: dict[WatcherStream, None] = {}  # the streams that `_end_watches` ends
        self._delivery = Delivery(node, self.close, self._check_before_delivery)
        self._wakeups = Wakeups(node.loop)
        self.token_recheck = TokenRecheck(node, self._delivery.runner.resume)
        self._unchecked_streams = 0
        # A timer wheel for progress messages. Every watcher with heartbeats is in one slot.
        self._wheel: list[dict[Watcher, None]] = [{} for _ in range(WHEEL_SLOTS)]
        self._slot = 0
        self._tick: asyncio.TimerHandle | None = None
        self._leader_seen_at = 0.0
        self._auth = self._node.auth.state
        self._expires_ms: float = inf  # No watcher's token expires before this wall time.

    # -- opening and closing ----------------------------------------------------------------------------------------

    def open_stream(self, context: RequestContext) -> Stream:
        """Returns a stream for several watchers that share one output. Only its watchers have to be closed."""
        return self._delivery.open_stream(context)

    def watch(
        self, context: RequestContext, request: WatchRequest, subscriber: Subscriber, stream: Stream | None = None
    ) -> Watcher:
        """Starts a watch, which the caller must `close`.

        Once `subscriber.start` has been called, errors are passed to `subscriber.fail` instead of being raised.
        """
        node, start = self._node, request.start_revision
        node.apply_now()  # Without a start revision, the watch must not report changes that are already committed.
        context.caller = current_caller(node, context.caller)  # A cached token may have expired.
        context.caller.check_read_range(request.key, end_of_prefix(request.key) if request.prefix else request.end)
        stream = stream or self.open_stream(context)
        stream.caller = context.caller  # The new watcher may depend on a permission that was added a moment ago.
        self._check_room(stream)
        current_revision = node.environment.revision
        heartbeat = request.heartbeat_seconds
        ticks = min(WHEEL_SLOTS, round(heartbeat / TICK_SECONDS)) if heartbeat else WHEEL_SLOTS
        watcher = Watcher(request, subscriber, stream, current_revision if start is None else start - 1, ticks)
        if start is not None and start <= current_revision:
            self._check_start(watcher, start)
        if (size_bytes := _charged_bytes(watcher)) and not stream.account.allows(size_bytes):
            node.metrics.watchers_rejected += 1
            raise overloaded("this member has no memory for more watches of long keys; use another member")
        subscriber.start()
        self._add_watcher(watcher)
        if watcher.heartbeats:
            self._send_progress(watcher)
        return watcher

    def _check_room(self, stream: Stream) -> None:
        capacity, sizes = self._node.capacity, [group.size for group in stream.groups]
        name, is_light_connection = stream.account.connection_name, sizes[-1] < FEW_WATCHERS
        if not has_room(*sizes):
            limit = f"this member has reached its limit of {MAX_WATCHERS:,} watches"
        elif capacity.free_bytes(name, is_light_connection=is_light_connection) < WATCH_BYTES:
            limit = capacity.describe_limit()
        else:
            return
        self._node.metrics.watchers_rejected += 1
        raise overloaded(f"{limit}; use another member")

    def _check_start(self, watcher: Watcher, start: int) -> None:
        """Rejects a start revision that has been compacted, even if its history has not been deleted from disk yet."""
        with self._node.environment.reader() as trees:
            watcher.starts_at_floor = start == read_metadata(trees).floor
            if start < history.compact_revision(trees) or (watcher.starts_at_floor and watcher.needs_previous):
                raise compacted_error(trees, start)

    @contextmanager
    def next_change(self, usage: RequestUsage, key: bytes, *, prefix: bool = False) -> Iterator[asyncio.Future[None]]:
        """Yields a future that completes when `key` next changes, or when this member stops serving watches.

        If `prefix` is True, a change of any key that starts with `key` completes the future. The future's result is
        always None, so the caller must read the state again. Raises RequestError if the member is sending its clients
        away.
        """
        if (error := self._node.clients.rejection(Kind.STREAM)) is not None:
            raise error
        changed: asyncio.Future[None] = self._node.loop.create_future()
        current_revision = self._node.environment.revision
        context = RequestContext(CLUSTER)  # The waiting request checks its own token.
        context.usage = usage
        signal, stream = ChangeSignal(partial(self._wakeups.wake, usage.flow, changed)), self.open_stream(context)
        watcher = Watcher(WatchRequest(key, prefix, heartbeats=False), signal, stream, current_revision, 0)
        self._add_watcher(watcher)
        try:
            yield changed
        finally:
            self.close(watcher)

    def _add_watcher(self, watcher: Watcher) -> None:
        node, stream = self._node, watcher.stream
        if not self._streams:
            node.subscribe(self._delivery.on_applied)
        self._streams[stream] = None
        if watcher.heartbeats or isinstance(watcher.subscriber, ChangeSignal):
            self._leader_bound[stream] = None
        node.metrics.watchers += 1
        node.capacity.add(stream.account.connection_name, WATCH_BYTES)
        stream.account.add(_charged_bytes(watcher))
        if watcher.heartbeats:
            self._schedule_progress(watcher)
        self._track_token_expiry(stream)
        self._delivery.attach(watcher)
        if self._tick is None:
            self._leader_seen_at = node.loop.time()
            self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick)

    def close(self, watcher: Watcher) -> None:
        """Closes a watcher. Closing it again has no effect."""
        if watcher.state is WatcherState.CLOSED:
            return
        stream = watcher.stream
        self._wheel[watcher.slot].pop(watcher, None)
        self._node.metrics.watchers -= 1
        self._node.capacity.add(stream.account.connection_name, -WATCH_BYTES)
        stream.account.add(-_charged_bytes(watcher))
        self._delivery.detach(watcher)
        if not stream.watchers:
            del self._streams[stream]
            self._leader_bound.pop(stream, None)
            if not self._streams:
                self._node.unsubscribe(self._delivery.on_applied)

    def _end_watches(self, error: RequestError) -> None:
        """Ends the watches that have heartbeats, and wakes the callers of `next_change`."""
        streams, self._leader_bound = self._leader_bound, {}
        self._node.scheduler.for_each(HOUSEKEEPING, list(streams), lambda stream: stream.fail(error))

    def _check_before_delivery(self) -> Environment | None:
        try:
            environment = self._node.environment
        except RequestError as error:
            self._end_watches(error)
            return None
        return None if self.token_recheck.is_pending() else environment

    # -- timers -----------------------------------------------------------------------------------------------------

    def _on_tick(self) -> None:
        node, now = self._node, self._node.loop.time()
        is_needed = self._streams or (self._delivery.runner.jobs and not node.stopping)
        self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick) if is_needed else None
        self._slot = (self._slot + 1) % WHEEL_SLOTS
        self._fail_unauthorized()
        due, self._wheel[self._slot] = self._wheel[self._slot], {}
        node.scheduler.for_each(HOUSEKEEPING, list(due), self._on_progress_due)
        stalled = self._delivery.stalled_since
        too_slow = list(takewhile(lambda stream: now - stalled[stream] > SLOW_SECONDS, stalled))
        for stream in too_slow:
            del stalled[stream]
        node.scheduler.for_each(HOUSEKEEPING, too_slow, self._cut_off)
        self._delivery.sender.memory_waits.poll()
        self._delivery.runner.resume()
        self._delivery.free_memory()
        if node.leader or not self._streams:
            self._leader_seen_at = now
        self.token_recheck.is_pending()
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            self._end_watches(error)
        elif now - self._leader_seen_at > NO_LEADER_SECONDS:
            self._leader_seen_at = now
            self._end_watches(
                no_leader("this member has no leader, so its events may be out of date; watch on another member")
            )

    def _cut_off(self, stream: WatcherStream) -> None:
        for watcher in list(stream.watchers):
            self._node.metrics.watchers_cut_off += 1
            self._delivery.sender.fail(watcher, WatcherTooSlow(SLOW_SECONDS, watcher.position + 1))

    def _schedule_progress(self, watcher: Watcher) -> None:
        watcher.slot = (self._slot + watcher.ticks) % WHEEL_SLOTS
        self._wheel[watcher.slot][watcher] = None

    def _on_progress_due(self, watcher: Watcher) -> None:
        if watcher.state is WatcherState.CLOSED:
            return
        self._schedule_progress(watcher)
        if watcher.subscriber.paused:
            if watcher.state is WatcherState.LIVE:
                watcher.stream.progress_of(watcher)  # This updates the position from which the client would resume.
                watcher.stream.wake(watcher)  # The stream stalls, which starts its timeout.
        elif watcher.cursor is None:
            self._send_progress(watcher)

    def _send_progress(self, watcher: Watcher) -> None:
        """Sends a progress message.

        If the watch starts at a future revision, the message is marked as not resumable. Without that mark, a client
        could resume from the message's revision, and would then receive events that precede the watch's start revision.
        """
        revision = watcher.stream.progress_of(watcher) or watcher.position
        current_revision = max(self._node.revision, self._delivery.live.matcher.position)
        watcher.subscriber.send_progress(min(revision, current_revision), resumable=revision <= current_revision)

    # -- tokens -----------------------------------------------------------------------------------------------------

    def _fail_unauthorized(self) -> None:
        """Ends the idle streams whose tokens are invalid. A stream that has events checks its token itself.

        The watchers are checked only if the authentication state has changed, or if a watcher's token may have expired.
        """
        node = self._node
        expired = self._expires_ms != inf and self._expires_ms <= node.host.wall_ms()
        if self._unchecked_streams or node.auth.state is UNKNOWN or (node.auth.state is self._auth and not expired):
            return
        self._auth, self._expires_ms = node.auth.state, inf
        self._unchecked_streams = len(self._streams)
        node.scheduler.for_each(HOUSEKEEPING, list(self._streams), self._check_token)

    def _check_token(self, stream: WatcherStream) -> None:
        self._unchecked_streams -= 1
        stream.check_token()
        if stream.watchers:
            self._track_token_expiry(stream)

    def _track_token_expiry(self, stream: WatcherStream) -> None:
        token = self._node.auth.state.tokens.get(stream.caller.name)
        if token is not None and token.expires_ms:
            self._expires_ms = min(self._expires_ms, token.expires_ms)


def has_room(on_member: int, of_caller: int, on_connection: int) -> bool:
    """Returns True if a watcher may be added to these numbers of watchers.

    Light clients may exceed the limit by a tenth, so that one caller cannot lock the others out. The light connections
    of a heavy caller get only half of that headroom.
    """
    if of_caller < MAX_WATCHERS // 100:
        return on_member < MAX_WATCHERS + MAX_WATCHERS // 10
    return on_member < MAX_WATCHERS + (MAX_WATCHERS // 20 if on_connection < MAX_WATCHERS // 1000 else 0)


def _charged_bytes(watcher: Watcher) -> int:
    return max(0, watcher.interest.size_bytes - FREE_KEY_BYTES)
