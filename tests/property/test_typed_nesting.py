"""Values of a user's machine that are nested in frozen types, and the size limits of its values, keys and results."""

import dataclasses
import itertools
import random
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, NewType

import msgspec
import pytest
from tests.support.legacy_member import LegacyMember

from oarlock.codec import Codec, schema_of
from oarlock.codec.legacy.encoding import pack
from oarlock.codec.legacy.schema import only_adds_fields
from oarlock.codec.wire import MAX_DEPTH
from oarlock.errors import MachineError, Rejected
from oarlock.testing import LocalMember
from oarlock.typed import Machine, Table, Value, command, log_entries
from oarlock.typed.keys import key_codec

_numbers = itertools.count()


class Layer(NamedTuple):
    """A declared type around another type, with functions that put a value in and take it out."""

    declared: Any
    wrap: Callable[[Any], Any]
    unwrap: Callable[[Any], Any]


def _record(make: Callable[[str, list[Any]], Any]) -> Callable[[Any], Layer]:
    def layer(inner: Any) -> Layer:
        kind = make(f"Record{next(_numbers)}", [("label", str), ("inner", inner)])
        return Layer(kind, lambda value: kind("label", value), lambda value: value.inner)

    return layer


def _same(declared: Any) -> Layer:
    return Layer(declared, lambda value: value, lambda value: value)


LAYERS: dict[str, Callable[[Any], Layer]] = {
    "frozen Struct": _record(lambda name, fields: msgspec.defstruct(name, fields, frozen=True)),
    "frozen array Struct": _record(lambda *given: msgspec.defstruct(*given, frozen=True, array_like=True, tag="t")),
    "frozen dataclass": _record(lambda name, fields: dataclasses.make_dataclass(name, fields, frozen=True)),
    "NamedTuple": _record(NamedTuple),
    "pair": lambda inner: Layer(tuple[int, inner], lambda value: (7, value), lambda value: value[1]),
    "reversed pair": lambda inner: Layer(tuple[inner, str], lambda value: (value, "s"), lambda value: value[0]),
    "tuple": lambda inner: Layer(tuple[inner, ...], lambda value: (value,), lambda value: value[0]),
    "dict": lambda inner: Layer(dict[str, inner], lambda value: {"k": value}, lambda value: value["k"]),
    "optional": lambda inner: _same(inner | None),
    "Annotated": lambda inner: _same(Annotated[inner, "note"]),
    "NewType": lambda inner: _same(NewType(f"New{next(_numbers)}", inner)),
}
PAIRS = list(itertools.product(LAYERS, repeat=2))
TRIPLES = random.Random(0).sample(list(itertools.product(LAYERS, repeat=3)), 30)
SHAPES = [(), *((name,) for name in LAYERS), *PAIRS, *TRIPLES]


def nested(shape: tuple[str, ...], leaf: Any) -> Layer:
    """`shape` names the layers from the outermost to the innermost."""
    if not shape:
        return _same(leaf)
    inner = nested(shape[1:], leaf)
    outer = LAYERS[shape[0]](inner.declared)
    return Layer(outer.declared, lambda v: outer.wrap(inner.wrap(v)), lambda v: inner.unwrap(outer.unwrap(v)))


class Counter(msgspec.Struct):
    numbers: tuple[int, ...] = ()


class Leaf(NamedTuple):
    """A mutable type: how to make an empty value, add a number in place, and list the numbers."""

    declared: Any
    empty: Callable[[], Any]
    add: Callable[[Any, int], object]
    numbers: Callable[[Any], list[int]] = sorted


LEAVES = [
    Leaf(list[int], list, list.append),
    Leaf(set[int], set, set.add),
    Leaf(dict[int, int], dict, lambda one, number: one.setdefault(number, 0)),
    Leaf(bytearray, bytearray, bytearray.append),
    Leaf(Counter, Counter, lambda one, n: setattr(one, "numbers", (*one.numbers, n)), lambda one: list(one.numbers)),
]


