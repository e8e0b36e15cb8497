"""Implements the write-ahead log, which stores frames (records) durably in segment files.

Each frame carries a watermark, which is the position up to which the log was durable when the frame was written.

Invariants:
* Each append is one write and one sync, and is durable before the next append starts. Therefore, only the last
  append can be torn, and a frame's watermark is the end of the previous append (safety rule 1, durability watermark).
* After a failed write or sync, nothing more is written or acknowledged (safety rule 5, disk failures and full disks).
  A full disk does not count as such a failure, because it leaves the log unchanged.
* Recovery may find readable frames that no watermark confirms as durable. These frames are written again and synced
  before they are used (safety rule 4, rewrite after recovery).

Except for the methods that only report sizes and status, all methods may block and must be called from a single thread.
Any thread may read entries through `Wal.index`, and call `find_loss`.

Details of safety rules 2 (torn tail or corruption), 4 (rewrite after recovery) and 5 (disk failures and full disks):

* Before the first append, recovery cuts off the tail and syncs the file. New frames go to a new, zero-filled segment,
  so leftover bytes are never read as frames.
* The next segment is zero-filled and synced in advance, so appends need no new space. If it does not fit, the member
  creates a shorter segment, so that deletes can still be logged.
* Syncing the old file cannot replace the rewrite, because a failed `fsync` marks the unwritten pages as clean.
"""

import contextlib
import itertools
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from oarlock.base.unreadable_blocks import UnreadableBlock
from oarlock.raft.types import HardState
from oarlock.storage.errors import OutOfSpace, WalFailed, out_of_space
from oarlock.storage.filesystem import FileSystem
from oarlock.storage.frame import (
    FORMAT_VERSION,
    HEADER_BYTES,
    MAX_PAYLOAD_BYTES,
    NONCE_BYTES,
    ORIGIN,
    Frame,
    LogPosition,
    encode_header,
    encode_payload,
    frame_bytes,
)
from oarlock.storage.log_index import LogIndex
from oarlock.storage.recovery import MEMORY_BYTES, LogScan, RecoveredLog, add_mark, bytes_at, scan
from oarlock.storage.replay import Outline
from oarlock.storage.segment import (
    RAISED_FORMAT_VERSION,
    SEGMENT_HEADER_BYTES,
    Preparation,
    Segment,
    remove_unfinished,
    segment_path,
)

SEGMENT_BYTES = 64 * 1024 * 1024
# Reserved at the end of each segment, so that `write_watermark` never has to wait for a new segment.
_WATERMARK_BYTES = 1024
_SHORT_SEGMENT_BYTES = 1 << 20

type _Bytes = bytes  # Inside Wal, the name `bytes` refers to a method.
type _Flagged = tuple[Frame, bool]  # A frame and its `keeps_tail` flag.
type NewNonce = Callable[[], _Bytes]


def random_nonce() -> bytes:
    return secrets.token_bytes(NONCE_BYTES)


class LogLoss(NamedTuple):
    """The live segments that somebody else has deleted."""

    names: tuple[str, ...] = ()
    includes_open_segment: bool = False  # See `Wal.restore_open_segment`.
    release_index: int = 0  # The other segments leave no gap once the log is released up to this index.
    includes_directory: bool = False  # whether the directory was deleted too


