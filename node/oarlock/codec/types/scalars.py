"""Defines the `Node` classes that convert scalars, such as numbers, strings, times and enums."""

import datetime as dt
import enum
import math
import zoneinfo
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from oarlock.codec import wire
from oarlock.codec.node import Mismatch, Mode, Node

MAX_DIGITS = 4000  # Python and msgspec convert at most 4,300 digits between an integer and JSON.
_TOO_LARGE = 10**MAX_DIGITS
_NOT_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_NAN_ARGUMENT = "An argument cannot be NaN; send a number or None"
_MINUTE, _MICROSECOND = dt.timedelta(minutes=1), dt.timedelta(microseconds=1)
PRIMITIVES = frozenset({type(None), bool, int, float, str, bytes})


class Scalar(Node):
    """Converts a scalar type that msgspec handles, such as `date` or `UUID`.

    `schema` holds its JSON Schema keywords.
    """

    def __init__(self, cls: type, kind: str = "string", **keywords: str) -> None:
        self.cls, self.classes, self.kinds = cls, (cls,), frozenset({kind})
        self.name = "None" if cls is type(None) else cls.__name__
        self.schema: dict[str, Any] = {"type": kind, **keywords}
        self.passes = PRIMITIVES & {cls}
        if cls in (bool, int, float, str, bytes, bytearray, Decimal, dt.timedelta):
            self.empty = cls

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        return self.plain(value, mode) if type(value) is self.cls else self.convert(value, depth, mode)

    def plain(self, value: Any, mode: Mode) -> Any:
        """Converts a value to data that MessagePack or JSON can encode.

        The value must be an instance of the declared class itself, and not of a subclass.
        """
        return value

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is self.cls:
            return data
        try:
            return msgspec.convert(data, self.cls, strict=not mode.text)
        except msgspec.ValidationError as error:
            is_wrong_type = str(error).startswith("Expected")
            raise (self.unexpected(data, mode) if is_wrong_type else Mismatch(str(error))) from None


class Integer(Scalar):
    def plain(self, value: int, mode: Mode) -> Any:
        if wire.SMALLEST_INT <= value <= wire.LARGEST_INT:
            return value
        if abs(value) >= _TOO_LARGE:
            raise Mismatch(f"An integer can have at most {MAX_DIGITS} digits")
        if mode.json:
            return value
        return wire.extension(wire.Code.BIG_INT, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True))


class Float(Scalar):
    """A float. JSON has no NaN or infinity, so a response represents these values as strings.

    A JSON request must not contain these values. Every ordering comparison with NaN is false, so NaN would bypass a
    check such as `if amount <= 0` in a command.
    """

    def plain(self, value: float, mode: Mode) -> Any:
        if not mode.json or math.isfinite(value):
            return value
        if mode.request:
            raise Mismatch(f"JSON cannot hold the number {value}; send a finite number or None")
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is int or (mode.json and type(data) is Decimal):
            with suppress(OverflowError):
                if math.isfinite(number := float(data)):
                    return number
            raise Mismatch("Number out of range")
        if mode.json and not mode.request and type(data) is str and data in _NOT_FINITE:
            return _NOT_FINITE[data]
        value = super().read(data, mode)
        if mode.request and math.isnan(value):  # A query string can contain the text `nan`.
            raise Mismatch(_NAN_ARGUMENT)
        return value


class DecimalNumber(Scalar):
    """A Decimal. An argument must not be NaN, which would spread through every sum that includes it.

    Within a model, pydantic makes this check, unless the model has `allow_inf_nan`.
    """

    def plain(self, value: Decimal, mode: Mode) -> Any:
        if mode.binding and not mode.in_model and value.is_nan():
            raise Mismatch(_NAN_ARGUMENT)
        return value

    def read(self, data: Any, mode: Mode) -> Any:
        value = super().read(data, mode)
        if mode.request and value.is_nan():
            raise Mismatch(_NAN_ARGUMENT)
        return value


class String(Scalar):
    def plain(self, value: str, mode: Mode) -> Any:
        if not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                raise Mismatch("The string has a lone surrogate, which is not valid UTF-8; use bytes") from None
        return value


class Binary(Scalar):
    foreign = True  # pydantic reads bytes as UTF-8, not as base64.

    def __init__(self, cls: type) -> None:
        super().__init__(cls, contentEncoding="base64")
        self.mutable = cls is not bytes

    def plain(self, value: Any, mode: Mode) -> Any:
        return bytes(value)

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is str and not mode.json:
            raise self.unexpected(data)
        return super().read(data, mode)


class Datetime(Scalar):
    """A datetime. The stored form has the UTC offset and the name of a `ZoneInfo` zone.

    JSON has only the offset, and `details.py` carries the name beside it.
    """

    def plain(self, value: dt.datetime, mode: Mode) -> Any:
        offset = value.utcoffset()
        if mode.json:  # RFC 3339 has no seconds in an offset.
            return value.astimezone(dt.UTC) if offset and offset % _MINUTE else value
        if offset is None and value.tzinfo is not None:
            raise Mismatch("The time zone of the datetime has no UTC offset")
        is_named = isinstance(value.tzinfo, zoneinfo.ZoneInfo)
        if offset or is_named or (value.fold and offset is None):
            return self.extension(value)
        return value

    @staticmethod
    def extension(value: dt.datetime) -> Any:
        offset = value.utcoffset()
        key = value.tzinfo.key if isinstance(value.tzinfo, zoneinfo.ZoneInfo) else None
        microseconds = None if offset is None else offset // _MICROSECOND
        fold = value.fold if key is not None or offset is None else 0
        return wire.extension(wire.Code.DATETIME, [value.replace(tzinfo=None).isoformat(), fold, microseconds, key])


