"""Opens and closes watches, reports their progress, and ends the watches that this member can no longer serve.

The hub serves the watches of every protocol. `delivery.py` sends their events.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

from oarlock.kv import history
from oarlock.kv.key_ranges import end_of_prefix
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Environment
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.client_lifecycle import NO_LEADER_SECONDS, Kind
from oarlock.runtime.errors import RequestError, no_leader, overloaded
from oarlock.runtime.node import Node
from oarlock.service.auth import CLUSTER, check_still_valid, invalidation_error, is_invalidated
from oarlock.service.consensus import check_version
from oarlock.service.context import RequestContext
from oarlock.service.errors import WatcherTooSlow
from oarlock.service.token_recheck import TokenRecheck
from oarlock.service.watch.delivery import Delivery, compacted_error
from oarlock.service.watch.events import ChangeSignal, Subscriber
from oarlock.service.watch.watchers import Watcher, WatcherState, WatchRequest

MAX_WATCHERS: Final = 100_000  # A member rejects further watches (safety rule 33, bounded resources).
TICK_SECONDS: Final = 0.1
WHEEL_SLOTS: Final = 95  # ticks between two progress messages, unless the watcher asks for a shorter heartbeat
SLOW_SECONDS: Final = 10.0  # If a client reads nothing for this long, it is disconnected.


class WatchHub:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._watchers: dict[Watcher, None] = {}
        self._delivery = Delivery(node, self._fail, self._check_before_delivery)
        self._live = self._delivery.live
        self.token_recheck = TokenRecheck(node, self._delivery.resume)
        # A timer wheel for progress messages. Every watcher with heartbeats is in one slot.
        self._wheel: list[dict[Watcher, None]] = [{} for _ in range(WHEEL_SLOTS)]
        self._slot = 0
        self._tick: asyncio.TimerHandle | None = None
        self._leader_seen_at = 0.0
        self._auth = self._node.auth.state
        self._expires_ms: float = inf  # No watcher's token expires before this wall time.

    # -- opening and closing ----------------------------------------------------------------------------------------

    def watch(self, context: RequestContext, request: WatchRequest, subscriber: Subscriber) -> Watcher:
        """Starts a watch, which the caller must `close`.

        Once `subscriber.start` has been called, errors are passed to `subscriber.fail` instead of being raised.
        """
        node, start = self._node, request.start_revision
        context.caller.check_read_range(request.key, end_of_prefix(request.key) if request.prefix else request.end)
        node.apply_now()  # Without a start revision, the watch must not report changes that are already committed.
        check_still_valid(node, context.caller)  # A cached token may have expired.
        check_version(self._node)
        if len(self._watchers) >= MAX_WATCHERS:
            node.metrics.watchers_rejected += 1
            raise overloaded(f"this member has reached its limit of {MAX_WATCHERS:,} watches; use another member")
        current_revision = node.environment.revision
        heartbeat = request.heartbeat_seconds
        ticks = min(WHEEL_SLOTS, round(heartbeat / TICK_SECONDS)) if heartbeat else WHEEL_SLOTS
        watcher = Watcher(request, subscriber, context.caller, current_revision if start is None else start - 1, ticks)
        if start is not None and start <= current_revision:
            self._check_start(watcher, start)
        subscriber.start()
        self._add_watcher(watcher)
        if watcher.heartbeats:
            self._send_progress(watcher)
        return watcher

    def _check_start(self, watcher: Watcher, start: int) -> None:
        """Rejects a start revision that has been compacted, even if its history has not been deleted from disk yet."""
        with self._node.environment.reader() as trees:
            watcher.starts_at_floor = start == read_metadata(trees).floor
            if start < history.compact_revision(trees) or (watcher.starts_at_floor and watcher.needs_previous):
                raise compacted_error(trees, start)

    @contextmanager
    def next_change(self, key: bytes, *, prefix: bool = False) -> Iterator[asyncio.Future[None]]:
        """Yields a future that completes when `key` next changes, or when this member stops serving watches.

        If `prefix` is True, a change of any key that starts with `key` completes the future. The future's result is
        always None, so the caller must read the state again. Raises RequestError if the member is sending its clients
        away.
        """
        if (error := self._node.clients.rejection(Kind.STREAM)) is not None:
            raise error
        changed: asyncio.Future[None] = self._node.loop.create_future()
        current_revision = self._node.environment.revision
        watcher = Watcher(
            WatchRequest(key, prefix, heartbeats=False), ChangeSignal(changed), CLUSTER, current_revision, 0
        )
        self._add_watcher(watcher)
        try:
            yield changed
        finally:
            self.close(watcher)

    def _add_watcher(self, watcher: Watcher) -> None:
        node = self._node
        if not self._watchers:
            node.on_applied.append(self._delivery.on_applied)
        self._watchers[watcher] = None
        node.metrics.watchers += 1
        if watcher.heartbeats:
            self._schedule_progress(watcher)
        self._track_token_expiry(watcher)
        self._delivery.attach(watcher)
        if self._tick is None:
            self._leader_seen_at = node.loop.time()
            self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick)

    def close(self, watcher: Watcher) -> None:
        """Closes a watcher. Closing it again has no effect."""
        if watcher not in self._watchers:
            return
        del self._watchers[watcher]
        self._wheel[watcher.slot].pop(watcher, None)
        self._node.metrics.watchers -= 1
        if not self._watchers:
            self._node.on_applied.remove(self._delivery.on_applied)
        self._delivery.detach(watcher)

    def _fail(self, watcher: Watcher, error: RequestError) -> None:
        self.close(watcher)
        watcher.subscriber.fail(error)

    def _end_watches(self, error: RequestError) -> None:
        """Ends the watches that have heartbeats, and wakes the callers of `next_change`."""
        for watcher in list(self._watchers):
            if watcher.heartbeats or isinstance(watcher.subscriber, ChangeSignal):
                self._fail(watcher, error)

    def _check_before_delivery(self) -> Environment | None:
        try:
            environment = self._node.environment
        except RequestError as error:
            self._end_watches(error)
            return None
        self._fail_unauthorized()
        return None if self.token_recheck.is_pending() else environment

    # -- progress on request ----------------------------------------------------------------------------------------

    def common_progress(self, watchers: Collection[Watcher]) -> int | None:
        """Returns a revision that all of `watchers` have reached, or None if no such revision can be reported now.

        If a revision R is returned, each watcher has received all its events up to R, and no later event. In addition,
        no watcher has a start revision above R + 1. A client can therefore resume all of the watchers at R + 1 (safety
        rule 42, watch progress).
        """
        if self.token_recheck.is_pending():
            return None
        delivered_revision = self._live.position
        if watchers and all(
            watcher.state is WatcherState.LIVE and watcher.position <= delivered_revision for watcher in watchers
        ):
            return delivered_revision
        return None

    async def wait_for_live_feed(self) -> None:
        """Waits until the up-to-date watchers have been sent every revision that this member has applied so far."""
        applied = self._node.revision
        # A feed that is behind works in every iteration of the event loop, so this loop does not prevent idling.
        while self._live.watchers and self._live.position < min(applied, self._node.revision):
            if self._check_before_delivery() is None:
                return
            await asyncio.sleep(0)

    # -- timers -----------------------------------------------------------------------------------------------------

    def _on_tick(self) -> None:
        node, now = self._node, self._node.loop.time()
        self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick) if self._watchers else None
        self._slot = (self._slot + 1) % WHEEL_SLOTS
        self._fail_unauthorized()
        due, self._wheel[self._slot] = self._wheel[self._slot], {}
        for watcher in due:
            self._schedule_progress(watcher)
        for watcher in due:
            self._on_progress_due(watcher)
        stalled = self._delivery.stalled_since
        while stalled and now - next(iter(stalled.values())) > SLOW_SECONDS:
            watcher = next(iter(stalled))
            node.metrics.watchers_cut_off += 1
            self._fail(watcher, WatcherTooSlow(SLOW_SECONDS, watcher.position + 1))
        if node.leader or not self._watchers:
            self._leader_seen_at = now
        self.token_recheck.is_pending()
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            self._end_watches(error)
        elif now - self._leader_seen_at > NO_LEADER_SECONDS:
            self._leader_seen_at = now
            self._end_watches(
                no_leader("this member has no leader, so its events may be out of date; watch on another member")
            )

    def _schedule_progress(self, watcher: Watcher) -> None:
        watcher.slot = (self._slot + watcher.ticks) % WHEEL_SLOTS
        self._wheel[watcher.slot][watcher] = None

    def _on_progress_due(self, watcher: Watcher) -> None:
        position = self._live.position
        if watcher.state is WatcherState.LIVE:
            if watcher.subscriber.paused:
                self._delivery.stall(watcher, max(watcher.position, position))
            elif not position < watcher.position <= self._node.revision:
                # The condition skips a watcher that is ahead of the feed, which is still sending a revision to others.
                self._send_progress(watcher)
        elif watcher.state in (WatcherState.QUEUED, WatcherState.CATCHING_UP) and not watcher.subscriber.paused:
            self._send_progress(watcher)

    def _send_progress(self, watcher: Watcher) -> None:
        """Sends a progress message.

        If the watch starts at a future revision, the message is marked as not resumable. Without that mark, a client
        could resume from the message's revision, and would then receive events that precede the watch's start revision.
        """
        delivered_revision = self._live.position if watcher.state is WatcherState.LIVE else watcher.position
        watcher.subscriber.send_progress(delivered_revision, resumable=watcher.position <= delivered_revision)

    # -- tokens -----------------------------------------------------------------------------------------------------

    def _fail_unauthorized(self) -> None:
        """Ends the watches whose tokens are invalid.

        The watchers are checked only if the authentication state has changed, or if a watcher's token may have expired.
        """
        node = self._node
        expired = self._expires_ms != inf and self._expires_ms <= node.host.wall_ms()
        if node.auth.state is UNKNOWN or (node.auth.state is self._auth and not expired):
            return
        self._auth, self._expires_ms = node.auth.state, inf
        for watcher in list(self._watchers):
            if is_invalidated(node, watcher.caller):
                self._fail(watcher, invalidation_error(node, watcher.caller))
            else:
                self._track_token_expiry(watcher)

    def _track_token_expiry(self, watcher: Watcher) -> None:
        token = self._node.auth.state.numbers.get(watcher.caller.number)
        if token is not None and token.expires_ms:
            self._expires_ms = min(self._expires_ms, token.expires_ms)
