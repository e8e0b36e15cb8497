"""Defines the `Node` classes that convert dataclasses, Structs, attrs classes, named tuples and typed dicts.

* Every field is written, including fields with `init=False` and fields that hold their default.
* Restoring an object does not call `__init__`. It does call `__post_init__`, which may set attributes that are not
  fields. Afterward, each field is reset to its stored value.
"""

import copy
import functools
import types
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec import UNSET

from oarlock.codec.node import (
    TYPE_KEY,
    Mismatch,
    Mode,
    Node,
    Sent,
    UnknownField,
    Withheld,
    core_of,
    item_step,
    too_deep,
    user_code,
)
from oarlock.codec.types.scalars import Constants
from oarlock.codec.types.untyped import ANY
from oarlock.codec.wire import MAX_DEPTH
from oarlock.errors import Error

MISSING: Any = msgspec.NODEFAULT
_CONTAINERS = (list, dict, set, deque, bytearray)


@dataclass(slots=True)
class Field:
    """A field of a class such as a dataclass, or a parameter of a command or query."""

    name: str
    node: Node
    declared: Node
    """The node for the type in the field's annotation.

    It is usually the same as `node`. The two differ if the annotation does not allow the field's default, as in
    `x: int = None`. In that example, `node` accepts None, but `declared` does not.
    """
    key: str
    """The name under which the field is stored."""
    request_key: str
    response_key: str | None
    """The field's key in a JSON response, or None if the field is omitted from responses."""
    required: bool
    default: Any = MISSING
    """The default value that is written into the JSON schema."""
    factory: Callable[[dict[str, Any]], Any] | None = None
    """The field's default factory, if it has one. It receives the values of the other fields by name."""
    is_volatile: bool = False
    """True if the field's default factory may return a different value each time, as `uuid4` does."""
    init: bool = True
    description: str = ""

    def key_in(self, mode: Mode) -> str | None:
        if not mode.json:
            return self.key
        return self.request_key if mode.request else self.response_key

    def make_default(self, others: dict[str, Any]) -> Any:
        if self.factory is None:
            return self.default
        with user_code():
            return self.factory(others)

    def holds_default(self, item: Any, others: dict[str, Any]) -> bool:
        if self.required:
            return False
        default = self.make_default(others)
        return item is default or (isinstance(item, bool) == isinstance(default, bool) and bool(item == default))


class Fielded(Node):
    """The base class of the nodes for types with named fields, such as dataclasses and TypedDicts.

    `identity` is the declared type, including its type arguments.
    """

    kinds = frozenset({"object"})
    mutable = True
    as_array = False
    closed = False
    """True if the class itself forbids unknown fields, which is part of its schema."""
    allows_extra = False
    """True if the class explicitly accepts unknown fields in the arguments of a new call."""
    open = False
    """If True, unknown fields are kept in the value instead of being dropped."""
    tag_field: str | None = None
    tag: str | int | None = None
    computed: tuple[Field, ...] = ()
    """The computed properties, such as pydantic's `@computed_field`, that responses include alongside the fields."""

    def __init__(self, cls: type, name: str, identity: Any) -> None:
        self.cls, self.name, self.identity, self.classes = cls, name, identity, (cls,)
        self.fields: list[Field] = []
        config = getattr(cls, "model_config" if hasattr(cls, "model_validate") else "__pydantic_config__", None)
        self.allows_extra = isinstance(config, dict) and config.get("extra") in ("allow", "ignore")

    @functools.cached_property
    def request_keys(self) -> dict[Any, Node]:
        """Maps each key that the JSON of a request may have to the node of its value."""
        labels = dict.fromkeys((TYPE_KEY, self.tag_field), ANY)
        return labels | {field.request_key: field.node for field in self.fields}

    def children(self) -> Iterable[Node]:
        return [field.node for field in (*self.fields, *self.computed)]

    def _has_ascii_keys(self) -> bool:
        """Returns True if all field names are stored as ASCII.

        This matters because msgspec's decoder can skip a field with a non-ASCII name.
        """
        return all(field.key.isascii() for field in self.fields)

    def values_of(self, value: Any) -> dict[str, Any]:
        """Returns the object's field values by name. Fields that are missing or UNSET are omitted."""
        field_values = {field.name: getattr(value, field.name, UNSET) for field in self.fields}
        return {name: item for name, item in field_values.items() if item is not UNSET}

    def distance(self, data: Any, mode: Mode) -> int | None:
        if self.as_array and type(data) in (list, tuple):
            return 0 if self.tag is None or (data and data[0] == self.tag) else None
        if type(data) is not dict:
            return 0
        if self.tag_field is not None and data.get(self.tag_field) != self.tag:
            return None
        known_keys = {self.tag_field, TYPE_KEY, *(field.response_key for field in self.computed)}
        for field in self.fields:
            key, node = field.key_in(mode), core_of(field.node)
            known_keys.add(key)
            allowed = (*node.values, *node.members) if isinstance(node, Constants) and node.cls is None else None
            if allowed is not None and key in data and data[key] not in allowed:
                return None
        return len(data.keys() - known_keys)

    def _read_fields(self, data: Any, mode: Mode) -> dict[str, Any]:
        """Returns the values of the fields that `data` holds."""
        if self.as_array:
            if type(data) not in (list, tuple):
                raise self.unexpected(data, mode)
            data = self.by_key(data, strict=mode.strict or (self.closed and mode.fresh))
        elif type(data) is not dict:
            raise self.unexpected(data, mode)
        if self.tag_field is not None and data.get(self.tag_field, self.tag) != self.tag:
            raise Mismatch(f"Expected the tag {self.tag!r}", f".{self.tag_field}")
        if mode.request and TYPE_KEY in data and data[TYPE_KEY] != self.name:
            raise Mismatch(f"Expected `{self.name}`, but `{TYPE_KEY}` names a different type")
        if mode.strict or (self.closed and mode.fresh):
            self.reject_unknown(data)
        field_values, quick = {}, mode.quick
        for field in self.fields:
            key = field.key_in(mode) if mode.json else field.key
            item = data.get(key, UNSET)
            if quick and type(item) in field.node.passes:
                field_values[field.name] = item
            elif item is not UNSET:
                try:
                    field_values[field.name] = field.node.read(item, mode)
                except Mismatch as error:
                    raise error.at(f".{key}") from None
            elif field.required and field.init and key is not None:
                raise Mismatch(f"Object missing required field `{key}`")
        return field_values

    def reject_unknown(self, data: dict[Any, Any]) -> None:
        """Raises UnknownField if the data of a request has an unknown key, unless the class allows that."""
        if not self.allows_extra and not data.keys() <= self.request_keys.keys():
            unknown = next(key for key in data if key not in self.request_keys)
            raise UnknownField(f"Object contains unknown field `{unknown!s:.80}`")

    def by_key(self, data: Any, *, strict: bool) -> dict[Any, Any]:
        """Names the elements of a record that is encoded as an array."""
        keys = [field.key for field in self.fields]
        if self.tag_field is not None:
            keys.insert(0, self.tag_field)
        if strict and not self.allows_extra and len(data) > len(keys):
            raise UnknownField(f"Expected `{self.name}` of at most length {len(keys)}, got length {len(data)}")
        return dict(zip(keys, data, strict=False))


