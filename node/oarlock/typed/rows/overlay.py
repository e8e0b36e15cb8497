"""Provides a view that combines a `RowSource` with changes that have not been stored yet."""

from bisect import bisect_left, insort
from collections.abc import Callable

from oarlock.typed.rows.source import Changes, RowSource, table_of

_MAX_SINGLE_INSERTS = 16  # Up to this many new keys are inserted one by one. Sorting the list again is faster for more.


class AddedKeys:
    """The keys of the new rows that pending changes have created, and that the underlying `RowSource` lacks.

    The keys are sorted only when a range of keys is read.
    """

    __slots__ = ("_sorted", "_unsorted")

    def __init__(self) -> None:
        self._sorted: list[bytes] = []
        self._unsorted: list[bytes] = []

    def add(self, key: bytes) -> None:
        self._unsorted.append(key)

    def extend(self, other: AddedKeys) -> None:
        self._unsorted += other._sorted
        self._unsorted += other._unsorted

    def first(self, source: RowSource, low: bytes, high: bytes, is_deleted: Callable[[bytes], bool]) -> bytes | None:
        """Returns the lowest key in the range, whether it is in `source` or was added. Skips deleted keys."""
        keys = self._in_order()
        index = bisect_left(keys, low)
        while index < len(keys) and keys[index] < high and is_deleted(keys[index]):
            index += 1
        added = keys[index] if index < len(keys) and keys[index] < high else None
        while (stored := source.first(low, added or high)) is not None and is_deleted(stored):
            low = stored + b"\0"
        return stored or added

    def last(self, source: RowSource, low: bytes, high: bytes, is_deleted: Callable[[bytes], bool]) -> bytes | None:
        """Returns the highest key in the range, whether it is in `source` or was added. Skips deleted keys."""
        keys = self._in_order()
        index = bisect_left(keys, high) - 1
        while index >= 0 and keys[index] >= low and is_deleted(keys[index]):
            index -= 1
        added = keys[index] if index >= 0 and keys[index] >= low else None
        while (stored := source.last(added or low, high)) is not None and is_deleted(stored):
            high = stored
        return stored or added

    def _in_order(self) -> list[bytes]:
        if len(self._unsorted) > _MAX_SINGLE_INSERTS:
            self._sorted += self._unsorted
            self._sorted.sort()
        else:
            for key in self._unsorted:
                insort(self._sorted, key)
        self._unsorted.clear()
        return self._sorted


class Overlay:
    """A `RowSource` that shows the rows of `source` as they would be after a set of pending changes.

    `source` may be replaced with a newer view, even if that view already includes some of the changes.
    """

    def __init__(self, source: RowSource) -> None:
        self.source = source
        self.rows: dict[bytes, bytes | None] = {}  # None marks a deleted row.
        self.lengths: dict[bytes, int] = {}  # the row counts of the tables that have gained or lost rows
        self._added = AddedKeys()

    def get(self, key: bytes) -> bytes | None:
        return self.rows[key] if key in self.rows else self.source.get(key)

    def first(self, low: bytes, high: bytes) -> bytes | None:
        if not self.rows:
            return self.source.first(low, high)
        return self._added.first(self.source, low, high, self._is_deleted)

    def last(self, low: bytes, high: bytes) -> bytes | None:
        if not self.rows:
            return self.source.last(low, high)
        return self._added.last(self.source, low, high, self._is_deleted)

    def length(self, table: bytes) -> int:
        return self.lengths[table] if table in self.lengths else self.source.length(table)

    def write(self, changes: Changes) -> None:
        for key, before, after in changes:
            self.rows[key] = after
            if before is None or after is None:
                table = table_of(key)
                self.lengths[table] = self.length(table) + (before is None) - (after is None)
                if before is None:
                    self._added.add(key)

    def merge(self, later: Overlay) -> None:
        """Copies the changes of `later` into this overlay. `later` must have used this overlay as its `source`."""
        self.rows.update(later.rows)
        self.lengths.update(later.lengths)
        self._added.extend(later._added)

    def _is_deleted(self, key: bytes) -> bool:
        return self.rows.get(key, b"") is None
