"""Defines the `Node` classes that convert pydantic's models.

This module is imported only if a declared type involves pydantic.

A model is stored by field name and restored without its validators. pydantic validates a model only when it arrives as
an argument. JSON uses the model's aliases.
"""

import functools
from collections.abc import Iterable, Iterator
from typing import Any, Self

import msgspec
import pydantic
from pydantic.fields import FieldInfo

from oarlock.codec.node import (
    RESPONSE,
    TYPE_KEY,
    Mismatch,
    Mode,
    Node,
    Sent,
    Withheld,
    Wrapper,
    changed,
    core_of,
    item_step,
    user_code,
    walk,
)
from oarlock.codec.types import withheld
from oarlock.codec.types.classes import CONSTANT_FACTORIES, Declaration
from oarlock.codec.types.records import MISSING, Field, Record
from oarlock.codec.types.removal import is_removed
from oarlock.codec.types.scalars import Constants
from oarlock.codec.types.unknown_fields import UnknownFields
from oarlock.codec.types.untyped import ANY, EXTRA_KEY, PRIVATE_KEY, RESPONSE_KEY, UNSET_KEY, with_floats
from oarlock.codec.types.validators import Validated, pydantic_code
from oarlock.codec.wire import MAX_DEPTH

_encode_json = msgspec.json.Encoder(decimal_format="number").encode


def declaration(name: str, info: FieldInfo) -> Declaration:
    """Converts pydantic's `FieldInfo` for a model's field, or for a parameter, to a `Declaration`."""
    if info.is_required():
        return Declaration(name, name)

    def factory(others: dict[str, Any]) -> Any:
        return info.get_default(call_default_factory=True, validated_data=others)  # This copies a mutable default.

    if info.default_factory is None:
        return Declaration(name, name, info.default, factory)
    return Declaration(name, name, MISSING, factory, info.default_factory not in CONSTANT_FACTORIES)


def fields_of(cls: Any) -> dict[str, FieldInfo]:
    """Returns the fields of a model or of a pydantic dataclass. Raises NameError if an annotation is undefined."""
    if not cls.__pydantic_complete__ and issubclass(cls, pydantic.BaseModel):
        cls.model_rebuild()
    return dict(cls.__pydantic_fields__)


def _config(cls: Any) -> dict[str, Any]:
    return dict(getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {}))


def _accepted_keys(cls: Any, name: str, info: FieldInfo) -> Iterator[tuple[Any, bool]]:
    """Yields each key from which pydantic reads a field, and whether the key holds the field's value directly."""
    config = _config(cls)
    alias = info.validation_alias if config.get("validate_by_alias", True) else None
    if alias is None or config.get("validate_by_name") or config.get("populate_by_name"):
        yield name, True
    for choice in alias.choices if isinstance(alias, pydantic.AliasChoices) else [alias] if alias else []:
        path = choice.path if isinstance(choice, pydantic.AliasPath) else [choice]
        yield path[0], len(path) == 1


def _origin(cls: Any) -> Any:
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def _contains_label(data: Any) -> bool:
    if type(data) is dict:
        return TYPE_KEY in data or any(map(_contains_label, data.values()))
    return type(data) is list and any(map(_contains_label, data))


def _is_foreign(node: Node) -> bool:
    nodes = walk(node)
    return any(part.foreign for part in nodes) and not any(
        isinstance(part, Validated) and part.decodes for part in nodes
    )


def _is_tag(field: Field) -> bool:
    """Returns True if the field's type is a Literal with one value. A discriminated union uses such a field as its
    tag."""
    node = core_of(field.node)
    return isinstance(node, Constants) and len(node.members) == 1


def _has_validators(cls: Any) -> bool:
    decorators = cls.__pydantic_decorators__
    return bool(
        decorators.field_validators
        or decorators.model_validators
        or decorators.validators
        or decorators.root_validators
    )


def _model_mode(mode: Mode) -> Mode:
    return changed(mode, in_model=True) if mode.request or mode.binding else mode


def _restore_mode(cls: Any, mode: Mode) -> Mode:
    """Returns the `Mode` for reading the fields of a model that pydantic has already validated.

    The model's validators must not run a second time.
    """
    if not mode.constraints:
        return mode
    # A validator may have replaced a value, for example with its hash, so the value may violate the field's
    # constraints.
    return changed(mode, validators=False, constraints=not _has_validators(cls))


