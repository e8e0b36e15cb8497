"""Finds the frame boundaries in a client's HTTP/2 input.

The HTTP/2 library (ngh2) does not report an incomplete header block. Without this module, the member could not detect
a client that stalls in the middle of a header block.
"""

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
MAX_OPENING_BYTES: Final = 1024  # the input before a request that a member holds while it withholds its settings
# An empty SETTINGS frame, and a GOAWAY frame which tells the client that it may repeat all its requests elsewhere.
REFUSAL: Final = bytes.fromhex("000000 04 00 00000000  000008 07 00 00000000 00000000 00000000")

_HEADER: Final = struct.Struct(">IB4x")  # The first number holds the length (24 bits) and the type (8 bits).
_HEADER_BYTES: Final = _HEADER.size
_HEADER_BLOCK_TYPES: Final = (0x1, 0x9)  # HEADERS and CONTINUATION
_END_HEADERS: Final = 0x4


def has_request(data: bytes) -> bool:
    """Returns True if a connection's first input, which starts with the preface, includes the start of a request."""
    position = len(PREFACE)
    while position + _HEADER_BYTES <= len(data):
        length_and_type, _ = _HEADER.unpack_from(data, position)
        if (length_and_type & 0xFF) in _HEADER_BLOCK_TYPES:
            return True
        position += _HEADER_BYTES + (length_and_type >> 8)
        if position > MAX_OPENING_BYTES:
            break
    return False


class FrameTracker:
    """Counts the HTTP/2 frames that have arrived completely.

    The connection uses the count to detect a client that stops sending in the middle of a frame.

    `complete_units` holds the count. A header block counts only once, even if it spans several frames. The connection
    preface is counted together with the first frame.
    """

    __slots__ = ("_in_block", "_partial_header", "_payload_left", "complete_units")

    def __init__(self) -> None:
        self.complete_units = 0
        self._payload_left = len(PREFACE)
        self._partial_header = b""
        self._in_block = True  # True if the unit continues after the current frame.

    @property
    def within_unit(self) -> bool:
        return self._in_block or bool(self._payload_left or self._partial_header)

    @property
    def next_frame(self) -> int | None:
        """The offset of the next frame in the coming input, or None in the middle of a frame header."""
        return None if self._partial_header else self._payload_left

    def feed(self, data: bytes) -> None:
        if self._partial_header:
            data = self._partial_header + data
        size, position, in_block, units = len(data), self._payload_left, self._in_block, self.complete_units
        if 0 < position <= size and not in_block:
            units += 1
        while position + _HEADER_BYTES <= size:
            length_and_type, flags = _HEADER.unpack_from(data, position)
            position += _HEADER_BYTES + (length_and_type >> 8)
            in_block = not flags & _END_HEADERS and (length_and_type & 0xFF) in _HEADER_BLOCK_TYPES
            if position <= size and not in_block:
                units += 1
        self._payload_left = position - size if position > size else 0
        self._partial_header = data[position:]
        self._in_block, self.complete_units = in_block, units
