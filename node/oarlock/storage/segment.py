"""Defines the names and the header of the log's segment files, and creates new segments.

Invariants:
* A segment gets its final name only after all of its bytes are durable. An invalid segment header is therefore always
  corruption, and never a torn write.
* A segment is filled with zeros in advance, so that writing to it needs no additional disk space (safety rule 5, disk
  failures and full disks).
* A segment's nonce is random and is never reused (safety rule 2, torn tail or corruption).
"""

import contextlib
import re
from collections.abc import Generator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from struct import Struct as Layout

from google_crc32c import value as crc32c

from oarlock.base.unreadable_blocks import read_or_zeros
from oarlock.storage.errors import Corrupt, NewerFormat, WalFailed, out_of_space
from oarlock.storage.filesystem import WRITE_BYTES, FileSystem
from oarlock.storage.frame import (
    ALIGNMENT_BYTES,
    FORMAT_VERSION,
    HEADER_BYTES,
    NONCE_BYTES,
    Frame,
    Header,
    decode_frame,
    decode_header,
    frame_bytes,
    headers_after,
)

SEGMENT_HEADER_BYTES = ALIGNMENT_BYTES
RAISED_FORMAT_VERSION = 2
"""The format of a log that may continue from a checkpoint alone (safety rule 47, snapshot policy).

Only the number in the segment header differs from format 1. It stops releases that would delete the state file.
"""
READ_BYTES = 64 << 10  # Each read releases the GIL, so small reads keep a thread that decodes frames from holding it.
SYNC_BYTES = 1 << 20
"""A new segment is synced whenever this many bytes of it are unsynced.

Each sync delays the next append by one or two device flushes. Without these syncs, an append could instead have to wait
until the device has written the whole segment.
"""
_MAGIC = b"OarS"
_HEADER = Layout(f"<4sHH{NONCE_BYTES}sQ")
_CRC = Layout("<I")
_NAME = re.compile(r"([0-9a-f]{16})\.wal")
_ZEROS = bytes(WRITE_BYTES)


def segment_path(directory: Path, sequence: int) -> Path:
    return directory / f"{sequence:016x}.wal"


def list_segments(directory: Path, files: FileSystem) -> list[int]:
    """Returns the sequence numbers of the segments in `directory` in ascending order."""
    names = (_NAME.fullmatch(name) for name in files.listdir(directory))
    return sorted(int(match[1], 16) for match in names if match)


def remove_unfinished(directory: Path, files: FileSystem) -> None:
    """Removes segments that never got their final name. They contain no acknowledged data."""
    for name in files.listdir(directory):
        if name.endswith(".tmp"):
            files.unlink(directory / name)


def encode_segment_header(sequence: int, nonce: bytes, version: int = FORMAT_VERSION) -> bytes:
    fixed = _HEADER.pack(_MAGIC, version, 0, nonce, sequence)
    return (fixed + _CRC.pack(crc32c(fixed))).ljust(SEGMENT_HEADER_BYTES, b"\0")


def decode_segment_header(data: bytes, sequence: int) -> bytes:
    """Validates a segment header and returns its nonce. Raises Corrupt or NewerFormat."""
    fixed = data[: _HEADER.size]
    is_intact = len(data) >= SEGMENT_HEADER_BYTES and _CRC.unpack_from(data, _HEADER.size)[0] == crc32c(fixed)
    if not is_intact or any(data[_HEADER.size + _CRC.size : SEGMENT_HEADER_BYTES]):
        raise Corrupt(f"the header of log segment {sequence} is damaged")
    magic, version, _, nonce, own_sequence = _HEADER.unpack(fixed)
    if magic == _MAGIC and version > RAISED_FORMAT_VERSION:
        raise NewerFormat(
            f"log segment {sequence} has format version {version}, but this version of Oarlock reads only formats up to"
            f" {RAISED_FORMAT_VERSION}"
        )
    if magic != _MAGIC or own_sequence != sequence:
        raise Corrupt(f"the header of log segment {sequence} has the wrong magic number or sequence number")
    return bytes(nonce)


def format_of(header: bytes) -> int:
    """Returns the format version in a valid segment header."""
    return int(_HEADER.unpack_from(header)[1])


@dataclass(slots=True)
class Segment:
    """A segment that is part of the log, or is prepared to become part of it."""

    sequence: int
    path: Path
    nonce: bytes
    size_bytes: int  # The size of the file.
    version: int = FORMAT_VERSION
    end: int = SEGMENT_HEADER_BYTES  # The offset at which the last frame ends.
    # The highest index of any entry or marker in the segment, including overwritten entries. If recovery skipped the
    # segment, this is the index after which the later segments hold the whole log.
    max_index: int = 0
    time_ms: int = 0  # The cluster time of the last entry, or a later time if recovery skipped the segment.
    # Whether the segment contains entries, or a snapshot marker that discards the log. In both cases, the segment alone
    # shows which index the log has reached.
    anchored: bool = False
    handle: int | None = None  # None if the file is not open.
    unreadable: set[int] = field(default_factory=set)  # The offsets of the blocks for which `read` has returned zeros.

    def read(self, files: FileSystem, handle: int, length: int, offset: int) -> bytes:
        """Reads a part of the file. An unreadable block affects only its own frames, which fail their checksums."""
        found: set[int] = set()  # Several threads can read a segment.
        data = read_or_zeros(partial(files.read, handle), found, length, offset)
        self.unreadable.update(found)
        return data

    def note(self, frame: Frame, keeps_tail: bool) -> None:
        """Updates `max_index`, `time_ms` and `anchored` to include `frame`, which is stored in this segment."""
        if frame.entries and frame.entries[-1].index > self.max_index:
            self.max_index, self.time_ms = frame.entries[-1].index, frame.entries[-1].time_ms
        if frame.marker is not None:
            self.max_index = max(self.max_index, frame.marker.index)
        self.anchored = self.anchored or bool(frame.entries) or (frame.marker is not None and not keeps_tail)


