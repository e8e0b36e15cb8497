"""Tests that the keys of a table read back with their declared type, although equal numbers are stored alike."""

import math
from decimal import Decimal
from typing import NewType

import pytest

from oarlock import Index, Machine, Table, command
from oarlock.testing import LocalMember


@pytest.mark.parametrize(
    ("declared", "key", "expected"),
    [
        (bool, False, False),
        (bool, True, True),
        (int, True, 1),
        (float, 2.0, 2.0),
        (float, 2, 2.0),
        (float, -0.0, 0.0),
        (float, 0.1, 0.1),
        (float, 1e300, 1e300),
        (float, -5e-324, -5e-324),
        (float, math.inf, math.inf),
        (Decimal, 2, Decimal(2)),
        (Decimal, Decimal("0.1"), Decimal("0.1")),
        (Decimal, Decimal("-1.50"), Decimal("-1.5")),
        (Decimal, Decimal("Infinity"), Decimal("Infinity")),
        (NewType("Price", Decimal), Decimal("0.5"), Decimal("0.5")),
        (bool | None, False, False),
        (bool | str, True, True),
        (bool | float, 2.0, 2.0),
        (Decimal | None, Decimal("0.5"), Decimal("0.5")),
        (tuple[bool, float, Decimal], (True, 1.0, Decimal(1)), (True, 1.0, Decimal(1))),
        (tuple[float, ...] | None, (1.0, 2.5), (1.0, 2.5)),
    ],
)
def test_a_key_reads_back_with_its_declared_type(declared, key, expected):
    class Keys(Machine):
        rows: Table[declared, int]
        by_value = Index("rows", lambda value: value)

        @command
        def put(self) -> str:
            self.rows[key] = 1
            return repr(next(iter(self.rows)))

    with LocalMember(Keys) as member:
        assert member.do(Keys.put) == repr(expected)
        with member.read() as state:
            found = [*state.rows, *reversed(state.rows), state.rows.first()[0], *state.by_value]
        assert repr(found) == repr([expected] * 4)