def _run_validation(cls: Any, data: Any, mode: Mode, *, as_json: bool) -> Any:
    with pydantic_code():
        if as_json:
            return cls.__pydantic_validator__.validate_json(_encode_json(data))
        return cls.__pydantic_validator__.validate_python(data, strict=False if mode.json else None)


class Model(Record):
    """A pydantic model or a pydantic dataclass."""

    native = regular = False
    hooked = True

    def __init__(self, cls: type, name: str, identity: Any) -> None:
        super().__init__(cls, name, identity)
        self._model: Any = cls
        self._is_dataclass = not issubclass(cls, pydantic.BaseModel)
        self.open = _config(cls).get("extra") == "allow" and not self._is_dataclass
        self.closed = _config(cls).get("extra") == "forbid"
        if not self._is_dataclass and getattr(cls, "__pydantic_post_init__", None):
            self.after_init = lambda instance: instance.model_post_init(None)

    def apply_aliases(self, field: Field, info: FieldInfo) -> None:
        alias = info.validation_alias if _config(self.cls).get("validate_by_alias", True) else None
        choices = alias.choices if isinstance(alias, pydantic.AliasChoices) else [alias]
        field.request_key = next((choice for choice in choices if isinstance(choice, str)), field.name)
        field.response_key = None if info.exclude else info.serialization_alias or field.name
        field.description = info.description or ""

    @functools.cached_property
    def request_keys(self) -> dict[Any, Node]:
        """The keys include those of computed fields, which are ignored, so that a caller can send a response back."""
        nodes = {field.name: field.node for field in self.fields}
        keys: dict[Any, Node] = dict.fromkeys((TYPE_KEY, *(field.response_key for field in self.computed)), ANY)
        for name, info in fields_of(self.cls).items():
            for key, is_direct in _accepted_keys(self.cls, name, info):
                keys[key] = nodes.get(name, ANY) if is_direct else ANY
        return keys

    @functools.cached_property
    def _unknown_fields(self) -> UnknownFields:
        return UnknownFields(self)

    def computed_fields(self) -> Iterable[tuple[str, str]]:
        """Yields the name and the JSON key of each computed field."""
        for name, decorator in self._model.__pydantic_decorators__.computed_fields.items():
            yield name, decorator.info.alias or name

    def finish(self) -> None:
        super().finish()
        self._has_attributes = self._has_attributes and self._is_dataclass
        self._foreign = {field.name for field in self.fields if _is_foreign(field.node)}
        decorators = self._model.__pydantic_decorators__
        is_annotated = any(isinstance(part, Validated) and part.serializes for part in walk(self))
        self._serializes = bool(decorators.field_serializers or decorators.model_serializers or is_annotated)

    def is_variant(self, value: Any) -> bool:
        return _origin(type(value)) is _origin(self.cls)

    def is_meant_by(self, reference: str) -> bool:
        return f":{id(_origin(self.cls))}" in reference.partition("[")[0]

    def convert(self, value: Any, depth: int, mode: Mode) -> Any:
        if mode.lenient and type(value) is dict:
            if mode.strict:
                self._unknown_fields.check(value)
            return self.write(_run_validation(self.cls, value, mode, as_json=False), depth, mode)
        if type(value) is dict:
            raise self.unexpected(value)
        return super().convert(value, depth, mode)

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if type(getattr(value, "__pydantic_fields_set__", None)) is withheld.ReceivedFields and mode.binding:
            self._check_excluded(value)
        if self._is_dataclass and (mode.request or not mode.json):
            self._check_placeholders(value)
        written = super().write(value, depth, _model_mode(mode))
        if not self.is_variant(value):
            return written
        if mode.json and not mode.request:
            return self._response(value, written, depth, mode)
        if mode.loose and (self._serializes or any(field.response_key is None for field in self.fields)):
            response = msgspec.json.encode(self.write(value, depth, RESPONSE))
            written[RESPONSE_KEY] = ANY.write(msgspec.json.decode(response), MAX_DEPTH, mode)
        if self._is_dataclass:
            return written
        extra = ANY.write(value.__pydantic_extra__, depth, mode) if value.__pydantic_extra__ else {}
        unset = [field for field in self.fields if field.name not in value.__pydantic_fields_set__]
        if mode.json:
            for field in unset:  # The receiver's `exclude_unset` then gives the same result as the sender's.
                is_needed = field.is_volatile or _is_tag(field)
                if not is_needed and field.holds_default(getattr(value, field.name), vars(value)):
                    written.pop(field.request_key, None)
            return written | extra
        if extra:
            written[EXTRA_KEY] = extra
        if mode.omitted:
            unset = [field for field in unset if field.key not in mode.omitted.get((self, id(value)), ())]
        if unset:
            written[UNSET_KEY] = [field.key for field in unset]
        if value.__pydantic_private__:
            written[PRIVATE_KEY] = self._private_attributes(value, depth, changed(mode, loose=False))
        return written

    def _check_excluded(self, value: Any) -> None:
        """Raises Withheld if a model from a response still has a placeholder in an excluded field."""
        for field in self.fields if self.is_variant(value) else ():
            if field.response_key is None and field.name not in value.__pydantic_fields_set__ and not is_removed(field):
                raise Withheld(withheld.EXCLUDED, f".{field.name}")

    def _check_placeholders(self, value: Any) -> None:
        """Works like `_check_excluded` for a pydantic dataclass, which does not record its assigned fields."""
        for field in self.fields:
            if field.response_key is None and type(getattr(value, field.name, None)) is withheld.Omitted:
                raise Withheld(withheld.EXCLUDED, f".{field.name}")

    def _mark_excluded(self, instance: Any) -> None:
        """Puts placeholders into the excluded fields of a pydantic dataclass from a response.

        A field keeps a value that `__post_init__` has derived from the other fields.
        """
        values = self.values_of(instance)
        for field in self.fields:
            if field.response_key is None and field.name in values and not is_removed(field):
                item = values[field.name]
                if field.is_volatile or field.holds_default(item, values):
                    self._set(instance, field.name, withheld.Omitted(item))

    def _private_attributes(self, value: Any, depth: int, mode: Mode) -> dict[str, Any]:
        """Returns the private attributes that can be stored.

        If an attribute cannot be stored, it is skipped, provided that creating a new instance gives it the same value.
        If a new instance would not get that value, this method raises Mismatch.
        """
        written = {}
        for name, item in value.__pydantic_private__.items():
            try:
                written[name] = ANY.write(item, depth - 1, mode)
            except Mismatch as error:
                values = self.values_of(value)
                twin = self._create_with_hooks(_shallow_copies(values), values, changed(mode, verifying=False))
                if (twin.__pydantic_private__ or {}).get(name, MISSING) != item:
                    raise Mismatch(
                        "A private attribute is stored only if it has a built-in type, so this one would be lost;"
                        " declare it as a field",
                        *error.path,
                        f".{name}",
                    ) from None
        return written

    def _response(self, value: Any, written: dict[str, Any], depth: int, mode: Mode) -> Any:
        if self._serializes:  # A serializer may hide or redact data, so it must not be bypassed.
            with user_code():
                text = type(value).__pydantic_serializer__.to_json(value, by_alias=True)
                return msgspec.json.decode(text)
        for name, key in self.computed_fields():
            try:
                with user_code():
                    item = getattr(value, name)
                written[key] = ANY.write(item, depth - 1, mode)
            except Mismatch as error:
                raise error.at(f".{name}") from None
        extra: dict[str, Any] = ANY.write(getattr(value, "__pydantic_extra__", None) or {}, depth, mode)
        return written | extra

    def allocate(self, values: dict[str, Any]) -> Any:
        instance = super().allocate(values)
        if not self._is_dataclass:
            object.__setattr__(instance, "__pydantic_fields_set__", set())
            object.__setattr__(instance, "__pydantic_extra__", {} if self.open else None)
            object.__setattr__(instance, "__pydantic_private__", None)
        return instance

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is self.cls:
            return data
        if mode.fresh:
            return self._validate(data, mode)
        try:
            instance = super().read(data, _restore_mode(self.cls, mode))
        except Mismatch:
            if mode.json and self._serializes:
                return withheld.with_marks(_run_validation(self.cls, data, mode, as_json=True), self._mark_dataclass)
            raise
        if not self._is_dataclass:
            self._restore_state(instance, data, mode)
        elif mode.json:
            self._mark_excluded(instance)
        return instance

    def _mark_dataclass(self, value: Any) -> None:
        for node in walk(self):
            if isinstance(node, Model) and type(value) is node.cls:
                node._mark_excluded(value)
                return

    def _restore_state(self, instance: Any, data: dict[Any, Any], mode: Mode) -> None:
        unset = data.get(UNSET_KEY, ())
        set_fields = {field.name for field in self.fields if field.key_in(mode) in data and field.key not in unset}
        if self.open:
            extra = data.get(EXTRA_KEY, {})
            if mode.json:
                known_keys = {TYPE_KEY, *(field.response_key for field in (*self.fields, *self.computed))}
                extra = {key: item for key, item in data.items() if key not in known_keys}
            instance.__pydantic_extra__.update(extra)
            set_fields.update(extra)
        if mode.json and (excluded := {field.name for field in self.fields if field.response_key is None}):
            derived = excluded & instance.__pydantic_fields_set__  # `model_post_init` has assigned these fields.
            set_fields = withheld.ReceivedFields(set_fields | derived)
        object.__setattr__(instance, "__pydantic_fields_set__", set_fields)
        if PRIVATE_KEY in data and not mode.json and instance.__pydantic_private__ is not None:
            declared = self._model.__private_attributes__
            instance.__pydantic_private__.update(
                {n: stored for n, stored in data[PRIVATE_KEY].items() if n in declared}
            )

    def _validate(self, data: Any, mode: Mode) -> Any:
        """Validates an argument with pydantic.

        pydantic cannot parse Oarlock's JSON for some field types. This method decodes such fields itself, and passes
        the decoded values to pydantic.
        """
        if mode.strict:
            self._unknown_fields.check(data)
        if type(data) is not dict or not mode.json:
            return _run_validation(self.cls, data, mode, as_json=mode.json)
        if data.get(TYPE_KEY, self.name) != self.name:
            raise Mismatch(f"Expected `{self.name}`, but `{TYPE_KEY}` names a different type")
        inputs = {key: item for key, item in data.items() if key != TYPE_KEY}
        parsed = {}
        for field in self.fields:
            key = field.request_key if field.request_key in inputs else field.name
            if key in inputs and (field.name in self._foreign or _contains_label(inputs[key])):
                try:
                    parsed[key] = field.node.read(inputs[key], changed(mode, validators=False))
                except Mismatch as error:
                    raise error.at(item_step(key)) from None
        if parsed:
            inputs = with_floats(inputs, mode) | parsed
        instance = _run_validation(self.cls, inputs, mode, as_json=not parsed)
        if mode.sent is not None:
            mode.sent[id(instance)] = Sent(instance, data=data)
        return instance


