"""Encodes table keys as bytes that sort in the same order as the keys.

Each encoded key starts with a byte for its kind, and is self-delimiting. A tuple's elements can therefore simply be
concatenated:

    bytes, str    kind, the bytes with 0x00 escaped as 0x00 0xff, 0x00
    int           kind and length in one byte, the magnitude (complemented for a negative number)
    UUID          kind, 16 bytes
    datetime      kind, microseconds since 1970 in UTC, shifted to be positive
    tuple         kind, the elements, 0x00
"""

from __future__ import annotations

import types
import typing
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from oarlock.errors import Rejected

BYTES, STR, TUPLE = 0x01, 0x02, 0x05
ZERO = 0x14  # For an int of up to 8 bytes, the kind is ZERO + length. For a negative int, it is ZERO - length.
LARGE, LARGE_NEGATIVE = ZERO + 9, ZERO - 9  # followed by a length byte, which is complemented for a negative int
UUID_KIND, DATETIME = 0x30, 0x31
END = b"\x00"
ESCAPED = b"\x00\xff"
MAX_BYTES = 1800  # including the table's name; LMDB's own limit is 1,978

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_SHIFT = 1 << 63
KINDS: dict[type, str] = {str: "str", bytes: "bytes", int: "int", UUID: "UUID", datetime: "datetime", tuple: "tuple"}


class KeyTooLong(Rejected):
    """A key exceeds the size limit. The message is stored in the command's result, so its wording must not change."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="key_too_long")


def encode(key: object) -> bytes:
    """Encodes a key. Raises TypeError for an unsupported type, and ValueError for a datetime without a time zone."""
    if type(key) is str:
        return b"\x02" + key.encode().replace(END, ESCAPED) + END
    if isinstance(key, int):
        return _encode_int(int(key))
    if isinstance(key, str):
        return encode(str.__str__(key))
    if isinstance(key, bytes):
        return b"\x01" + key.replace(END, ESCAPED) + END
    if isinstance(key, tuple):
        return b"\x05" + b"".join([encode(element) for element in key]) + END
    if isinstance(key, UUID):
        return b"\x30" + key.bytes
    if isinstance(key, datetime):
        if key.tzinfo is None:
            raise ValueError("a datetime needs a time zone to be a key: datetime.now(UTC)")
        return b"\x31" + ((key.astimezone(UTC) - _EPOCH) // _MICROSECOND + _SHIFT).to_bytes(8, "big")
    raise TypeError(f"{type(key).__name__} is no type of a key: use {', '.join(KINDS.values())}")


def between(table: bytes, prefix: object) -> tuple[bytes, bytes]:
    """Returns the half-open range of a table's encoded keys that start with `prefix`. The prefix is a str, bytes or a
    tuple."""
    if not isinstance(prefix, (str, bytes, tuple)):
        raise TypeError(f"a prefix is a str, bytes or a tuple, not {type(prefix).__name__}")
    low = table + encode(prefix)[:-1]
    # In a matching key, a tuple prefix is followed by a new element or by the end of the tuple. The range excludes
    # 0xff as the next byte. That byte would turn the terminator of the prefix's last element into an escaped zero byte.
    return low, low + b"\xff" if isinstance(prefix, tuple) else after(low)


def after(prefix: bytes) -> bytes:
    """Returns the smallest byte string that sorts after all byte strings with the given `prefix`."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def decode(data: bytes) -> Any:
    key, end = _decode(data, 0)
    assert end == len(data), "the encoded key has trailing bytes"
    return key


def _encode_int(number: int) -> bytes:
    magnitude = abs(number)
    length = (magnitude.bit_length() + 7) // 8
    if length > 255:
        raise KeyTooLong("a number of more than 255 bytes is no key")
    if number >= 0:
        head = bytes([ZERO + length]) if length <= 8 else bytes([LARGE, length])
        return head + magnitude.to_bytes(length, "big")
    head = bytes([ZERO - length]) if length <= 8 else bytes([LARGE_NEGATIVE, 255 - length])
    return head + ((1 << 8 * length) - 1 - magnitude).to_bytes(length, "big")


def _decode(data: bytes, at: int) -> tuple[Any, int]:
    kind = data[at]
    at += 1
    if kind in (STR, BYTES):
        end = data.index(END, at)
        while data[end : end + 2] == ESCAPED:
            end = data.index(END, end + 2)
        raw = data[at:end].replace(ESCAPED, END)
        return (raw.decode() if kind == STR else raw), end + 1
    if kind == TUPLE:
        elements = []
        while data[at] != 0:
            element, at = _decode(data, at)
            elements.append(element)
        return tuple(elements), at + 1
    if kind == UUID_KIND:
        return UUID(bytes=data[at : at + 16]), at + 16
    if kind == DATETIME:
        return _EPOCH + (int.from_bytes(data[at : at + 8], "big") - _SHIFT) * _MICROSECOND, at + 8
    if kind >= ZERO:
        length = kind - ZERO
        if kind == LARGE:
            length, at = data[at], at + 1
        return int.from_bytes(data[at : at + length], "big"), at + length
    length = ZERO - kind
    if kind == LARGE_NEGATIVE:
        length, at = 255 - data[at], at + 1
    return int.from_bytes(data[at : at + length], "big") - (1 << 8 * length) + 1, at + length


def checker(declared: Any) -> Callable[[object], bool]:
    """Returns a function that tests whether a key has the declared type. Raises TypeError for an unsupported type."""
    if declared is Any:
        return lambda key: True
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if origin in (typing.Union, types.UnionType):
        checks = [checker(one) for one in arguments]
        return lambda key: any(check(key) for check in checks)
    if declared is tuple:
        return lambda key: isinstance(key, tuple)
    if origin is tuple:
        if len(arguments) == 2 and arguments[1] is Ellipsis:
            every = checker(arguments[0])
            return lambda key: isinstance(key, tuple) and all(every(one) for one in key)
        checks = [checker(one) for one in arguments]
        return lambda key: (
            isinstance(key, tuple) and len(key) == len(checks) and all(c(k) for c, k in zip(checks, key, strict=True))
        )
    if isinstance(declared, typing.NewType):
        return checker(declared.__supertype__)
    if declared in KINDS:
        return lambda key: isinstance(key, declared)
    name = getattr(declared, "__name__", str(declared))
    raise TypeError(f"a key cannot be of type {name}: use {', '.join(KINDS.values())}, or tuples of them")
