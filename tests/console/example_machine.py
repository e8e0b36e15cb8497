"""Combines the example state machines, so that one member serves them all, and adds parameters of other types."""

from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Any, Literal

from examples.feature_flags import Flags
from examples.seats import Seats

from oarlock import Table, Value, command, query


class Size(Enum):
    SMALL = "<b>small"
    LARGE = "large"


@dataclass(frozen=True)
class Tree:
    weight: int = 1
    children: tuple[Tree, ...] = ()


@dataclass
class Garden:
    tree: Tree = Tree(weight=2**63 + 1)


TAGS = ["default"]


class Examples(Seats, Flags):
    """Seats and <b>flags</b>."""

    numbers: Table[int, int]
    calls: Value[int] = Value(0)

    @command
    def store(self, number: int) -> int:
        """Stores a <b>number</b>."""
        self.calls.set(self.calls.get() + 1)
        self.numbers[number] = number + 2
        return number + 1

    @command
    def schedule_charge(self, note: str, number: int) -> None:
        self.context.after(0.01, Examples.charge, note, number)

    @command
    def charge(self, note: str, number: int) -> None:
        if number not in self.numbers:
            raise ValueError(note)
        self.numbers[number] = 0

    @command(every=86400)
    def daily(self) -> None: ...

    @query
    def echo(
        self,
        size: Size,
        price: Decimal,
        code: Literal[9007199254740993, 1],
        extra: dict[str, Any],
        garden: Garden,
        note: str | None = None,
        title: str = "untitled",
        urgent: bool = False,
        tags: list[str] = TAGS,
    ) -> str:
        return repr((size.name, str(price), code, extra, note, title, urgent, garden.tree, tags))
