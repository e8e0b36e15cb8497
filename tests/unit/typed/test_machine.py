"""A user's machine: what a class may be, and what its commands change."""

import dataclasses
import datetime
import functools
import uuid
from typing import Any

import msgspec
import pytest

from oarlock import Machine, MachineError, Rejected, Table, Value, command, query
from oarlock.errors import Error
from oarlock.testing import LocalMember


@dataclasses.dataclass
class Cart:
    things: list[str] = dataclasses.field(default_factory=list)
    marks: set[str] = dataclasses.field(default_factory=set)


class Point(msgspec.Struct):
    x: int
    y: int = 0


class Shop(Machine):
    carts: Table[str, Cart]
    stock: Table[tuple[str, int], int]
    days: Table[datetime.datetime, uuid.UUID]
    points: Table[int, Point]
    seen: Value[list[str]] = Value([])
    count: Value[int] = Value(0)

    @command
    def put(self, who: str, thing: str) -> int:
        cart = self.carts.setdefault(who, Cart())
        cart.things.append(thing)
        cart.marks.add(thing)
        self.seen.get().append(who)
        return len(cart.things)

    @command
    def run(self, code: str) -> Any:
        """Whatever a test wants to see of the state."""
        return eval(code, {"self": self, "datetime": datetime, "uuid": uuid, "Point": Point})

    @command
    def half(self, who: str, error: str) -> None:
        self.carts[who] = Cart(["half"])
        self.count.set(99)
        self.stock["half", 1] = 1
        raise {"rejected": Rejected("no"), "exit": SystemExit(), "memory": MemoryError(), "key": KeyboardInterrupt()}[
            error
        ]

    @query
    def things(self, who: str) -> list[str]:
        return self.carts[who].things if who in self.carts else []


@pytest.fixture
def shop() -> Any:
    with LocalMember(Shop) as member:
        yield member


def test_a_value_that_is_changed_in_place_is_written(shop: LocalMember[Shop]) -> None:
    assert [shop.do(Shop.put, "ann", thing) for thing in "ab"] == [1, 2]
    with shop.read() as state:
        assert state.things("ann") == ["a", "b"]
        assert state.carts["ann"].marks == {"a", "b"}
        assert state.seen.get() == ["ann", "ann"]


@pytest.mark.parametrize("error", ["rejected", "exit", "memory", "key"])
def test_a_command_that_raises_changes_nothing(shop: LocalMember[Shop], error: str) -> None:
    shop.do(Shop.put, "ann", "a")
    before = shop._environment.revision
    with pytest.raises({"rejected": Rejected, "memory": Error}.get(error, MachineError)) as raised:
        shop.do(Shop.half, "ann", error)
    assert raised.value.retryable == (error == "memory")
    assert shop._environment.revision == before
    assert shop.do(Shop.put, "ann", "b") == 2
    with shop.read() as state:
        assert (state.count.get(), len(state.stock), state.things("ann")) == (0, 0, ["a", "b"])


def test_endless_recursion_fails_the_command_and_changes_nothing(shop: LocalMember[Shop]) -> None:
    with pytest.raises(MachineError):
        shop.do(Shop.run, "(lambda f: f(f, 0))(lambda f, n: self.count.set(n) or f(f, n + 1))")
    with shop.read() as state:
        assert state.count.get() == 0


def test_a_table_is_a_mapping_in_the_order_of_its_keys(shop: LocalMember[Shop]) -> None:
    for what, size in (("b", 2), ("a", 10), ("a", -3), ("c", 0), ("a", 300)):
        shop.do(Shop.run, f"self.stock.__setitem__(({what!r}, {size}), {size})")
    with shop.read() as state:
        stock = state.stock
        assert list(stock) == [("a", -3), ("a", 10), ("a", 300), ("b", 2), ("c", 0)]
        assert list(stock.items(prefix=("a",))) == [(("a", -3), -3), (("a", 10), 10), (("a", 300), 300)]
        assert [key for key, _ in stock.items(start=("a", 10), stop=("c", 0))] == [("a", 10), ("a", 300), ("b", 2)]
        assert [value for _, value in stock.items(limit=2)] == [-3, 10]
        assert (stock.first(), stock.last(), len(stock)) == ((("a", -3), -3), (("c", 0), 0), 5)
        assert ("a", 11) not in stock
        assert stock.get(("a", 11), 7) == 7
        with pytest.raises(KeyError):
            stock["a", 11]
        with pytest.raises(TypeError, match="a query or a read cannot change"):
            stock["a", 11] = 1
    # Within one command: what it has changed is in its place, and rows may go while it looks at them.
    pops = "[self.stock.pop(key) for key, size in self.stock.items() if size > 4]"
    assert shop.do(Shop.run, f"[self.stock.__setitem__(('b', 0), 5), {pops}, list(self.stock)]")[1:] == [
        [10, 300, 5],
        [["a", -3], ["b", 2], ["c", 0]],
    ]
    assert shop.do(Shop.run, "[len(self.stock), self.stock.clear(), len(self.stock), self.stock.first()]") == [
        3,
        None,
        0,
        None,
    ]


def test_tables_support_datetime_uuid_big_integer_and_struct_types(shop: LocalMember[Shop]) -> None:
    shop.do(Shop.run, "self.days.__setitem__(datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC), uuid.UUID(int=5))")
    shop.do(Shop.run, "self.points.__setitem__(-(2**70), Point(1, 2))")
    with shop.read() as state:
        assert state.days.first() == (datetime.datetime(2026, 1, 2, tzinfo=datetime.UTC), uuid.UUID(int=5))
        assert dict(state.points.items()) == {-(2**70): Point(1, 2)}


