"""Encodes and decodes the frames (records) of the write-ahead log. This module does not access any files.

Invariants:
* A frame is valid only if its header contains its own location: the segment's nonce, the segment's sequence number and
  the offset. As a result, neither client data nor a misplaced disk block can be mistaken for a frame (safety rule 2,
  torn tail or corruption).
* Every frame carries the complete hard state and the watermark. The watermark is the position up to which the log was
  durable when the frame was written (safety rule 1, durability watermark). Unlike a log index, a position also
  covers frames that record only a vote.
* Any change to the layout requires a new FORMAT_VERSION (safety rule 34, mixed versions).

    header (96 bytes)                                         payload            padding
    magic version | nonce | flags count | place | follows |   msgpack of Frame   zeros, up to a multiple of 64
    watermark | previous CRC | length | payload CRC | CRC
"""

from struct import Struct as Layout
from typing import NamedTuple

import msgspec
from google_crc32c import value as crc32c
from msgspec import Struct

from oarlock.raft.types import Entry, HardState, SnapshotMeta

ALIGNMENT_BYTES = 64
FORMAT_VERSION = 1
NONCE_BYTES = 16

_MAGIC = b"OarF"
_PREFIX = Layout("<4sH16s")
_HEADER = Layout("<4sH16sHIQQQQQQIII")
_CRC = Layout("<I")
HEADER_BYTES = _HEADER.size + _CRC.size
MAX_PAYLOAD_BYTES = 2**32 - 1
_KEEPS_TAIL = 1


class LogPosition(NamedTuple):
    """A position in the log, such as the boundary between two frames. Positions compare in log order."""

    segment: int
    offset: int  # The number of bytes from the start of the segment file.

    def __str__(self) -> str:
        return f"segment {self.segment}, byte {self.offset}"


ORIGIN = LogPosition(0, 0)
"""The position before the first frame of a new log."""


class Frame(Struct, frozen=True, array_like=True, gc=False):
    """One record of the write-ahead log. It holds the data that one `Ready` of the Raft core needs to persist.

    When the log is replayed, `marker` is applied first, and restarts the log at a snapshot. Next come the `entries`,
    which replace the log from entries[0].index onward. A frame can also contain only the hard state, in order to record
    a vote or to advance the watermark (safety rule 3, no silent truncation).
    """

    hard_state: HardState
    entries: tuple[Entry, ...] = ()
    marker: SnapshotMeta | None = None


class Header(NamedTuple):
    position: LogPosition  # The position of the header's first byte.
    follows: LogPosition  # The end of the previous frame. For a segment's first frame, this is in an earlier segment.
    watermark: LogPosition  # All earlier data was durable when this frame was written (rule 1, durability watermark).
    previous_crc: int  # The header CRC of the previous frame, or 0 for the first frame of a new log.
    keeps_tail: bool  # Whether the frame's snapshot marker keeps the entries after the snapshot index.
    entries: int
    length: int  # The size of the payload in bytes.
    payload_crc: int
    crc: int  # The CRC of the header.

    @property
    def end(self) -> LogPosition:
        position = self.position
        return LogPosition(position.segment, position.offset + frame_bytes(self.length))


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Frame)
encode_payload = _encoder.encode


def frame_bytes(payload_length: int) -> int:
    """Returns the size on disk of a frame whose payload has `payload_length` bytes."""
    return -(-(HEADER_BYTES + payload_length) // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def encode_header(
    nonce: bytes,
    position: LogPosition,
    follows: LogPosition,
    watermark: LogPosition,
    previous_crc: int,
    frame: Frame,
    keeps_tail: bool,
    payload: bytes,
) -> tuple[bytes, int]:
    """Returns the encoded header and its CRC, which becomes the `previous_crc` of the next frame."""
    flags = _KEEPS_TAIL if keeps_tail else 0
    positions = (*position, *follows, *watermark)
    sums = (previous_crc, len(payload), crc32c(payload))
    fixed = _HEADER.pack(_MAGIC, FORMAT_VERSION, nonce, flags, len(frame.entries), *positions, *sums)
    crc = crc32c(fixed)
    return fixed + _CRC.pack(crc), crc


def decode_header(data: bytes, offset: int, segment: int, nonce: bytes, base: int = 0) -> Header | None:
    """Decodes the frame header at `offset` in `data`, which is the content of a segment from the byte `base` on.

    Returns None if the header is damaged, or if the nonce, segment or offset that it records is not the expected value.
    """
    fixed_end = offset + _HEADER.size
    if fixed_end + _CRC.size > len(data):
        return None
    magic, version, own_nonce, flags, count, *numbers = _HEADER.unpack_from(data, offset)
    if own_nonce != nonce or magic != _MAGIC or version != FORMAT_VERSION or flags & ~_KEEPS_TAIL:
        return None
    (crc,) = _CRC.unpack_from(data, fixed_end)
    if crc != crc32c(data[offset:fixed_end]):
        return None
    position = LogPosition(numbers[0], numbers[1])
    if position != (segment, base + offset):
        return None
    follows, watermark = LogPosition(numbers[2], numbers[3]), LogPosition(numbers[4], numbers[5])
    return Header(position, follows, watermark, numbers[6], flags != 0, count, numbers[7], numbers[8], crc)


def decode_frame(data: bytes, header: Header, base: int = 0) -> Frame | None:
    """Decodes the payload that follows a valid header. Returns None if the payload is incomplete or damaged."""
    start = header.position.offset - base + HEADER_BYTES
    payload = data[start : start + header.length]
    if len(payload) != header.length or crc32c(payload) != header.payload_crc:
        return None
    try:
        frame = _decoder.decode(payload)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None
    return frame if len(frame.entries) == header.entries else None


def headers_after(data: bytes, offset: int, segment: int, nonce: bytes, base: int = 0) -> list[Header]:
    """Returns every valid, aligned header in `data` from `offset` onward, whether or not its payload is intact."""
    headers = []
    start = offset
    needle = _PREFIX.pack(_MAGIC, FORMAT_VERSION, nonce)
    while (at := data.find(needle, start)) >= 0:
        header = decode_header(data, at, segment, nonce, base) if (base + at) % ALIGNMENT_BYTES == 0 else None
        if header is not None:
            headers.append(header)
        start = at + 1
    return headers


def last_nonce(data: bytes, segment: int) -> bytes:
    """Returns the nonce in the last valid frame header of a segment whose own header is lost, or b"" if there is none.

    The last header is the safest choice, because a log normally ends with a frame that holds no client data.
    """
    at = len(data)
    while (at := data.rfind(_MAGIC, 0, at)) >= 0:
        nonce = data[at + _PREFIX.size - NONCE_BYTES : at + _PREFIX.size]
        if at % ALIGNMENT_BYTES == 0 and decode_header(data, at, segment, nonce) is not None:
            return nonce
    return b""
