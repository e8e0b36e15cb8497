"""Defines the `Node` class that converts values whose declared type is `Any`.

A value of a built-in class keeps its class when it is stored, because a MessagePack extension type records the class.
An instance of a user's class cannot be stored as `Any`. Reading it back would require importing a class that the row
names, which Oarlock never does. This restriction does not apply to the result of a command or query. A result may
contain dataclasses, pydantic models and similar objects, because it is converted to lists, dicts and scalars.
"""

import dataclasses
import datetime as dt
import enum
from collections.abc import Mapping
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from oarlock.codec import wire
from oarlock.codec.node import Mismatch, Mode, Node, changed, is_record, too_deep, user_code
from oarlock.codec.types.containers import (
    COLLECTIONS,
    as_map,
    as_object,
    with_class,
    write_items,
    write_pairs,
    write_values,
)
from oarlock.codec.types.scalars import FLOAT, PRIMITIVES, SCALARS, Datetime, constant_of

MASK = "**********"
# A stored pydantic model has these keys in addition to its fields.
EXTRA_KEY, PRIVATE_KEY, UNSET_KEY = "$extra", "$private", "$unset"
RESPONSE_KEY = "$response"  # In a result, a model that hides some of its data also holds its JSON form.
_CODES = {
    dt.date: wire.Code.DATE,
    dt.time: wire.Code.TIME,
    dt.timedelta: wire.Code.TIMEDELTA,
    UUID: wire.Code.UUID,
    Decimal: wire.Code.DECIMAL,
    bytearray: wire.Code.BYTEARRAY,
}


def is_text_class(cls: type) -> bool:
    """Returns True for a library class whose values can be recreated with `cls(str(value))`."""
    if cls.__module__ == "pydantic.networks":
        return cls.__name__.endswith(("Url", "Dsn"))
    return cls.__module__.partition(".")[0] in ("ipaddress", "pathlib")


class Untyped(Node):
    """The node for the type `Any`.

    If `always_loose` is set, it converts values to lists, dicts and scalars even if `mode.loose` is not set.
    """

    name = "Any"
    kinds, passes = wire.KINDS, PRIMITIVES
    mutable, regular = True, False

    def __init__(self, always_loose: bool = False) -> None:
        self._always_loose = always_loose

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        cls = type(value)
        if cls in PRIMITIVES and not (cls is bytes and mode.request):
            return SCALARS[cls].plain(value, mode)
        if cls is dict and not mode.request:
            return self._write_mapping(value, depth, mode)
        if cls is list:
            return write_items(self, value, depth, mode)
        if mode.loose or self._always_loose:
            return self._reduce(value, depth, mode)
        if isinstance(value, enum.Enum) and value == value.value:
            return self.write(value.value, depth, mode)
        if mode.json:
            return self._write_request(value, depth, mode)
        if is_record(value):
            raise _needs_type(value)
        if isinstance(value, COLLECTIONS):
            items = write_items(self, value, depth, mode)
            return items if cls is list else with_class(value, items)
        if isinstance(value, dict):
            return self._write_mapping(value, depth, mode)
        if cls is dt.datetime:
            data = SCALARS[cls].plain(value, mode)
            return Datetime.extension(value) if value.tzinfo is None else data
        if cls in _CODES:
            return wire.extension(_CODES[cls], SCALARS[cls].plain(value, mode))
        if cls is memoryview:
            return bytes(value)
        if cls is msgspec.msgpack.Ext and 0 <= value.code < min(wire.Code):
            return value
        raise _needs_type(value)

    def _write_mapping(self, value: Mapping[Any, Any], depth: int, mode: Mode) -> Any:
        if not depth:
            raise too_deep()
        if mode.quick and PRIMITIVES.issuperset(map(type, value)):
            return write_values(self, value, depth, mode)
        pairs = write_pairs(self, self, value, depth, mode)
        if mode.json:
            return as_object(pairs)
        if mode.loose and any(wire.kind_of(key) == "object" for key, _ in pairs):
            return pairs
        return as_map([(_hashable(key), item) for key, item in pairs], wire.Code.DICT)

    def _write_request(self, value: Any, depth: int, mode: Mode) -> Any:
        if isinstance(value, list):
            return write_items(self, value, depth, mode)
        if isinstance(value, dict) and all(isinstance(key, str) for key in value):
            return self._write_mapping(value, depth, mode)
        actual_type = "dict with keys other than strings" if isinstance(value, dict) else type(value).__name__
        raise Mismatch(f"JSON cannot preserve a `{actual_type}` whose declared type is `Any`; declare the type")

    def _reduce(self, value: Any, depth: int, mode: Mode) -> Any:
        cls = type(value)
        if cls in SCALARS:
            return SCALARS[cls].plain(value, mode) if mode.json or cls is not dt.datetime else value
        if isinstance(value, enum.Enum):
            has_value = isinstance(value.value, (*COLLECTIONS, *SCALARS))
            return self.write(value.value if has_value else constant_of(value), depth, mode)
        if isinstance(value, COLLECTIONS):
            return write_items(self, value, depth, mode)
        if isinstance(value, Mapping):
            return self._write_mapping(value, depth, mode)
        if cls is wire.Secret or hasattr(cls, "get_secret_value"):
            return MASK
        # A newer version of the class, which declares the result's type, has encoded this result.
        if cls in (wire.Choice, wire.Pairs):
            return self.write(content_of(value), depth, mode)
        if is_record(value):
            return self.write(_content(value), depth, mode)
        if is_text_class(cls) or isinstance(value, UUID):
            return self.write(str(value), depth, mode)
        raise Mismatch(f"A result cannot contain a `{cls.__name__}`; return a dataclass or built-in types")

    def read(self, data: Any, mode: Mode) -> Any:
        return with_floats(data, mode) if mode.request else data


