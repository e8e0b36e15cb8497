"""Finds and reads entries in the segment files, while another thread appends to the log.

Invariants (safety rule 48, log tail):
* The index follows every truncation and snapshot marker, so a read never returns an entry that was replaced.
* Segments that recovery skipped are indexed on demand, newest first, because any later frame can replace an entry.
* Every frame is checked when it is read. The lock is never held during file I/O, so a read cannot delay an append.
"""

import threading
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from contextlib import closing
from operator import attrgetter
from typing import NamedTuple

from oarlock.raft.log import size_of
from oarlock.raft.types import Entry
from oarlock.storage.errors import LogDamaged, LogUnavailable
from oarlock.storage.filesystem import FileSystem
from oarlock.storage.frame import Frame
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, Segment, read_frames

SPAN_BYTES = 128 << 10  # A read decodes at most about this many bytes before it reaches its first entry.
_FIRST = attrgetter("first")


class _Span(NamedTuple):
    """Consecutive frames of one segment. They hold the entries from `first` until the first entry of the next span."""

    first: int
    segment: Segment
    offset: int


class LogIndex:
    """The positions of the log's entries. Any thread may call any method.

    `skipped` are the segments before the first frame that is added, and `skipped_from` is their first log index.
    The last of them may stand for only the beginning of a segment file.
    """

    def __init__(self, files: FileSystem, skipped: Sequence[Segment] = (), skipped_from: int = 0) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._spans: list[_Span] = []
        self._skipped = list(skipped)
        self._last = 0
        self._skipped_from = skipped_from
        self._floor = 1  # The index after the last snapshot marker.

    @property
    def first_index(self) -> int:
        """No earlier entry can be read. Indexing a skipped segment can reveal that the log starts later."""
        with self._lock:
            indexed_from = self._spans[0].first if self._spans else 1
            return max(self._floor, min(indexed_from, self._skipped_from) if self._skipped else indexed_from)

    def add(self, segment: Segment, offset: int, frame: Frame, keeps_tail: bool) -> None:
        """Records the next frame of the log, which is at `offset` in `segment`."""
        with self._lock:
            spans = self._spans
            if frame.marker is not None:
                self._floor = max(self._floor if keeps_tail else 0, frame.marker.index + 1)
                if not keeps_tail:
                    spans.clear()
                    self._skipped.clear()
            if not frame.entries:
                return
            first = frame.entries[0].index
            continues = spans and first == self._last + 1 and spans[-1].segment is segment
            if not continues or offset - spans[-1].offset >= SPAN_BYTES:
                del spans[bisect_left(spans, first, key=_FIRST) :]
                spans.append(_Span(first, segment, offset))
            self._last = frame.entries[-1].index

    def remove(self, segment: Segment) -> None:
        """Forgets the oldest segment. Call this method before the file is deleted."""
        with self._lock:
            if self._skipped and self._skipped[0].sequence == segment.sequence:
                del self._skipped[0]
                self._skipped_from = segment.max_index + 1
            del self._spans[: bisect_right(self._spans, segment.sequence, key=lambda span: span.segment.sequence)]

    def must_extend(self, index: int) -> bool:
        """Returns whether another skipped segment must be indexed in order to find the entry at `index`."""
        with self._lock:
            return bool(self._skipped) and max(self._floor, self._skipped_from) <= index < self._spans[0].first

    def extend(self) -> None:
        """Checks and indexes the newest skipped segment. Raises LogDamaged or OSError."""
        with self._lock:
            if not self._skipped:
                return
            segment = self._skipped[-1]
        part, end = LogIndex(self._files), SEGMENT_HEADER_BYTES
        try:
            for header, frame in read_frames(self._files, segment, end, segment.end):
                part.add(segment, end, frame, header.keeps_tail)
                end = header.end.offset
        except FileNotFoundError:
            end = 0
        with self._lock:
            if not self._skipped or self._skipped[-1] is not segment:
                return  # Another thread has indexed or deleted the segment.
            known_from = self._spans[0].first
            if end != segment.end:  # The unreadable frames may have replaced any earlier entry.
                self._skipped.clear()
                raise LogDamaged(f"{segment.path} has no valid frame at byte {end}", known_from)
            self._spans[:0] = [span for span in part._spans if span.first < known_from]
            self._floor = max(self._floor, part._floor)
            self._skipped.pop()

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Returns the entries from `first` on, until they reach `last` or total `max_bytes`, and at least one entry.

        The entries up to `last` must be durable, and must not be replaced during the call. Raises LogUnavailable, its
        subclass LogDamaged, or OSError.
        """
        while self.must_extend(first):
            self.extend()
        entries: list[Entry] = []
        wanted = first
        while True:
            span, span_last = self._find(wanted)
            try:
                with closing(read_frames(self._files, span.segment, span.offset, span.segment.end)) as frames:
                    for entry in (entry for _, frame in frames for entry in frame.entries if entry.index == wanted):
                        entries.append(entry)
                        wanted += 1
                        max_bytes -= size_of(entry)
                        if wanted > last or max_bytes <= 0:
                            return entries
                        if wanted > span_last:
                            break
            except FileNotFoundError:
                pass
            if wanted <= span_last:
                self._find(wanted)  # This raises if the segment was released during the read, which is not damage.
                raise LogDamaged(f"{span.segment.path} has no valid frame for entry {wanted}", span_last + 1)

    def _find(self, index: int) -> tuple[_Span, int]:
        """Returns the span of the entry at `index`, and the last index of that span. Raises LogUnavailable."""
        with self._lock:
            spans = self._spans
            after = bisect_right(spans, index, key=_FIRST)
            if after and self._floor <= index <= self._last:
                return spans[after - 1], spans[after].first - 1 if after < len(spans) else self._last
        raise LogUnavailable(f"entry {index} is not in the log on disk", max(self.first_index, index + 1))
