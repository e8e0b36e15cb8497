"""Delimits messages on a stream with frames: `length (4) | CRC32C of the payload (4) | payload`, big-endian.

Invariants:
* This module does no I/O.
* A frame's length is checked before its payload is buffered. A reader therefore holds at most the latest chunk plus one
  frame of up to MAX_FRAME_BYTES.
* After a FrameError, the frame boundaries are unknown. The caller must close the stream and discard the reader.

An empty frame (length 0) only shows that the sender is alive. Frames have their own checksum because the TCP checksum
has only 16 bits. If a flipped bit went undetected, one member would store a different log entry than the others. The
checksum costs 0.1 µs for a small frame. The handshake's `format_version` identifies the frame format.
"""

import struct

import google_crc32c

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES

MAX_FRAME_BYTES = CEILING_REQUEST_BYTES + (4 << 20)
"""The maximum size of a frame's payload.

An Append message holds at most 1 MiB, or one command (safety rule 32, entry batching). A command can be slightly larger
than its request.
"""

HEADER = struct.Struct(">II")
HEADER_BYTES = HEADER.size
EMPTY_FRAME = bytes(HEADER_BYTES)


class FrameError(Exception):
    """The stream contains an invalid frame, and cannot be read any further. `code` is `oversized` or `damaged`."""

    def __init__(self, code: str, why: str) -> None:
        super().__init__(why)
        self.code = code


class FrameReader:
    """Splits one stream into payloads, and skips empty frames."""

    __slots__ = ("_missing", "_tail")

    def __init__(self) -> None:
        self._tail = bytearray()  # the start of an incomplete frame
        self._missing = 0  # the bytes still missing from `_tail`, so that a long frame is not parsed for each chunk

    @property
    def buffered_bytes(self) -> int:
        return len(self._tail)

    def feed(self, chunk: bytes) -> list[bytes]:
        """Takes the next bytes of the stream, and returns the payloads of the frames that are now complete, in order.

        Raises FrameError for an invalid frame. Earlier payloads in the same chunk are then lost. That is acceptable,
        because a broken connection could also lose them.
        """
        if self._tail:
            self._tail += chunk
            if len(chunk) < self._missing:
                self._missing -= len(chunk)
                return []
            chunk = bytes(self._tail)
            self._tail = bytearray()
        payloads = []
        at, end = 0, len(chunk)
        self._missing = HEADER_BYTES
        while end - at >= HEADER_BYTES:
            length, checksum = HEADER.unpack_from(chunk, at)
            if length > MAX_FRAME_BYTES:
                raise FrameError("oversized", f"a frame of {length} bytes exceeds the limit of {MAX_FRAME_BYTES} bytes")
            start = at + HEADER_BYTES
            if end - start < length:
                self._missing = length + HEADER_BYTES
                break
            payload = chunk[start : start + length]
            if google_crc32c.value(payload) != checksum:
                raise FrameError("damaged", f"the checksum of a frame of {length} bytes does not match")
            if length:
                payloads.append(payload)
            at = start + length
        if at < end:
            self._tail += chunk[at:]
            self._missing -= end - at
        return payloads
