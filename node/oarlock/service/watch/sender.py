"""Turns a watcher's next matches into one message, or into one piece of a large message.

Events and batches come from a cache, so that all watchers share their encodings.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import Final

from oarlock.cluster.revision_jump import MARGIN
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import history
from oarlock.kv.reads.history import KeyChange
from oarlock.machine import Trees
from oarlock.machine.errors import DAMAGE_ERRORS
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.node import Node
from oarlock.runtime.request_failures import request_error
from oarlock.service.errors import WatchCompacted
from oarlock.service.watch.events import EVENT_BYTES, EventBatch, RevisionCursor
from oarlock.service.watch.memory_waits import MemoryWaits
from oarlock.service.watch.topics import PART_CHANGES
from oarlock.service.watch.watchers import Interest, Match, Topic, Watcher, revision_of
from oarlock.service.watch.workers import Runner

MIN_WATCHERS_TO_MERGE: Final = 16
"""Revisions are combined into one message if this many watchers share a topic, or have events on one stream."""
MERGED_REVISIONS: Final = 64
"""When several revisions are combined into one message, the message ends at the next multiple of this number.

It may also end earlier. With the value 64, for example, no message holds both revision 128 and revision 129. If two
watchers are a few revisions apart, both therefore stop at revision 128, and are in step again from there.
"""
MERGED_BYTES: Final = 256 << 10
LAGGING_MATCHES: Final = 256  # The revisions of any watcher are combined once this many of them are waiting.
LAGGING_BYTES: Final = 16 << 10  # They are also combined once they have about this size.
COUNTED_BYTES: Final = 4 << 10  # A revision counts as at most this large, so that a few large values remain separate.


class Sender:
    def __init__(self, node: Node, runner: Runner, close: Callable[[Watcher], None]) -> None:
        self._node, self._runner, self._reader, self._close = node, runner, runner.reader, close
        self.memory_waits = MemoryWaits(node.loop, runner.reader, node.memory)

    def fail(self, watcher: Watcher, error: RequestError) -> None:
        self._close(watcher)
        # Only the watches of /v1 have heartbeats. In etcd's API, `WatchStream` cancels all watches of the stream.
        if watcher.heartbeats and must_read_again(self._node, error):
            error = read_again_error(watcher)
        watcher.subscriber.fail(error)

    def send_next(self, watcher: Watcher, end: int, ready_watchers: int = 1) -> bool:
        """Advances a watcher by at most one write. Returns False if a catch-up feed must find its matches first.

        The live feed's matches after the revision `end` are not sent. The subscriber must not be paused.
        """
        try:
            if watcher.cursor is not None:
                self._send_piece(watcher, watcher.cursor)
            elif watcher.position >= watcher.topic.complete_after:
                self._send_matches(watcher, watcher.topic, end, ready_watchers)
            elif watcher.backlog and watcher.backlog.complete_after <= watcher.position < watcher.backlog_end:
                self._send_matches(watcher, watcher.backlog, watcher.backlog_end, ready_watchers)
            else:
                watcher.backlog = None
                return self._fail_if_compacted(watcher)
        except ColdRead:
            pass  # The reader has recorded the interruption, and the watcher has not advanced.
        except DamagedState as error:
            self.fail(watcher, error)
        except DAMAGE_ERRORS as error:  # The watcher would miss events, so its client must resume elsewhere.
            self._node.environment.on_damage(error)
            self.fail(watcher, DamagedState())
        except Exception as error:
            self.fail(watcher, request_error(error))
        return True

    def _fail_if_compacted(self, watcher: Watcher) -> bool:
        if is_compacted := self._reader.is_compacted(watcher.position + 1, watcher.needs_previous):
            self.fail(watcher, compacted_error(self._reader.trees, watcher.position + 1))
        return is_compacted

    def _send_matches(self, watcher: Watcher, topic: Topic, end: int, ready_watchers: int) -> None:
        matches = topic.matches
        index = bisect_right(matches, watcher.position, key=revision_of)
        waiting = len(matches) - index
        if not waiting or (match := matches[index]).revision > end:
            watcher.position = max(watcher.position, end)
            return
        revision = match.revision
        watcher.position = revision - 1
        if self._fail_if_compacted(watcher):
            return
        if match.changes is not None:
            if waiting > 1 and _merges(watcher, waiting, match.changes[0], ready_watchers):
                last = min(end, topic.latest, revision + -revision % MERGED_REVISIONS)
                if self._send_batch(watcher, topic, index, last):
                    return
            if self._send_batch(watcher, topic, index, revision):
                return
        watcher.cursor = RevisionCursor(revision, match.first, match.last)

    def _send_batch(self, watcher: Watcher, topic: Topic, index: int, last: int) -> bool:
        """Sends the matches from `index` up to at most the revision `last`. Returns False if they are too large."""
        reader, interest = self._reader, topic.interest
        key = interest, watcher.position, last
        batch = reader.batches.get(key)
        if batch is None:
            match = topic.matches[index]
            changes = match.changes or []
            if last > match.revision:
                changes = _merged_changes(topic.matches[index : index + MERGED_REVISIONS], last)
            batch = reader.batches[key] = EventBatch(changes[-1].revision, list(map(reader.event, changes)))
            reader.cached_bytes += EVENT_BYTES
        if watcher.interest != interest:
            batch = self._narrow(batch, watcher.interest)
        if batch.events:
            if not self._runner.has_plenty_of_memory:
                self.memory_waits.check(watcher, batch.events)
            forms = len(batch.encoded)
            written = watcher.subscriber.send(batch)
            if written is None:
                return False
            if len(batch.encoded) > forms:
                reader.cached_bytes += written
            watcher.reported = batch.revision
            self._count(watcher, written, len(batch.events))
        watcher.position = batch.revision
        return True

    def _narrow(self, batch: EventBatch, interest: Interest) -> EventBatch:
        """Selects the events for a range within a wider topic. Ranges that select the same events share a batch."""
        reader, start, end = self._reader, interest.key, interest.end
        if narrowed := reader.batches.get((batch, interest)):
            return narrowed
        events = tuple([event for event in batch.events if start <= event.change.key < end])
        if not (interest.puts and interest.deletes):
            events = tuple([event for event in events if interest.wants(event.change)])
        if not events:
            return EventBatch(batch.revision, ())
        narrowed = reader.batches.setdefault(events, EventBatch(events[-1].change.revision, events))
        reader.batches[batch, interest] = narrowed
        reader.cached_bytes += EVENT_BYTES + 8 * len(events)
        return narrowed

    def _send_piece(self, watcher: Watcher, cursor: RevisionCursor) -> None:
        if self._fail_if_compacted(watcher):
            return
        # A response of etcd's API holds memory from its first piece on, so it must not wait for more.
        is_begun = cursor.has_events or watcher.subscriber.repeats_revision
        if not self._runner.has_plenty_of_memory and (watcher.heartbeats or not is_begun):
            self.memory_waits.check(watcher)
        current, subscriber, wants = self._reader.slice_at(cursor), watcher.subscriber, watcher.interest.wants
        # If the topic is wider than the watcher's range, the revision may have no events for the watcher.
        cursor.has_events = cursor.has_events or any(cursor.remaining(current, wants))
        if cursor.has_events:
            is_repetition, sent_before = subscriber.repeats_revision, cursor.sent
            written = subscriber.send_piece(cursor.revision, cursor.remaining(current, wants), last=not current.more)
            watcher.reported = cursor.revision
            if not is_repetition:
                self._count(watcher, written, cursor.sent - sent_before)
        if not cursor.advance(current):
            return
        if subscriber.repeats_revision:
            watcher.cursor = RevisionCursor(cursor.revision, cursor.first, cursor.last)
        else:
            watcher.cursor, watcher.position = None, cursor.revision
            if watcher.closes_after_revision:
                self._close(watcher)

    def _count(self, watcher: Watcher, size_bytes: int, events: int) -> None:
        if size_bytes:
            row = self._node.load.row_of(watcher.stream.flow[1], watcher.interest.key)
            row.response_bytes += size_bytes
            row.keys += events


def _merges(watcher: Watcher, waiting_matches: int, first: KeyChange, ready_watchers: int) -> bool:
    is_worthwhile = (
        watcher.topic.size >= MIN_WATCHERS_TO_MERGE
        or ready_watchers >= MIN_WATCHERS_TO_MERGE
        or (_is_lagging(waiting_matches, first) and not watcher.is_catching_up)
    )
    return is_worthwhile and watcher.subscriber.merges_revisions and not watcher.starts_at_floor


def _is_lagging(waiting_matches: int, first: KeyChange) -> bool:
    estimated_bytes = waiting_matches * min(len(first.record), COUNTED_BYTES)
    return waiting_matches >= LAGGING_MATCHES or estimated_bytes >= LAGGING_BYTES


def _merged_changes(matches: Sequence[Match], last: int) -> list[KeyChange]:
    changes: list[KeyChange] = []
    size_bytes = 0
    for match in matches:
        if match.revision > last or match.changes is None or len(changes) >= PART_CHANGES or size_bytes >= MERGED_BYTES:
            break
        changes += match.changes
        for change in match.changes:
            size_bytes += len(change.record)
    return changes


def must_read_again(node: Node, error: RequestError) -> bool:
    """Returns whether `error` ends a watch because of damage that may have hidden changes or keys from its client.

    Even a wrong checksum counts, because the member has not yet checked whether its pages are damaged too.
    """
    return error.code == "state_damaged" and node.driver is not None and node.driver.state.integrity.is_out_of_service


def read_again_error(watcher: Watcher) -> WatchCompacted:
    """Reports a compaction, because etcd's clients resume after any other error.

    A client that only continues at the reported revision skips no further event.
    """
    revision = watcher.position + 1
    return WatchCompacted(revision, revision, revision, "this member's damaged state may have given wrong results")


def compacted_error(trees: Trees, revision: int) -> WatchCompacted:
    """Returns the error for a watcher that cannot continue because the history at `revision` has been compacted."""
    floor, cause = read_metadata(trees).floor, ""
    if floor >= MARGIN:  # In practice, only a revision jump leads to so high a revision.
        cause = f"the changes of revision {revision} have been compacted, possibly by a restore or a quorum recovery"
    return WatchCompacted(revision, floor, history.compact_revision(trees), cause)
