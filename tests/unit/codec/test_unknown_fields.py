"""Tests that the records in a new call have no unknown fields, and that a response's omissions erase nothing."""

import copy
import dataclasses
import pickle
from typing import Any, NamedTuple, NotRequired, TypedDict

import msgspec
import pydantic
import pytest

from oarlock.codec import Codec, InvalidArguments, Signature


@dataclasses.dataclass
class Plain:
    name: str
    limit: int = 1000


@dataclasses.dataclass
class Hooked(Plain):
    def __post_init__(self) -> None: ...


class Packed(msgspec.Struct):
    name: str
    limit: int = 1000


class Model(pydantic.BaseModel):
    name: str
    limit: int = 1000


@pydantic.dataclasses.dataclass
class Validated:
    name: str
    limit: int = 1000


class Mapping(TypedDict):
    name: str
    limit: NotRequired[int]


def signature(hint: Any) -> Signature:
    def save(self, value): ...

    save.__annotations__ = {"value": hint, "return": hint}
    return Signature("save", save, {})


def parse(hint: Any, value: Any) -> Any:
    return signature(hint).from_json(msgspec.json.encode({"value": value}))["value"]


NESTINGS = {
    "direct": (lambda cls: cls, lambda data: data),
    "containers": (lambda cls: dict[str, list[tuple[int, cls | None]]], lambda data: {"a": [[1, data]]}),
    "record": (lambda cls: dataclasses.make_dataclass("Outer", [("inner", cls)]), lambda data: {"inner": data}),
    "named tuple": (lambda cls: NamedTuple("Outer", [("inner", cls)]), lambda data: [data]),
    "model": (lambda cls: pydantic.create_model("Outer", inner=(list[cls | int], ...)), lambda data: {"inner": [data]}),
    "root model": (lambda cls: pydantic.RootModel[list[cls]], lambda data: [data]),
}
CASES = [
    pytest.param(wrap_type(cls), wrap, id=f"{cls.__name__} in {name}")
    for cls in (Plain, Hooked, Packed, Model, Validated, Mapping)
    for name, (wrap_type, wrap) in NESTINGS.items()
    if "model" not in name or cls not in (Packed, Mapping)  # pydantic does not support these on every Python.
]


@pytest.mark.parametrize(("hint", "wrap"), CASES)
def test_an_unknown_field_is_rejected_by_name(hint, wrap):
    parse(hint, wrap({"name": "ann", "limit": 5}))
    with pytest.raises(InvalidArguments, match="unknown field `limt` - at `value"):
        parse(hint, wrap({"name": "ann", "limt": 5}))


@pytest.mark.parametrize("cls", [Plain, Packed, Model, Validated, Mapping])
def test_a_dict_in_a_python_call_is_checked_but_stored_data_and_responses_are_not(cls):
    call, data = signature(cls | None), {"name": "ann", "limt": 5}
    expected = call.bind(({"name": "ann"},), {})["value"]
    with pytest.raises(TypeError, match="limt"):
        call.bind((data,), {})
    assert call.decode(msgspec.msgpack.encode({"value": data}))["value"] == expected
    assert Codec(cls, "rows").decode(msgspec.msgpack.encode(data)) == call.result_from_json(data) == expected


def test_a_record_in_an_array_has_no_surplus_elements():
    class Row(msgspec.Struct, array_like=True):
        name: str

    for hint in (Row, NamedTuple("Row", [("name", str)])):
        with pytest.raises(InvalidArguments, match="at most length 1"):
            parse(hint, ["ann", 5])


@pytest.mark.parametrize("extra", ["ignore", "allow"])
@pytest.mark.parametrize("base", [Plain, Packed, Model])
def test_a_class_can_allow_extra_fields(base, extra):
    cls = type(base)("Open", (base,), {"model_config" if base is Model else "__pydantic_config__": {"extra": extra}})
    assert parse(cls, {"name": "ann", "other": 5}).name == "ann"


def test_aliases_and_computed_fields_are_known():
    class Aliased(pydantic.BaseModel):
        first: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("a", "b", pydantic.AliasPath("c", 0)))
        second: int = pydantic.Field(0, alias="two")

        @pydantic.computed_field
        def total(self) -> int:
            return self.first + self.second

    for first in ({"a": 1}, {"b": 1}, {"c": [1]}):
        assert parse(Aliased, first | {"two": 2, "total": 9}).total == 3
    with pytest.raises(InvalidArguments, match="unknown field `second`"):  # pydantic would use the default.
        parse(Aliased, {"second": 2})


def test_a_union_selects_the_class_that_has_the_fields():
    other = dataclasses.make_dataclass("Other", [("name", str), ("age", int)])
    assert parse(list[Plain] | list[other], [{"name": "ann", "age": 5}]) == [other("ann", 5)]
    loose, full = pydantic.create_model("Loose", a=(int, 0)), pydantic.create_model("Full", b=(int, 0), c=(int, ...))
    with pytest.raises(InvalidArguments, match="unknown field `b`"):
        parse(pydantic.create_model("Outer", inner=(loose | full, ...)), {"inner": {"b": 1}})


@pydantic.dataclasses.dataclass
class User:
    name: str
    password_hash: str | None = pydantic.Field(default=None, exclude=True)


@pydantic.dataclasses.dataclass(frozen=True, slots=True)
class Serialized:
    name: str
    password_hash: str = pydantic.Field(default="", exclude=True)

    @pydantic.field_serializer("name")
    def _reverse(self, name: str) -> str:
        return name[::-1]


@pytest.mark.parametrize("cls", [User, Serialized])
def test_a_dataclass_from_a_response_cannot_erase_its_excluded_field(cls):
    call = signature(list[cls])
    (user,) = call.result_from_json(msgspec.json.decode(call.value_json([cls("anna", "5f4d")])))
    assert user == cls("anna")
    for duplicate in (user, copy.deepcopy(user), pickle.loads(pickle.dumps(user))):  # noqa: S301
        with pytest.raises(TypeError, match=r"omit this excluded field.*password_hash"):
            call.bind(([duplicate],), {})
    with pytest.raises(pydantic.ValidationError, match="excluded from the response"):
        dataclasses.replace(user, name="bob")
    for complete in (dataclasses.replace(user, password_hash=""), cls("anna")):
        assert call.from_json(call.to_json(call.bind(([complete],), {}))) == {"value": [complete]}
