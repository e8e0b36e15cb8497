"""Tests the detection of commands and queries that keep state outside the tables."""

import enum
import functools
import itertools
import logging
import re
import threading
from collections import Counter, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import ClassVar, Final

import msgspec
import pydantic
import pytest
from structlog.testing import capture_logs
from tests.support.in_process_member import running_member, until
from tests.unit.typed.support import notes, rows, running

from oarlock import MachineError, Rejected, query
from oarlock.testing import LocalMember
from oarlock.typed import TypedMachine
from oarlock.typed.unreplicated.guard import StateGuard


@dataclass
class Box:
    count: int = 0
    items: list[int] = field(default_factory=list)


class Packed(msgspec.Struct):
    count: int = 0


class Model(pydantic.BaseModel):
    count: int = 0


class Plain:
    count = 0

    @functools.cached_property
    def expensive(self) -> int:
        return 7


class Registry(dict[str, int]):
    def __init__(self, first: str) -> None:
        super().__init__({first: 0})


def increment(self):
    self.kept.count += 1


CHANGES = {
    "dict": (lambda: {"n": 0}, lambda self: self.kept.update(n=1)),
    "nested": (lambda: ({"a": [Box()]},), lambda self: self.kept[0]["a"][0].items.append(1)),
    "set": (set, lambda self: self.kept.add(1)),
    "deque": (deque, lambda self: self.kept.append(1)),
    "counter": (Counter, lambda self: self.kept.update("a")),
    "defaultdict": (lambda: defaultdict(list), lambda self: self.kept["a"].append(1)),
    "subclass": (lambda: Registry("a"), lambda self: self.kept.update(a=1)),
    "large": (lambda: dict.fromkeys(range(5000), 0), lambda self: self.kept.pop(4999)),
    "dataclass": (Box, increment),
    "struct": (Packed, increment),
    "model": (Model, increment),
    "namespace": (lambda: SimpleNamespace(count=0), increment),
    "through the class": (list, lambda self: type(self).kept.append(1)),
    "assignment": (int, lambda self: setattr(type(self), "kept", 1)),
}


@pytest.mark.parametrize("is_inherited", [False, True])
@pytest.mark.parametrize(("make", "change"), CHANGES.values(), ids=CHANGES)
def test_a_command_that_changes_a_class_attribute_fails_and_changes_nothing(make, change, is_inherited):
    def body(self):
        self.notes[1] = "written"
        change(self)

    cls = running(1, str, body, kept=make())
    if is_inherited:
        cls = type("Notes", (type("Mixin", (), {"kept": make()}), running(1, str, body)), {})
    with LocalMember(cls) as member:
        for _ in range(2):
            with pytest.raises(MachineError, match=r"changed the class attribute \w+\.kept.*Table or a Value"):
                member.do(cls.run)
        assert (rows(member), cls.kept) == ({}, make())


@pytest.mark.parametrize(
    ("annotation", "value", "change"),
    [
        (ClassVar[list[int]], [], lambda self: self.kept.append(1)),
        (Final, [], lambda self: self.kept.append(1)),
        (Plain, Plain(), increment),
        (object, itertools.count(), lambda self: next(self.kept)),
    ],
)
def test_no_annotation_exempts_an_attribute(annotation, value, change):
    cls = running(1, str, change, kept=value, __annotations__={"kept": annotation})
    with LocalMember(cls) as member, pytest.raises(MachineError, match="changed the class attribute"):
        member.do(cls.run)


def test_a_rejection_is_kept_and_its_change_is_undone():
    def body(self):
        self.kept.append(1)
        raise Rejected("no")

    with LocalMember(cls := running(1, str, body, kept=[])) as member, pytest.raises(Rejected):
        member.do(cls.run)
    assert cls.kept == []


def test_a_migration_cannot_change_a_class_attribute():
    second = notes(2, str, kept=[], migrate=lambda self, _: self.kept.append(1))
    with LocalMember(notes(1, str)) as member, pytest.raises(MachineError, match="changed the class attribute"):
        member.upgrade(second)


