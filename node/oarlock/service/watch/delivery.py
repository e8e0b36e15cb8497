"""Delivers each change to the matching watchers: in order, exactly once, and grouped by revision.

    entries applied --> the live feed reads the new changes from the store --> subscribers
                             ^
    a watcher that starts in the past, or that fell behind, is first served by the catch-up feed

A feed is a group of watchers at the same position in history. The live feed is at the newest revision, and the catch-up
feed works through older revisions. Every event is read from the store, whether the event is new or old. There is
therefore no gap between history and live events. Nothing is buffered for a slow client, because the watch hub keeps
only each watcher's position in history (safety rule 33, bounded resources).

In each iteration of the event loop, a feed reads one chunk of history, which all of its watchers share. An iteration
writes up to about ITERATION_BYTES to clients. Watchers that were not served within that budget are served in later
iterations (safety rule 25, short read transactions). If a revision is too large for one chunk or one write, it is sent
in several pieces. `watchers.WatcherState` defines the states of a watcher.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

from oarlock.kv import history
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.history import KeyChange
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Environment, Trees
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.runtime.cold_reads import ColdRead, ColdReads
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.node import Node
from oarlock.service.errors import WatchCompacted
from oarlock.service.watch.events import Event, EventBatch, HistoryReader, RevisionCursor, RevisionSlice
from oarlock.service.watch.watchers import Broadcast, Feed, Interest, Watcher, WatcherState

PART_CHANGES: Final = 256  # changes that are read per event loop iteration
ITERATION_BYTES: Final = 1 << 20
WRITE_COST_BYTES: Final = 4096  # The fixed overhead of one write costs about as much as writing this many bytes.
MIN_WATCHERS_TO_MERGE: Final = 16
"""Several revisions are combined into one message only if the first of them goes to at least this many watchers."""
MERGED_REVISIONS: Final = 64
"""When several revisions are combined into one message, the message ends at the next multiple of this number.

It may also end earlier. With the value 64, for example, no message holds both revision 128 and revision 129. If two
watchers are a few revisions apart, both therefore stop at revision 128, and are in step again from there.
"""
MERGING_WEIGHT: Final = 8
"""If a message combines several revisions, its size is multiplied by this factor when it counts toward ITERATION_BYTES.

