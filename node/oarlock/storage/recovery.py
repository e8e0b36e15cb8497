"""Reads the write-ahead log at startup, and distinguishes a torn tail from corruption. This module never writes.

A frame is one record of the log. Each frame carries a watermark, which is the position up to which the log was durable
when the frame was written. If the watermark of a later valid frame lies beyond an earlier frame, the earlier frame must
have been durable. That earlier frame is then called *confirmed*. A frame or segment is *live* if it belongs to the log
and has not been superseded.

Invariants:
* An invalid frame means that the log is corrupt if a later watermark shows that the frame was once durable. If no
  watermark shows that, the frame is a torn write, and the log ends there (safety rule 2, torn tail or corruption). To
  find the frames after an invalid frame, recovery scans for aligned headers that carry the segment's nonce.
* An unreadable block after the last valid frame is corruption, because it may hold durable frames or their watermark.
* The first frame of each segment records a *link*, which is the position at which the preceding frame ends. Only the
  links determine which segments belong to the log. A link can skip data, such as the end of the previous segment. The
  skipped data is superseded, even if it is valid. Recovery uses such a link to replace the unconfirmed frames at the
  end of the log (the tail) in one step. It adds a segment that links to the last confirmed frame. A crash at any point
  leaves either the old tail or the new tail:

      segment 4 [ a b c | d e     ]    Before: d and e are readable but not confirmed.
      segment 5 [ f     ]
      segment 6 [ d e f settle ]       After: the first frame follows c, so segment 4 ends at c and 5 is ignored.

* Recovery can skip the oldest frames if a checkpoint covers them. The result is the same as if those frames had
  been deleted. They are checked before any later use (safety rule 48, log tail).
* Damage is skipped in the same way, if a later, confirmed frame replaces the log from the checkpoint's entry or from an
  earlier one. That frame supersedes every entry and truncation that the member needs, and has the complete hard state.

Details of safety rule 48 (log tail):

* Rules 2 and 3 apply from the frame of the checkpoint's entry on, and to every segment header.
* Without a checkpoint, the newest intact snapshot determines which frames recovery may skip.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from oarlock.base.unreadable_blocks import BLOCK_BYTES, UnreadableBlock
from oarlock.raft.log import ENTRY_MEMORY_BYTES
from oarlock.raft.types import Entry, HardState, SnapshotMeta
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import CHUNK_BYTES, FileSystem
from oarlock.storage.frame import (
    FORMAT_VERSION,
    HEADER_BYTES,
    ORIGIN,
    Frame,
    Header,
    LogPosition,
    decode_frame,
    decode_header,
    frame_bytes,
    headers_after,
)
from oarlock.storage.log_index import LogIndex
from oarlock.storage.replay import Gap, Outline, Replay
from oarlock.storage.segment import (
    READ_BYTES,
    SEGMENT_HEADER_BYTES,
    Segment,
    decode_segment_header,
    format_of,
    list_segments,
    read_frames,
    readable_frames,
    segment_path,
)
from oarlock.storage.stored_entries import StoredEntries

MEMORY_BYTES = 64 << 20
PROBE_BYTES = 1 << 20  # Within a segment, recovery looks for a frame to start from at multiples of this offset.


@dataclass(frozen=True, slots=True)
class RecoveredLog:
    """The log after recovery.

    `entries` are contiguous. A snapshot marker is a record that restarts the log at a snapshot. If the segment with the
    marker still exists, the entries start right after the marker. If the oldest segments were deleted, the entries can
    start at any index. `cut_bytes` is the size of the torn tail that was dropped.

    If the log is too long for memory, `entries` reads from disk, so slice the sequence instead of copying it.
    """

    hard_state: HardState
    marker: SnapshotMeta | None
    entries: Sequence[Entry]
    cut_bytes: int
    skipped_from: int | None = None  # The first index of the segments that were not read, if the log continues them.
    rescan: Callable[[int], LogScan] | None = field(default=None, compare=False)

    def back_to(self, index: int) -> RecoveredLog:
        """Returns the log with the skipped entries from `index` on, which are checked now. Raises like `scan`."""
        if self.skipped_from is None or self.rescan is None or self.entries[0].index <= index:
            return self
        return replace(self.rescan(index).recovered, cut_bytes=self.cut_bytes)


@dataclass(slots=True)
class LogScan:
    """The result of scanning the log.

    `segments` has the segments that belong to the log. The `end` of each segment excludes any superseded frames.
    """

    recovered: RecoveredLog
    segments: list[Segment]
    outline: Outline
    index: LogIndex
    version: int  # The highest format version of any segment file.
    present: list[int]  # The sequence numbers of all segment files, live or not.
    watermark: LogPosition = ORIGIN  # The highest watermark.
    # The live frames that are not confirmed, each with its `keeps_tail` flag.
    tail: list[tuple[Frame, bool]] = field(default_factory=list)
    tail_follows_crc: int = 0  # The header CRC of the frame before the tail.
    marks: list[tuple[int, int]] = field(default_factory=list)  # Samples of (log index, log size); see `add_mark`.
    frame_bytes: int = 0  # The total size of the live frames.


@dataclass(slots=True)
class _SegmentStart:
    segment: Segment
    first: Header | None


def scan(directory: Path, files: FileSystem, needed_from: int = 0, memory_bytes: int = MEMORY_BYTES) -> LogScan:
    """Reads and validates the log in `directory`. Raises Corrupt, NewerFormat or OSError.

    Skips most frames before the entry at `needed_from`, and keeps about `memory_bytes` of committed entries in memory.
    """
    starts = {sequence: _read_segment_start(directory, files, sequence) for sequence in list_segments(directory, files)}
    chain = _chain(starts)
    live = [starts[sequence].segment for sequence in chain]
    links = [starts[sequence].first for sequence in chain]
    limits = [link.follows.offset for link in links[1:] if link is not None] + [last.size_bytes for last in live[-1:]]
    skipped: list[Segment] = []
    count, skipped_from, offset = 0, 0, SEGMENT_HEADER_BYTES
    if needed_from and live and all(links):
        count, skipped_from = _skip(files, live, limits, needed_from)
        skipped = live[:count]
        if (part := _skip_within(files, live[count], limits[count], needed_from)) is not None:
            skipped, offset = [*skipped, part], part.end
    damage, resumed_at = None, ORIGIN
    while True:
        reader = _LogReader(files, skipped, skipped_from, memory_bytes)
        end = reader.segments(live[count:], offset, limits[count:])
        try:
            cut_bytes = _check_rest(starts, files, end)
            break
        except Corrupt as error:
            # A damaged first frame cuts the chain, which then lacks the segments on one side of that frame.
            ends = {at: start.segment.size_bytes for at, start in starts.items() if not _is_within(chain, at)}
            ends |= {segment.sequence: limit for segment, limit in zip(live, limits, strict=True)}
            segments = [starts[sequence].segment for sequence in sorted(ends)]
            if (found := _skip_damage(files, segments, ends, end, needed_from)) is None:
                raise
            damage, skipped, resumed_at = error, found, LogPosition(found[-1].sequence, found[-1].end)
            live = [segment for segment in segments if segment.sequence <= max([resumed_at.segment, *chain])]
            limits, count, offset = [ends[segment.sequence] for segment in live], len(skipped) - 1, resumed_at.offset
    if damage is not None and reader.watermark < resumed_at:
        raise damage
    state = reader.replay
    hard_state = state.hard_state
    # The stored commit index can be ahead of the log, because a leader can commit before its own write is durable.
    if state.last_index is not None:
        hard_state = HardState(hard_state.term, hard_state.vote, min(hard_state.commit, state.last_index))
    return LogScan(
        recovered=RecoveredLog(
            hard_state,
            state.marker,
            reader.entries(),
            cut_bytes,
            skipped_from if skipped and state.marker is None else None,
            lambda index: scan(directory, files, index, memory_bytes),
        ),
        segments=[segment for segment in live if segment.sequence <= end.segment],
        outline=state.outline(),
        index=reader.index,
        version=max((start.segment.version for start in starts.values()), default=FORMAT_VERSION),
        present=list(starts),
        watermark=reader.watermark,
        tail=[(frame, header.keeps_tail) for _, header, frame in reader.tail],
        tail_follows_crc=reader.tail[0][1].previous_crc if reader.tail else 0,
        marks=reader.marks,
        frame_bytes=reader.bytes,
    )


def _read_segment_start(directory: Path, files: FileSystem, sequence: int) -> _SegmentStart:
    path = segment_path(directory, sequence)
    handle = files.open(path)
    try:
        size = files.size(handle)
        data = files.read(handle, SEGMENT_HEADER_BYTES + HEADER_BYTES, 0)
    except UnreadableBlock as error:
        raise Corrupt(f"the header of log segment {sequence} is damaged: {error.strerror}") from error
    finally:
        files.close(handle)
    nonce = decode_segment_header(data, sequence)
    return _SegmentStart(
        Segment(sequence, path, nonce, size, format_of(data)),
        decode_header(data, SEGMENT_HEADER_BYTES, sequence, nonce),
    )


def _chain(starts: dict[int, _SegmentStart]) -> list[int]:
    """Returns the live segments, oldest first. Follows the links backward from the newest segment that has a frame."""
    newest = max(
        (sequence for sequence, segment_start in starts.items() if segment_start.first is not None), default=None
    )
    chain: list[int] = []
    link = newest
    while link is not None:
        chain.append(link)
        first = starts[link].first
        if first is None:  # The first frame is damaged. `_check_rest` reports this when it finds a confirming frame.
            break
        previous = first.follows.segment
        if previous >= link:
            raise Corrupt(f"log segment {link} claims to follow segment {previous}, which is not an earlier segment")
        if previous not in starts:
            if previous >= min(starts) and previous != ORIGIN.segment:
                raise Corrupt(f"log segment {previous} is missing, although segment {link} follows it")
            break
        link = previous
    return chain[::-1]


def _is_within(chain: list[int], sequence: int) -> bool:
    return bool(chain) and chain[0] <= sequence <= chain[-1]


def _skip(files: FileSystem, live: list[Segment], limits: list[int], needed_from: int) -> tuple[int, int]:
    """Returns how many of the oldest segments are not needed for the log from `needed_from` on, and their first index.

    A frame replaces the log from its first entry onward, so no earlier frame affects that part of the log. This
    function therefore describes each skipped segment by the first entry of the segments after it.
    """
    count, first, time_ms = 0, 0, 0
    for at in reversed(range(len(live))):
        segment = live[at]
        if count:
            segment.end, segment.max_index, segment.time_ms = limits[at], first - 1, time_ms
        entry, is_intact = _first_entry(files, segment, limits[at])
        if entry is not None and entry.index <= (first or needed_from):
            count, first, time_ms = count or at, entry.index, entry.time_ms
    # Damage can hide where the log starts. The log then counts as complete, so that a read finds the damage.
    return count, first if is_intact else 0


def _skip_within(files: FileSystem, segment: Segment, limit: int, needed_from: int) -> Segment | None:
    """Returns the beginning of a segment that is not needed for the log from `needed_from` on, if one is found.

    Decoding a whole segment of small frames would take most of a second. Like a segment, the remaining part starts with
    a frame whose watermark confirms everything before it.
    """
    handle = files.open(segment.path)
    try:
        for base in reversed(range(PROBE_BYTES, limit, PROBE_BYTES)):
            data = segment.read(files, handle, min(READ_BYTES, limit - base), base)
            headers = headers_after(data, 0, segment.sequence, segment.nonce, base)
            header = next((one for one in headers if one.entries and one.watermark == one.position), None)
            frame = decode_frame(data, header, base) if header is not None else None
            if header is not None and frame is not None and frame.entries[0].index <= needed_from:
                return replace(segment, end=header.position.offset, max_index=frame.entries[0].index - 1)
    finally:
        files.close(handle)
    return None


def _skip_damage(
    files: FileSystem, segments: list[Segment], limits: dict[int, int], damaged_at: LogPosition, needed_from: int
) -> list[Segment] | None:
    """Returns the log up to the first frame after the damage that replaces everything from `needed_from` on.

    The last segment of the result stands for the part of its file before that frame. Returns None if there is no such
    frame, because the damaged frames are then needed.
    """
    for at, segment in enumerate(segments):
        if not needed_from or segment.sequence < damaged_at.segment:
            continue
        offset = damaged_at.offset if segment.sequence == damaged_at.segment else SEGMENT_HEADER_BYTES
        with closing(readable_frames(files, segment, offset, limits[segment.sequence])) as frames:
            for header, frame in frames:
                if frame is None or header.position <= damaged_at:
                    continue
                restart = frame.marker if frame.marker is not None and not header.keeps_tail else None
                first = restart or next(iter(frame.entries), None)
                if first is not None and first.index <= needed_from:
                    for older in segments[:at]:
                        older.end, older.max_index, older.time_ms = (
                            limits[older.sequence],
                            first.index - 1,
                            first.time_ms,
                        )
                    return [*segments[:at], replace(segment, end=header.position.offset, max_index=first.index - 1)]
    return None


def _first_entry(files: FileSystem, segment: Segment, limit: int) -> tuple[Entry | None, bool]:
    """Returns the first entry of a segment, if there is one, and whether all frames that were read are intact."""
    end = SEGMENT_HEADER_BYTES
    with closing(read_frames(files, segment, end, limit)) as frames:
        for header, frame in frames:
            if frame.entries:
                return frame.entries[0], True
            end = header.end.offset
    return None, end == limit


class _LogReader:
    """Reads frames in order and adds them to a Replay."""

    def __init__(self, files: FileSystem, skipped: list[Segment], skipped_from: int, memory_bytes: int) -> None:
        self._files = files
        self._crc: int | None = None  # The header CRC of the previous frame, or None before the first frame is read.
        self._end: LogPosition | None = None
        self.bytes = 0
        self.replay = Replay()
        self.watermark = ORIGIN
        self.tail: deque[tuple[LogPosition, Header, Frame]] = deque()
        self.marks: list[tuple[int, int]] = []
        self.index = LogIndex(files, skipped, skipped_from)
        self._memory_bytes = self._bytes_until_trim = memory_bytes
        for segment in skipped:
            self.bytes += segment.end - SEGMENT_HEADER_BYTES
            if not self.marks or self.marks[-1][0] < segment.max_index:
                self.marks.append((segment.max_index, self.bytes))

    def entries(self) -> Sequence[Entry]:
        replay, recent = self.replay, tuple(self.replay.entries)
        if not recent or replay.first_index == recent[0].index:
            return recent
        indexes = range(replay.first_index, recent[-1].index + 1)
        return StoredEntries(self.index, indexes, recent, replay.trimmed_configurations)

    def segments(self, segments: list[Segment], offset: int, limits: list[int]) -> LogPosition:
        """Reads segments, the first of them from `offset` on. Returns the position at which the valid log ends."""
        end = ORIGIN
        for segment, limit in zip(segments, limits, strict=True):
            end, offset = self._segment(segment, offset, limit), SEGMENT_HEADER_BYTES
            if end.offset != limit:
                break
        return end

    def _segment(self, segment: Segment, start: int, limit: int) -> LogPosition:
        """Reads one segment between two offsets. Returns the position at which its live frames end."""
        segment.end = start
        with closing(read_frames(self._files, segment, segment.end, limit)) as frames:
            for header, frame in frames:
                if segment.end == start and not self._connects(header):
                    break
                try:
                    self.replay.add(frame, header.keeps_tail)
                except Gap as gap:
                    raise Corrupt(f"the log has a gap at {header.position}: {gap}") from gap
                self._record_frame(header, header.end, frame, segment)
        return LogPosition(segment.sequence, segment.end)

    def _connects(self, header: Header) -> bool:
        if self._crc is None:
            return header.follows != ORIGIN or header.previous_crc == 0
        return header.previous_crc == self._crc and header.follows == self._end

    def _record_frame(self, header: Header, end: LogPosition, frame: Frame, segment: Segment) -> None:
        self._crc, self._end = header.crc, end
        self.watermark = max(self.watermark, header.watermark)
        self.tail.append((end, header, frame))
        while self.tail and self.tail[0][0] <= self.watermark:
            self.tail.popleft()
        segment.end = end.offset
        segment.note(frame, header.keeps_tail)
        self.index.add(segment, header.position.offset, frame, header.keeps_tail)
        self._bytes_until_trim -= header.length + header.entries * ENTRY_MEMORY_BYTES
        if self._bytes_until_trim < 0:
            self._bytes_until_trim = self._memory_bytes // 2
            self.replay.trim(self._memory_bytes // 2)
        self.bytes += frame_bytes(header.length)
        if frame.entries:
            add_mark(self.marks, frame.entries[0].index, frame.entries[-1].index, self.bytes)


def _check_rest(starts: dict[int, _SegmentStart], files: FileSystem, end: LogPosition) -> int:
    """Returns how many bytes the segment files contain beyond `end`, which is where the valid log ends.

    Raises Corrupt if a later frame shows that the log was durable beyond `end`, or if that part is unreadable.
    """
    cut_bytes = 0
    for sequence, segment_start in starts.items():
        if sequence < end.segment:
            continue
        start = end.offset if sequence == end.segment else SEGMENT_HEADER_BYTES
        cut_bytes += _check_segment_rest(files, segment_start.segment, start, end)
    return cut_bytes


def _check_segment_rest(files: FileSystem, segment: Segment, start: int, end: LogPosition) -> int:
    """Checks one segment from the offset `start`, and returns the size of that part without its trailing zeros."""
    written = start
    zeros = bytes(min(CHUNK_BYTES + HEADER_BYTES, segment.size_bytes))
    handle = files.open(segment.path)
    try:
        for base in range(start, segment.size_bytes, CHUNK_BYTES):
            data = segment.read(files, handle, CHUNK_BYTES + HEADER_BYTES, base)  # A header can span two chunks.
            if zeros.startswith(data):
                continue
            written = base + len(data.rstrip(b"\0"))
            padded = data + bytes(HEADER_BYTES)  # The file may have lost the zeros at the end of a header.
            for header in headers_after(padded, 0, segment.sequence, segment.nonce, base):
                if header.watermark > end:
                    raise Corrupt(
                        f"the log is damaged at {end}: there is no valid frame at that position, but the frame at "
                        f"{header.position} shows that the log was durable up to {header.watermark}"
                    )
    finally:
        files.close(handle)
    # This includes a block that failed when the frames were read, even if the disk has just returned it.
    if blocks := [block for block in segment.unreadable if block + BLOCK_BYTES > start]:
        raise Corrupt(
            f"the log may continue after {end}, but the disk cannot read the block at byte {min(blocks)} of"
            f" {segment.path.name}"
        )
    return written - start


MARK_BYTES = 256 * 1024


def add_mark(marks: list[tuple[int, int]], first: int, last: int, total: int) -> None:
    """Adds a mark, which records that the log had `total` bytes after entry `last` was written.

    Marks are at least MARK_BYTES apart. The frame that ends with entry `last` begins at the index `first`, and replaced
    any older entries from that index onward. The marks of the replaced entries are removed, so that the indexes stay in
    ascending order.
    """
    while marks and marks[-1][0] >= first:
        marks.pop()
    if not marks or total - marks[-1][1] >= MARK_BYTES:
        marks.append((last, total))


def bytes_at(marks: list[tuple[int, int]], index: int) -> int:
    """Returns how many bytes the log had when entry `index` was written.

    `marks` holds samples of the log's size (see `add_mark`), so the result can be too low by up to MARK_BYTES. The
    result is 0 if the entry is older than the first sample.
    """
    at = bisect_right(marks, (index, 2**63))
    return marks[at - 1][1] if at else 0
