"""Lists every readable frame of a write-ahead log for debugging and tests, including frames that were superseded.

This module never modifies the log and does not check its consistency. Only `recovery` decides which frames a member
may use.
"""

from collections.abc import Iterator
from pathlib import Path

from oarlock.storage.filesystem import FileSystem, RealFiles, read_file
from oarlock.storage.frame import Frame, decode_frame, headers_after
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header, list_segments, segment_path


def scan(directory: Path, files: FileSystem | None = None) -> Iterator[tuple[int, int, Frame]]:
    """Yields (segment sequence number, byte offset, frame) for the log in `directory`, in on-disk order.

    This includes frames that were superseded or overwritten, and frames after a damaged region. If a running member
    deletes a segment during the scan, that segment is skipped.

    Raises NewerFormat, OSError, or Corrupt if a segment header is damaged.
    """
    files = files or RealFiles()
    for sequence in list_segments(directory, files):
        try:
            data = read_file(files, segment_path(directory, sequence))
        except FileNotFoundError:
            continue
        nonce = decode_segment_header(data, sequence)
        for header in headers_after(data, SEGMENT_HEADER_BYTES, sequence, nonce):
            frame = decode_frame(data, header)
            if frame is not None:
                yield sequence, header.position.offset, frame
