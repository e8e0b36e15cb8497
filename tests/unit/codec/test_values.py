"""A stored value reads back equal, or it is rejected with the path of the cause."""

import datetime as dt
import enum
import ipaddress
import math
import pathlib
import re
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

from oarlock.codec import Codec
from oarlock.codec.legacy.encoding import pack
from oarlock.codec.wire import MAX_DEPTH

BERLIN = ZoneInfo("Europe/Berlin")


def read_back(declared: Any, value: Any) -> Any:
    codec = Codec(declared, "rows")
    data = codec.encode(value)
    assert codec.encode(codec.decode(data)) == data
    return codec.decode(data)


@dataclass
class Job:
    name: str
    payload: Any = None
    attempts: int = field(default=0, init=False)


@dataclass
class UrgentJob(Job):
    pass


@dataclass
class Box[T]:
    item: T


@dataclass
class Boxes[T](Box[list[T]]):
    more: Boxes[T] | None = None


class Options(TypedDict):
    z: int
    a: NotRequired[str]


class Point(NamedTuple):
    x: int
    y: int = 0


class Mood(enum.Enum):
    GOOD = "good"


class Level(enum.IntEnum):
    LOW = 1


type Tree = int | list[Tree] | dict[str, Tree]

EXACT = [
    (int, -(10**30)),
    (list[int], [1, 1 << 64]),
    (dict[int, float], {1 << 70: math.inf, 1: -0.0}),
    (dict[str, int], {"z": 1, "a": 2}),
    (dict[tuple[int, frozenset[str]], bool], {(1, frozenset("a")): True}),
    (OrderedDict[str, int], OrderedDict(z=1, a=2)),
    (dict[object, int], {1: 1, "a": 2}),
    (Counter[str], Counter("abb")),
    (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    (deque[int], deque([1, 2], maxlen=2)),
    (Sequence[int], (1, 2)),
    (Decimal, Decimal("1.500")),
    (dt.datetime, dt.datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=BERLIN)),
    (dt.datetime, dt.datetime(2024, 1, 1, tzinfo=dt.timezone(dt.timedelta(seconds=3601)))),
    (Options, {"z": 1, "a": ""}),
    (Options, {"z": 1}),
    (Point, Point(1)),
    (Boxes[UUID], Boxes([UUID(int=1)], Boxes([]))),
    (Tree, [1, {"a": [2]}]),
    (list[str | bytes | UUID | Mood], ["good", b"good", UUID(int=1), Mood.GOOD]),
    (ipaddress.IPv4Address, ipaddress.IPv4Address("192.0.2.1")),
    (pathlib.PurePosixPath, pathlib.PurePosixPath("/a/b")),
    (Any, {"z": (1, [2]), (1, 2): {3}, UUID(int=1): frozenset({Decimal("1.0")}), "big": 1 << 80}),
    (Any, [dt.date.max, dt.time(1), dt.timedelta(1), dt.datetime.fromisoformat("2024-01-01"), bytearray(b"a")]),
    (Any, deque([dt.datetime(2024, 1, 1, tzinfo=BERLIN)], 3)),
]


@pytest.mark.parametrize(("declared", "value"), EXACT)
def test_value_keeps_its_class_order_and_precision(declared: Any, value: Any) -> None:
    assert repr(read_back(declared, value)) == repr(value)


@pytest.mark.parametrize(
    ("declared", "value", "expected"),
    [(float, 1, 1.0), (Decimal, 2, Decimal(2)), (int, Level.LOW, 1), (Level, 1, Level.LOW), (Any, Level.LOW, 1)],
)
def test_equal_value_of_a_different_class_is_converted(declared: Any, value: Any, expected: Any) -> None:
    assert repr(read_back(declared, value)) == repr(expected)


def test_nan_is_stored() -> None:
    assert math.isnan(read_back(list[float], [math.nan])[0])