def machine_of(layer: Layer, leaf: Leaf) -> Any:
    declared, empty = layer.declared, lambda: layer.wrap(leaf.empty())

    class Nested(Machine):
        rows: Table[str, declared]
        single: Value[declared] = Value(empty())

        @command
        def create(self, value: declared = empty()) -> None:  # noqa: B008
            """Changes its default argument, which the next call must not see."""
            leaf.add(layer.unwrap(value), 0)
            self.rows["row"] = value

        @command
        def add(self, number: int, way: str, fail: bool) -> None:
            ways = {
                "index": lambda: self.rows["row"],
                "get": lambda: self.rows.get("row"),
                "items": lambda: next(self.rows.items())[1],
                "last": lambda: self.rows.last()[1],
            }
            for value in (ways[way](), self.single.get()):
                leaf.add(layer.unwrap(value), number)
            assert number in leaf.numbers(layer.unwrap(self.rows["row"])), "a command must see its own change"
            if fail:
                raise Rejected("on purpose")

    return Nested


@pytest.mark.long
@pytest.mark.parametrize("member_of", [LocalMember, LegacyMember])
def test_a_change_in_place_is_stored_however_the_value_is_nested(member_of: Any) -> None:
    rng = random.Random(0)
    cases = [(shape, leaf) for shape in SHAPES for leaf in (LEAVES if len(shape) < 2 else [rng.choice(LEAVES)])]
    for shape, leaf in cases:
        layer = nested(shape, leaf.declared)
        machine, wanted = machine_of(layer, leaf), []
        with member_of(machine) as member:
            member.do(machine.create)
            member.do(machine.create)
            for number, way in enumerate(rng.sample(["index", "get", "items", "last"], 4), 1):
                with pytest.raises(Rejected):
                    member.do(machine.add, 100 + number, way, True)
                member.do(machine.add, number, way, False)
                wanted.append(number)
            with member.read() as state:
                assert leaf.numbers(layer.unwrap(state.rows["row"])) == [0, *wanted], (shape, leaf.declared)
                assert leaf.numbers(layer.unwrap(state.single.get())) == wanted, (shape, leaf.declared)


@pytest.mark.parametrize(
    ("declared", "make"),
    [(set[int], set), (frozenset[int], frozenset), (dict[int, int], lambda numbers: dict.fromkeys(numbers, 1))],
    ids=["set", "frozenset", "dict"],
)
def test_equal_nested_values_have_equal_bytes(declared: Any, make: Callable[[list[int]], Any]) -> None:
    """These numbers collide in a hash table, so a set iterates over them in the order of insertion."""
    numbers = [0, 1024, 2048, 4096]
    one, other = make(numbers), make(numbers[::-1])
    assert list(one) != list(other)
    for shape in SHAPES:
        layer = nested(shape, declared)
        codec = Codec(layer.declared, "rows").legacy
        assert codec.encode(layer.wrap(one)) == codec.encode(layer.wrap(other)), shape
        assert codec.decode(codec.encode(layer.wrap(one))) == layer.wrap(one), shape
        if declared == frozenset[int] and "dict" not in shape:
            assert pack(frozenset({layer.wrap(one)})) == pack(frozenset({layer.wrap(other)})), shape
    if declared == frozenset[int]:
        assert pack({(7, one): 1}) == pack({(7, other): 1}), "the keys of a dict are nested values too"


class Old(msgspec.Struct, frozen=True):
    name: str


class Grown(msgspec.Struct, frozen=True):
    name: str
    tags: frozenset[str] = frozenset({"a", "b"})


class Changed(msgspec.Struct, frozen=True):
    name: int


