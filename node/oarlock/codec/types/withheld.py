"""Converts pydantic's secrets, and marks the placeholders that a client has for the data that a response withholds.

A response masks pydantic's secrets, and omits the fields with `exclude=True`. If the client sent such a model back, the
placeholders would overwrite the real data. The marks survive copying and pickling, and do not affect equality.
"""

import typing
from collections.abc import Callable
from typing import Any, Final

import pydantic

from oarlock.codec import wire
from oarlock.codec.node import Mode, Node, Withheld
from oarlock.codec.types.traversal import Traversal
from oarlock.codec.types.untyped import MASK

EXCLUDED: Final = (
    "Responses omit this excluded field, so the model lacks its real value; assign the field, or use a command that"
    " changes only the other fields"
)


class MaskText(str):
    """The content of a `SecretStr` from a response."""

    __slots__ = ()


class MaskBytes(bytes):
    """The content of a `SecretBytes` from a response."""

    __slots__ = ()


class ReceivedFields(set[str]):
    """The `model_fields_set` of a model whose excluded fields are placeholders, until they are assigned."""


class Omitted:
    """The value of an excluded field in a pydantic dataclass from a response. It equals the field's default.

    The mark is the value itself, so an assignment removes it, and `dataclasses.replace` cannot lose it.
    """

    def __init__(self, default: object) -> None:
        self.default = default

    def __eq__(self, other: object) -> bool:
        return bool(self.default == (other.default if isinstance(other, Omitted) else other))

    def __hash__(self) -> int:
        return hash(self.default)

    def __bool__(self) -> bool:
        return bool(self.default)

    def __repr__(self) -> str:
        return "<excluded from the response; assign it>"


def masked(cls: type) -> Any:
    """Returns the placeholder for a secret of the given class."""
    return cls(MaskBytes(MASK.encode()) if issubclass(cls, pydantic.SecretBytes) else MaskText(MASK))


class Hidden(Node):
    """The node for pydantic's `SecretStr` and `SecretBytes`.

    Stored rows and requests contain the secret itself. In responses, the secret is masked.
    """

    native = regular = False
    kinds = frozenset({"string"})

    def __init__(self, cls: type, content: Node) -> None:
        self.cls: Any = cls
        self.content, self.name, self.classes = content, cls.__name__, (cls,)
        self.foreign = content.foreign
        self.schema = {"type": "string", "x-python": cls.__name__}

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if type(value) in self.classes:
            value = value.get_secret_value()
        elif not mode.lenient or type(value) not in (*self.content.classes, MaskText, MaskBytes):
            raise self.unexpected(value)
        if mode.json and not mode.request:
            return MASK
        if isinstance(value, (MaskText, MaskBytes)):
            raise Withheld(
                "The secret is only the mask from a response, and would replace the real secret; assign the secret, or"
                " use a command that changes only the other fields"
            )
        data = self.content.write(value, wire.MAX_DEPTH, mode)
        return data if mode.json else wire.extension(wire.Code.SECRET, data)

    def read(self, data: Any, mode: Mode) -> Any:
        if mode.json and not mode.request and data == MASK:
            return masked(self.cls)
        return self.cls(self.content.read(data.data if type(data) is wire.Secret else data, mode))


def with_marks(model: Any, mark_dataclass: Callable[[Any], None]) -> Any:
    """Marks all placeholders in a model that pydantic itself has parsed from a response."""

    def visit(value: Any, path: str) -> Any:
        if isinstance(value, pydantic.BaseModel):
            object.__setattr__(value, "__pydantic_fields_set__", ReceivedFields(value.model_fields_set))
        elif hasattr(type(value), "__pydantic_fields__"):
            mark_dataclass(value)
        is_secret = isinstance(value, (pydantic.SecretStr, pydantic.SecretBytes))
        return masked(type(value)) if is_secret and value == masked(type(value)) else value

    return Traversal(visit, _field_names).apply(model, "")


def _field_names(cls: type) -> list[str]:
    return list(getattr(cls, "__pydantic_fields__", ()) or getattr(cls, "__dataclass_fields__", ()))


def visible_fields(cls: Any) -> tuple[str, ...]:
    """Returns the fields of a model that are not excluded, and have no serializer that could redact them."""
    decorators = cls.__pydantic_decorators__
    serialized = {name for decorator in decorators.field_serializers.values() for name in decorator.info.fields}
    if decorators.model_serializers or "*" in serialized:
        return ()
    return tuple(
        name
        for name, info in cls.__pydantic_fields__.items()
        if not (info.exclude or info.exclude_if)
        and not (name in serialized or _has_serializer(info.rebuild_annotation()))
    )


def _has_serializer(annotation: Any) -> bool:
    is_serializer = isinstance(annotation, (pydantic.PlainSerializer, pydantic.WrapSerializer))
    return is_serializer or any(map(_has_serializer, typing.get_args(annotation)))
