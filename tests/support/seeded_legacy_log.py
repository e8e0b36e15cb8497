"""Applies a seeded log of legacy calls, and prints each result and state hash.

Usage: `python seeded_legacy_log.py DIR SEED...`

This program runs with release c3a9aec and with the current sources, so it uses only names that both have.
"""

import dataclasses
import datetime
import decimal  # noqa: F401  # The steps use it.
import enum
import json
import logging
import random
import sys
import uuid
import warnings
from pathlib import Path
from typing import Annotated, Any

import msgspec

from oarlock import Machine, Rejected, Table, Value, command
from oarlock.machine import Batch, Command, Environment, encode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import TypedMachine


def activation(machine: TypedMachine) -> bytes:
    """Only the release still writes this entry. The current sources must describe the class identically."""
    if hasattr(machine, "declaration"):
        return machine.declaration(machine.cls.version)
    from oarlock.typed.log_entries import VersionEntry, encode

    return encode(VersionEntry(machine.cls.version, machine.cls._legacy_schema()))


class Color(enum.StrEnum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Cart:
    things: list[str] = dataclasses.field(default_factory=list)
    marks: set[str] = dataclasses.field(default_factory=set)
    color: Color = Color.RED
    derived: int = dataclasses.field(default=0, init=False)


class Point(msgspec.Struct, array_like=True):
    x: float
    y: int = 0


class Ignored:
    """Release c3a9aec ignores the declarations of a mixin."""

    lost: Table[str, int]
    numbers: Table[int, float]  # A Machine class declares this table too.

    @command
    def from_mixin(self) -> None:
        self.lost["a"] = 1


class Base(Machine):
    carts: Table[str, Cart]
    numbers: Table[int, float]
    stock: Table[tuple[str, int], Point]
    days: Table[datetime.datetime, uuid.UUID]
    anything: Table[str, Any]
    count: Value[int] = Value(0)
    seen: Value[list[str]] = Value([])

    @command
    def overridden(self) -> str:
        return "base"


class Second(Machine):
    extra: Table[str, int]

    @command
    def from_second_base(self) -> None:
        self.extra["a"] = 1


STEPS = [
    "self.carts.setdefault(word, Cart()).things.append(word)",
    "self.carts.setdefault(word, Cart()).marks.update(word, 'xyz')",
    "self.carts.__setitem__(word, Cart(color=Color.BLUE))",
    "self.carts.__setitem__(Color.RED, Cart(('a', 'tuple')))",
    "setattr(self.carts[word], 'derived', number)",
    "self.carts.pop(word, None)",
    "self.carts.popitem()",
    "self.carts.__setitem__(word * 2000, Cart())",
    "self.carts.__setitem__(word, number)",
    "self.carts[number]",
    "list(self.carts.values())",
    "list(self.carts.items(prefix=word))",
    "list(self.carts.items(prefix=number))",
    "self.numbers.__setitem__(number, number)",
    "self.numbers.__setitem__(True, float('nan'))",
    "self.numbers.__setitem__(2**70, 0.5)",
    "self.numbers.__delitem__(number)",
    "list(self.numbers.items(start=-1, stop=number, limit=2))",
    "[self.numbers.pop(key) for key in self.numbers if key % 2]",
    "self.numbers.clear()",
    "self.stock.__setitem__((word, number), Point(number))",
    "[self.stock.first(), self.stock.last(), len(self.stock), bool(self.stock), repr(self.stock)]",
    "list(self.stock.items(prefix=(word,)))",
    "list(self.stock.items(prefix=(0.5,)))",
    "list(self.stock.items(reverse=True))",
    "list(reversed(self.stock))",
    "self.stock.first(prefix=(word,))",
    "self.stock.last(stop=(word, 0))",
    "self.days.__setitem__(datetime.datetime.fromtimestamp(self.context.wall_time, datetime.UTC), self.context.uuid())",
    "self.days.__setitem__(datetime.datetime(2026, 1, 2), self.context.uuid())",
    "list(self.days)",
    "self.anything.__setitem__(word, [{number: (word,), 7: {1, 2}}, decimal.Decimal('1.10'), Cart(), b'x'][number])",
    "self.anything.__setitem__(word, object())",
    "repr(self.anything.get(word))",
    "self.count.set(self.count.get() + number)",
    "self.count.set(word)",
    "self.count.set(0)",
    "['true' if self.count else 'false', self.count == 0, self.count != 0, repr(self.count)]",
    "self.seen.get().append(word) if len(self.seen.get()) < 5 else self.seen.set([])",
    "self.cache.setdefault(word, number)",
    "self.lost.get(word)",
    "self.extra.__setitem__(word, number)",
    "setattr(self, 'count', 1)",
    "setattr(self, 'unknown', 1)",
    "delattr(self, 'count')",
    "[self.context.index, self.context.time, self.context.version, self.context.random.random()]",
    "self.overridden()",
    "2**70",
    "1 / number",
]
OTHER_NAMES = ["large", "timer", "overridden", "from_mixin", "from_second_base", "added", "unknown"]
WORDS = ["", "a", "a\0", "ab", "é"]


def classes() -> list[type[Machine]]:
    """Returns versions 1, 2 and 3 of the class. The migration to version 3 fails."""

    class Shop(Ignored, Base, Second):
        cache: dict[str, int] = {}  # noqa: RUF012

        def overridden(self) -> str:
            return "override"

        @command
        def run(self, steps: list[int], word: str, number: int = 1, catch: bool = False) -> list[Any]:
            seen = []
            for step in steps:
                try:
                    seen.append(eval(STEPS[step], globals() | {"self": self, "word": word, "number": number}))
                except Exception as error:
                    if not catch:
                        raise
                    seen.append(f"{type(error).__name__}: {error}")
            return seen

        @command
        def limited(self, number: Annotated[int, msgspec.Meta(ge=0)], cart: Cart | None = None) -> Cart:
            self.count.set(number)
            if number == 2:
                raise Rejected("é" * 3000, code="two")
            return cart or Cart()

        @command
        def large(self) -> bytes:
            return bytes(70_000)

        @command
        def timer(self) -> None:
            self.context.after(1, Shop.large)

    first = Shop

    class Shop(first):  # type: ignore[no-redef]
        version = 2
        sizes: Table[str, int]

        @command(since=2)
        def added(self) -> int:
            return len(self.sizes)

        def migrate(self, from_version: int) -> Any:
            for word, cart in self.carts.items():
                self.sizes[word] = len(cart.things) + from_version
                yield
            self.count.set(1 // (2 - from_version))

    return [first, Shop, type("Shop", (Shop,), {"version": 3})]


def payload(chance: random.Random) -> bytes:
    if chance.random() < 0.02:
        return chance.randbytes(4)
    name, number = "run", chance.randint(-1, 3)
    steps = [chance.randrange(len(STEPS)) for _ in range(chance.randint(1, 3))]
    arguments: Any = {"steps": steps, "word": chance.choice(WORDS), "number": number, "catch": chance.random() < 0.6}
    if chance.random() < 0.2:
        name = chance.choice(["limited"] * 4 + OTHER_NAMES)
        arguments = chance.choice([{"number": number}, {"number": number, "cart": {"things": ["a"]}, "new": 1}, {}, 5])
    return msgspec.msgpack.encode([name, msgspec.msgpack.encode(arguments), chance.random() < 0.5])


def replay(path: Path, seed: int) -> None:
    """Runs each version of the class first under the previous version, as in a rolling update, and then activates
    it."""
    chance = random.Random(seed)

    def apply(kind: int, data: bytes) -> None:
        index = environment.applied.index + 1
        job = environment.begin([Entry(index, 1, kind, index * 250, data)])
        job.run(1.0, lambda: 0.0)
        results = [[int(one.status), one.revision, one.body.decode("latin-1")] for one in job.commit()[0]]
        print(json.dumps([seed, index, results, environment.state_hash]))

    def calls(batches: int) -> None:
        for _ in range(batches):
            keys = [chance.choice(["", f"key{chance.randrange(300)}"]) for _ in range(chance.randint(1, 3))]
            commands = tuple(Command(payload(chance), key, b"fingerprint") for key in keys)
            apply(EntryKind.COMMANDS, encode_batch(Batch(1_800_000_000_000 + chance.randrange(9000), commands)))

    for cls in classes():
        machine = TypedMachine(cls, frozenset({5, 50}))
        environment = Environment.open(path, machine)
        if cls.version == 1:
            apply(EntryKind.VERSION, msgspec.msgpack.encode(2))
        else:  # Only the active version of a class is limited to the operations of release c3a9aec.
            STEPS[:] = ["None" if "reverse" in one or "st(prefix" in one or "t(stop" in one else one for one in EVERY]
        calls(2 if cls.version == 1 else 20)
        STEPS[:] = EVERY if cls.version < 3 else STEPS
        declaration = activation(machine)
        print(json.dumps(msgspec.msgpack.decode(declaration)[:2], sort_keys=True))
        apply(EntryKind.MACHINE, declaration)
        calls(100)
        environment.close()
    STEPS[:] = EVERY


EVERY = tuple(STEPS)

if __name__ == "__main__":
    logging.disable()
    warnings.simplefilter("ignore")
    for given in sys.argv[2:]:
        replay(Path(sys.argv[1], f"{given}.mdb"), int(given))
