"""Gives the queries of one batch their views of the state, for use in a query thread."""

from collections.abc import Callable
from typing import NamedTuple

from oarlock.machine.interruption import current
from oarlock.typed import Machine
from oarlock.typed.rows.source import RowSource
from oarlock.typed.rows.stored import StoredRows


class QueryViews(NamedTuple):
    rows: RowSource
    create: Callable[[RowSource], Machine]  # Its argument is `rows`, or a wrapper around `rows`.


class PacedRows(StoredRows):
    """Lets a query pause before each read.

    A scan releases the GIL so often and so briefly that Python may never force it to hand the GIL to another thread.
    """

    def get(self, key: bytes) -> bytes | None:
        current.check()
        return super().get(key)

    def first(self, low: bytes, high: bytes) -> bytes | None:
        current.check()
        return super().first(low, high)

    def last(self, low: bytes, high: bytes) -> bytes | None:
        current.check()
        return super().last(low, high)

    def length(self, table: bytes) -> int:
        current.check()
        return super().length(table)
