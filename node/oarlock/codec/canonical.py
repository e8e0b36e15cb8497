"""Encodes values deterministically for comparisons and fingerprints. Fields that have their default are omitted.

The encoding gives the same bytes as the legacy `pack` for every value that `pack` accepts, and also supports the
storable types that `pack` rejects. If a class gains a field with a default, the bytes of existing values stay
the same, even if `pack` does not support the new field's type. An attrs class is an exception, because its
encoding includes the fields that have their default.
"""

import enum
import functools
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw

from oarlock.codec import wire
from oarlock.codec.node import Node, Sent, core_of, is_record, too_deep
from oarlock.codec.types import classes
from oarlock.codec.types.records import MISSING, Record
from oarlock.codec.types.scalars import SCALARS, constant_of
from oarlock.codec.types.unions import Union
from oarlock.codec.wire import MAX_DEPTH

# MessagePack never uses this byte. It marks content that release 0.2.0 could not encode, so that the decoder of that
# release fails instead of misreading the content.
_UNDECODABLE = b"\xc1"


class Options(NamedTuple):
    named: frozenset[type] = frozenset()
    """The classes whose name is included in the encoding.

    Without the name, two classes in one union would have the same encoding if they had the same fields.
    """
    sent: Mapping[int, Sent] = {}


def named_classes(nodes: list[Node]) -> frozenset[type]:
    """Returns the record classes, such as dataclasses, whose class name must be included in the deterministic encoding.

    Several classes in one union can be stored as the same JSON type, such as an object. To distinguish them, every
    class except the first is encoded with its name.
    """
    groups = [group for node in nodes if isinstance(node, Union) and node.is_ranked for group in node.groups.values()]
    return frozenset(
        core.cls for group in groups for alternative in group[1:] if isinstance(core := core_of(alternative), Record)
    )


def canonical(value: Any, options: Options, depth: int = MAX_DEPTH) -> bytes:
    """Returns the deterministic encoding of a value.

    Raises Mismatch if the value is nested too deeply, and UnicodeEncodeError for a lone surrogate.
    """
    cls = type(value)
    if cls is int and not wire.SMALLEST_INT <= value <= wire.LARGEST_INT:
        return _UNDECODABLE + wire.encode(hex(value))
    if cls in SCALARS or cls in (Raw, msgspec.msgpack.Ext):
        return wire.encode(value)
    if not depth:
        raise too_deep()
    depth -= 1
    if isinstance(value, enum.Enum):
        has_value = isinstance(value.value, (tuple, *SCALARS))
        return canonical(value.value if has_value else constant_of(value), options, depth)
    if isinstance(value, (list, tuple, deque)):
        data = _array([canonical(item, options, depth) for item in value])
    elif isinstance(value, (set, frozenset)):
        data = _array(sorted(canonical(item, options, depth) for item in value))
    elif isinstance(value, Mapping):
        data = as_map(sorted((canonical(k, options, depth), canonical(v, options, depth)) for k, v in value.items()))
    elif is_record(value):
        data = _record(value, options, depth)
    else:
        return wire.encode(value.get_secret_value() if hasattr(value, "get_secret_value") else str(value))
    return _UNDECODABLE + wire.encode(cls.__name__) + data if cls in options.named else data


def _array(items: list[bytes]) -> bytes:
    return wire.encode([Raw(item) for item in items])


def as_map(pairs: list[tuple[bytes, bytes]]) -> bytes:
    """Returns a MessagePack map of keys and values that are already encoded."""
    count = len(pairs)
    if count < 16:
        header = bytes([0x80 + count])
    else:
        header = b"\xde" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdf" + count.to_bytes(4, "big")
    return header + b"".join([key + item for key, item in pairs])


def _record(value: Any, options: Options, depth: int) -> bytes:
    sent = options.sent.get(id(value))
    if sent is not None and sent.data is not msgspec.UNSET:
        return _UNDECODABLE + canonical(sent.data, Options(), depth + 1)
    absent = sent.absent if sent is not None else ()
    cls: type = type(value)
    entries = []
    for name, key, default in _fields(cls):
        item = getattr(value, name, msgspec.UNSET)
        if item is not msgspec.UNSET:
            data = canonical(item, options, depth)
            is_default = default is not MISSING and data == canonical(default, Options(options.named))
            entries.append((wire.encode(key), data, is_default or name in absent))
    config = getattr(cls, "__struct_config__", None)
    tag = [] if config is None or config.tag is None else [(wire.encode(config.tag_field), wire.encode(config.tag))]
    if config is not None and config.array_like:
        while entries and entries[-1][2]:
            entries.pop()
        return _array([*(data for _, data in tag), *(data for _, data, _ in entries)])
    extra = getattr(value, "__pydantic_extra__", None) or {}
    more = sorted((wire.encode(key), canonical(item, options, depth)) for key, item in extra.items())
    return as_map([*tag, *((key, data) for key, data, is_omitted in entries if not is_omitted), *more])


@functools.cache
def _fields(cls: type) -> tuple[tuple[str, str, Any], ...]:
    """Returns the attribute name, the name in the encoding and the default of each field that the constructor takes."""
    return tuple(
        (declaration.name, declaration.key, _default(cls, declaration))
        for declaration in _declarations(cls)
        if declaration.init
    )


@functools.cache
def field_names(cls: type) -> tuple[str, ...]:
    """Returns the names of all fields of a class such as a dataclass or a pydantic model."""
    return tuple(declaration.name for declaration in _declarations(cls))


def _declarations(cls: type) -> Iterator[classes.Declaration]:
    if classes.is_record_class(cls):
        yield from classes.declarations(cls)
    else:
        from oarlock.codec.types import models

        yield from (models.declaration(name, info) for name, info in models.fields_of(cls).items())


def _default(cls: type, declaration: classes.Declaration) -> Any:
    if hasattr(cls, "__attrs_attrs__") or declaration.default is msgspec.UNSET:
        return MISSING  # `pack` never omits a field of an attrs class.
    if declaration.factory is None:
        return declaration.default
    try:
        return declaration.factory({})
    except LookupError:  # The factory needs the values of other fields.
        return MISSING
