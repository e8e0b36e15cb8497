"""A state machine that raises exceptions that are difficult to handle, at each place where user code runs."""

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NoReturn

import lmdb

from oarlock import Machine, Rejected, Table, command, query


def fail(*_: object) -> NoReturn:
    raise SystemExit("raised while an exception was inspected")


@dataclass
class SoldOut(Rejected):
    item: str


@dataclass(frozen=True)
class Frozen(Rejected):
    message: str
    code: str = "frozen"


class Unreadable(Rejected):
    message = code = property(fail)
    __str__ = __repr__ = fail

    def __init__(self) -> None:
        pass


class Text(str):
    __getitem__ = encode = fail


class Unprintable(Exception):
    __str__ = __repr__ = __bool__ = fail


class Proxy(Exception):
    def __getattr__(self, name: str) -> Any:
        raise KeyError(name)


class Opaque(BaseException):
    __getattribute__ = fail


REJECTIONS: dict[str, tuple[Callable[[], Rejected], str, str]] = {  # the exception, and the expected code and message
    "dataclass": (lambda: SoldOut("milk"), "rejected", "milk"),
    "frozen": (lambda: Frozen("no"), "frozen", "no"),
    "invalid code": (lambda: Frozen("no", "Not A Code"), "rejected", "no"),
    "unreadable": (Unreadable, "rejected", "Unreadable"),
    "str subclass": (lambda: Rejected(Text("no")), "rejected", "no"),
    "rejected surrogate": (lambda: Rejected("a\udc80"), "rejected", "a?"),
}
FAILURES: dict[str, Callable[[], BaseException]] = {
    **{one.__name__: one for one in (SystemExit, GeneratorExit, StopIteration, asyncio.CancelledError)},
    **{one.__name__: one for one in (Unprintable, Proxy, Opaque)},
    "lmdb": lambda: lmdb.Error("raised by the user's own database"),
    "surrogate": lambda: ValueError("a\udc80"),
}
NAMES = (*REJECTIONS, *FAILURES)


def throw(name: str) -> NoReturn:
    if name == "KeyboardInterrupt":  # It is not in FAILURES, because it stands for Ctrl-C in the test's main thread.
        raise KeyboardInterrupt
    raise REJECTIONS[name][0]() if name in REJECTIONS else FAILURES[name]()


@dataclass
class Checked:
    """Its validator fails everywhere except in a command, so it fails on the event loop."""

    name: str

    def __post_init__(self) -> None:
        if threading.current_thread().name != "commands":
            throw(self.name)


class Raising(Machine):
    rows: Table[str, int]

    @command
    def add(self, name: str) -> int:
        self.rows[name] = 1
        return len(self.rows)

    @command
    def now(self, name: str) -> None:
        self.rows[name] = 1
        throw(name)

    @command
    def later(self, name: str) -> None:
        self.context.after(0, Raising.now, name)

    @command
    def accept(self, value: Checked) -> None:
        self.rows[value.name] = 1

    @command
    def produce(self, name: str) -> Checked:
        return Checked(name)

    @query
    def ask(self, name: str) -> None:
        throw(name)
