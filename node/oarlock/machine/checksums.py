"""Adds and checks the checksum of one LMDB record (safety rule 50, record checks). This module performs no I/O.

    c1 c1 kind  content  CRC32C of the LMDB key and of the preceding bytes

Records from before cluster version 5 are *plain*: they consist of their content alone. No plain record begins with the
byte c1, which occurs in neither UTF-8 nor the type bytes of MessagePack. The byte is doubled, so that one flipped bit
cannot make a checked record look plain.
"""

import struct
from collections.abc import Callable
from typing import Final

import msgspec
from google_crc32c import value

from oarlock.machine.errors import RecordDamaged

crc32c: Final[Callable[[bytes], int]] = value
pack_checksum: Final[Callable[[int], bytes]] = struct.Struct("<I").pack

WHOLE: Final = b"\xc1\xc1\x00"
"""The header of a record that holds its complete content."""
SPLIT: Final = b"\xc1\xc1\x01"
"""The header of a record whose content continues in other records. See records.py."""
HEADER: Final = slice(len(WHOLE))
CONTENT: Final = slice(len(WHOLE), -4)
OVERHEAD_BYTES: Final = len(WHOLE) + 4
INTACT: Final = 0x48674BC7
"""The CRC32C of any bytes that end with their own CRC32C, in little-endian order."""

_FLIPPED_HEADERS: Final = frozenset(bytes((0xC1 ^ 1 << bit, 0xC1)) for bit in range(8))
# Only two plain records begin like a flipped header: an int16, which is shorter than any checked record, and a byte
# string of at least this size.
_AMBIGUOUS_BYTES: Final = 0xC100


def add_checksum(key: bytes, content: bytes, header: bytes = WHOLE) -> bytes:
    """Returns the record that stores `content` under the LMDB key `key`."""
    data = header + content
    return data + pack_checksum(crc32c(key + data))


def checked_content(tree: str, key: bytes, data: bytes, header: bytes = WHOLE) -> bytes:
    """Reverses `add_checksum`. Raises RecordDamaged."""
    if data[:3] != header or crc32c(key + data) != INTACT:
        raise damaged(tree, key, "does not match its checksum")
    return data[CONTENT]


def is_plain(data: bytes) -> bool:
    """Returns False if `data` is a checked record, even if one of its bits has flipped."""
    if data[:2] in _FLIPPED_HEADERS:
        return not OVERHEAD_BYTES <= len(data) < _AMBIGUOUS_BYTES
    return data[:1] not in (b"", b"\xc1")


def decoded[T](decoder: msgspec.msgpack.Decoder[T], content: bytes) -> T:
    """Decodes a stored record. Raises RecordDamaged, because a DecodeError would be blamed on the log entry."""
    try:
        return decoder.decode(content)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RecordDamaged(f"a stored record cannot be decoded: {error}") from error


def damaged(tree: str, key: bytes, problem: str) -> RecordDamaged:
    return RecordDamaged(f"the record {key[:100]!r} in the tree {tree!r} {problem}")