def _omit(written: dict[str, Any], keys: Iterable[str]) -> None:
    for key in keys:
        written.pop(key, None)


class Record(Fielded):
    """A dataclass, a Struct, an attrs class or a named tuple."""

    after_init: Callable[[Any], object] | None = None
    """The class's `__post_init__` method. It is None if the class has no such method, or has `InitVar` arguments."""
    validate: Callable[[Any], object] | None = None
    """Runs the validators of an attrs class."""
    has_init_variables = False

    def finish(self) -> None:
        self.hooked = self.hooked or self.after_init is not None or self.validate is not None
        self.native = self.native and not self.hooked and self._has_ascii_keys()
        self._names = frozenset(field.name for field in self.fields)
        self._has_attributes = self.cls.__dictoffset__ != 0 and self.after_init is None
        self._is_struct = issubclass(self.cls, msgspec.Struct)
        self._set = msgspec.structs.force_setattr if self._is_struct else object.__setattr__
        if not any(field.required for field in self.fields):
            self.empty = self.cls

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if type(value) is not self.cls and not self.is_variant(value):
            return self.convert(value, depth, mode)
        if not depth:
            raise too_deep()
        if self._has_attributes and not mode.lenient and not self._names.issuperset(value.__dict__):
            self._check_attributes(value)
        written: dict[str, Any] = {} if self.tag_field is None else {self.tag_field: self.tag}
        quick = mode.quick
        for field in self.fields:
            item = getattr(value, field.name, UNSET)
            if quick and type(item) in field.node.passes:
                written[field.key] = item
            elif (key := field.key_in(mode)) is not None:
                try:
                    if item is UNSET:
                        self._check_unset(field)
                    else:
                        written[key] = field.node.write(item, depth - 1, mode)
                except Mismatch as error:
                    # A default need not have the declared type. Such a default is omitted, so that decoding restores it
                    # unchanged.
                    if self.as_array or type(error) is Withheld or not field.holds_default(item, self.values_of(value)):
                        raise error.at(f".{field.name}") from None
                    if mode.json and not mode.request:
                        written[key] = ANY.write(item, MAX_DEPTH, mode)
        if mode.omitted:
            _omit(written, mode.omitted.get((self, id(value)), ()))
        return tuple(written.values()) if self.as_array else written

    def is_variant(self, value: Any) -> bool:
        """Returns True if the value is an instance of the declared generic class, whatever its type arguments are.

        For example, if `Box[int]` is declared, a `Box[str]` is such a variant. Only pydantic models have variants.
        """
        return False

    def is_meant_by(self, reference: str) -> bool:
        """Returns True if the string `reference` stands for this class.

        Inside a recursive generic model, pydantic refers to a class by such a string.
        """
        return False

    def _check_unset(self, field: Field) -> None:
        if field.default is not UNSET or self.as_array:
            raise Mismatch("The field has no value; assign one, or give the field a default")

    def _check_attributes(self, value: Any) -> None:
        """Raises Mismatch if the object has an attribute that is not a field, because that attribute would not be
        stored.

        Caches are allowed. An attribute counts as a cache if it is a `cached_property`, or if its name starts with an
        underscore. In a class with `InitVar` arguments, only a name that starts with two underscores marks a cache.
        """
        for name in value.__dict__:
            is_cache = name.startswith("__" if self.has_init_variables else "_")
            if name in self._names or is_cache or isinstance(getattr(self.cls, name, None), functools.cached_property):
                continue
            raise Mismatch(f"The attribute would be lost; declare it as a field of `{self.name}`", f".{name}")

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is self.cls:  # A BeforeValidator has already created the object.
            return data
        provided = self._read_fields(data, mode)
        values = self._with_defaults(provided)
        if mode.generated is not None:
            mode.generated.update(
                field.name for field in self.fields if field.is_volatile and field.name not in provided
            )
        if issubclass(self.cls, tuple):
            return tuple.__new__(self.cls, [values[field.name] for field in self.fields])
        instance = self._create_with_hooks(values, provided, mode) if self.hooked else self.allocate(values)
        if len(values) < len(self.fields):
            for field in self.fields:
                if field.key_in(mode) is not None and not hasattr(instance, field.name):
                    raise Mismatch(f"Object missing required field `{field.key}`")
        if mode.sent is not None:
            mode.sent[id(instance)] = Sent(instance, self._names - provided.keys())
        return instance

    def _with_defaults(self, provided: dict[str, Any]) -> dict[str, Any]:
        if len(provided) == len(self.fields):
            return provided
        values: dict[str, Any] = {}
        for field in self.fields:
            if field.name in provided:
                values[field.name] = provided[field.name]
            elif not field.required:
                values[field.name] = field.make_default(values)
        return values

    def allocate(self, values: dict[str, Any]) -> Any:
        cls: Any = self.cls
        if self._is_struct:  # A Struct cannot be created without its constructor, which calls `__post_init__`.
            return cls(**values)
        instance = cls.__new__(cls) if isinstance(cls.__new__, types.BuiltinFunctionType) else object.__new__(cls)
        for name, item in values.items():
            self._set(instance, name, item)
        return instance

    def _create_with_hooks(self, values: dict[str, Any], provided: dict[str, Any], mode: Mode) -> Any:
        copies = (
            {}
            if mode.fresh
            else {n: copy.copy(argument) for n, argument in provided.items() if isinstance(argument, _CONTAINERS)}
        )
        is_checked, instance = mode.fresh or mode.verifying, None
        try:
            with user_code():
                instance = self.allocate(values)
                if self.validate is not None and is_checked:
                    self.validate(instance)
                if self.after_init is not None and not self._is_struct:
                    self.after_init(instance)
        except Mismatch, Error:
            # A check that a newer version of the class adds must not make stored rows unreadable.
            if is_checked or instance is None:
                raise
        if not mode.fresh:
            for name, item in provided.items():
                self._set(instance, name, copies[name] if name in copies and copies[name] != item else item)
        return instance


