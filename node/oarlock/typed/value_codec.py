"""Encodes values, arguments and results as MessagePack, so that equal values have equal bytes in every process.

* Sets and dicts are sorted by the encoding of their elements or keys, because Python's order can differ by process.
* A field is omitted if it has its default value. Adding a field to a class therefore does not change the bytes.
* A value is rejected if it is nested too deeply, because the encoder's own limit depends on the Python version.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import functools
import types
import typing
import uuid
from collections.abc import Callable, Iterator
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

T = TypeVar("T")

DEEPEST = 100

_encoder = msgspec.msgpack.Encoder()

_SCALARS = (
    *(int, str, bytes, float, bool, type(None), uuid.UUID, decimal.Decimal),
    *(datetime.datetime, datetime.date, datetime.time, datetime.timedelta),
)
_SCALAR = frozenset(_SCALARS)


def pack(value: object) -> bytes:
    """Encodes a value. Raises TypeError, ValueError or OverflowError if it cannot be encoded."""
    return _encoder.encode(value if type(value) in _SCALAR else _plain(value, DEEPEST))


def _plain(value: Any, deeper: int) -> Any:
    """Converts a value to lists, dicts and scalars in canonical order. `deeper` is the remaining nesting depth."""
    if type(value) in _SCALAR:
        return value
    if not deeper:
        raise ValueError(f"a value can be nested in at most {DEEPEST} levels")
    deeper -= 1
    if isinstance(value, (list, tuple)):
        return [_plain(item, deeper) for item in value]
    if isinstance(value, dict):
        items = ((_key(key, deeper), _plain(item, deeper)) for key, item in value.items())
        return dict(sorted(items, key=lambda item: _encoder.encode(item[0])))
    if isinstance(value, (set, frozenset)):
        return sorted((_plain(item, deeper) for item in value), key=_encoder.encode)
    kind: type = type(value)
    fields = _fields(kind)
    if fields is None:
        return value
    found = [(one, _plain(item, deeper)) for one, item in _attributes(value, fields.all)]
    if fields.as_list:
        while found and _encoder.encode(found[-1][1]) == found[-1][0].default:
            found.pop()
        return [*([fields.tag] if fields.tag is not None else []), *(item for _, item in found)]
    written = {one.encoded: item for one, item in found if _encoder.encode(item) != one.default}
    return written if fields.tag is None else {fields.tag_field: fields.tag, **written}


def _key(key: Any, deeper: int) -> Any:
    """Works like `_plain` for a dict key. Lists become tuples, because a key must be hashable."""
    plain = _plain(key, deeper)
    return _hashable(plain) if isinstance(plain, list) else plain


def _hashable(value: Any) -> Any:
    return tuple(_hashable(item) for item in value) if isinstance(value, list) else value


class _Field(NamedTuple):
    name: str
    encoded: str
    default: bytes | None  # the encoded default, or None if the field has no default


class _Fields(NamedTuple):
    """The fields and the encoding options of a Struct, a dataclass or an attrs class."""

    all: tuple[_Field, ...]
    as_list: bool = False
    tag: str | int | None = None
    tag_field: str = ""


def _attributes(value: Any, fields: tuple[_Field, ...]) -> Iterator[tuple[_Field, Any]]:
    for one in fields:
        item = getattr(value, one.name)
        if item is not msgspec.UNSET:
            yield one, item


@functools.cache
def _fields(kind: type) -> _Fields | None:
    """Returns the fields of a Struct, a dataclass or an attrs class, and None for any other class."""
    if issubclass(kind, msgspec.Struct):
        config = kind.__struct_config__
        found = [
            _Field(f.name, f.encode_name, _default(f.default, f.default_factory, msgspec.NODEFAULT))
            for f in msgspec.structs.fields(kind)
        ]
        return _Fields(tuple(found), config.array_like, config.tag, config.tag_field or "")
    if dataclasses.is_dataclass(kind):
        given = [f for f in dataclasses.fields(kind) if f.init]
        missing = dataclasses.MISSING
        return _Fields(tuple([_Field(f.name, f.name, _default(f.default, f.default_factory, missing)) for f in given]))
    attributes = getattr(kind, "__attrs_attrs__", None)
    if attributes is not None:
        return _Fields(tuple([_Field(a.name, a.name, None) for a in attributes if a.init]))
    return None


def _default(value: Any, factory: Any, missing: object) -> bytes | None:
    if factory is not missing:
        value = factory()
    return None if value is missing or value is msgspec.UNSET else pack(value)


class Codec(Generic[T]):
    """Encodes and decodes the values of one declared type."""

    __slots__ = ("decode", "mutable")

    def __init__(self, declared: Any) -> None:
        """Raises TypeError for a type that msgspec does not support."""
        self.decode: Callable[[bytes], T] = msgspec.msgpack.Decoder(declared).decode
        self.mutable = not is_immutable(declared)

    def encode(self, value: T) -> bytes:
        """Encodes a value. Raises an error if the value does not have the declared type, because such a value could not
        be decoded later."""
        data = pack(value)
        self.decode(data)
        return data


def is_immutable(declared: Any) -> bool:
    """Returns True if values of this type certainly cannot be modified in place."""
    arguments = typing.get_args(declared)
    if arguments:
        safe = typing.get_origin(declared) in (typing.Union, types.UnionType, tuple, frozenset)
        return safe and all(one is Ellipsis or is_immutable(one) for one in arguments)
    return isinstance(declared, type) and issubclass(declared, (*_SCALARS, enum.Enum))
