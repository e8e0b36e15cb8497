"""Reads the fields of dataclasses, Structs, attrs classes and named tuples into one common form."""

import collections
import dataclasses
import functools
import types
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from oarlock.codec.types.records import MISSING, Record

Factory = Callable[[dict[str, Any]], Any]

CONSTANT_FACTORIES = (list, dict, set, bytearray, tuple, frozenset, collections.deque, collections.Counter)


class Declaration(NamedTuple):
    """The name, the default and the other options of one field of a class such as a dataclass."""

    name: str
    key: str
    default: Any = MISSING
    factory: Factory | None = None
    is_volatile: bool = False
    init: bool = True


def is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def is_record_class(cls: type) -> bool:
    is_decorated = dataclasses.is_dataclass(cls) or hasattr(cls, "__attrs_attrs__")
    return is_decorated or issubclass(cls, msgspec.Struct) or is_named_tuple(cls)


def declarations(cls: type) -> list[Declaration]:
    """Returns the fields of a dataclass, a Struct, an attrs class or a named tuple."""
    if issubclass(cls, msgspec.Struct):
        return list(_struct_fields(cls))
    if dataclasses.is_dataclass(cls):
        return [_dataclass_field(field) for field in dataclasses.fields(cls)]
    if hasattr(cls, "__attrs_attrs__"):
        return [_attribute(attribute) for attribute in cls.__attrs_attrs__]
    named: Any = cls
    return [Declaration(name, name, named._field_defaults.get(name, MISSING)) for name in named._fields]


def _with_factory(declaration: Declaration, factory: Callable[[], Any]) -> Declaration:
    return declaration._replace(factory=lambda _: factory(), is_volatile=factory not in CONSTANT_FACTORIES)


def _struct_fields(cls: type[msgspec.Struct]) -> Iterator[Declaration]:
    # `msgspec.structs.fields` is avoided because it fails on annotations that refer to a local class.
    names = cls.__struct_fields__
    defaults = (MISSING,) * (len(names) - len(cls.__struct_defaults__)) + cls.__struct_defaults__
    for name, key, default in zip(names, cls.__struct_encode_fields__, defaults, strict=True):
        if type(default).__module__.startswith("msgspec") and hasattr(default, "factory"):
            schema_default = default.factory() if default.factory in (list, dict, set, bytearray) else MISSING
            yield _with_factory(Declaration(name, key, schema_default), default.factory)
        else:
            yield Declaration(name, key, default)


def _dataclass_field(field: dataclasses.Field[Any]) -> Declaration:
    declaration = Declaration(field.name, field.name, init=field.init)
    if field.default_factory is not dataclasses.MISSING:
        return _with_factory(declaration, field.default_factory)
    return declaration if field.default is dataclasses.MISSING else declaration._replace(default=field.default)


def _attribute(attribute: Any) -> Declaration:
    declaration, default = Declaration(attribute.name, attribute.name, init=attribute.init), attribute.default
    if not type(default).__module__.startswith("attr."):
        return declaration._replace(default=default)
    if not hasattr(default, "factory"):  # This is `attrs.NOTHING`.
        return declaration
    if default.takes_self:
        return declaration._replace(
            factory=lambda others: default.factory(types.SimpleNamespace(**others)), is_volatile=True
        )
    return _with_factory(declaration, default.factory)


def configure(node: Record) -> None:
    """Copies the settings of a class, such as a Struct's tag and `array_like`, to the node that converts the class."""
    cls = node.cls
    node.after_init = getattr(cls, "__post_init__", None)
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        node.as_array, node.closed = config.array_like, config.forbid_unknown_fields
        node.tag_field, node.tag, node.regular = config.tag_field, config.tag, not config.omit_defaults
        node.foreign = True
    elif dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
        node.regular = all(field.init for field in fields)  # msgspec skips a field that is only a class attribute.
        others = cls.__dataclass_fields__.keys() - {field.name for field in fields}
        if any("InitVar" in str(cls.__dataclass_fields__[name].type) for name in others):
            node.after_init, node.has_init_variables = None, True
    elif hasattr(cls, "__attrs_attrs__"):
        node.after_init, node.regular, node.foreign = getattr(cls, "__attrs_post_init__", None), False, True
        if checked := [attribute for attribute in cls.__attrs_attrs__ if attribute.validator is not None]:
            node.validate = functools.partial(_run_validators, checked)
    else:
        node.after_init, node.as_array, node.closed, node.mutable = None, True, True, False
    if node.as_array:
        node.kinds = frozenset({"array"})


def _run_validators(attributes: list[Any], instance: Any) -> None:
    for attribute in attributes:
        attribute.validator(instance, attribute, getattr(instance, attribute.name))
