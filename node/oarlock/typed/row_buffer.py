"""Reads the rows of one transaction, and buffers the writes of a command until the command has succeeded.

Invariants:
* A command's writes stay in memory until the command has succeeded. The writes then go to LMDB together.
* No decoded object outlives its command. The next command decodes the bytes again, so all members see the same value.
* A storage error is recorded. A command therefore fails even if it catches the error and treats the row as absent.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any

import lmdb

from oarlock.machine.interface import Tree, Trees
from oarlock.typed.value_codec import Codec

DIGEST_BYTES = 16
_MODULUS = 1 << (8 * DIGEST_BYTES)

ABSENT: Any = object()

Changes = list[tuple[bytes, bytes | None, bytes | None]]
"""The key, the old bytes and the new bytes of each changed row. None means that the row does not exist."""


class Cell:
    """A row that the current command has accessed.

    `before` holds the stored bytes, and `value` is the object that the command sees. `origin` holds the bytes from
    which `value` was decoded. `origin` becomes None when the command assigns a new value.
    """

    __slots__ = ("before", "codec", "origin", "value")

    def __init__(self, before: bytes | None, value: Any, codec: Codec[Any], origin: bytes | None = None) -> None:
        self.before, self.value, self.codec, self.origin = before, value, codec, origin


class Rows:
    """The rows of all tables and values, by their full key (see `tables.py`). `writable` is False for reads."""

    def __init__(self, trees: Trees, tree: Tree, writable: bool) -> None:
        self.writable = writable
        self.failure: lmdb.Error | None = None
        self.over = ""  # the error message for reads after the transaction has been closed
        self._txn, self._tree = trees.txn, tree
        self._cursor = trees.txn.cursor(tree)
        self._cells: dict[bytes, Cell] = {}
        self._new: list[bytes] = []  # the sorted keys that the command has written and that are not stored yet
        self._grown: dict[bytes, int] = {}  # the command's change to the row count of each table

    # -- reading ----------------------------------------------------------------------------------------------------

    def get(self, key: bytes, codec: Codec[Any], default: bytes | None = None) -> Any:
        """Returns the row's value. If the row does not exist, returns the decoded `default`, or else ABSENT."""
        cell = self._cells.get(key)
        if cell is not None:
            return cell.value
        before = self._read(key)
        origin = before if before is not None else default
        if origin is None:
            return ABSENT
        value = codec.decode(origin)
        if self.writable and codec.mutable:
            self._cells[key] = Cell(before, value, codec, origin)
        return value

    def has(self, key: bytes) -> bool:
        cell = self._cells.get(key)
        return cell.value is not ABSENT if cell is not None else self._read(key) is not None

    def next(self, key: bytes, stop: bytes) -> bytes | None:
        """Returns the lowest key that is at least `key` and less than `stop`, or None."""
        while True:
            found = self._seek(key)
            at = bisect_left(self._new, key)
            if at < len(self._new) and (found is None or self._new[at] < found):
                found = self._new[at]
            if found is None or found >= stop:
                return None
            cell = self._cells.get(found)
            if cell is None or cell.value is not ABSENT:
                return found
            key = found + b"\0"

    def previous(self, key: bytes, start: bytes) -> bytes | None:
        """Returns the highest key that is less than `key` and at least `start`, or None."""
        while True:
            found = self._seek_before(key)
            at = bisect_left(self._new, key)
            if at and (found is None or self._new[at - 1] > found):
                found = self._new[at - 1]
            if found is None or found < start:
                return None
            cell = self._cells.get(found)
            if cell is None or cell.value is not ABSENT:
                return found
            key = found

    def _read(self, key: bytes) -> bytes | None:
        try:
            return self._txn.get(key, db=self._tree)
        except lmdb.Error as error:
            raise self.failed(error) from None

    def _seek(self, key: bytes) -> bytes | None:
        try:
            return self._cursor.key() if self._cursor.set_range(key) else None
        except lmdb.Error as error:
            raise self.failed(error) from None

    def _seek_before(self, key: bytes) -> bytes | None:
        try:
            cursor = self._cursor
            there = cursor.prev() if cursor.set_range(key) else cursor.last()
            return cursor.key() if there else None
        except lmdb.Error as error:
            raise self.failed(error) from None

    def failed(self, error: lmdb.Error) -> Exception:
        if self.over:
            return RuntimeError(self.over)
        self.failure = error
        return error

    # -- writing ----------------------------------------------------------------------------------------------------

    def put(self, table: bytes, key: bytes, value: Any, codec: Codec[Any]) -> None:
        """Buffers a write. The value ABSENT deletes the row."""
        if not self.writable:
            raise TypeError("a query or a read cannot change the state; make the change in a @command")
        cell = self._cells.get(key)
        if cell is None:
            before = self._read(key)
            cell = self._cells[key] = Cell(before, ABSENT if before is None else None, codec)
            if before is None:
                insort(self._new, key)
        grown = (value is not ABSENT) - (cell.value is not ABSENT)
        if grown:
            self._grown[table] = self._grown.get(table, 0) + grown
        cell.value, cell.origin = value, None

    def grown(self, table: bytes) -> int:
        return self._grown.get(table, 0)

    def changes(self) -> Changes:
        """Returns the command's changes, including objects modified in place. Raises if a value cannot be encoded."""
        changed: Changes = []
        for key, cell in self._cells.items():
            codec, origin = cell.codec, cell.origin
            after = codec.encode(cell.value) if cell.value is not ABSENT else None
            if after == cell.before:
                continue
            if origin is not None and after in (origin, codec.encode(codec.decode(origin))):
                # The command only read the value. A newer class may encode the same value differently, but that must
                # not count as a change.
                continue
            changed.append((key, cell.before, after))
        return changed

    def take_grown(self) -> dict[bytes, int]:
        grown, self._grown = self._grown, {}
        return grown

    def forget(self) -> None:
        """Discards the buffer before the next command."""
        if self._cells:
            self._cells.clear()
            self._new.clear()
            self._grown.clear()

    def write(self, changes: Changes) -> int:
        """Writes the changes to LMDB, and returns the amount by which they change the sum of all row digests."""
        sum_of_digests = 0
        for key, before, after in changes:
            if before is not None:
                sum_of_digests -= digest(key, before)
            if after is None:
                self._txn.delete(key, db=self._tree)
            else:
                self._txn.put(key, after, db=self._tree)
                sum_of_digests += digest(key, after)
        return sum_of_digests

    def scan(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields every stored row, for tests and checks."""
        with self._txn.cursor(self._tree) as cursor:
            yield from cursor


def digest(key: bytes, value: bytes) -> int:
    return int.from_bytes(
        blake2b(b"".join((len(key).to_bytes(2, "big"), key, value)), digest_size=DIGEST_BYTES).digest(), "big"
    )


def add_digests(one: int, other: int) -> int:
    return (one + other) % _MODULUS