class TypedMapping(Fielded):
    """The node for a TypedDict. The order of the keys is preserved when a value is stored."""

    def __init__(self, cls: type, name: str, identity: Any) -> None:
        super().__init__(cls, name, identity)
        self.classes = (dict,)

    def finish(self) -> None:
        self.native = self._has_ascii_keys()
        self._nodes = {field.name: field.node for field in self.fields}
        self.required = frozenset(field.name for field in self.fields if field.required)

    def values_of(self, value: Any) -> dict[str, Any]:
        return dict(value)

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if not isinstance(value, dict):
            raise self.unexpected(value)
        if not depth:
            raise too_deep()
        if not value.keys() >= self.required:
            raise Mismatch(f"Object missing required field `{min(self.required - value.keys())}`")
        written, quick = {}, mode.quick
        for key, item in value.items():
            node = self._nodes.get(key)
            if node is None:
                if mode.lenient and not self.closed and (self.allows_extra or not mode.strict):
                    continue
                raise Mismatch(f"The key would be lost; declare it in `{self.name}`", item_step(key))
            try:
                written[key] = item if quick and type(item) in node.passes else node.write(item, depth - 1, mode)
            except Mismatch as error:
                raise error.at(item_step(key)) from None
        if mode.omitted:
            _omit(written, mode.omitted.get((self, id(value)), ()))
        return written

    def read(self, data: Any, mode: Mode) -> Any:
        if self.closed and type(data) is dict:
            for key in data:
                if key not in self._nodes:
                    raise Mismatch(f"Object contains unknown field `{key!s:.80}`")
        field_values = self._read_fields(data, mode)
        return {key: field_values[key] for key in data if key in field_values}
