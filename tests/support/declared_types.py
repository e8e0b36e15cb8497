"""Hypothesis strategies that generate declared types, each with a strategy for its values."""

import collections
import dataclasses
import datetime as dt
import enum
import functools
import itertools
import operator
import zoneinfo
from collections.abc import Sequence
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
from hypothesis import strategies as st

_numbers = itertools.count()


class Declared(NamedTuple):
    type: Any
    values: st.SearchStrategy[Any]
    is_hashable: bool = True


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Planet(enum.Enum):
    EARTH = (6.0, 6371)
    PLUTO = 0.01


def _of(declared: Any, *values: Any, is_hashable: bool = True) -> Declared:
    return Declared(declared, st.sampled_from(values), is_hashable)


_NOON = dt.datetime(2024, 7, 1, 12, 0, 0, 5, tzinfo=dt.UTC)
_DATETIMES = (
    _NOON,
    _NOON.replace(tzinfo=None),
    _NOON.replace(hour=1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin")),
    _NOON.replace(hour=2, tzinfo=dt.timezone(dt.timedelta(hours=-3))),
)
_JSON = (None, True, 7, 1 << 70, 2.5, "text", [1, ["a"]], {"b": 1, "a": {"c": None}})
LEAVES = [
    _of(int, 0, -1, 300, 1 << 63, -(1 << 63) - 1, 1 << 64, 10**40),
    _of(float, 0.0, 1.0, -2.5, 0.1, 1e300),
    _of(str, "", "a", "abcd", "é\0", "1", "null", "NaN", "red", "2024-01-01"),
    _of(bool, False, True),
    _of(bytes, b"", b"\xff\0", b"abc"),
    _of(Decimal, Decimal("1.50"), Decimal("-0.10000000000000000001"), Decimal("7E+3")),
    _of(UUID, UUID(int=1), UUID(int=1 << 127)),
    _of(dt.datetime, *_DATETIMES),
    _of(dt.date, dt.date.min, dt.date(2024, 1, 1)),
    _of(dt.time, dt.time(1, 2, 3, 4), dt.time(23, tzinfo=dt.UTC)),
    _of(dt.timedelta, dt.timedelta(0), dt.timedelta(days=-1, microseconds=1)),
    _of(Color, *Color),
    _of(Level, *Level),
    _of(Access, Access(0), Access.READ, Access.READ | Access.WRITE),
    _of(Planet, *Planet),
    _of(Literal["x", "y"], "x", "y"),
    _of(Annotated[int, msgspec.Meta(ge=5)], 5, 6),
    _of(Annotated[str, pydantic.Field(max_length=3)], "", "xyz"),
    _of(Any, *_JSON, is_hashable=False),
    _of(collections.Counter[str], collections.Counter("abb"), collections.Counter(), is_hashable=False),
]


def _sequence(inner: Declared, form: str) -> Declared:
    items = st.lists(inner.values, max_size=3)
    if form == "tuple":
        return Declared(tuple[inner.type, ...], items.map(tuple), inner.is_hashable)
    if form == "deque":
        return Declared(collections.deque[inner.type], items.map(collections.deque), False)
    if form in ("set", "frozenset") and inner.is_hashable:
        cls = set if form == "set" else frozenset
        return Declared(cls[inner.type], items.map(cls), cls is frozenset)
    return Declared((Sequence if form == "Sequence" else list)[inner.type], items, False)


def _mapping(key: Declared, value: Declared, cls: Any) -> Declared:
    key = key if key.is_hashable else LEAVES[2]
    return Declared(cls[key.type, value.type], st.dictionaries(key.values, value.values, max_size=3).map(cls), False)


def _pair(one: Declared, other: Declared) -> Declared:
    values = st.tuples(one.values, other.values)
    return Declared(tuple[one.type, other.type], values, one.is_hashable and other.is_hashable)


def _union(parts: list[Declared]) -> Declared:
    parts = [one for one in parts if one.type is not Any] or [LEAVES[0]]
    declared = functools.reduce(operator.or_, [one.type for one in parts])
    return Declared(declared, st.one_of([one.values for one in parts]), all(one.is_hashable for one in parts))


def _record(form: str, first: Declared, second: Declared, default: Any) -> Declared:
    """Returns a class with the required field `a`, and the field `b` that has a default if its type is hashable."""
    name, has_default = f"Record{next(_numbers)}", second.is_hashable
    fields = [("a", first.type), ("b", second.type, default) if has_default else ("b", second.type)]
    if form == "TypedDict":
        cls = TypedDict(name, {"a": first.type, "b": second.type})  # noqa: UP013
    elif form == "dataclass":
        cls = dataclasses.make_dataclass(name, fields, frozen=True)
    elif form == "model":
        given = {"a": (first.type, ...), "b": (second.type, default if has_default else ...)}
        config = pydantic.ConfigDict(frozen=True, arbitrary_types_allowed=True)
        cls = pydantic.create_model(name, __config__=config, **given)
    elif form in ("attrs", "NamedTuple"):
        namespace = {"__annotations__": {"a": first.type, "b": second.type}, "__module__": __name__}
        namespace |= {"b": default} if has_default else {}
        if form == "attrs":
            cls = attrs.frozen(type(name, (), namespace))
        else:
            cls = collections.namedtuple(name, "a b", defaults=[default] if has_default else [])
            cls.__annotations__ = namespace["__annotations__"]
    else:
        options = {"tag": True} if form == "tagged" else {"array_like": form == "array", "omit_defaults": True}
        cls = msgspec.defstruct(name, fields, frozen=True, **options)
    create = cls.model_construct if form == "model" else cls
    values = st.builds(lambda a, b: create(a=a, b=b), first.values, second.values)
    return Declared(cls, values, form != "TypedDict" and first.is_hashable and second.is_hashable)


_RECORDS = ["dataclass", "Struct", "tagged", "array", "attrs", "NamedTuple", "TypedDict", "model"]


@st.composite
def declared_types(draw: st.DrawFn, depth: int = 3) -> Declared:
    form = draw(st.sampled_from(["leaf", "record", "union", "records", "sequence", "mapping", "pair", "optional"]))
    if form == "leaf" or not depth:
        return draw(st.sampled_from(LEAVES))
    inner = declared_types(depth - 1)
    one = draw(inner)
    if form == "sequence":
        return _sequence(one, draw(st.sampled_from(["list", "tuple", "set", "frozenset", "deque", "Sequence"])))
    if form == "optional":
        return one if one.type is Any else _union([one, _of(None, None)])
    other = draw(inner)
    if form == "mapping":
        return _mapping(one, other, draw(st.sampled_from([dict, dict, collections.OrderedDict])))
    if form == "pair":
        return _pair(one, other)
    if form == "union":
        return _union([one, other])
    default = draw(other.values)
    records = [_record(draw(st.sampled_from(_RECORDS)), one, other, default) for _ in range(1 + (form == "records"))]
    return _union(records)