@pytest.mark.parametrize(
    ("code", "why"),
    [
        ("self.points.__setitem__('a', Point(1))", "keys of type int, not str"),
        ("self.points.__setitem__(1, 'a')", "Expected"),
        ("self.points.__setitem__(1, object())", "got `object` - at `points`"),
        ("self.days.__setitem__(datetime.datetime(2026, 1, 2), uuid.UUID(int=5))", "time zone"),
        ("setattr(self, 'other', 1)", "no table or value 'other'"),
        ("setattr(self, 'points', {})", "change it by"),
        ("delattr(self, 'points')", "cannot be deleted"),
    ],
)
def test_operation_that_cannot_be_replicated_is_rejected(shop: LocalMember[Shop], code: str, why: str) -> None:
    with pytest.raises(MachineError) as failed:
        shop.do(Shop.run, code)
    assert why in str(failed.value.__cause__)


def test_overlong_key_reads_as_absent_and_is_rejected_on_write(shop: LocalMember[Shop]) -> None:
    assert shop.do(Shop.run, "['x' * 5000 in self.carts, self.carts.get('x' * 5000)]") == [False, None]
    with pytest.raises(Rejected) as rejected:
        shop.do(Shop.put, "x" * 5000, "a")
    assert rejected.value.code == "key_too_long"


def test_randomness_and_time_are_the_same_on_every_member() -> None:
    code = "[self.context.random.random(), str(self.context.uuid()), self.context.index, self.context.time]"
    with LocalMember(Shop) as one, LocalMember(Shop) as other:
        for member in (one, other):
            member.advance(1.5)
        first, again = one.do(Shop.run, code), one.do(Shop.run, code)
        assert other.do(Shop.run, code) == first != again
        assert first[2:] == [1, 1.5]
        assert one._environment.state_hash != other._environment.state_hash
        other.do(Shop.run, code)
        assert one._environment.state_hash == other._environment.state_hash


def test_command_calls_are_checked_against_their_signature(shop: LocalMember[Shop]) -> None:
    with pytest.raises(TypeError, match="thing"):
        shop.do(Shop.put, "ann")  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="Expected `str`"):
        shop.do(Shop.put, "ann", 5)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="not a @command of Shop"):
        shop.do(Shop.things, "ann")


class Hostile(Exception):
    def __repr__(self) -> str:
        raise SystemExit

    __str__ = __repr__

    def __bool__(self) -> bool:
        raise SystemExit


class Box[T](msgspec.Struct):
    items: list[T]


class Odd(Machine):
    boxes: Table[str, Box[int]]
    sets: Table[int, set[frozenset[str]]]
    count: Value[int] = Value(0)

    @functools.cached_property
    def first(self) -> int:
        return self.count.get()

    @command
    def reject(self, how: int) -> None:
        error = Rejected("no")
        error.message = ["\ud800", 5, "x" * 100_000][how]  # type: ignore[assignment]
        raise error

    @command
    def fail(self, how: int) -> None:
        raise [Hostile(), SyntaxError("x", ("f", 1, 1, 5)), StopIteration(), GeneratorExit()][how]  # type: ignore[arg-type]

    @command
    def add(self) -> int:
        self.count.set(self.first + 1)
        return self.count.get()

    @command
    def box(self) -> int:
        self.boxes.setdefault("a", Box([])).items.append(1)
        return len(self.boxes["a"].items)

    @command
    def nest(self, levels: int) -> Any:
        value: Any = []
        for _ in range(levels):
            value = [value]
        return value


def test_unusual_exceptions_in_a_command_do_not_crash_the_member() -> None:
    with LocalMember(Odd) as member:
        for how in range(3):
            with pytest.raises(Rejected):
                member.do(Odd.reject, how)
        for how in range(4):
            with pytest.raises(MachineError):
                member.do(Odd.fail, how)
        assert [member.do(Odd.add), member.do(Odd.add)] == [1, 2], "an attribute outlived its command"
        assert [member.do(Odd.box), member.do(Odd.box)] == [1, 2]
        assert member.do(Odd.nest, 90)
        with pytest.raises(MachineError):
            member.do(Odd.nest, 5000)


def test_tuple_prefix_matches_only_complete_elements() -> None:
    with LocalMember(Shop) as member:
        for what in ("a", "a\0b", "ab"):
            member.do(Shop.run, f"self.stock.__setitem__(({what!r}, 1), 1)")
        with member.read() as state:
            assert [key for key, _ in state.stock.items(prefix=("a",))] == [("a", 1)]


# -- classes that cannot work ----------------------------------------------------------------------------------------


def _class(body: str) -> None:
    exec(f"class Wrong(Machine):\n    {body}", {"Machine": Machine, "Table": Table, "Value": Value, "command": command})


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ("rows: Table[list, int]", "Wrong.rows: a key cannot be of type list"),
        ("rows: Table[str, object]", "Wrong.rows: "),
        ("rows: Table[str, int] = {}", "a table starts empty"),
        ("count: Value[int]", "a Value needs an initial value"),
        ("count: Value[int] = Value('a')", "Wrong.count: Expected `int`"),
        ("count = Value(0)", "needs a type annotation"),
        ("__init__ = lambda self: None", "a Machine cannot define __init__"),
        ("version = 0", "must be a positive integer"),
        ("@command\n    async def go(self): pass", "Wrong.go: a command or query must be a regular function"),
        ("@command\n    def go(self, *many: int): pass", "name each parameter"),
    ],
)
def test_invalid_class_is_rejected_at_definition(body: str, why: str) -> None:
    with pytest.raises(TypeError) as wrong:
        _class(body)
    assert why in str(wrong.value)
