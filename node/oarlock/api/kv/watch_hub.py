"""Watches: each change to whoever wants it, in order, none twice, none missing (rules 18, 25 and 33).

    applied --> the feed reads what is new from the store --> those who want it are written to
                     ^
    a watcher that begins in the past, or could not be written to, is brought up by a feed of its own first

Rules of this module:
* What is sent is read from the store, whichever way it goes. So there is no moment between history and what is new, and
  nothing waits in memory for who reads slowly: a watcher is a place in history, and a connection.
* One part of history a turn of the loop, for all who stand at the same place, and no more than TURN_BYTES. Whoever has
  not heard of a revision by then is told in the next turns.
* A revision is one message. `position`: all up to it has been sent, or does not concern the watcher.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from math import inf
from typing import Final

from oarlock.api.http.auth import OURSELVES, Caller, ending, is_over
from oarlock.api.http.counters import HttpCounts
from oarlock.api.http.errors import ApiError, Headers, from_refused
from oarlock.api.http.response_writer import Stream
from oarlock.api.kv import watch_encoding
from oarlock.api.kv.responses import check_revision
from oarlock.api.kv.watch_encoding import Form, Part, Pieces
from oarlock.kv import history
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.history import Change
from oarlock.machine import Trees
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.errors import Refused, no_leader, stopping
from oarlock.runtime.node import Node

PART: Final = 256  # changes in a turn
TURN_BYTES: Final = 1 << 20
WRITE_BYTES: Final = 4096  # a write counts as so many bytes more: it takes as long
TICK_SECONDS: Final = 0.1
RINGS: Final = 95  # ticks between two progress messages, unless the watcher asks for a shorter heartbeat
SLOW_SECONDS: Final = 10.0  # a client that takes nothing for so long is cut off
ALONE_SECONDS: Final = 6.0  # a member without a leader for so long sends its watchers to another


class Watcher:
    __slots__ = (
        *("caller", "deletes", "feed", "form", "key", "pieces"),
        *("position", "prefix", "puts", "ring", "stream", "ticks"),
    )

    def __init__(
        self,
        key: bytes,
        *,
        prefix: bool,
        form: Form,
        stream: Stream,
        puts: bool = True,
        deletes: bool = True,
        caller: Caller = OURSELVES,
        heartbeat_seconds: int | None = None,
    ) -> None:
        self.ticks = min(RINGS, round(heartbeat_seconds / TICK_SECONDS)) if heartbeat_seconds else RINGS
        self.caller = caller
        self.key, self.prefix, self.form, self.stream = key, prefix, form, stream
        self.puts, self.deletes = puts, deletes
        self.position = 0
        self.feed: Feed | None = None
        self.pieces: Pieces | None = None
        self.ring = 0

    def wants(self, change: Change) -> bool:
        if not (self.deletes if change.deleted else self.puts):
            return False
        return change.key.startswith(self.key) if self.prefix else change.key == self.key


class Feed:
    """Watchers who have been told of all up to `position`, by what they watch. Some may begin later."""

    def __init__(self, position: int) -> None:
        self.position = position
        self.watchers: dict[Watcher, None] = {}
        self._keys: dict[bytes, dict[Watcher, None]] = {}
        self._prefixes: dict[bytes, dict[Watcher, None]] = {}
        self._lengths: dict[int, int] = {}  # of the prefixes, and how many are so long
        self.large: set[Watcher] | None = None  # who wants something of the next revision, which takes many turns,
        self.large_sub = -1  # and how far it has been looked through

    def takes(self, watcher: Watcher) -> bool:
        """Has it missed nothing that this feed has passed?"""
        return watcher.position >= self.position + (self.large is not None)

    def add(self, watcher: Watcher) -> None:
        watcher.feed = self
        self.watchers[watcher] = None
        by, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        if watcher.prefix and watcher.key not in by:
            self._lengths[length] = self._lengths.get(length, 0) + 1
        by.setdefault(watcher.key, {})[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        watcher.feed = None
        del self.watchers[watcher]
        by, length = (self._prefixes if watcher.prefix else self._keys), len(watcher.key)
        del by[watcher.key][watcher]
        if not by[watcher.key]:
            del by[watcher.key]
            if watcher.prefix:
                self._lengths[length] -= 1
                if not self._lengths[length]:
                    del self._lengths[length]
        if self.large is not None:
            self.large.discard(watcher)
        if not self.watchers:
            self.large = None

    def concerned(self, change: Change) -> Iterator[Watcher]:
        for watchers in (
            self._keys.get(change.key, {}),
            *[self._prefixes.get(change.key[:length], {}) for length in self._lengths if length <= len(change.key)],
        ):
            for watcher in watchers:
                if change.revision > watcher.position and (watcher.deletes if change.deleted else watcher.puts):
                    yield watcher


class _Bell:
    """A stream for who only wants to know that something has changed."""

    paused = False

    def __init__(self, ringing: asyncio.Future[None]) -> None:
        self._ringing = ringing
        self.on_drained: Callable[[], None] = self.end

    def begin(self, headers: Headers) -> None:
        """Nobody reads them."""

    def write(self, data: bytes) -> None:
        if b'"events"' in data:
            self.end()

    def end(self, *, whole: bool = True) -> None:
        if not self._ringing.done():
            self._ringing.set_result(None)


class Watching:
    """One a member."""

    def __init__(self, node: Node, counts: HttpCounts) -> None:
        self._node, self._counts = node, counts
        self._now = Feed(0)
        self._late: Feed | None = None  # on its way to `_now`
        self._behind: list[Watcher] = []  # they wait for the next one
        self._writing: deque[Watcher] = deque()  # in the middle of a long message
        self._read: Part | None = None  # of a long message; most of them read the same one next
        self._left = 0  # bytes that may still be written in this turn
        self._stalled: dict[Watcher, float] = {}  # since when, the first one first
        self._rings: list[dict[Watcher, None]] = [{} for _ in range(RINGS)]
        self._ring = 0
        self._turn: asyncio.Handle | None = None
        self._tick: asyncio.TimerHandle | None = None
        self._led_at = 0.0
        self._access = node.access
        self._expires_ms: float = inf  # no watcher's token expires before this wall time

    # -- watchers come and go ---------------------------------------------------------------------------------------

    def begin(self, watcher: Watcher, begin: int | None, headers: Headers) -> None:
        """From the revision `begin` on, or the next. Raises what a read at that revision does, and Refused."""
        present = self._node.environment.revision
        if begin is not None and begin <= present:
            check_revision(self._node, begin - 1)
        watcher.position = present if begin is None else begin - 1
        watcher.stream.begin(headers)
        self._enter(watcher, present)
        watcher.stream.write(self._progress(watcher))

    def _enter(self, watcher: Watcher, present: int) -> None:
        if not self._counts.watchers:
            self._node.on_applied.append(self.applied)
        self._counts.watchers += 1
        self._schedule(watcher)
        self._note_expiry(watcher)
        if not self._now.watchers:
            self._now.position = present
        self._join(watcher)
        if self._tick is None:
            self._led_at = self._node.loop.time()
            self._tick = self._node.loop.call_later(TICK_SECONDS, self._on_tick)

    def _schedule(self, watcher: Watcher) -> None:
        """Puts the watcher into the ring of the tick at which its next progress message is due."""
        watcher.ring = (self._ring + watcher.ticks) % RINGS
        self._rings[watcher.ring][watcher] = None

    @contextmanager
    def bell(self, key: bytes, *, prefix: bool = False) -> Iterator[asyncio.Future[None]]:
        """Done with the next change of the key, or below it; also when this member can tell no more: look again. Raises
        Refused if it stops: the client goes to another one."""
        if self._node.stopping:
            raise stopping()
        ringing: asyncio.Future[None] = self._node.loop.create_future()
        watcher = Watcher(key, prefix=prefix, form=Form(lines=True, before=False), stream=_Bell(ringing))
        watcher.position = present = self._node.environment.revision
        self._enter(watcher, present)
        try:
            yield ringing
        finally:
            self.leave(watcher)

    def leave(self, watcher: Watcher) -> None:
        if self._rings[watcher.ring].pop(watcher, self) is self:
            return
        self._counts.watchers -= 1
        if not self._counts.watchers:
            self._node.on_applied.remove(self.applied)
        self._stalled.pop(watcher, None)
        if watcher.feed is not None:
            watcher.feed.remove(watcher)
        elif watcher in self._behind:
            self._behind.remove(watcher)
        elif watcher in self._writing:
            self._writing.remove(watcher)

    def _end(self, watcher: Watcher, error: ApiError) -> None:
        """Says why, unless it is in the middle of a message."""
        within = watcher.pieces is not None and watcher.pieces.begun
        self.leave(watcher)
        if not within:
            watcher.stream.write(watch_encoding.problem(watcher.form, error))
        watcher.stream.end(whole=not within)

    def _join(self, watcher: Watcher) -> None:
        if self._now.takes(watcher):
            self._now.add(watcher)
        else:
            self._behind.append(watcher)
            self._go_on()

    # -- what is new ------------------------------------------------------------------------------------------------

    def applied(self) -> None:
        if self._now.watchers and self._turn is None:
            self._work()

    def _go_on(self) -> None:
        if self._turn is None:
            self._turn = self._node.loop.call_soon(self._work)

    def _work(self) -> None:
        """One part of history, for one of the feeds; and pieces for those who are in the middle of a message."""
        self._turn = None
        try:
            environment = self._node.environment
        except Refused as e:
            self._end_all(from_refused(e))
            return
        self._end_unauthorized()
        with environment.reader() as trees:
            self._left = TURN_BYTES
            while self._writing and self._left > 0:
                self._write_piece(trees, self._writing.popleft())
            if not self._writing:
                self._read = None
            self._left = TURN_BYTES
            if self._now.watchers and self._now.position < environment.revision:
                self._part(trees, self._now, environment.revision)
            elif self._late is not None or self._behind:
                self._bring_up(trees)
        if (
            self._writing
            or self._late is not None
            or self._behind
            or (self._now.watchers and self._now.position < environment.revision)
        ):
            self._go_on()

    def _bring_up(self, trees: Trees) -> None:
        if self._late is None:
            self._late, behind = Feed(min(watcher.position for watcher in self._behind)), self._behind
            self._behind = []
            for watcher in behind:
                self._late.add(watcher)
        late = self._late
        if not late.watchers:
            self._late = None
            return
        if not self._now.watchers:
            self._now.position = self._node.revision
        if late.position < self._now.position:
            self._part(trees, late, self._now.position)
        if late.position >= self._now.position and late.large is None:
            self._late = None
            for watcher in list(late.watchers):
                late.remove(watcher)
                watcher.position = max(watcher.position, late.position)
                self._join(watcher)

    def _part(self, trees: Trees, feed: Feed, end: int) -> None:
        whole_from = history.whole_from(trees)
        if feed.position + 1 < whole_from:  # compaction has overtaken it
            feed.large = None
            for watcher in list(feed.watchers):
                position = max(watcher.position, feed.position)
                if position + 1 < whole_from:
                    self._end(watcher, compacted(position + 1, whole_from - 1))
            feed.position = whole_from - 1
        place = (feed.position, LAST_SUB) if feed.large is None else (feed.position + 1, feed.large_sub)
        found, more = history.changes(trees, *place, end, PART)
        if feed.large is not None or (more and found[0].revision == found[-1].revision):
            self._part_of_large(feed, found, more)
            return
        if more:
            last = found[-1].revision
            found = [change for change in found if change.revision < last]
            end = last - 1
        for revision, some in groupby(found, lambda change: change.revision):
            if not self._tell(trees, feed, revision, list(some)):
                end = revision - 1
                break
        feed.position = end

    def _part_of_large(self, feed: Feed, found: Sequence[Change], more: bool) -> None:
        """A revision too large for one turn: first who wants something of it, then a message in pieces for each."""
        if feed.large is None:
            feed.large, feed.position = set(), found[0].revision - 1
        revision = feed.position + 1
        of_it = [change for change in found if change.revision == revision]
        for change in of_it:
            feed.large.update(feed.concerned(change))
        if more and len(of_it) == len(found):
            feed.large_sub = of_it[-1].sub
            return
        wanted, feed.large = feed.large, None
        feed.position = revision
        for watcher in [one for one in feed.watchers if one in wanted]:  # in an order that does not change
            self._in_pieces(watcher, revision)

    def _tell(self, trees: Trees, feed: Feed, revision: int, changes: Sequence[Change]) -> bool:
        """False: this turn was too short for all who have not heard it yet."""
        wanted: dict[Watcher, list[int]] = {}
        for number, change in enumerate(changes):
            for watcher in feed.concerned(change):
                wanted.setdefault(watcher, []).append(number)
        messages: dict[tuple[Form, tuple[int, ...]], bytes] = {}
        texts: dict[tuple[int, bool], bytes] = {}
        for watcher, numbers in wanted.items():
            if self._left <= 0:
                return False
            form = watcher.form
            said = form, tuple(numbers)
            message = messages.get(said)
            if message is None:
                parts, size = [], 0
                for number in numbers:
                    if (number, form.before) not in texts:
                        texts[number, form.before] = watch_encoding.event(trees, changes[number], form.before)
                    parts.append(texts[number, form.before])
                    size += len(parts[-1])
                    if (
                        size > watch_encoding.PIECE_BYTES
                    ):  # the message is sent in pieces, so the rest is not encoded now
                        break
                message = watch_encoding.message(form, revision, parts)
                messages[said] = message
            if watcher.stream.paused:
                self._stall(watcher, revision - 1)
            elif len(message) > watch_encoding.PIECE_BYTES:
                self._in_pieces(watcher, revision)
            else:
                self._write(watcher, message)
                watcher.position = revision
        return True

    def _write(self, watcher: Watcher, data: bytes) -> None:
        self._left -= len(data) + WRITE_BYTES
        if data:
            watcher.stream.write(data)

    # -- who takes long ---------------------------------------------------------------------------------------------

    def _in_pieces(self, watcher: Watcher, revision: int) -> None:
        if watcher.feed is not None:
            watcher.feed.remove(watcher)
        watcher.position = revision - 1
        watcher.pieces = Pieces(watcher.form, revision)
        self._writing.append(watcher)
        self._go_on()

    def _write_piece(self, trees: Trees, watcher: Watcher) -> None:
        pieces = watcher.pieces
        assert pieces is not None
        if watcher.stream.paused:
            self._stall(watcher, watcher.position)
        elif history.whole_from(trees) > pieces.revision:
            self._end(watcher, compacted(pieces.revision, history.whole_from(trees) - 1))
        else:
            if self._read is None or self._read.place != (pieces.revision, pieces.after):
                self._read = Part(trees, pieces.revision, pieces.after)
            piece, last = pieces.next(trees, self._read, watcher.wants)
            self._write(watcher, piece)
            if last:
                watcher.pieces, watcher.position = None, pieces.revision
                self._join(watcher)
            else:
                self._writing.append(watcher)

    def _stall(self, watcher: Watcher, position: int) -> None:
        if watcher.feed is not None:
            watcher.feed.remove(watcher)
        watcher.position = position
        self._stalled[watcher] = self._node.loop.time()
        watcher.stream.on_drained = lambda: self._drained(watcher)

    def _drained(self, watcher: Watcher) -> None:
        if self._stalled.pop(watcher, None) is None:
            return
        if watcher.pieces is not None:
            self._writing.append(watcher)
            self._go_on()
        else:
            self._join(watcher)

    # -- what time brings -------------------------------------------------------------------------------------------

    def _on_tick(self) -> None:
        node, now = self._node, self._node.loop.time()
        self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick) if self._counts.watchers else None
        self._ring = (self._ring + 1) % RINGS
        self._end_unauthorized()
        position, messages = self._now.position, dict[Form, bytes]()
        due, self._rings[self._ring] = self._rings[self._ring], {}
        for watcher in due:
            self._schedule(watcher)
        for watcher in due:
            if watcher.feed is not self._now:
                if watcher.pieces is None and watcher not in self._stalled and not watcher.stream.paused:
                    watcher.stream.write(self._progress(watcher))  # it is catching up, which may take long
            elif watcher.stream.paused:
                self._stall(watcher, max(watcher.position, position))
            elif position < watcher.position <= node.revision:
                continue  # it has heard more than this would say: the others are still being told
            elif watcher.position > position:
                watcher.stream.write(self._progress(watcher))
            else:
                message = messages.get(watcher.form)
                if message is None:
                    message = messages[watcher.form] = self._progress(watcher)
                watcher.stream.write(message)
        while self._stalled and now - next(iter(self._stalled.values())) > SLOW_SECONDS:
            watcher = next(iter(self._stalled))
            self._counts.watchers_cut_off += 1
            self._end(watcher, too_slow(watcher.position + 1))
        if node.leader or not self._counts.watchers:
            self._led_at = now
        if node.stopping:
            self._end_all(from_refused(stopping()))
        elif now - self._led_at > ALONE_SECONDS:
            why = "this member has heard no leader for a while, and what it could tell would be old: watch another one"
            self._end_all(from_refused(no_leader(why)))

    def _end_unauthorized(self) -> None:
        """Checks all watchers if permissions have changed, or if the earliest of their tokens has expired."""
        node = self._node
        expired = self._expires_ms != inf and self._expires_ms <= node.host.wall_ms()
        if node.access is UNKNOWN or (node.access is self._access and not expired):
            return
        self._access, self._expires_ms = node.access, inf
        for watcher in [watcher for ring in self._rings for watcher in ring]:
            if is_over(node, watcher.caller):
                self._end(watcher, ending(node, watcher.caller))
            else:
                self._note_expiry(watcher)

    def _note_expiry(self, watcher: Watcher) -> None:
        token = self._node.access.numbers.get(watcher.caller.number)
        if token is not None and token.expires_ms:
            self._expires_ms = min(self._expires_ms, token.expires_ms)

    def _progress(self, watcher: Watcher) -> bytes:
        """Who begins later has been told of nothing, and must not come back to an earlier place."""
        reached = self._now.position if watcher.feed is self._now else watcher.position
        return watch_encoding.progress(watcher.form, reached, resumes=watcher.position <= reached)

    def _end_all(self, error: ApiError) -> None:
        for ring in self._rings:
            for watcher in list(ring):
                self._end(watcher, error)


def compacted(revision: int, floor: int) -> ApiError:
    why = f"the changes of revision {revision} have been compacted: read what you watch, and watch from there"
    return ApiError(410, "compacted", why, extra={"compact_revision": floor})


def too_slow(revision: int) -> ApiError:
    why = f"nothing of this watch was read for {SLOW_SECONDS:g} s: watch again, from revision {revision}"
    return ApiError(503, "too_slow", why, retryable=True, extra={"from": revision})