def _needs_type(value: Any) -> Mismatch:
    return Mismatch(
        f"A `{type(value).__name__}` cannot be read back where the declared type is `Any`; declare its type, or convert"
        " it to built-in types"
    )


def _hashable(data: Any) -> Any:
    return tuple(map(_hashable, data)) if type(data) is list else data


def _content(record: Any) -> Any:
    """Converts a dataclass, a Struct, an attrs instance or a pydantic model to a dict of its fields.

    A Struct with `array_like` becomes a list instead.
    """
    if hasattr(record, "model_dump"):
        decorators = record.__pydantic_decorators__
        has_serializers = decorators.field_serializers or decorators.model_serializers
        with user_code():
            return record.model_dump(by_alias=True, mode="json" if has_serializers else "python")
    if isinstance(record, msgspec.Struct):
        config = record.__struct_config__
        items = dict(zip(record.__struct_encode_fields__, msgspec.structs.astuple(record), strict=True))
        if config.tag_field is not None:
            items = {config.tag_field: config.tag, **items}
        if config.array_like:
            return list(items.values())
    else:
        fields = dataclasses.fields(record) if dataclasses.is_dataclass(record) else record.__attrs_attrs__
        items = {field.name: getattr(record, field.name, msgspec.UNSET) for field in fields}
    return {name: item for name, item in items.items() if item is not msgspec.UNSET}


def with_floats(data: Any, mode: Mode) -> Any:
    """Replaces each Decimal in a request by a float. Requests are parsed with Decimals so that no digit is lost."""
    if type(data) is Decimal:
        return FLOAT.read(data, changed(mode, json=True))
    if type(data) is list:
        return [with_floats(item, mode) for item in data]
    if type(data) is dict:
        return {key: with_floats(item, mode) for key, item in data.items()}
    return data


def content_of(data: Any) -> Any:
    """Returns decoded data without Oarlock's internal markers, such as the number that identifies a union's
    alternative."""
    if type(data) is wire.Choice:
        return content_of(data.data)
    if type(data) is wire.Pairs:
        return content_of(data.items)
    if type(data) is dict and RESPONSE_KEY in data:
        return data[RESPONSE_KEY]
    if type(data) is dict:
        content = {key: content_of(item) for key, item in data.items() if key not in (PRIVATE_KEY, UNSET_KEY)}
        extra = content.pop(EXTRA_KEY) if type(content.get(EXTRA_KEY)) is dict else {}
        return content | extra
    return [content_of(item) for item in data] if type(data) in (list, tuple) else data


ANY = Untyped()