def test_a_nested_type_may_only_gain_fields_with_a_default() -> None:
    for shape in SHAPES[: -len(TRIPLES)]:
        old, grown, changed = (nested(shape, leaf) for leaf in (Old, Grown, Changed))
        assert only_adds_fields(schema_of(old.declared), schema_of(grown.declared)), shape
        assert not only_adds_fields(schema_of(old.declared), schema_of(changed.declared)), shape
        assert not only_adds_fields(schema_of(grown.declared), schema_of(old.declared)), shape
        assert pack(old.wrap(Old("x"))) == pack(grown.wrap(Grown("x"))), shape


@pytest.mark.parametrize("member_of", [LocalMember, LegacyMember])
def test_a_nested_value_of_the_wrong_type_is_not_stored(member_of: Any) -> None:
    for shape in SHAPES[: 1 + len(LAYERS)]:
        leaf = Leaf(list[int], list, lambda one, number: one.append(number and "text"), lambda one: [1])
        machine = machine_of(nested(shape, leaf.declared), leaf)
        with member_of(machine) as member:
            member.do(machine.create)
            with pytest.raises(MachineError, match=r"ValidationError|TypeError|ValueError"):
                member.do(machine.add, 1, "index", False)


@pytest.mark.parametrize("name", ["frozen Struct", "frozen dataclass", "NamedTuple", "tuple", "dict", "frozenset"])
def test_every_kind_of_nesting_counts_towards_the_depth_limit(name: str) -> None:
    wrap = LAYERS[name](Any).wrap if name in LAYERS else lambda value: frozenset({value})
    value: Any = 1
    for _ in range(MAX_DEPTH):
        value = wrap(value)
    assert pack(value)
    with pytest.raises(ValueError, match="nested"):
        pack(wrap(value))


def test_nested_tuple_keys_keep_their_order_and_prefixes() -> None:
    texts, numbers = ("", "a", "a\0", "a\0b", "b"), (-(1 << 70), -256, -255, 0, 255, 256, (1 << 64) - 1, 1 << 64)
    every = sorted(
        ((text, (number,) * length), last)
        for text in texts
        for number in numbers
        for length in (1, 2)
        for last in texts[:3]
    )
    encoded = [key_codec.encode(key) for key in every]
    assert encoded == sorted(set(encoded))
    assert [key_codec.decode(one) for one in encoded] == every
    for first in {key[0] for key in every}:
        low, high = key_codec.between(b"", (first,))
        assert [key for key, one in zip(every, encoded, strict=True) if low <= one < high] == [
            key for key in every if key[0] == first
        ]


class Sizes(Machine):
    rows: Table[str, int]

    @command
    def fill(self, count: int, step: int) -> int:
        """Writes rows, then deletes every `step`th row while it iterates."""
        self.rows.update((f"{number:05}", number) for number in range(count))
        for key, number in self.rows.items():
            if number % step == 0:
                del self.rows[key]
        return len(self.rows)

    @command
    def put(self, key: str) -> None:
        self.rows[key] = 1

    @command
    def reject(self, characters: int) -> None:
        raise Rejected("é" * characters)


def test_command_can_change_thousands_of_rows() -> None:
    with LocalMember(Sizes) as member:
        for count, step in ((1000, 2), (2500, 3), (2500, 1), (1025, 7)):
            wanted = [number for number in range(count) if number % step]
            assert member.do(Sizes.fill, count, step) == len(wanted)
            with member.read() as state:
                assert ([number for _, number in state.rows.items()], len(state.rows)) == (wanted, len(wanted))


def test_overlong_key_is_rejected_and_overlong_message_is_truncated() -> None:
    longest = key_codec.MAX_BYTES - len(b"rows\0" + key_codec.encode(""))
    with LocalMember(Sizes) as member:
        member.do(Sizes.put, "k" * longest)
        with pytest.raises(Rejected, match="at most"):
            member.do(Sizes.put, "k" * (longest + 1))
        for characters in (log_entries.MESSAGE_CHARACTERS, log_entries.MESSAGE_CHARACTERS + 1):
            with pytest.raises(Rejected) as rejected:
                member.do(Sizes.reject, characters)
            assert rejected.value.message == "é" * log_entries.MESSAGE_CHARACTERS
