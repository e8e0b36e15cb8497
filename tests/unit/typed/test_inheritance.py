"""Tests that mixins, several bases, overrides and class attributes behave as in any Python class."""

import warnings
from typing import ClassVar, Final

import pytest

from oarlock import Index, Machine, Table, Value, command, query
from oarlock.testing import LocalMember


class Counting:
    counts: Table[str, int]
    total: Value[int] = Value(0)
    by_count = Index("counts", lambda count: count)

    @command
    def count(self, name: str) -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        self.total.set(self.total.get() + 1)
        return self.counts[name]

    @query
    def most(self) -> str:
        return self.by_count.last()[0]


class Naming(Machine):
    names: Table[int, str]

    @command
    def name(self, key: int, name: str) -> str:
        self.names[key] = name
        return "base"


class Flagging(Machine):
    flag: Value[bool] = Value(False)

    @command
    def toggle(self) -> list[bool]:
        self.flag.set(not self.flag)
        return [bool(self.flag), self.flag == True, self.flag != False]  # noqa: E712


def test_declarations_are_inherited_from_mixins_and_from_every_base():
    class All(Naming, Counting, Flagging):
        pass

    class Derived(All):
        pass

    with LocalMember(Derived) as member:
        assert [member.do(Derived.count, name) for name in "abb"] == [1, 1, 2]
        assert (member.query(Derived.most), member.do(Derived.name, 1, "x")) == ("b", "base")
        assert [member.do(Derived.toggle), member.do(Derived.toggle)] == [[True] * 3, [False] * 3]


def annotated(self, key: int, name: str) -> str:
    return Naming.name(self, key, name.upper()) + " overridden"


def plain(self, key, name):
    return annotated(self, key, name)


def variadic(self, *arguments, **named):
    return annotated(self, *arguments, **named)


@pytest.mark.parametrize("override", [annotated, plain, variadic])
@pytest.mark.parametrize("in_mixin", [False, True])
def test_an_override_without_the_decorator_is_executed_and_validated(override, in_mixin):
    mixin = type("Mixin", (), {"name": override})
    cls = type("Loud", (mixin, Naming), {}) if in_mixin else type("Loud", (Naming,), {"name": override})
    with LocalMember(cls) as member:
        assert member.do(Naming.name, 1, "x") == "base overridden"
        with pytest.raises(TypeError, match="key"):
            member.do(Naming.name, "one", "x")
        with member.read() as state:
            assert state.names[1] == "X"


def test_a_subclass_can_remove_a_command():
    class Quiet(Naming):
        name = None

    with LocalMember(Quiet) as member, pytest.raises(TypeError, match="not a @command"):
        member.do(Naming.name, 1, "x")


def test_constants_cause_no_warning():
    with warnings.catch_warnings():
        warnings.simplefilter("error")

        class Shop(Machine):
            PRICES = {"tea": 2}  # noqa: RUF012
            TAXES: Final[dict[str, int]] = {"tea": 1}
            NAMES: ClassVar[list[str]] = ["tea"]

            @query
            def price(self) -> int:
                return self.PRICES[self.NAMES[0]] + self.TAXES["tea"]

    with LocalMember(Shop) as member:
        assert member.query(Shop.price) == 3