The member therefore sends fewer such messages per event loop iteration, and handles more client writes in between.
Those writes produce more events, so each watcher's next message combines more revisions. This saves processor time,
because a few large messages are cheaper to send than many small ones. The factor does not apply to a watcher that is
far behind, because its messages are already large.
"""


class Delivery:
    """Sends events to watchers for the watch hub, and moves watchers between the live feed and the catch-up feed.

    The constructor takes two callbacks. `fail` closes a watcher with an error. `check` is called before anything is
    sent. It closes the watchers that are no longer allowed to receive events. `check` returns the applied state, or
    None if this member cannot serve watches now.
    """

    def __init__(
        self, node: Node, fail: Callable[[Watcher, RequestError], None], check: Callable[[], Environment | None]
    ) -> None:
        self._node, self._fail, self._check = node, fail, check
        self.live = Feed(0)
        self.stalled_since: dict[Watcher, float] = {}  # the stalled watchers that have a timeout, oldest first
        self._catch_up: Feed | None = None
        self._queued: dict[Watcher, None] = {}
        self._sending: deque[Watcher] = deque()
        # Watches have their own budget for page faults, so that the cold reads of other clients cannot starve them.
        self._reader = HistoryReader(ColdReads(node.host, node.cold_reads.loader))
        self._served: Iterable[Watcher] = ()  # the watchers for which the history is being read
        self._loading: set[Callable[[], None]] = set()  # the stages of the delivery that are waiting for the disk
        # The last slice that was read. It is cached because most watchers of that revision need the same slice next.
        self._slice: RevisionSlice | None = None
        self._budget = 0  # bytes that may still be written in this iteration
        self._scheduled: asyncio.Handle | None = None

    # -- state transitions ------------------------------------------------------------------------------------------

    def attach(self, watcher: Watcher) -> None:
        """Starts the delivery to a new watcher."""
        if not self.live.watchers:
            self.live.position = self._node.revision
        self._reattach_watcher(watcher)

    def detach(self, watcher: Watcher) -> None:
        """Removes the watcher from its feed or queue, and sets its state to CLOSED.

        To move the watcher instead of closing it, the caller then assigns a different state.
        """
        state, watcher.state = watcher.state, WatcherState.CLOSED
        if state is WatcherState.LIVE:
            self.live.remove(watcher)
        elif state is WatcherState.CATCHING_UP:
            assert self._catch_up is not None
            self._catch_up.remove(watcher)
        elif state is WatcherState.QUEUED:
            del self._queued[watcher]
        elif state is WatcherState.SENDING_PIECES:
            self._sending.remove(watcher)
        elif state is WatcherState.STALLED:
            self._node.metrics.watchers_stalled -= 1
            self.stalled_since.pop(watcher, None)

    def _reattach_watcher(self, watcher: Watcher) -> None:
        self.detach(watcher)
        if watcher.cursor is not None:
            watcher.state = WatcherState.SENDING_PIECES
            self._sending.append(watcher)
            self._schedule()
        elif self.live.accepts(watcher):
            watcher.state = WatcherState.LIVE
            self.live.add(watcher)
            watcher.subscriber.set_catching_up(False)
        else:
            watcher.state = WatcherState.QUEUED
            self._queued[watcher] = None
            watcher.subscriber.set_catching_up(True)
            self._schedule()

    def _start_pieces(self, watcher: Watcher, revision: int, first: int, last: int) -> None:
        watcher.position, watcher.cursor = revision - 1, RevisionCursor(revision, first, last)
        self._reattach_watcher(watcher)

    def stall(self, watcher: Watcher, position: int) -> None:
        self.detach(watcher)
        watcher.position, watcher.state = position, WatcherState.STALLED
        self._node.metrics.watchers_stalled += 1
        if watcher.heartbeats:
            self.stalled_since[watcher] = self._node.loop.time()
        watcher.subscriber.on_resume(partial(self._on_resume, watcher))

    def _on_resume(self, watcher: Watcher) -> None:
        if watcher.state is WatcherState.STALLED:
            self._reattach_watcher(watcher)
            self._schedule()  # The live feed does not advance while it is empty, so it may be behind.

    # -- delivery ---------------------------------------------------------------------------------------------------

    def on_applied(self) -> None:
        if self.live.watchers and self._scheduled is None:
            self._deliver_events()

    def resume(self) -> None:
        """Continues the delivery after `check` has returned None."""
        self._schedule()

    def _schedule(self) -> None:
        if self._scheduled is None:
            self._scheduled = self._node.loop.call_soon(self._deliver_events)

    def _deliver_events(self) -> None:
        """Does the delivery work of one event loop iteration.

        It first sends the next pieces to the watchers that have received only part of a revision's events. It then
        sends the next chunk of changes to the up-to-date watchers (the live feed), and to the watchers that are behind
        (the catch-up feed).
        """
        self._scheduled = None
        environment = self._check()
        if environment is None or not environment.is_readable():  # The report of the damage ends the watches.
            return
        live = self.live
        with environment.reader() as self._reader.trees:
            if self._sending:
                self._run_stage(self._send_pieces)
            if not self._sending:
                self._slice = None
            if live.watchers and live.position < environment.revision:
                self._run_stage(self._advance_live)
            if self._catch_up is not None or self._queued:
                self._run_stage(self._advance_catch_up)
        catching_up = self._catch_up is not None or self._queued
        if (
            (self._sending and self._send_pieces not in self._loading)
            or (catching_up and self._advance_catch_up not in self._loading)
            or (live.watchers and live.position < environment.revision and self._advance_live not in self._loading)
        ):
            self._schedule()

    def _run_stage(self, stage: Callable[[], None]) -> None:
        """Runs one stage of the delivery. While a thread loads the data for a stage, the other stages continue."""
        if stage in self._loading:
            return
        self._budget = ITERATION_BYTES  # Separate budgets keep continuous writes from starving the catch-up feed.
        self._served = self._sending
        try:
            with suppress(ColdRead):
                stage()
        except DAMAGE_ERRORS as error:  # These watchers would miss events, so their clients must resume elsewhere.
            self._node.environment.on_damage(error)
            for watcher in list(self._served):
                if watcher.state is not WatcherState.CLOSED:
                    self._fail(watcher, DamagedState())
        cold, self._reader.interrupted = self._reader.interrupted, None
        if cold is not None:
            self._loading.add(stage)
            cold.load_then(partial(self._on_loaded, stage))

    def _on_loaded(self, stage: Callable[[], None]) -> None:
        self._loading.remove(stage)
        self._schedule()

    def _send_pieces(self) -> None:
        while self._sending and self._budget > 0 and self._reader.interrupted is None:
            self._send_piece(self._sending[0])

    def _advance_live(self) -> None:
        self._send_part(self.live, self._node.revision)

    def _advance_catch_up(self) -> None:
        if self._catch_up is None:
            self._catch_up = Feed(min(watcher.position for watcher in self._queued))
            for watcher in self._queued:
                watcher.state = WatcherState.CATCHING_UP
                self._catch_up.add(watcher)
            self._queued = {}
        feed = self._catch_up
        if not feed.watchers:
            self._catch_up = None
            return
        if not self.live.watchers:
            self.live.position = self._node.revision
        if feed.position < self.live.position:
            self._send_part(feed, self.live.position)
        if feed.position >= self.live.position and feed.large is None:
            for watcher in list(feed.watchers):
                watcher.position = max(watcher.position, feed.position)
                self._reattach_watcher(watcher)
            self._catch_up = None

    def _send_part(self, feed: Feed, end: int) -> None:
        """Reads the next chunk of changes, and sends it to the feed's watchers. Revisions after `end` are not read."""
        self._served = feed.watchers
        if feed.position + 1 < history.oldest_revision_with_previous(self._reader.trees):
            self._fail_compacted(feed)
            if not feed.watchers:
                return
        # The feed does not advance when an interrupted broadcast ends, because watchers may have joined it meanwhile.
        broadcast, feed.broadcast = feed.broadcast, None
        if broadcast and broadcast.revision == feed.position + 1 and not self._send_broadcast(feed, broadcast):
            return
        start = (feed.position, LAST_SUB) if feed.large is None else (feed.position + 1, feed.large_sub)
        key_changes, more = self._reader.read(history.changes, *start, end, PART_CHANGES)
        if feed.large is not None or (more and key_changes[0].revision == key_changes[-1].revision):
            self._scan_large_revision(feed, key_changes, more)
            return
        if more:
            last = key_changes[-1].revision
            key_changes = [change for change in key_changes if change.revision < last]
            end = last - 1
        for revision, changes in groupby(key_changes, lambda change: change.revision):
            if not self._send_broadcast(feed, self._prepare_broadcast(feed, revision, list(changes), key_changes)):
                end = revision - 1
                break
        feed.position = end

    def _fail_compacted(self, feed: Feed) -> None:
        """Ends the watches that need events from compacted revisions.

        Compaction may also have deleted the changes that the feed would read next. The feed then skips ahead to the
        oldest revision whose changes are all still stored.
        """
        trees = self._reader.trees
        oldest = history.oldest_complete_revision(trees)
        for watcher in list(feed.watchers):
            next_revision = max(watcher.position, feed.position) + 1
            if next_revision < oldest or (watcher.needs_previous and next_revision < _oldest_revision(trees, watcher)):
                self._fail(watcher, compacted_error(trees, next_revision))
        if feed.position + 1 < oldest:
            feed.large, feed.position = None, oldest - 1

    def _scan_large_revision(self, feed: Feed, key_changes: Sequence[KeyChange], more: bool) -> None:
        """Finds the matching watchers when a revision has too many changes to read at once.

        Each call examines one chunk of the changes, so the search takes several event loop iterations.

        Each matching watcher then receives the revision in pieces.
        """
        if feed.large is None:
            feed.large, feed.position = {}, key_changes[0].revision - 1
        revision = feed.position + 1
        changes = [change for change in key_changes if change.revision == revision]
        for change in changes:
            for watcher in feed.interested_in(change):
                if watcher in feed.large:
                    feed.large[watcher][1] = change.sub
                else:
                    feed.large[watcher] = [change.sub, change.sub]
        if more and len(changes) == len(key_changes):
            feed.large_sub = changes[-1].sub
            return
        interested, feed.large = feed.large, None
        feed.position = revision
        for watcher, (first, last) in interested.items():
            self._start_pieces(watcher, revision, first, last)

    def _prepare_broadcast(
        self, feed: Feed, revision: int, changes: Sequence[KeyChange], chunk: Sequence[KeyChange]
    ) -> Broadcast:
        """Finds the watchers that match the `changes` of `revision`.

        `chunk` holds all changes that were read together. It contains every change of `revision`, and every change of
        any other revision that appears in it.
        """
        events_by_watcher: dict[Watcher, list[Event]] = {}
        for change in changes:
            event = None
            for watcher in feed.interested_in(change):
                event = event or Event(change, self._reader)
                events_by_watcher.setdefault(watcher, []).append(event)
        later = self._mergeable_events(revision, chunk) if len(events_by_watcher) >= MIN_WATCHERS_TO_MERGE else None
        return Broadcast(revision, deque(events_by_watcher.items()), later)

    def _send_broadcast(self, feed: Feed, broadcast: Broadcast) -> bool:
        """Sends the events of one revision to the matching watchers. Returns True if no watcher remains to be served.

        Sending stops when this event loop iteration has reached the limit ITERATION_BYTES. The remaining watchers are
        then saved in `feed.broadcast`, and are served in the next iteration.
        """
        revision, remaining = broadcast.revision, broadcast.remaining
        batches: dict[tuple[Event, ...], EventBatch] = {}
        merged: dict[Interest, EventBatch] = {}
        weight = MERGING_WEIGHT if self._node.revision - revision < 2 * MERGED_REVISIONS else 1
        while remaining and self._budget > 0:
            watcher, events = remaining.popleft()
            if watcher not in feed.watchers:  # It has closed or stalled since the broadcast began.
                continue
            if watcher.subscriber.paused:
                self.stall(watcher, revision - 1)
                continue
            try:
                if broadcast.later is not None and watcher.subscriber.merges_revisions and not watcher.starts_at_floor:
                    batch = merged.get(watcher.interest)
                    if batch is None:
                        following = [event for event in broadcast.later if watcher.wants(event.change)]
                        batch = merged[watcher.interest] = _shared_batch((*events, *following), batches)
                    if self._send(watcher, batch, weight):
                        continue
                    broadcast.later = None  # The revisions are too large for one message.
                if not self._send(watcher, _shared_batch(tuple(events), batches)):
                    self._start_pieces(watcher, revision, events[0].change.sub, events[-1].change.sub)
            except ColdRead:
                remaining.appendleft((watcher, events))
                break
        feed.broadcast = broadcast if remaining and feed.watchers else None
        return not remaining

    def _mergeable_events(self, revision: int, chunk: Sequence[KeyChange]) -> list[Event]:
        """Returns the events of later revisions in `chunk` that may be sent in the same message as `revision`."""
        last = revision + -revision % MERGED_REVISIONS
        return [Event(change, self._reader) for change in chunk if revision < change.revision <= last]

    def _send(self, watcher: Watcher, batch: EventBatch, weight: int = 1) -> bool:
        """Sends the events in one message, or returns False if they are too large for that."""
        written = watcher.subscriber.send(batch)
        if written is None:
            return False
        self._budget -= (written + WRITE_COST_BYTES) * weight
        watcher.position = batch.revision
        return True

    def _send_piece(self, watcher: Watcher) -> None:
        cursor, trees = watcher.cursor, self._reader.trees
        assert cursor is not None
        if watcher.subscriber.paused:
            self.stall(watcher, watcher.position)
            return
        if cursor.revision < _oldest_revision(trees, watcher):
            self._fail(watcher, compacted_error(trees, cursor.revision))
            return
        if (
            self._slice is None
            or self._slice.start != (cursor.revision, cursor.after)
            or self._slice.last != cursor.last
        ):
            self._slice = RevisionSlice(self._reader, cursor.revision, cursor.after, cursor.last)
        events = cursor.remaining(self._slice, watcher.wants)
        written = watcher.subscriber.send_piece(cursor.revision, events, last=not self._slice.more)
        self._budget -= written + WRITE_COST_BYTES
        if cursor.advance(self._slice):
            if watcher.subscriber.repeats_revision:
                watcher.cursor = RevisionCursor(cursor.revision, cursor.first, cursor.last)
            else:
                watcher.cursor, watcher.position = None, cursor.revision
        self._reattach_watcher(watcher)


def _shared_batch(events: tuple[Event, ...], batches: dict[tuple[Event, ...], EventBatch]) -> EventBatch:
    batch = batches.get(events)
    if batch is None:
        batch = batches[events] = EventBatch(events[-1].change.revision, events)
    return batch


def compacted_error(trees: Trees, revision: int) -> WatchCompacted:
    """Returns the error for a watcher that cannot continue because the history at `revision` has been compacted."""
    return WatchCompacted(revision, read_metadata(trees).floor, history.compact_revision(trees))


def _oldest_revision(trees: Trees, watcher: Watcher) -> int:
    """Returns the oldest revision that can still be sent to the watcher."""
    if watcher.needs_previous:
        return history.oldest_revision_with_previous(trees)
    return history.oldest_complete_revision(trees)