REJECTED = [
    (Job, Job("a", {"when": Job("b")}), "rows.payload.when", "declare its type"),
    (Job, Job("a", [Mood.GOOD]), "rows.payload[0]", "declare its type"),
    (Job, Job("\ud800"), "rows.name", "surrogate"),
    (dict[str, int], {"\ud800": 1}, "rows['\\ud800']", "surrogate"),
    (list[Job], [Job("a"), UrgentJob("b")], "rows[1]", "declare a union"),
    (list[Job], [{"name": "a"}], "rows[0]", "Expected `Job`, got `dict`"),
    (list[int], [True], "rows[0]", "Expected `int`, got `bool`"),
    (list[int], (1,), "rows", "got `tuple`"),
    (list[int], [10**4000], "rows[0]", "4000 digits"),
    (float, (1 << 53) + 1, "rows", "got `int`"),
    (Decimal, 0.1, "rows", "got `float`"),
    (UUID, str(UUID(int=1)), "rows", "got `str`"),
    (Mood, "good", "rows", "got `str`"),
    (dt.date, dt.datetime(2024, 1, 1, tzinfo=dt.UTC), "rows", "got `datetime`"),
    (dt.time, dt.time(1, tzinfo=BERLIN), "rows", "fixed offset"),
    (Literal[1, "a"], True, "rows", "got `bool`"),
    (Options, {"z": 1, "b": 2}, "rows.b", "would be lost"),
    (Options, {}, "rows", "missing required field `z`"),
    (Boxes[int], Boxes([1], Boxes(["x"])), "rows.more.item[0]", "got `str`"),
    (defaultdict[str, int], defaultdict(lambda: 5), "rows", "default 0"),
    (list[Annotated[int, msgspec.Meta(ge=0)]], [-1], "rows[0]", ">= 0"),
]


@pytest.mark.parametrize(("declared", "value", "path", "reason"), REJECTED, ids=range(len(REJECTED)))
def test_value_that_would_change_is_rejected_with_its_path(declared: Any, value: Any, path: str, reason: str) -> None:
    with pytest.raises(ValueError, match=f"{re.escape(reason)}.* - at `{re.escape(path)}`$"):
        Codec(declared, "rows").encode(value)


@pytest.mark.parametrize("declared", [object, Box[complex], type[int], defaultdict[str, Job], Literal[b"a"]])
def test_type_that_cannot_round_trip_is_rejected_at_definition(declared: Any) -> None:
    with pytest.raises(TypeError, match=r"use a|can hold only"):
        Codec(declared, "rows")


def test_every_field_is_written_and_absent_or_unknown_fields_are_read() -> None:
    codec, job = Codec(Job, "jobs"), Job("a")
    job.attempts = 7
    assert msgspec.msgpack.decode(codec.encode(job)) == {"name": "a", "payload": None, "attempts": 7}
    assert read_back(Job, job).attempts == 7
    assert codec.decode(pack({"name": "a", "newer": 1})) == Job("a")
    assert Codec(Point, "rows").decode(pack([1, 2, 3])) == Point(1, 2)


def test_attribute_that_is_not_a_field_is_rejected_unless_it_is_private() -> None:
    job = Job("a")
    job._cache = 1
    assert read_back(Job, job) == job
    job.atempts = 1
    with pytest.raises(ValueError, match=r"would be lost.*`rows.atempts`"):
        read_back(Job, job)


def test_default_that_does_not_have_the_declared_type_still_reads_back() -> None:
    @dataclass
    class Careless:
        name: str = None
        tags: list[str] = ()
        text: Annotated[str, msgspec.Meta(min_length=1)] = ""

    assert read_back(Careless, Careless()) == Careless()


def _post_init(self: Any) -> None:
    if self.cents < 0:
        raise ValueError("a price cannot be negative")
    self.cents *= 100
    self.log.append("created")


