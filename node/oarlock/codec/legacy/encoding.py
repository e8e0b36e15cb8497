"""Encodes values, arguments and results exactly as release 0.2.0 did.

This code applies until cluster version 3 is active, and whenever older log entries are replayed. In both cases, every
member must compute the same bytes, so the encoding must not change. The text of any error that a command can cause must
not change either.

* Sets and dicts are sorted by the encoding of their elements or keys, because Python's order can differ by process.
* A field of a Struct or a dataclass is omitted if it has its default value. Adding a field with a default to such a
  class therefore does not change the bytes.
* A value is rejected if it is nested more than `MAX_DEPTH` levels deep. This fixed limit is needed because the
  encoder's own limit depends on the Python version.
"""

import copy
import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import types
import typing
import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from oarlock.codec.legacy.schema import schema_of
from oarlock.codec.wire import MAX_DEPTH

_encoder = msgspec.msgpack.Encoder()

_SCALARS = (
    *(int, str, bytes, float, bool, type(None), uuid.UUID, decimal.Decimal),
    *(datetime.datetime, datetime.date, datetime.time, datetime.timedelta),
)
_SCALAR = frozenset(_SCALARS)


def pack(value: object) -> bytes:
    """Encodes a value. Raises TypeError, ValueError or OverflowError if it cannot be encoded."""
    return _encoder.encode(value if type(value) in _SCALAR else _to_builtins(value, MAX_DEPTH))


def _to_builtins(value: Any, depth_left: int) -> Any:
    """Converts a value to lists, dicts and scalars in canonical order. `depth_left` is the remaining nesting depth."""
    if type(value) in _SCALAR:
        return value
    if not depth_left:
        # Legacy calls can store this message in their results, so its wording must stay as in release 0.2.0.
        raise ValueError(f"a value is nested in at most {MAX_DEPTH} levels")
    depth_left -= 1
    if isinstance(value, (list, tuple)):
        return [_to_builtins(item, depth_left) for item in value]
    if isinstance(value, dict):
        items = ((_key(key, depth_left), _to_builtins(item, depth_left)) for key, item in value.items())
        return dict(sorted(items, key=lambda item: _encoder.encode(item[0])))
    if isinstance(value, (set, frozenset)):
        return sorted((_to_builtins(item, depth_left) for item in value), key=_encoder.encode)
    kind: type = type(value)
    fields = _fields(kind)
    if fields is None:
        return value
    pairs = [(field, _to_builtins(item, depth_left)) for field, item in _attributes(value, fields.all)]
    if fields.as_list:
        while pairs and _encoder.encode(pairs[-1][1]) == pairs[-1][0].default:
            pairs.pop()
        return [*([fields.tag] if fields.tag is not None else []), *(item for _, item in pairs)]
    written = {field.encoded: item for field, item in pairs if _encoder.encode(item) != field.default}
    return written if fields.tag is None else {fields.tag_field: fields.tag, **written}


def _key(key: Any, depth_left: int) -> Any:
    """Converts a dict key like `_to_builtins`, but returns tuples instead of lists, because a key must be hashable."""
    plain = _to_builtins(key, depth_left)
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
    for field in fields:
        item = getattr(value, field.name)
        if item is not msgspec.UNSET:
            yield field, item


@functools.cache
def _fields(kind: type) -> _Fields | None:
    """Returns the fields of a Struct, a dataclass or an attrs class, and None for any other class."""
    if issubclass(kind, msgspec.Struct):
        config = kind.__struct_config__
        fields = [
            _Field(f.name, f.encode_name, _default(f.default, f.default_factory, msgspec.NODEFAULT))
            for f in msgspec.structs.fields(kind)
        ]
        return _Fields(tuple(fields), config.array_like, config.tag, config.tag_field or "")
    if dataclasses.is_dataclass(kind):
        init_fields = [f for f in dataclasses.fields(kind) if f.init]
        missing = dataclasses.MISSING
        return _Fields(
            tuple([_Field(f.name, f.name, _default(f.default, f.default_factory, missing)) for f in init_fields])
        )
    attributes = getattr(kind, "__attrs_attrs__", None)
    if attributes is not None:
        return _Fields(tuple([_Field(a.name, a.name, None) for a in attributes if a.init]))
    return None


def _default(value: Any, factory: Any, missing: object) -> bytes | None:
    if factory is not missing:
        value = factory()
    return None if value is missing or value is msgspec.UNSET else pack(value)


class LegacyCodec[T]:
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
        return safe and all(argument is Ellipsis or is_immutable(argument) for argument in arguments)
    return isinstance(declared, type) and issubclass(declared, (*_SCALARS, enum.Enum))


class LegacySignature:
    """The codecs for the arguments and the result of a command or query."""

    def __init__(self, name: str, function: Callable[..., Any], scope: Mapping[str, Any]) -> None:
        self.name, self.function = name, function
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError("a command or query must be a regular function, without `async` or `yield`")
        hints = typing.get_type_hints(function, localns=dict(scope), include_extras=True)
        self.signature = inspect.signature(function)
        parameters = list(self.signature.parameters.values())[1:]
        fields: list[Any] = []
        self.positional: list[str] = []
        self.by_name: list[str] = []
        for parameter in parameters:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise TypeError(f"variadic parameters such as *{parameter.name} are not supported; name each parameter")
            (self.by_name if parameter.kind is parameter.KEYWORD_ONLY else self.positional).append(parameter.name)
            field = (parameter.name, hints.get(parameter.name, Any))
            fields.append(
                field if parameter.default is parameter.empty else (*field, _parameter_default(parameter.default))
            )
        self.arguments = msgspec.defstruct(name, fields, kw_only=True, forbid_unknown_fields=True)
        # Unknown fields are allowed here, because a newer version of the class may have written the log entry.
        logged = msgspec.defstruct(name, fields, kw_only=True)
        self.returns = hints.get("return", Any)
        self.decode = msgspec.msgpack.Decoder(logged).decode
        self.decode_result = msgspec.msgpack.Decoder(self.returns).decode
        self.schema = schema_of(self.arguments)
        schema_of(self.returns)

    def bind(self, *arguments: Any, **named: Any) -> bytes:
        """Returns the encoded arguments. Raises TypeError if they do not match the parameters."""
        bound = self.signature.bind(None, *arguments, **named)
        values = {name: bound.arguments[name] for name in list(bound.arguments)[1:]}
        data = pack(self.arguments(**values))
        try:
            self.decode(data)
        except msgspec.ValidationError as error:
            raise TypeError(f"{self.name}: {error}") from None
        return data

    def run(self, machine: Any, arguments: msgspec.Struct) -> Any:
        by_name = {name: getattr(arguments, name) for name in self.by_name}
        return self.function(machine, *[getattr(arguments, name) for name in self.positional], **by_name)


def _parameter_default(value: Any) -> Any:
    if is_immutable(type(value)):
        return value  # Unlike a factory, a plain default appears in the schema.
    return msgspec.field(default_factory=lambda: copy.deepcopy(value))
