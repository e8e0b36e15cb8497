"""The rules for changing a stored type or a signature between versions."""

import enum
import itertools
import json
from collections import deque
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from oarlock.codec import Codec, Misfit, Signature, can_read, exact_schema_of, same_defaults, schema_of
from oarlock.codec.legacy.schema import is_same, only_adds_fields


def record(name: str, *fields: Any) -> Any:
    return make_dataclass(name, [("x", int), *fields], frozen=True)


A, B, C, Renamed = (record(name) for name in ("A", "B", "C", "Renamed"))
WithY, WithOtherY, NeedsY = record("A", ("y", int, 0)), record("A", ("y", int, 1)), record("A", ("y", int))
WithDeque = record("A", ("y", deque[int], field(default_factory=deque)))
WithId = record("A", ("y", UUID, field(default_factory=uuid4)))
Model = pydantic.create_model("Model", x=(pydantic.PositiveInt, ...))
Color, MoreColor = enum.Enum("Color", {"R": "r"}), enum.Enum("Color", {"R": "r", "G": "g"})
Access, MoreAccess = enum.Flag("Access", "R W"), enum.Flag("Access", "R W X")
One, Two, Three = (msgspec.defstruct(name, [], tag=True) for name in ("One", "Two", "Three"))


class Short(NamedTuple):
    x: int


class Long(NamedTuple):
    x: int
    y: int = 0


def at_least(limit: int) -> Any:
    return Annotated[int, msgspec.Meta(ge=limit)]


def table(values: Any, keys: Any = str) -> str:
    return json.dumps({"keys": json.loads(schema_of(keys)), "values": json.loads(schema_of(values))})


@dataclass
class Basket:
    things: list[str] = field(default_factory=list)


@pytest.mark.parametrize(("default", "is_accepted"), [([], True), (["pen"], False)])
def test_stored_schema_may_have_the_empty_default_that_msgspec_0_23_adds(default: list[str], is_accepted: bool) -> None:
    stored = json.loads(schema_of(Basket))
    things = stored["$defs"]["Basket"]["properties"]["things"]
    assert "default" not in things
    things["default"] = default
    assert is_same(json.dumps(stored), schema_of(Basket)) is is_accepted


# Each entry holds the old type, the new type, an old value, and that value as the new type reads it.
ALLOWED = [
    (A, WithY, A(1), WithY(1)),
    (A, WithDeque, A(1), WithDeque(1)),
    (NeedsY, WithY, NeedsY(1, 2), WithY(1, 2)),
    (WithY, WithOtherY, WithY(1), WithOtherY(1, 0)),
    (A, Renamed, A(1), Renamed(1)),
    (A, Model, A(-1), Model.model_construct(x=-1)),
    (A, A | None, A(1), A(1)),
    (A, A | B, A(1), A(1)),
    (A | B, int | A | B | C | None, B(1), B(1)),
    (A | B, A | Renamed, B(1), Renamed(1)),
    (One | Two, Three | Two | One, Two(), Two()),
    (One | Two, One | Two | A, Two(), Two()),
    (str, str | bytes, "a", "a"),
    (list[Color], list[MoreColor | None], [Color.R], [MoreColor.R]),
    (dict[Color, int], dict[MoreColor, int], {Color.R: 1}, {MoreColor.R: 1}),
    (Literal["a"], Literal["a", "b"], "a", "a"),
    (Literal["a"], str, "a", "a"),
    (Short, Long, Short(1), Long(1)),
    (int, pydantic.PositiveInt, -1, -1),
    (at_least(1), at_least(0), 1, 1),
]
FORBIDDEN = [
    (A, NeedsY),
    (WithY, A),
    (WithY, NeedsY),
    (A | None, A),
    (A, B | A),
    (A | B, B | A),
    (A | B, A | C | B),
    (A | B, A),
    (str, Decimal | str),
    (str, Color),
    (Color, str),
    (MoreColor, Color),
    (dict[MoreColor, int], dict[Color, int]),
    (Long, Short),
    (int, float),
    (list[int], deque[int]),
    (list[int], set[int]),
    (Any, int),
    (A, dict[str, int]),
    (int, at_least(0)),
]


