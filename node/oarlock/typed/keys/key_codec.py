"""Encodes table keys as bytes that sort in the same order as the keys.

Each encoded key starts with a byte for its kind, and is self-delimiting. A tuple's elements can therefore simply be
concatenated:

    bytes, str        kind, the bytes with 0x00 escaped as 0x00 0xff, 0x00
    int               kind and length in one byte, the magnitude (complemented for a negative number)
    float, Decimal    the number rounded down as an int; if there is a fraction, 0xff, its exact decimal digits, 0x00
    UUID              kind, 16 bytes
    datetime          kind, microseconds since 1970 in UTC, shifted to be positive
    date              kind, the day's ordinal in 3 bytes
    tuple             kind, the elements, 0x00
    None              kind, which sorts after all others
    Enum              like its value

Numbers of all types share one order, and equal numbers have equal bytes, as in a dict. The encoding of one key can be a
prefix of the encoding of another key. For example, the encoding of 1 is a prefix of the encoding of 1.5, and the same
holds for "a" and "a\\0". The remaining bytes of the longer encoding start with 0xff, which is higher than the first
byte of any key. As a result, tuples sort correctly. For example, `(1.5,)` sorts after `(1, x)` for any `x`.
"""

import enum
import math
import types
import typing
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from oarlock.errors import Rejected

BYTES, STR, TUPLE = 0x01, 0x02, 0x05
ZERO = 0x14  # For an int of up to 8 bytes, the kind is ZERO + length. For a negative int, it is ZERO - length.
LARGE, LARGE_NEGATIVE = ZERO + 9, ZERO - 9  # followed by a length byte, which is complemented for a negative int
INFINITY, NEGATIVE_INFINITY = LARGE + 1, LARGE_NEGATIVE - 1
UUID_KIND, DATETIME, DATE, NONE = 0x30, 0x31, 0x32, 0x40
FRACTION = b"\xff"
END = b"\x00"
ESCAPED = b"\x00\xff"
MAX_BYTES = 1800  # including the table's name; LMDB's own limit is 1,978

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_SHIFT = 1 << 63
_LEGACY_CLASSES = (str, bytes, int, UUID, datetime, tuple)
_SUPPORTED = "str, bytes, int, bool, float, Decimal, UUID, date, datetime, an Enum, None, or a tuple of these"
# Each digit of a fraction becomes a nonzero half of a byte, so that 0x00 can end the fraction.
_TO_NIBBLES, _FROM_NIBBLES = str.maketrans("0123456789", "123456789a"), str.maketrans("123456789a", "0123456789", "0")


class KeyTooLong(Rejected):
    """A key exceeds the size limit. The message is stored in the command's result."""

    def __init__(self, message: str) -> None:
        super().__init__(message, code="key_too_long")


