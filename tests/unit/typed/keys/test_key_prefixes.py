"""A table rejects a prefix only if its type cannot select any row."""

import enum
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, NewType
from uuid import UUID

import pytest

from oarlock import Machine, Table, command
from oarlock.testing import LocalMember

Name = NewType("Name", str)


class Color(enum.Enum):
    RED = "red"


def select(declared, key, prefix):
    class Rows(Machine):
        rows: Table[declared, int]

        @command
        def fill(self) -> None:
            self.rows[key] = 1

    with LocalMember(Rows) as member:
        member.do(Rows.fill)
        with member.read() as state:
            return list(state.rows.items(prefix=prefix))


@pytest.mark.parametrize(
    ("declared", "key", "prefix"),
    [
        (tuple[str, int], ("ann", 1), "ann"),
        (tuple[str, int], ("ann", 1), ("ann", 1, 2)),
        (tuple[UUID, int], (UUID(int=1), 1), (str(UUID(int=1)),)),
        (tuple[datetime, int], (datetime(2026, 1, 1, tzinfo=UTC), 1), (date(2026, 1, 1),)),
        (tuple[tuple[int, int], int], ((1, 2), 3), ((1,),)),
        (tuple[int, ...], (1, 2), (1, "2")),
        (str, "ann", b"a"),
        (str, "ann", ("ann",)),
        (int, 12, "1"),
    ],
)
def test_a_prefix_of_the_wrong_type_raises_type_error(declared, key, prefix):
    with pytest.raises(TypeError, match="cannot start with a prefix of type"):
        select(declared, key, prefix)


@pytest.mark.parametrize(
    ("declared", "key", "prefix"),
    [
        (tuple[str, int], ("ann", 1), ()),
        (tuple[Name, int], ("ann", 1), ("ann", Decimal(1))),
        (tuple[Color, str], (Color.RED, "red"), ("red", Color.RED)),
        (tuple[int | None, ...], (None, 2, 3), (None, 2)),
        (tuple[str, int] | str, "ann", "a"),
        (Color, Color.RED, "r"),
        (tuple, (1, 2), (1,)),
        (Any, b"ann", b"a"),
    ],
)
def test_a_prefix_that_can_select_rows_is_accepted(declared, key, prefix):
    assert select(declared, key, prefix) == [(key, 1)]