@pytest.mark.parametrize(("old", "new", "value", "expected"), ALLOWED)
def test_allowed_change_reads_old_rows(old: Any, new: Any, value: Any, expected: Any) -> None:
    before, after = Codec(old, "rows"), Codec(new, "rows")
    assert can_read(table(old), table(new))
    assert can_read(exact_schema_of(old), exact_schema_of(new))
    assert after.fits(expected, exact_schema_of(old))
    assert after.decode(before.encode(value)) == expected
    assert after.fits(expected, before.schema)
    assert before.decode(after.encode(expected)) == value


@pytest.mark.parametrize(("old", "new"), FORBIDDEN)
def test_change_that_would_lose_or_misread_rows_is_forbidden(old: Any, new: Any) -> None:
    assert not can_read(table(old), table(new))
    assert not can_read(exact_schema_of(old), exact_schema_of(new))


def test_can_read_is_transitive() -> None:
    """A chain of renames can arrive at the same schema as a forbidden reordering, so the names here stay fixed."""
    types = [one for change in (*ALLOWED, *FORBIDDEN) for one in change[:2]]
    schemas = [text for text in {table(one) for one in types} if "Renamed" not in text and '"C"' not in text]
    schemas = [text for text in schemas if '["B", "A"]' not in text]
    readers = {old: {new for new in schemas if can_read(old, new)} for old in schemas}
    for old, new in itertools.product(schemas, repeat=2):
        assert new not in readers[old] or readers[new] <= readers[old], (old, new)


def test_keys_and_initial_values_are_compared() -> None:
    def value(first: str) -> str:
        return json.dumps({"first": first, "value": {"type": "integer"}})

    assert can_read(table(int, Color), table(int, MoreColor))
    assert not can_read(table(int, str), table(int, int))
    assert not can_read(value("00"), value("01"))
    assert not can_read(table(int), value("00"))
    assert not can_read("{", table(int))


def test_changed_default_is_detected() -> None:
    assert same_defaults(table(A), table(WithY))
    assert same_defaults(table(list[WithY]), table(list[WithY | B | None]))
    assert not same_defaults(table(list[WithY]), table(list[WithOtherY | None]))
    assert not same_defaults(table(WithY), table(NeedsY))


def test_field_of_a_newly_supported_type_counts_as_growth() -> None:
    common = [("a", dict[int, One | Two | None]), ("b", tuple[at_least(0), bytes]), ("c", Color, Color.R)]
    assert only_adds_fields(table(record("A", *common)), table(record("A", *common, ("d", A | B | None, None))))


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (A, WithY, WithY(1, 5)),
        (A, WithId, WithId(1)),
        (A, A | None, None),
        (A, A | B, B(1)),
        (A | B, A | B | C, C(1)),
        (One | Two, One | Two | Three, Three()),
        (str, str | bytes, b""),
        (list[Color], list[MoreColor], [MoreColor.R, MoreColor.G]),
        (dict[Color, int], dict[MoreColor, int], {MoreColor.G: 1}),
        (Access, MoreAccess, MoreAccess.R | MoreAccess.X),
        (Literal["a"], str, "b"),
        (Short, Long, Long(1, 2)),
        (at_least(1), at_least(0), 0),
    ],
)
def test_value_that_uses_a_new_feature_does_not_fit_the_older_schema(old: Any, new: Any, value: Any) -> None:
    assert not Codec(new, "rows").fits(value, schema_of(old))
    assert not Codec(new, "rows").fits(value, exact_schema_of(old))


def test_argument_that_the_older_signature_would_lose_is_named() -> None:
    def old(self, color: Color, count: int) -> None: ...
    def new(self, color: MoreColor, count: int = 1, note: str = "") -> None: ...

    schema, signature = Signature("paint", old, {}).schema, Signature("paint", new, {})
    known = {"color": MoreColor.R, "count": 1}
    assert signature.decode(signature.project(signature.encode(known), schema).data) == known
    misfits = {"note": known | {"note": ""}, "color": known | {"color": MoreColor.G}, "count": {"color": MoreColor.R}}
    for name, arguments in misfits.items():
        with pytest.raises(Misfit, match=name):
            signature.project(signature.encode(arguments), schema)
    assert can_read(schema, signature.schema)
