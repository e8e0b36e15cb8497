"""Defines the MessagePack extension types of the stored encoding.

In this package, "plain data" means the lists, dicts and scalars that MessagePack encodes directly. Decoding without a
target type also returns plain data. The payload of each extension type is also encoded as MessagePack. The numeric
codes of the extension types are stored in rows, so they must never change.
"""

import datetime as dt
import enum
import zoneinfo
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
from msgspec.msgpack import Ext

SMALLEST_INT, LARGEST_INT = -(1 << 63), (1 << 64) - 1  # MessagePack itself supports only this range.
MAX_DEPTH = 100  # The nesting limit of a value. The legacy encoding has the same limit, and must keep it.


class Code(enum.IntEnum):
    BIG_INT = 100
    DATETIME = 101
    DATE = 102
    TIME = 103
    TIMEDELTA = 104
    UUID = 105
    DECIMAL = 106
    BYTEARRAY = 107
    TUPLE = 108
    SET = 109
    FROZENSET = 110
    DEQUE = 111
    DICT = 112
    PAIRS = 113
    CHOICE = 114
    SECRET = 115


@dataclass(slots=True)
class Pairs:
    """The items of a dict that is stored as a list of key-value pairs instead of as a MessagePack map.

    This form is used for a dict with declared key and value types if its encoded keys are not hashable.
    """

    items: list[Any]


@dataclass(slots=True)
class Choice:
    """A stored value of a union type, together with a number that tells the reader which alternative to decode.

    The union's alternatives are grouped by their JSON type, such as string or object. `rank` is the alternative's
    position within its group.
    """

    rank: int
    data: Any


@dataclass(slots=True)
class Secret:
    """The content of a pydantic secret, which is masked in responses."""

    data: Any


encode = msgspec.msgpack.Encoder().encode


def extension(code: Code, content: Any) -> Ext:
    return Ext(code.value, encode(content))


def _datetime(content: list[Any]) -> dt.datetime:
    local, fold, offset_microseconds, key = content
    zone: dt.tzinfo | None = None
    if offset_microseconds is not None:
        zone = dt.timezone(dt.timedelta(microseconds=offset_microseconds))
    if key is not None and (named := _zone(key)) is not None:
        zone = named
    return dt.datetime.fromisoformat(local).replace(tzinfo=zone, fold=fold)


def _zone(key: str) -> dt.tzinfo | None:
    """Returns the time zone with this name, or None if this host lacks it.

    Without the zone, the stored UTC offset still identifies the point in time.
    """
    try:
        return zoneinfo.ZoneInfo(key)
    except zoneinfo.ZoneInfoNotFoundError:
        return None


_READERS: dict[int, Callable[[Any], Any]] = {
    Code.BIG_INT: lambda content: int.from_bytes(content, "big", signed=True),
    Code.DATETIME: _datetime,
    Code.DATE: lambda content: msgspec.convert(content, dt.date),
    Code.TIME: lambda content: msgspec.convert(content, dt.time),
    Code.TIMEDELTA: lambda content: msgspec.convert(content, dt.timedelta),
    Code.UUID: lambda content: msgspec.convert(content, UUID),
    Code.DECIMAL: Decimal,
    Code.BYTEARRAY: lambda content: msgspec.convert(content, bytearray),
    Code.TUPLE: tuple,
    Code.SET: set,
    Code.FROZENSET: frozenset,
    Code.DEQUE: lambda content: deque(content[1], content[0]),
    Code.DICT: dict,
    Code.PAIRS: Pairs,
    Code.CHOICE: lambda content: Choice(*content),
    Code.SECRET: Secret,
}


def read_extension(code: int, data: memoryview) -> Any:
    reader = _READERS.get(code)
    return Ext(code, bytes(data)) if reader is None else reader(decode(data))


decode: Callable[[bytes | memoryview], Any] = msgspec.msgpack.Decoder(ext_hook=read_extension).decode

MALFORMED = (msgspec.DecodeError, ValueError, TypeError, ArithmeticError, LookupError, RecursionError)
"""The exceptions that decoding can raise for malformed bytes."""

_KINDS: dict[type, str] = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    **dict.fromkeys((list, tuple, set, frozenset, deque), "array"),
    **dict.fromkeys((dict, Pairs), "object"),
}
_EXTENSION_KINDS: dict[int, str] = {
    Code.BIG_INT: "integer",
    **dict.fromkeys((Code.TUPLE, Code.SET, Code.FROZENSET, Code.DEQUE), "array"),
    **dict.fromkeys((Code.DICT, Code.PAIRS), "object"),
}
KINDS = frozenset({*_KINDS.values(), "string"})


def kind_of(data: Any) -> str:
    """Returns the JSON Schema type that corresponds to plain data. Bytes, times and UUIDs count as strings."""
    if type(data) is Ext:
        return _EXTENSION_KINDS.get(data.code, "string")
    return _KINDS.get(type(data), "string")