def encode(key: object) -> bytes:
    """Encodes a key. Raises TypeError for an unsupported type, and ValueError for NaN or a naive datetime."""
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
            # Legacy calls can store this message in their results, so its wording must stay as in release 0.2.0.
            raise ValueError("a datetime needs a time zone to be a key: datetime.now(UTC)")
        return b"\x31" + ((key.astimezone(UTC) - _EPOCH) // _MICROSECOND + _SHIFT).to_bytes(8, "big")
    if isinstance(key, date):
        return b"\x32" + key.toordinal().to_bytes(3, "big")
    if isinstance(key, (float, Decimal)):
        return _encode_number(key)
    if isinstance(key, enum.Enum):
        return encode(key.value)
    if key is None:
        return b"\x40"
    raise TypeError(f"a key cannot be of type {type(key).__name__}: use {_SUPPORTED}")


def is_legacy(key: object) -> bool:
    """Returns True if release 0.2.0 supported the type of the key, and the types of its elements."""
    return all(map(is_legacy, key)) if isinstance(key, tuple) else isinstance(key, _LEGACY_CLASSES)


def legacy_error(key: object) -> TypeError:
    """Returns the error that release 0.2.0 raised for a key of a type that it did not support.

    A command can put the message into its result, so the wording must not change.
    """
    if isinstance(key, tuple):
        return legacy_error(next(element for element in key if not is_legacy(element)))
    return TypeError(f"{type(key).__name__} is no type of a key: use str, bytes, int, UUID, datetime, tuple")


def between(table: bytes, prefix: object) -> tuple[bytes, bytes]:
    """Returns the LMDB key range `(low, high)` of the rows in `table` whose key starts with `prefix`.

    The range excludes `high`. `prefix` must be a str, bytes or a tuple.
    """
    if not isinstance(prefix, (str, bytes, tuple)):
        # Legacy calls can store this message in their results, so its wording must stay as in release 0.2.0.
        raise TypeError(f"a prefix is a str, bytes or a tuple, not {type(prefix).__name__}")
    low = table + encode(prefix)[:-1]
    # In a matching key, a tuple prefix is followed by a new element or by the end of the tuple. The range excludes
    # 0xff as the next byte. That byte would turn the terminator of the prefix's last element into an escaped zero byte.
    return low, low + b"\xff" if isinstance(prefix, tuple) else after(low)


def after(prefix: bytes) -> bytes:
    """Returns the smallest byte string that sorts after all byte strings with the given `prefix`."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1])


def decode(data: bytes) -> Any:
    """Decodes a key without knowing its declared type. An Enum member is returned as its value.

    A whole number is returned as an int. Any other number is returned as a float if a float represents it exactly, and
    otherwise as a Decimal.
    """
    key, end = _decode(data, 0)
    assert end == len(data), "the encoded key has trailing bytes"
    return key


def end_of(data: bytes, offset: int) -> int:
    """Returns the offset in `data` at which an encoded key ends. The key starts at the offset `offset`."""
    return _decode(data, offset)[1]


def _encode_number(number: float | Decimal) -> bytes:
    exact = Decimal.from_float(number) if isinstance(number, float) else number
    if exact.is_nan():
        raise ValueError("NaN cannot be a key, because it is not equal to itself")
    if exact.is_infinite():
        return bytes([INFINITY if exact > 0 else NEGATIVE_INFINITY])
    if not exact:
        return _encode_int(0)
    _, digits, exponent = exact.as_tuple()
    places = max(0, -int(exponent))
    if places > 2 * MAX_BYTES or len(digits) + int(exponent) > MAX_BYTES:  # This limits the cost of the arithmetic.
        raise KeyTooLong(f"a number in a key can have at most {MAX_BYTES} bytes")
    numerator, denominator = exact.as_integer_ratio()
    whole, remainder = divmod(numerator, denominator)
    if not remainder:
        return _encode_int(whole)
    nibbles = str(remainder * 10**places // denominator).zfill(places).rstrip("0").translate(_TO_NIBBLES)
    return _encode_int(whole) + FRACTION + bytes.fromhex(nibbles + "0" * (len(nibbles) % 2)) + END


def _encode_int(number: int) -> bytes:
    magnitude = abs(number)
    length = (magnitude.bit_length() + 7) // 8
    if length > 255:
        # Legacy calls can store this message in their results, so its wording must stay as in release 0.2.0.
        raise KeyTooLong("a number of more than 255 bytes is no key")
    if number >= 0:
        head = bytes([ZERO + length]) if length <= 8 else bytes([LARGE, length])
        return head + magnitude.to_bytes(length, "big")
    head = bytes([ZERO - length]) if length <= 8 else bytes([LARGE_NEGATIVE, 255 - length])
    return head + ((1 << 8 * length) - 1 - magnitude).to_bytes(length, "big")


def _decode(data: bytes, offset: int) -> tuple[Any, int]:
    kind = data[offset]
    offset += 1
    if kind in (STR, BYTES):
        end = data.index(END, offset)
        while data[end : end + 2] == ESCAPED:
            end = data.index(END, end + 2)
        raw = data[offset:end].replace(ESCAPED, END)
        return (raw.decode() if kind == STR else raw), end + 1
    if kind == TUPLE:
        elements = []
        while data[offset] != 0:
            element, offset = _decode(data, offset)
            elements.append(element)
        return tuple(elements), offset + 1
    if kind == UUID_KIND:
        return UUID(bytes=data[offset : offset + 16]), offset + 16
    if kind == DATETIME:
        return _EPOCH + (int.from_bytes(data[offset : offset + 8], "big") - _SHIFT) * _MICROSECOND, offset + 8
    if kind == DATE:
        return date.fromordinal(int.from_bytes(data[offset : offset + 3], "big")), offset + 3
    if kind == NONE:
        return None, offset
    if kind in (INFINITY, NEGATIVE_INFINITY):
        return math.inf if kind == INFINITY else -math.inf, offset
    whole, offset = _decode_int(data, kind, offset)
    if data[offset : offset + 1] != FRACTION:
        return whole, offset
    end = data.index(END, offset)
    digits = data[offset + 1 : end].hex().translate(_FROM_NIBBLES)
    exact = Decimal(f"{whole * 10 ** len(digits) + int(digits)}e-{len(digits)}")
    return float(exact) if Decimal.from_float(float(exact)) == exact else exact, end + 1


def _decode_int(data: bytes, kind: int, offset: int) -> tuple[int, int]:
    if kind >= ZERO:
        length = kind - ZERO
        if kind == LARGE:
            length, offset = data[offset], offset + 1
        return int.from_bytes(data[offset : offset + length], "big"), offset + length
    length = ZERO - kind
    if kind == LARGE_NEGATIVE:
        length, offset = 255 - data[offset], offset + 1
    return int.from_bytes(data[offset : offset + length], "big") - (1 << 8 * length) + 1, offset + length


def checker(declared: Any) -> Callable[[object], bool]:
    """Returns a function that tests whether a key has the declared type. Raises TypeError for an unsupported type."""
    if declared is Any:
        return lambda key: True
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if origin in (typing.Union, types.UnionType):
        checks = [checker(part) for part in arguments]
        if any(map(_has_enum, arguments)) and len([part for part in arguments if part is not type(None)]) > 1:
            raise TypeError("in a key type, an Enum can form a union only with None, because only its value is stored")
        return lambda key: any(check(key) for check in checks)
    if declared is tuple:
        return lambda key: isinstance(key, tuple)
    if origin is tuple:
        if len(arguments) == 2 and arguments[1] is Ellipsis:
            check_element = checker(arguments[0])
            return lambda key: isinstance(key, tuple) and all(check_element(part) for part in key)
        checks = [checker(part) for part in arguments]
        return lambda key: (
            isinstance(key, tuple) and len(key) == len(checks) and all(c(k) for c, k in zip(checks, key, strict=True))
        )
    if isinstance(declared, typing.NewType):
        return checker(declared.__supertype__)
    if declared in (None, type(None)):
        return lambda key: key is None
    if declared in (*_LEGACY_CLASSES, bool):
        return lambda key: isinstance(key, declared)
    if declared is float:
        return lambda key: isinstance(key, float) or (type(key) is int and abs(key) < 1 << 1023 and float(key) == key)
    if declared is Decimal:
        return lambda key: isinstance(key, Decimal) or type(key) is int
    if declared is date:
        return lambda key: isinstance(key, date) and not isinstance(key, datetime)
    if _is_enum(declared):
        _enum_members(declared)
        # A member of an IntEnum or a StrEnum is equal to its value, so the value selects the same row.
        values = [part.value for part in declared if part == part.value]
        return lambda key: isinstance(key, declared) or (type(key) in (int, str) and key in values)
    name = getattr(declared, "__name__", str(declared))
    raise TypeError(f"a key cannot be of type {name}: use {_SUPPORTED}")


def _is_enum(declared: Any) -> bool:
    return isinstance(declared, type) and issubclass(declared, enum.Enum)


def _has_enum(declared: Any) -> bool:
    if isinstance(declared, typing.NewType):
        return _has_enum(declared.__supertype__)
    return _is_enum(declared) or any(map(_has_enum, typing.get_args(declared)))


def _enum_members(declared: type[enum.Enum]) -> dict[bytes, enum.Enum]:
    """Maps each encoded member of an Enum to that member. Raises TypeError if a member cannot be a key."""
    try:
        return {encode(member): member for member in declared}
    except (TypeError, ValueError) as error:
        raise TypeError(f"the values of {declared.__name__} must be valid keys, but {error}") from None


def decoder(declared: Any) -> Callable[[bytes], Any]:
    """Returns a function that decodes a key to the type `declared`. The type must be one that `checker` accepts."""
    restore = _restorer(declared)
    return decode if restore is None else lambda data: restore(decode(data))


def _restorer(declared: Any) -> Callable[[Any], Any] | None:
    """Returns a function that converts the result of `decode` to the declared key type, for example an int to an Enum.

    Returns None if `decode` already returns that type.
    """
    if isinstance(declared, typing.NewType):
        return _restorer(declared.__supertype__)
    if declared is float:
        return float
    if declared is Decimal:
        return lambda key: Decimal.from_float(key) if type(key) is float else Decimal(key)
    if declared is bool:
        return bool
    if _is_enum(declared):
        members = _enum_members(declared)
        return lambda key: member if (member := members.get(encode(key))) is not None else declared(key)
    arguments = typing.get_args(declared)
    parts = [_restorer(part) for part in arguments if part is not Ellipsis]
    if not any(parts):
        return None
    restorers = [part or (lambda key: key) for part in parts]
    if typing.get_origin(declared) is not tuple:
        return _union_restorer(arguments, restorers)
    if Ellipsis in arguments:
        return lambda key: tuple(map(restorers[0], key))
    return lambda key: tuple([restore(part) for restore, part in zip(restorers, key, strict=True)])


def _union_restorer(alternatives: tuple[Any, ...], restorers: list[Callable[[Any], Any]]) -> Callable[[Any], Any]:
    """Returns a function that converts a key to the union's first type that can represent the key exactly."""
    checks = [checker(alternative) for alternative in alternatives]

    def restore(key: Any) -> Any:
        if type(key) in alternatives:
            return key
        for convert, check in zip(restorers, checks, strict=True):
            with suppress(TypeError, ValueError, ArithmeticError):
                if check(converted := convert(key)) and encode(converted) == encode(key):
                    return converted
        return key

    return restore