def read_frames(files: FileSystem, segment: Segment, offset: int, limit: int) -> Generator[tuple[Header, Frame]]:
    """Yields the frames between two offsets, and stops before a frame that is invalid or does not follow the last.

    Only one frame and READ_BYTES are in memory at a time. Raises OSError.
    """
    handle = files.open(segment.path)
    try:
        data, base, crc = b"", offset, None
        while offset < limit:
            if offset + HEADER_BYTES > base + len(data):
                data, base = segment.read(files, handle, READ_BYTES, offset), offset
            header = decode_header(data, offset - base, segment.sequence, segment.nonce, base)
            if header is None or (end := offset + frame_bytes(header.length)) > limit:
                return
            if crc is not None and (header.previous_crc != crc or header.follows != header.position):
                return
            if end > base + len(data):
                data, base = segment.read(files, handle, max(READ_BYTES, end - offset + HEADER_BYTES), offset), offset
            if (frame := decode_frame(data, header, base)) is None:
                return
            yield header, frame
            offset, crc = end, header.crc
    finally:
        files.close(handle)


def readable_frames(
    files: FileSystem, segment: Segment, offset: int, limit: int
) -> Generator[tuple[Header, Frame | None]]:
    """Works like `read_frames`, but continues after damage. The frame is None if only its header is valid."""
    while offset < limit and (found := _next_header(files, segment, offset, limit)) is not None:
        offset = found.position.offset
        with contextlib.closing(read_frames(files, segment, offset, limit)) as frames:
            for header, frame in frames:
                yield header, frame
                offset = header.end.offset
        if offset == found.position.offset:
            yield found, None
            offset = found.end.offset


def _next_header(files: FileSystem, segment: Segment, offset: int, limit: int) -> Header | None:
    handle = files.open(segment.path)
    try:
        for base in range(offset, limit, READ_BYTES):
            data = segment.read(files, handle, min(READ_BYTES + HEADER_BYTES, limit - base), base)
            if headers := headers_after(data, 0, segment.sequence, segment.nonce, base):
                return headers[0]
    finally:
        files.close(handle)
    return None


class Preparation:
    """Creates a segment in steps, so that the file can be filled with zeros and synced between appends to the log.

    `advance` raises WalFailed if the disk fails. If the disk is full, it removes the file and raises OutOfSpace.
    """

    def __init__(
        self,
        directory: Path,
        files: FileSystem,
        sequence: int,
        size_bytes: int,
        nonce: bytes,
        version: int,
        frames: bytes,
    ) -> None:
        self._files = files
        self._segment = Segment(sequence, segment_path(directory, sequence), nonce, size_bytes, version)
        self._temporary = self._segment.path.with_suffix(".tmp")
        self._head = encode_segment_header(sequence, nonce, version) + frames
        self._handle: int | None = None
        self._written = self._synced = 0

    def advance(self, max_bytes: int | None = None) -> Segment | None:
        """Writes about `max_bytes` of zeros, or the rest of the segment if `max_bytes` is None.

        Returns the segment once it is complete and durable.
        """
        size = self._segment.size_bytes
        stop = size if max_bytes is None else min(size, self._written + max_bytes)
        try:
            if self._handle is None:
                if self._files.exists(self._temporary):  # An earlier attempt failed to remove this file.
                    self._files.unlink(self._temporary)
                self._handle = self._files.create(self._temporary)
                self._files.write(self._handle, (self._head,), 0)
                self._written = len(self._head)
            while self._written < stop:
                part = _ZEROS[: min(WRITE_BYTES, stop - self._written)]
                self._files.write(self._handle, (part,), self._written)
                self._written += len(part)
        except OSError as error:
            self.abandon()
            raise out_of_space(error, self._temporary) or WalFailed(
                f"cannot create {self._temporary}: {error}"
            ) from error
        try:
            if self._written < min(size, self._synced + SYNC_BYTES):
                self._files.write_back(self._handle, self._written - self._synced, self._synced)
                return None
            self._files.sync(self._handle)
            self._synced = self._written
            if self._written < size:
                return None
            self._files.rename(self._temporary, self._segment.path)
            self._files.sync_directory(self._segment.path.parent)
        except FileNotFoundError:  # Somebody has deleted the unfinished file.
            self.abandon()
            self._written = self._synced = 0
            return self.advance(max_bytes)
        except OSError as error:
            raise WalFailed(f"cannot make {self._segment.path} durable: {error}") from error
        self._segment.handle, self._handle = self._handle, None
        return self._segment

    def abandon(self) -> None:
        """Closes and removes the unfinished file, and ignores any errors."""
        with contextlib.suppress(OSError):
            if self._handle is not None:
                handle, self._handle = self._handle, None
                self._files.close(handle)
            if self._files.exists(self._temporary):
                self._files.unlink(self._temporary)