@pytest.mark.parametrize("form", ["dataclass", "Struct", "attrs"])
def test_post_init_does_not_change_stored_fields_but_still_guards_writes(form: str) -> None:
    hook = "__attrs_post_init__" if form == "attrs" else "__post_init__"
    namespace = {"__annotations__": {"cents": int, "log": list[str]}, hook: _post_init}
    if form == "Struct":
        cls = type(msgspec.Struct)("Price", (msgspec.Struct,), namespace)
    else:
        cls = (dataclass if form == "dataclass" else attrs.define)(type("Price", (), namespace))
    price = read_back(cls, cls(2, []))
    assert (price.cents, price.log) == (200, ["created"])
    price.cents = -1
    with pytest.raises(ValueError, match="cannot be negative"):
        read_back(cls, price)
    if form != "Struct":
        assert Codec(cls, "rows").decode(pack(price)).cents == -1


def test_post_init_rebuilds_attributes_and_may_not_change_nested_objects() -> None:
    @dataclass
    class Owner:
        job: Job
        counts: bool

        def __post_init__(self) -> None:
            self.title = self.job.name.upper()
            self.job.attempts += self.counts

    assert read_back(Owner, Owner(Job("a"), False)).title == "A"
    with pytest.raises(ValueError, match=r"__post_init__.*`rows.job.attempts`"):
        read_back(Owner, Owner(Job("a"), True))


def test_class_with_an_init_variable_is_restored_from_its_fields() -> None:
    @dataclass
    class Login:
        password: InitVar[str]
        digest: int = field(init=False)

        def __post_init__(self, password: str) -> None:
            self.digest = len(password)

    assert read_back(Login, Login("abc")).digest == 3


def test_equal_sets_have_equal_bytes() -> None:
    one, other = (set(order) for order in ([0, 1024, 1 << 70], [1 << 70, 1024, 0]))
    assert list(one) != list(other)
    for declared in (set[int], Any):
        assert Codec(declared, "rows").encode(one) == Codec(declared, "rows").encode(other)


@pytest.mark.parametrize("declared", [Any, Tree])
def test_nesting_is_limited(declared: Any) -> None:
    value: Any = 1
    for _ in range(MAX_DEPTH):
        value = [value]
    assert read_back(declared, value) == value
    with pytest.raises(ValueError, match="nested in at most 100"):
        read_back(declared, [value])


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x01", b"\x91" * 100_000, b"\xd4\x65\x01", b"\x81\xa4name\xa1\xff"])
def test_malformed_data_raises_value_error(data: bytes) -> None:
    with pytest.raises(ValueError, match="`jobs`"):
        Codec(Job, "jobs").decode(data)


def test_mutability_and_defaults_are_derived_from_every_part_of_the_type() -> None:
    for declared in (int | None, tuple[Point, frozenset[Mood]], Literal["a"]):
        assert not Codec(declared, "rows").mutable
    for declared in (Any, tuple[int, deque[int]], Box[int], bytearray):
        assert Codec(declared, "rows").mutable
    assert Codec(dict[str, Box[Point]], "rows").has_defaults
    assert not Codec(dict[str, Box[Options]], "rows").has_defaults


def test_canonical_bytes_do_not_change_when_a_field_of_a_new_type_is_added() -> None:
    @dataclass
    class Grown(Box[int]):
        recent: deque[int] = field(default_factory=deque)

    codec = Codec(Grown, "rows")
    assert codec.canonical(Grown(1)) == pack(Box(1)) != codec.canonical(Grown(1, deque([1])))


def test_types_that_msgspec_mishandles_are_read_without_it() -> None:
    """These faults depend on the state of the process, so the test starts a new process."""
    code = """
import dataclasses, gc, msgspec, typing
from oarlock.codec import Codec
codec = Codec(tuple[str, int] | typing.Annotated[int, msgspec.Meta(ge=5)], "rows")
gc.collect()
assert codec.legacy is codec and codec.decode(codec.encode(5)) == 5
@dataclasses.dataclass
class Box:
    größe: int = 0
assert Codec(Box, "rows").decode(b"\\x81\\xa7gr\\xc3\\xb6\\xc3\\x9fe\\x07").größe == 7
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_pydantic_is_not_imported_for_other_types() -> None:
    code = "import sys, collections, oarlock.codec as c; c.Codec(collections.deque[int | None], 'rows').canonical"
    code += "; assert not {'pydantic', 'lmdb'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