class Time(Scalar):
    def plain(self, value: dt.time, mode: Mode) -> Any:
        offset = value.utcoffset()
        if value.tzinfo is not None and (offset is None or offset % _MINUTE):
            raise Mismatch("The zone of a time must be a fixed offset in whole minutes; use a datetime for other zones")
        return value


class Text(Scalar):
    """The node for a class that is stored as `str(value)` and restored with `cls(text)`, such as an IP address."""

    native = regular = False

    def __init__(self, cls: type) -> None:
        super().__init__(cls)
        self.schema["x-python"] = cls.__name__

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if isinstance(value, self.cls) or (mode.lenient and type(value) is str):
            text = STRING.plain(str(value), mode)
            restored = self.read(text, mode)
            if type(value) is str or restored == value:
                return str(restored)
        raise self.unexpected(value)

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is not str:
            raise self.unexpected(data, mode)
        try:
            return self.cls(data)
        except ValueError, ArithmeticError:
            raise Mismatch(f"Invalid {self.name}") from None


class RawData(Scalar):
    """A `msgspec.Raw`, which holds MessagePack that is already encoded."""

    regular = False

    def __init__(self) -> None:
        super().__init__(msgspec.Raw)
        self.schema, self.kinds = {}, wire.KINDS

    def plain(self, value: msgspec.Raw, mode: Mode) -> Any:
        try:
            return msgspec.msgpack.decode(value)
        except wire.MALFORMED:
            raise Mismatch("A Raw value must hold valid MessagePack") from None

    def read(self, data: Any, mode: Mode) -> Any:
        return msgspec.Raw(wire.encode(data))


NONE, BOOLEAN = Scalar(type(None), "null"), Scalar(bool, "boolean")
INTEGER, FLOAT, STRING, BYTES = Integer(int, "integer"), Float(float, "number"), String(str), Binary(bytes)
SCALARS: dict[type, Scalar] = {
    node.cls: node
    for node in (
        *(NONE, BOOLEAN, INTEGER, FLOAT, STRING, BYTES, Binary(bytearray), Binary(memoryview)),
        *(Datetime(dt.datetime), Time(dt.time), Scalar(dt.date, format="date")),
        *(Scalar(dt.timedelta, format="duration"), Scalar(UUID, format="uuid")),
        DecimalNumber(Decimal, format="decimal"),
    )
}


def constant_of(value: Any) -> Any:
    """Returns the value that is stored for a member of an Enum or a Literal.

    If JSON cannot represent the member's value, its name is used instead.
    """
    if not isinstance(value, enum.Enum):
        return value
    data = value.value
    is_plain = type(data) in (type(None), bool, int, str) or (type(data) is float and math.isfinite(data))
    return data if is_plain else value.name


class Constants(Node):
    """An Enum, a Flag or a Literal. `cls` is None for a Literal."""

    def __init__(self, members: Iterable[Any], cls: type[enum.Enum] | None = None) -> None:
        self.cls, self.members = cls, list(members)
        self.values = [constant_of(member) for member in self.members]
        self.name = cls.__name__ if cls else f"Literal[{', '.join(sorted(map(repr, self.values)))}]"
        self.classes = (cls,) if cls else tuple(dict.fromkeys(map(type, self.members)))
        self.is_flag = cls is not None and issubclass(cls, enum.Flag)
        self.kinds = frozenset({"integer"} if self.is_flag else map(wire.kind_of, self.values))
        self._by_data = {(type(data), data): member for data, member in zip(self.values, self.members, strict=True)}
        self._by_identity = {id(member): data for (_, data), member in self._by_data.items()}
        if any(type(data) not in PRIMITIVES - {bytes} for data in self.values):
            raise TypeError("a Literal can hold only strings, numbers, booleans, None and Enum members")
        if len(self._by_data) < len(self.members):
            raise TypeError(f"two members of {self.name} have the same encoding; give them distinct str or int values")
        self.regular = not any(
            isinstance(constant, enum.Enum) and constant_of(constant) is not constant.value for constant in self.members
        )
        self.foreign = self.is_flag or not self.regular

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if type(value) not in self.classes:
            return self.convert(value, depth, mode)
        if mode.quick and id(value) in self._by_identity:
            return self._by_identity[id(value)]
        data = constant_of(value)
        if self.cls is None and self._by_data.get((type(data), data), self) != value:
            raise self._invalid(data)
        return SCALARS[type(data)].plain(data, mode)

    def read(self, data: Any, mode: Mode) -> Any:
        if mode.json and type(data) is Decimal:
            data = float(data)
        if type(data) not in PRIMITIVES:
            if type(data) in self.classes:
                return data
            raise self.unexpected(data, mode)
        member = self._by_data.get((type(data), data), self)
        if member is not self:
            return member
        if type(data) is int and "number" in self.kinds:
            return self.read(FLOAT.read(data, mode), mode)
        if self.cls is not None and wire.kind_of(data) in self.kinds:
            with suppress(ValueError):
                return self.cls(data)  # This combines the members of a Flag, and calls `_missing_`.
        if mode.text and type(data) is str:
            for node in (INTEGER, FLOAT, BOOLEAN, NONE):
                if node.kinds <= self.kinds:
                    with suppress(Mismatch):
                        return self.read(node.read(data, mode), mode)
        raise self._invalid(data)

    def _invalid(self, data: Any) -> Mismatch:
        return Mismatch(f"Invalid enum value {data!a:.60} for `{self.name}`")
