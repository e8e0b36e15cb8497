"""Tests changes between stored types that the schemas of release c3a9aec describe alike."""

import enum
from dataclasses import make_dataclass
from datetime import UTC, datetime, time
from typing import Any

import pytest

from oarlock import Machine, MachineError, Table, Value, command
from oarlock.machine import CannotApply
from oarlock.testing import LocalMember

Color, MoreColor = enum.Enum("Color", {"R": "r"}), enum.Enum("Color", {"R": "r", "G": "g"})
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


def record(declared: Any, *more: Any) -> Any:
    return make_dataclass("Record", [("x", declared), *more])


def store(number: int, values: Any, keys: Any = int, row: Any = None) -> Any:
    class Store(Machine):
        version = number
        rows: Table[keys, values]

        @command
        def put(self) -> None:
            self.rows[row[0]] = row[1]

    return Store


INCOMPATIBLE = [
    (str, datetime),
    (str, time),
    (datetime, str),
    (datetime, time),
    (list[int], tuple[int, ...]),
    (tuple[int, ...], list[int]),
    (dict[str, int], dict[int, int]),
    (dict[int, int], dict[float, int]),
    (record(list[str | None]), record(list[datetime | None])),
]


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(("old", "new"), INCOMPATIBLE)
def test_an_incompatible_value_type_is_rejected(old, new, version):
    with LocalMember(store(1, old)) as member, pytest.raises(CannotApply, match="rows"):
        member.upgrade(store(version, new))


def test_an_incompatible_key_type_is_rejected():
    with LocalMember(store(1, int, str)) as member, pytest.raises(CannotApply, match="rows"):
        member.upgrade(store(2, int, datetime))


def test_an_incompatible_type_of_a_single_value_is_rejected():
    def single(number, declared):
        class Single(Machine):
            version = number
            last: Value[declared | None] = Value(None)

        return Single

    with LocalMember(single(1, str)) as member, pytest.raises(CannotApply, match="last"):
        member.upgrade(single(2, datetime))


def test_a_removed_table_keeps_its_exact_type():
    with LocalMember(first := store(1, str, row=(1, "a"))) as member:
        member.do(first.put)
        for number in (2, 3):
            member.upgrade(type("Store", (Machine,), {"version": number}))
        with pytest.raises(CannotApply, match="rows"):
            member.upgrade(store(4, datetime))
        with pytest.raises(MachineError, match="still has the data"):
            member.upgrade(store(4, str))


@pytest.mark.parametrize(
    ("old", "new", "value"),
    [
        (datetime, datetime | None, NOON),
        (datetime, datetime | str, NOON),
        (tuple[int, ...], tuple[int | None, ...], (1,)),
        (set[int], frozenset[int], {1}),
        (dict[str, int], dict[str | int, int], {"a": 1}),
        (dict[Color, time], dict[MoreColor, time | None], {}),
    ],
)
def test_a_compatible_type_reads_the_old_rows(old, new, value):
    with LocalMember(first := store(1, old, row=(1, value))) as member:
        member.do(first.put)
        member.upgrade(store(2, new))
        with member.read() as state:
            assert state.rows[1] == value


@pytest.mark.parametrize(
    ("old", "new", "known", "unknown"),
    [
        ((int, Color), (int, MoreColor), (MoreColor.R, 1), (MoreColor.G, 1)),
        ((int, tuple[str, float]), (int, tuple[str, float | None]), (("a", 1.5), 1), (("a", None), 1)),
        ((int, datetime), (int, datetime | None), (NOON, 1), (None, 1)),
        ((dict[str, int],), (dict[str | int, int],), (1, {"a": 1}), (1, {2: 1})),
        ((tuple[datetime, ...],), (tuple[datetime | None, ...],), (1, (NOON,)), (1, (None,))),
    ],
)
def test_a_row_that_the_active_version_cannot_read_is_rejected_during_a_rolling_update(old, new, known, unknown):
    def put_without_activation(row):
        with LocalMember(store(1, *old)) as member:
            member._environment.close()
            member._open(newer := store(2, *new, row=row))
            member.do(newer.put)

    put_without_activation(known)
    with pytest.raises(Exception, match="not active yet"):
        put_without_activation(unknown)