class Wal:
    """The write-ahead log of one member. Use `open` to create an instance."""

    def __init__(self, directory: Path, files: FileSystem, segment_bytes: int, new_nonce: NewNonce) -> None:
        self._directory = directory
        self._files = files
        self._segment_bytes = segment_bytes
        self._new_nonce = new_nonce
        self._segments: list[Segment] = []  # The live segments, oldest first. Appends go to the last segment.
        self._preparation: Preparation | None = None
        self._next: Segment | None = None  # A fully prepared segment that has no frames yet.
        self._next_sequence = 1
        self._released_sequence = 0  # the last segment that `release` has started to delete
        self._end = ORIGIN  # The log is durable up to this position, which is the watermark of the next frame.
        self._crc = 0  # The header CRC of the last frame.
        self._hard_state = HardState()
        self._outline = Outline()
        self._watermark_is_current = True
        self._written_bytes = 0  # The total size of all frames, starting with the oldest frame that recovery read.
        self._marks: list[tuple[int, int]] = []
        self._failure: str | None = None
        self._version = FORMAT_VERSION  # The format of new segments.
        self.index = LogIndex(files)

    @classmethod
    def open(
        cls,
        directory: Path,
        files: FileSystem,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        new_nonce: NewNonce = random_nonce,
        needed_from: int = 0,
        memory_bytes: int = MEMORY_BYTES,
    ) -> tuple[Wal, RecoveredLog]:
        """Reads the log in `directory`, and makes all recovered frames durable (rule 4, rewrite after recovery).

        The directory is created if it does not exist. Raises Corrupt, NewerFormat, WalFailed or OutOfSpace. OutOfSpace
        does not mean that data was lost, and the caller can free some space and retry. See `recovery.scan` for
        `needed_from` and `memory_bytes`.
        """
        wal = cls(directory, files, segment_bytes, new_nonce)
        try:
            if not files.exists(directory):
                files.mkdir(directory)
                files.sync_directory(directory.parent)
            remove_unfinished(directory, files)
            files.sync_directory(directory)  # A killed process may have left directory entries that are not durable.
            log_scan = scan(directory, files, needed_from, memory_bytes)
            wal._resume(log_scan)
        except OSError as error:
            wal.close()
            raise out_of_space(error, directory) or WalFailed(
                f"cannot recover the log in {directory}: {error}"
            ) from error
        except BaseException:
            wal.close()
            raise
        return wal, log_scan.recovered

    # --- writing

    def append(self, frames: Sequence[Frame]) -> int:
        """Appends `frames` durably with one write and one sync. Returns the number of bytes written.

        Raises OutOfSpace if the disk is full. In that case nothing was appended, and the caller can retry with the same
        frames. Raises WalFailed, which is fatal, if the disk fails. If the frames do not continue the log, the caller
        has a bug, and this method raises ValueError without changing anything.
        """
        self._raise_if_failed()
        if not frames:
            return 0
        outline = self._outline.copy()
        term = self._hard_state.term
        for frame in frames:
            if frame.hard_state.term < term:
                raise ValueError(f"a frame with term {frame.hard_state.term} cannot follow a frame with term {term}")
            term = frame.hard_state.term
        written = self._write([(frame, outline.add(frame)) for frame in frames], spare=_WATERMARK_BYTES)
        self._outline = outline
        self._watermark_is_current = False
        return written

    def initialize(self) -> None:
        """Durably appends an empty frame if the log has no frames yet. Raises OutOfSpace or WalFailed.

        A member calls this method before it joins or bootstraps a cluster. If a member that belongs to a cluster later
        finds a log without frames, it knows that its log was lost.
        """
        if not self.is_initialized:
            self.append([Frame(self._hard_state)])

    def probe(self) -> None:
        """Durably appends an empty frame, to test the disk. Raises OutOfSpace or WalFailed."""
        self.append([Frame(self._hard_state)])

    def raise_format(self) -> None:
        """Durably and permanently switches the log to format 2 (safety rule 47, snapshot policy).

        Does nothing if the log has that format. Raises WalFailed, or OutOfSpace if the caller should retry later.
        """
        self._raise_if_failed()
        if self.format_version < RAISED_FORMAT_VERSION:
            self._drop_unused()
            self._version = RAISED_FORMAT_VERSION
            # A short segment is enough, and does not delay appends. The frame makes the segment a part of the log.
            self._next = self._advance(self._new_segment(min(self._segment_bytes, _SHORT_SEGMENT_BYTES)), None)
            self._write([(Frame(self._hard_state), False)], spare=0)

    def write_watermark(self) -> None:
        """Writes an empty frame to record that the last append is durable (safety rule 3, no silent truncation).

        Does nothing if a later frame already records this. Raises WalFailed if the disk fails. On a copy-on-write file
        system, even preallocated space can run out, so this method can also raise OutOfSpace.
        """
        self._raise_if_failed()
        if not self._watermark_is_current:
            self._write([(Frame(self._hard_state), False)], spare=0)
            self._watermark_is_current = True

    def prepare(self, max_bytes: int | None = None) -> bool:
        """Writes up to about `max_bytes` of the next segment in advance. Returns True once that segment is complete.

        Call this method between appends, and pass a small `max_bytes`. The next segment is then ready when an append
        needs it, and the append does not have to fill it with zeros first (safety rule 5, disk failures and full
        disks). Raises WalFailed, or OutOfSpace if the caller should retry later.
        """
        self._raise_if_failed()
        if self._next is not None:
            return True
        if self._preparation is None:
            # If the segment cannot fit on the disk, starting it would temporarily take space from other writers.
            if self._files.free_bytes(self._directory) < self._segment_bytes:
                raise OutOfSpace(f"not enough disk space for another log segment in {self._directory}")
            self._preparation = self._new_segment(self._segment_bytes)
        self._next = self._advance(self._preparation, max_bytes)
        return self._next is not None

    def release(self, index: int, max_bytes: int | None = None) -> int:
        """Deletes the oldest segments, as long as they have no entries after `index`. Returns the bytes freed.

        The caller guarantees that a durable checkpoint or snapshot covers `index`, and that nothing else needs the
        entries up to `index`. The call returns early once it has freed `max_bytes`. Raises WalFailed.

        A segment is deleted only if a later segment shows which index the log has reached, through an entry or a
        snapshot marker (`Segment.anchored`; safety rule 6, segment deletion). If the snapshot is lost later, recovery
        can then tell that the entries before that index are missing.
        """
        self._raise_if_failed()
        freed = 0
        for oldest in self._releasable(index):
            self.index.remove(oldest)
            self._released_sequence = oldest.sequence
            self._delete(oldest)
            del self._segments[0]
            freed += oldest.size_bytes
            if max_bytes is not None and freed >= max_bytes:
                break
        self._outline.forget(index)
        needed = [mark for mark in self._marks if mark[0] > index]
        self._marks = [*self._marks[: len(self._marks) - len(needed)][-1:], *needed]
        return freed

    def find_loss(self) -> LogLoss:
        """Looks for deleted segments. Blocks, and can run in any thread. Raises OSError."""
        segments = tuple(self._segments)  # Each of these had its name before the directory is read.
        try:
            present = set(self._files.listdir(self._directory))
        except FileNotFoundError:
            return LogLoss(tuple(segment.path.name for segment in segments), includes_directory=True)
        lost = [one for one in segments[:-1] if one.path.name not in present and one.sequence > self._released_sequence]
        index = max(1, *(one.max_index for one in segments if one.sequence <= lost[-1].sequence)) if lost else 0
        lost_open = [segment for segment in segments[-1:] if self._has_lost_name(segment)]
        return LogLoss(tuple(segment.path.name for segment in lost + lost_open), bool(lost_open), index)

    def restore_open_segment(self) -> None:
        """Writes the last segment again if it was deleted and the disk has space. Raises WalFailed.

        Without that segment, a restart could silently lack the vote and the latest entries. A deleted directory is not
        restored, because a wiped member is meant to be replaced. If earlier segments are lost too, the segment must
        have an entry, from which recovery can tell that they are missing (safety rule 6, segment deletion).
        """
        self._raise_if_failed()
        files, directory = self._files, self._directory
        with self._fatal(f"cannot restore the last segment in {directory}"), contextlib.suppress(OutOfSpace):
            if not (loss := self.find_loss()).includes_open_segment:
                return
            last = self._segments[-1]
            if (loss.release_index and not last.anchored) or files.free_bytes(directory) < last.size_bytes:
                return
            frames = files.read(self._open_handle(last), last.end - SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES)
            self._drop_unused()  # Only one segment is prepared at a time.
            copy = self._advance(
                Preparation(directory, files, last.sequence, last.size_bytes, last.nonce, last.version, frames), None
            )
            assert copy is not None
            self._close(last)
            last.handle = copy.handle

    def close(self) -> None:
        """Closes the files without syncing them.

        To record that the last append is durable, call `write_watermark` first.
        """
        if self._preparation is not None:
            self._preparation.abandon()
            self._preparation = None
        for segment in (*self._segments, *([self._next] if self._next else [])):
            self._close(segment)
        self._failure = self._failure or "the log is closed"

    # --- read-only views, which any thread may call

    @property
    def is_initialized(self) -> bool:
        """Whether the log contains a frame. Once this is true, it stays true."""
        return bool(self._segments)

    @property
    def format_version(self) -> int:
        """The format that the log durably has."""
        return self._segments[-1].version if self._segments else FORMAT_VERSION

    def tail_start(self, max_bytes: int, since_ms: int) -> int:
        """Returns the index to release so that the log fits `max_bytes`, and has no segment older than `since_ms`.

        `since_ms` is a cluster time. The size includes the next segment, even before it has been prepared.
        """
        segments = tuple(self._segments)
        index, total = 0, self._segment_bytes + sum(segment.size_bytes for segment in segments)
        for segment in segments:
            if total <= max_bytes and segment.time_ms >= since_ms:
                break
            index, total = max(index, segment.max_index), total - segment.size_bytes
        return index

    def bytes(self) -> int:
        """Returns the total size of the segment files."""
        ready = self._next
        return sum(segment.size_bytes for segment in tuple(self._segments)) + (ready.size_bytes if ready else 0)

    def releasable_bytes(self, index: int) -> int:
        """Returns the number of bytes that `release(index)` would free."""
        return sum(segment.size_bytes for segment in self._releasable(index))

    def bytes_since(self, index: int) -> int:
        """Returns the bytes written since entry `index` (safety rule 20, snapshot scheduling).

        The result can be too high by up to 256 KiB, or by up to one segment if recovery skipped that entry.
        """
        return self._written_bytes - bytes_at(self._marks.copy(), index)

    # --- internals

    def _releasable(self, index: int) -> list[Segment]:
        segments = list(self._segments)
        anchors = [at for at, segment in enumerate(segments) if segment.anchored]
        last = anchors[-1] if anchors else 0
        return list(itertools.takewhile(lambda segment: segment.max_index <= index, segments[:last]))

    def _write(self, frames: Sequence[_Flagged], spare: int) -> int:
        payloads = [encode_payload(frame) for frame, _ in frames]
        total = 0
        for payload in payloads:
            if len(payload) > MAX_PAYLOAD_BYTES:
                raise ValueError(f"a frame of {len(payload)} bytes is too large")
            total += frame_bytes(len(payload))
        segment = self._segment_with_space(total + spare)
        sequence = segment.sequence
        offset, follows, crc = segment.end, self._end, self._crc
        watermark = self._end
        buffers: list[_Bytes] = []
        offsets = []
        for (frame, keeps_tail), payload in zip(frames, payloads, strict=True):
            header, crc = encode_header(
                segment.nonce, LogPosition(sequence, offset), follows, watermark, crc, frame, keeps_tail, payload
            )
            length = frame_bytes(len(payload))
            offsets.append(offset)
            buffers += (header, payload, bytes(length - HEADER_BYTES - len(payload)))
            offset += length
            follows = LogPosition(sequence, offset)
        handle = self._open_handle(segment)
        try:
            self._files.write_durably(handle, buffers, segment.end)
        except OSError as error:
            # A copy-on-write file system can run out of space even in a preallocated segment. A partial write is
            # harmless, because it is beyond the end of the log. The next attempt writes all of the data again.
            if space_error := out_of_space(error, segment.path):
                raise space_error from error
            raise self._mark_failed(f"cannot write {segment.path}: {error}") from error
        self._written_bytes += total
        for (frame, keeps_tail), start in zip(frames, offsets, strict=True):
            self.index.add(segment, start, frame, keeps_tail)
            segment.note(frame, keeps_tail)
            if frame.entries:
                add_mark(self._marks, frame.entries[0].index, frame.entries[-1].index, self._written_bytes)
        self._hard_state = frames[-1][0].hard_state
        self._crc = crc
        segment.end = offset
        self._end = follows
        if segment is self._next:
            self._next = None
            if self._segments:
                self._close(self._segments[-1])
            self._segments.append(segment)
        return total

    def _segment_with_space(self, needed_bytes: int) -> Segment:
        """Returns a segment with `needed_bytes` free bytes.

        If the last segment is too full, or a segment with a newer format is ready, the result is a new segment, which
        this method also assigns to `_next`.
        """
        has_space = self._segments and self._segments[-1].end + needed_bytes <= self._segments[-1].size_bytes
        if has_space and (self._next is None or self._next.version == self._segments[-1].version):
            return self._segments[-1]
        size = SEGMENT_HEADER_BYTES + needed_bytes
        with self._fatal(f"cannot examine {self._directory}"):
            if self._next is not None and self._has_lost_name(self._next):
                self._drop_unused()
        if self._next is None and size <= self._segment_bytes:
            # If a full-size segment does not fit on the disk, a shorter segment is tried below, so that clients can
            # still delete keys (rule 5, disk failures and full disks).
            with contextlib.suppress(OutOfSpace):
                self.prepare()
        if self._next is None or self._next.size_bytes < size:
            self._drop_unused()
            self._next = self._advance(self._new_segment(-(-size // 4096) * 4096), None)
        assert self._next is not None
        return self._next

    def _drop_unused(self) -> None:
        if self._preparation is not None:
            self._preparation.abandon()
            self._preparation = None
        if self._next is not None:
            unused, self._next = self._next, None
            self._close(unused)
            self._delete(unused)

    def _delete(self, segment: Segment) -> None:
        """Somebody else may have deleted the file or its directory already."""
        with self._fatal(f"cannot delete {segment.path}"), contextlib.suppress(FileNotFoundError):
            with contextlib.suppress(FileNotFoundError):
                self._files.unlink(segment.path)
            # Sync each deletion. A crash could undo any unsynced deletion, and the gap would look like data loss.
            self._files.sync_directory(self._directory)

    def _has_lost_name(self, segment: Segment) -> bool:
        """Returns whether an open segment was deleted or replaced. The log's thread may close it during the call."""
        if (handle := segment.handle) is None:
            return False
        try:
            return not self._files.has_name(handle, segment.path) and segment.handle == handle
        except OSError:
            if segment.handle == handle:
                raise
            return False

    def _new_segment(self, size_bytes: int, nonce: _Bytes | None = None, frames: _Bytes = b"") -> Preparation:
        preparation = Preparation(
            self._directory,
            self._files,
            self._next_sequence,
            size_bytes,
            nonce or self._new_nonce(),
            self._version,
            frames,
        )
        self._next_sequence += 1
        return preparation

    def _advance(self, preparation: Preparation, max_bytes: int | None) -> Segment | None:
        try:
            segment = preparation.advance(max_bytes)
        except OutOfSpace:
            self._preparation = None
            raise
        except WalFailed as failure:
            raise self._mark_failed(str(failure)) from failure
        if segment is not None:
            self._preparation = None
        return segment

    def _resume(self, log_scan: LogScan) -> None:
        """Prepares the scanned log for new appends.

        The log may end with frames that no watermark confirms as durable. This method writes those frames (the tail)
        again, into one new segment, and then drops the old copies.

        The new segment ends with an empty frame that confirms the tail (see `write_watermark`). The segment is complete
        and durable before it gets its final name. A crash therefore leaves either the old tail or the entire new tail.
        Because the new tail is confirmed, recovery treats any damage to it as corruption, and not as a torn write.
        """
        files, watermark = self._files, log_scan.watermark
        recovered = log_scan.recovered
        self._next_sequence = max(log_scan.present, default=0) + 1
        self._hard_state = recovered.hard_state
        self._outline, self.index, self._version = log_scan.outline, log_scan.index, log_scan.version
        self._written_bytes, self._marks = log_scan.frame_bytes, log_scan.marks
        if log_scan.tail:
            self._rewrite_tail(log_scan)
        live = [segment for segment in log_scan.segments if segment.sequence <= watermark.segment]
        self._segments[:0] = live
        for segment in live:
            if segment.sequence == watermark.segment:
                segment.end = min(segment.end, watermark.offset)
            if segment.size_bytes > segment.end:
                self._truncate(segment)
        kept = {segment.sequence for segment in self._segments}
        for sequence in log_scan.present:
            if sequence not in kept:
                files.unlink(segment_path(self._directory, sequence))
        files.sync_directory(self._directory)

    def _truncate(self, segment: Segment) -> None:
        """Frees the unused end of a segment, unless its last block is unreadable, which the kernel must rewrite.

        The link of the next segment supersedes that end in either case.
        """
        files, handle = self._files, self._files.open(segment.path)
        try:
            files.truncate(handle, segment.end)
        except OSError:
            try:
                files.read(handle, 1, segment.end - 1)
            except UnreadableBlock:
                return
            raise
        else:
            files.sync(handle)
        finally:
            files.close(handle)
        segment.size_bytes = segment.end

    def _rewrite_tail(self, log_scan: LogScan) -> None:
        nonce, sequence = self._new_nonce(), self._next_sequence
        offset, follows, crc = SEGMENT_HEADER_BYTES, log_scan.watermark, log_scan.tail_follows_crc
        watermark = log_scan.watermark
        parts, offsets = [], []
        watermark_frame = Frame(log_scan.tail[-1][0].hard_state)
        for frame, keeps_tail in (*log_scan.tail, (watermark_frame, False)):
            # This watermark covers frames that are not synced yet. That is safe, because the file gets its final name
            # only after the sync.
            if frame is watermark_frame:
                watermark = follows
            payload = encode_payload(frame)
            length = frame_bytes(len(payload))
            header, crc = encode_header(
                nonce, LogPosition(sequence, offset), follows, watermark, crc, frame, keeps_tail, payload
            )
            offsets.append(offset)
            parts.append((header + payload).ljust(length, b"\0"))
            offset += length
            follows = LogPosition(sequence, offset)
        segment = self._new_segment(offset, nonce, b"".join(parts)).advance()
        assert segment is not None
        segment.end = offset
        for (frame, keeps_tail), start in zip(log_scan.tail, offsets[:-1], strict=True):
            self.index.add(segment, start, frame, keeps_tail)
            segment.note(frame, keeps_tail)
        self._segments.append(segment)
        self._end, self._crc = follows, crc

    def _open_handle(self, segment: Segment) -> int:
        if segment.handle is None:
            raise self._mark_failed(f"{segment.path} is not open")
        return segment.handle

    def _close(self, segment: Segment) -> None:
        if segment.handle is not None:
            handle, segment.handle = segment.handle, None
            with contextlib.suppress(OSError):
                self._files.close(handle)

    def _fatal(self, context: str) -> contextlib.AbstractContextManager[None]:
        return _Fatal(self, context)

    def _mark_failed(self, why: str) -> WalFailed:
        self._failure = self._failure or why
        return WalFailed(why)

    def _raise_if_failed(self) -> None:
        if self._failure is not None:
            raise WalFailed(self._failure)


class _Fatal(contextlib.AbstractContextManager[None]):
    """A context manager that marks the log as permanently failed if the `with` block raises OSError."""

    def __init__(self, wal: Wal, context: str) -> None:
        self._wal = wal
        self._what = context

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, OSError):
            raise self._wal._mark_failed(f"{self._what}: {error}") from error
