"""Reads what is left of a damaged write-ahead log, for `oarlock snapshot salvage`. This module never writes.

Unlike `recovery`, it continues after damage, and ignores the links between segments. That is safe, because a superseded
frame was written again with the same content.

Invariants:
* An entry that a later, readable frame has replaced is never returned.
* An entry counts as committed only if no unreadable frame can have replaced it.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from oarlock.raft.configurations import placed_in
from oarlock.raft.types import Entry, PlacedConfiguration
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import CHUNK_BYTES, FileSystem, RealFiles, read_file
from oarlock.storage.frame import Frame, Header, LogPosition, last_nonce
from oarlock.storage.segment import (
    SEGMENT_HEADER_BYTES,
    Segment,
    decode_segment_header,
    list_segments,
    read_frames,
    readable_frames,
    segment_path,
)

_BLOCK_BYTES = 4096


class DamagedFiles(RealFiles):
    """Opens files only for reading, and returns zeros for the blocks that the disk cannot read."""

    def open(self, path: Path) -> int:
        return self._open(path, os.O_RDONLY)

    def read(self, handle: int, length: int, offset: int) -> bytes:
        try:
            data = os.pread(handle, length, offset)  # `RealFiles` would test the failing disk with writes.
            if len(data) in (0, length):
                return data
            return data + self.read(handle, length - len(data), offset + len(data))
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        first = _BLOCK_BYTES - offset % _BLOCK_BYTES
        if length <= first:
            return bytes(max(0, min(length, self.size(handle) - offset)))
        starts = (offset, *range(offset + first, offset + length, _BLOCK_BYTES), offset + length)
        return b"".join(self.read(handle, starts[at + 1] - start, start) for at, start in enumerate(starts[:-1]))


@dataclass(slots=True)
class _Run:
    """The entries from `first` to `last`, which are in consecutive frames from `offset` on."""

    first: int
    last: int
    segment: Segment
    offset: int


class ReadableLog:
    """The readable entries of the log in `directory`. All methods can raise OSError."""

    def __init__(self, directory: Path, files: FileSystem) -> None:
        """Reads the whole log. Can also raise NewerFormat."""
        self.last_index = 0  # This entry or snapshot marker is the last that is readable.
        self.has_lost_end = True  # whether unreadable frames may hold later entries
        self.placed: PlacedConfiguration | None = None  # the last readable configuration
        self._files = files
        self._runs: list[_Run] = []
        self._previous: Header | None = None
        self._is_run_open = self._follows_gap = False
        self._commit = self._last_term = 0
        self._commit_limits: list[int] = []
        for sequence in list_segments(directory, files) if files.exists(directory) else ():
            self._add_segment(self._open_segment(segment_path(directory, sequence), sequence))

    @property
    def committed(self) -> int:
        """The index up to which the readable entries are known to be committed."""
        return min([self._commit, *self._commit_limits])

    def stretches(self) -> list[range]:
        """Returns the indexes of the readable entries, as ascending ranges with at least one lost entry between."""
        stretches: list[range] = []
        for run in self._runs:
            first = stretches.pop().start if stretches and stretches[-1].stop == run.first else run.first
            stretches.append(range(first, run.last + 1))
        return stretches

    def entries(self, first: int) -> Iterator[Entry]:
        """Yields the entries from the index `first` on, up to the next entry that is not readable."""
        for run in self._runs:
            if run.first <= first <= run.last:
                with closing(read_frames(self._files, run.segment, run.offset, run.segment.size_bytes)) as frames:
                    for entry in (entry for _, frame in frames for entry in frame.entries if entry.index == first):
                        yield entry
                        if (first := first + 1) > run.last:
                            break

    def entries_after(self, index: int, term: int, time_ms: int) -> Iterator[Entry]:
        """Yields the entries that continue a state. There are none if the log conflicts with the state's last entry.

        The cluster time of that entry reveals a state that comes from another cluster.
        """
        own, following = next(self.entries(index), None), next(self.entries(index + 1), None)
        if (
            following is not None
            and following.term >= term
            and (own is None or (own.term, own.time_ms) == (term, time_ms))
        ):
            yield from self.entries(index + 1)

    def _open_segment(self, path: Path, sequence: int) -> Segment:
        handle = self._files.open(path)
        try:
            size, header = self._files.size(handle), self._files.read(handle, SEGMENT_HEADER_BYTES, 0)
        finally:
            self._files.close(handle)
        try:
            return Segment(sequence, path, decode_segment_header(header, sequence), size)
        except Corrupt:
            return Segment(sequence, path, last_nonce(read_file(self._files, path), sequence), size)

    def _add_segment(self, segment: Segment) -> None:
        end = SEGMENT_HEADER_BYTES
        for header, frame in readable_frames(self._files, segment, end, segment.size_bytes):
            previous, self._previous, end = self._previous, header, header.end.offset
            if previous is None:
                self.has_lost_end = header.follows != LogPosition(0, 0) or header.position.offset > SEGMENT_HEADER_BYTES
            elif header.follows > previous.end:
                self.has_lost_end = self._follows_gap = True
            if (
                frame is None
                or previous is None
                or (header.position, header.previous_crc) != (previous.end, previous.crc)
            ):
                self._is_run_open = False
            if frame is not None:
                self._add_frame(segment, header, frame)
            elif header.entries:
                self.has_lost_end = self._follows_gap = True
        self.has_lost_end |= self._has_data_after(segment, end)

    def _add_frame(self, segment: Segment, header: Header, frame: Frame) -> None:
        if (
            self._follows_gap
            and self._runs
            and frame.hard_state.term > self._last_term
            and self._commit < self.last_index
        ):
            self._commit_limits.append(self._commit)  # A new leader may have replaced the entries before the gap.
        self._follows_gap = False
        if frame.marker is not None and not header.keeps_tail:
            self._truncate(self._commit + 1)
            self.last_index, self.has_lost_end, self.placed = frame.marker.index, False, frame.marker.placed
        if frame.entries:
            first, last = frame.entries[0].index, frame.entries[-1].index
            if self._is_run_open and self._runs[-1].last + 1 == first:
                self._runs[-1].last = last
            else:
                self._truncate(first)
                self._runs.append(_Run(first, last, segment, header.position.offset))
            self.last_index, self._last_term = last, frame.entries[-1].term
            self._is_run_open, self.has_lost_end = True, False
            self.placed = [self.placed, *placed_in(frame.entries)][-1]
        self._commit = max(self._commit, min(frame.hard_state.commit, self.last_index))

    def _truncate(self, first: int) -> None:
        self._is_run_open = False
        while self._runs and self._runs[-1].first >= first:
            self._runs.pop()
        if self._runs:
            self._runs[-1].last = min(self._runs[-1].last, first - 1)

    def _has_data_after(self, segment: Segment, offset: int) -> bool:
        handle = self._files.open(segment.path)
        try:
            bases = range(offset, segment.size_bytes, CHUNK_BYTES)
            chunks = (self._files.read(handle, CHUNK_BYTES, base) for base in bases)
            return any(chunk != bytes(len(chunk)) for chunk in chunks)
        finally:
            self._files.close(handle)
