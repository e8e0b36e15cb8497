"""Defines `RowSource`, the interface through which all rows are read, and the type of a change to a row."""

from collections.abc import Iterator
from typing import Final, Protocol

type Change = tuple[bytes, bytes | None, bytes | None]
"""The key, the old bytes and the new bytes of a changed row. None means that the row does not exist."""
type Changes = list[Change]

INTERNAL: Final = b"!"  # the first byte of the keys that users cannot read
FAILED_TIMERS: Final = b"!failed-timer\0"  # The summary of the state includes the length of this table.


class RowSource(Protocol):
    """A consistent view of all rows. Ranges include `low` and exclude `high`.

    Each method can raise lmdb.Error or RecordDamaged.
    """

    def get(self, key: bytes) -> bytes | None: ...

    def first(self, low: bytes, high: bytes) -> bytes | None:
        """Returns the lowest key in the range, or None."""

    def last(self, low: bytes, high: bytes) -> bytes | None:
        """Returns the highest key in the range, or None."""

    def length(self, table: bytes) -> int:
        """Returns the number of rows in a table. `table` is the table's key prefix."""


def table_of(key: bytes) -> bytes:
    """Returns the prefix of the table that a row belongs to."""
    return key[: key.index(0) + 1]


def end_of_table(table: bytes) -> bytes:
    """Returns the lowest key after all keys with the prefix `table`."""
    return table[:-1] + b"\1"


def scan(source: RowSource, table: bytes, low: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yields the key and the value of each row of a table, starting at the key `low`."""
    low, high = max(low, table), end_of_table(table)
    while (key := source.first(low, high)) is not None:
        yield key, source.get(key) or b""
        low = key + b"\0"