def _shallow_copies(values: dict[str, Any]) -> dict[str, Any]:
    return {name: item.copy() if isinstance(item, (list, dict, set)) else item for name, item in values.items()}


class Root(Wrapper):
    """A `RootModel`, which is stored as its root value."""

    native = regular = False
    mutable = hooked = True

    def __init__(self, cls: type, inner: Node) -> None:
        super().__init__(inner)
        self._model: Any = cls

    def finish(self) -> None:
        super().finish()
        self.name, self.classes, self.empty = self._model.__name__, (self._model,), None

    def around(self, inner: Node) -> Self:
        other = super().around(inner)
        # The copy represents one alternative of a union, and pydantic might select a different alternative.
        other.foreign = True
        return other

    @functools.cached_property
    def _unknown_fields(self) -> UnknownFields:
        return UnknownFields(self.inner)

    def unwrap(self, value: Any) -> Any:
        return value.root

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if _origin(type(value)) is not _origin(self._model):
            if not mode.lenient or isinstance(value, pydantic.BaseModel):
                raise self.unexpected(value)
            if mode.strict:
                self._unknown_fields.check(value)
            value = _run_validation(self._model, value, mode, as_json=False)
        return self.inner.write(value.root, depth, _model_mode(mode))

    def read(self, data: Any, mode: Mode) -> Any:
        if not mode.fresh:
            root = self.inner.read(data, _restore_mode(self._model, mode))
            with user_code():
                return self._model.model_construct(root)
        if mode.json and not mode.text and not _is_foreign(self) and not _contains_label(data):
            if mode.strict:
                self._unknown_fields.check(data)
            instance = _run_validation(self._model, data, mode, as_json=True)
        else:
            root = self.inner.read(data, changed(mode, validators=False))
            instance = _run_validation(self._model, root, mode, as_json=False)
        if mode.sent is not None:
            mode.sent[id(instance)] = Sent(instance, data=data)
        return instance