def test_constants_and_the_objects_of_libraries_keep_working():
    def body(self):
        self.logger.debug("The logger fills a cache.")
        with self.lock:
            found = self.pattern.findall("ab"), self.color(1).name, self.rates["other"], self.plain.expensive
        return [*found, self.prices["tea"], self.square(3), self.nan[0] != 0]

    constants = {
        "logger": logging.getLogger("constants"),
        "lock": threading.Lock(),
        "pattern": re.compile("a"),
        "color": enum.Enum("Color", "RED"),
        "rates": defaultdict(int, known=1),
        "plain": Plain(),
        "prices": {"tea": 2},
        "nan": [float("nan")],
        "square": staticmethod(functools.cache(lambda number: number * number)),
    }
    with LocalMember(cls := running(1, str, body, **constants)) as member, capture_logs() as logs:
        for price in (2, 3, 4):
            cls.prices["tea"] = price  # Code outside of commands may configure the class.
            assert member.do(cls.run) == [["a"], "RED", 0, 7, price, 9, True]
    assert not logs


CALLS = 0


def remember(value, seen=[]):  # noqa: B006
    seen.append(value)


def test_a_change_to_a_global_variable_a_closure_or_a_default_is_logged_once():
    enclosed = {}

    def body(self):
        global CALLS
        CALLS += 1
        enclosed[CALLS] = True
        remember(1)

    with LocalMember(cls := running(1, str, body)) as member, capture_logs() as logs:
        for _ in range(3):
            member.do(cls.run)
    variables = [entry["variable"] for entry in logs if entry["event"] == "state_not_replicated"]
    assert sorted(name.split()[0].rpartition(".")[2] for name in variables) == ["CALLS", "a", "enclosed"]


def test_a_member_samples_a_large_attribute_and_still_reports_its_change():
    cls = notes(1, str, large=dict.fromkeys(range(10_000), 0), small={})
    guard = StateGuard(cls, checks_every_call=False)
    compared = [sum(watch.snapshot.size for watch in guard.before("put")) for _ in range(1000)]
    assert compared[0] > 10_000
    assert sum(compared) / len(compared) < 120
    watches = guard.before("put")
    cls.small[1] = cls.large[1] = 1
    assert "Notes.small" in str(guard.after("put", watches))
    with capture_logs() as logs:
        guard.before("put")
    assert [entry["variable"] for entry in logs] == ["Notes.large"]


def with_caching_query():
    def peek(self) -> int:
        self.cache[len(self.cache)] = 1
        return len(self.cache)

    def size(self) -> int:
        return len(self.cache)

    return notes(1, str, cache={}, peek=query(peek), size=query(size))


def test_a_query_that_changes_a_class_attribute_fails_and_changes_nothing():
    with LocalMember(cls := with_caching_query()) as member:
        for _ in range(2):
            with pytest.raises(TypeError, match=r"changed the class attribute Notes\.cache"):
                member.query(cls.peek)
        assert member.query(cls.size) == 0
        cls.cache["configured"] = 1
        assert member.query(cls.size) == 1


async def test_a_member_checks_queries_and_live_queries(tmp_path):
    cls = with_caching_query()
    async with running_member(tmp_path / "data", machine=TypedMachine(cls)) as member:
        await until(member.node, lambda: member.node.environment.class_version == 1)
        with capture_logs() as logs:
            response = await member.client.get("/v1/queries/peek")
            live = await member.client.get("/v1/queries/peek", headers={"accept": "text/event-stream"})
    assert "changed the class attribute Notes.cache" in response.json()["detail"]
    assert "machine_error" in live.text
    assert ([entry["event"] for entry in logs].count("query_failed"), cls.cache) == (2, {})


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_concurrent_call_neither_hides_nor_keeps_a_change(is_changed):
    cls = notes(1, str, cache={})
    guard = StateGuard(cls, checks_every_call=False)
    watches = guard.before("peek")
    if is_changed:
        cls.cache[1] = 1
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(lambda: guard.after("put", guard.before("put"))).result()
    assert [error is not None for error in (other, guard.after("peek", watches))] == [is_changed] * 2
    assert (cls.cache, guard.after("put", guard.before("put"))) == ({}, None)
