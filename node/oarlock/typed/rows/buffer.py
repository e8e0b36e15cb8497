"""Decodes the rows that a command reads, and buffers its writes until the command has succeeded.

Invariants:
* A command's writes stay in memory until the command has succeeded. They then take effect together.
* No decoded object outlives its command. The next command decodes the bytes again.
* The buffer remembers any storage error. The command therefore fails even if its code catches the error and continues
  as if the row did not exist.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

import lmdb

from oarlock.machine.errors import RecordDamaged
from oarlock.typed.rows.overlay import AddedKeys
from oarlock.typed.rows.source import Changes, RowSource

ABSENT: Final[Any] = object()
STORAGE_ERRORS: Final = (lmdb.Error, ReferenceError, RecordDamaged)  # An ended transaction is a dead weak proxy.


class RowCodec(Protocol):
    @property
    def mutable(self) -> bool: ...
    def encode(self, value: Any, /) -> bytes: ...
    def decode(self, data: bytes, /) -> Any: ...


class _Raw:
    mutable = False

    def encode(self, value: bytes, /) -> bytes:
        return value

    def decode(self, data: bytes, /) -> bytes:
        return data


RAW: Final[RowCodec] = _Raw()
"""The codec for rows whose values are bytes."""


class Cell:
    """A row that the current command has accessed.

    `before` holds the stored bytes, and `value` is the object that the command sees. `origin` holds the bytes from
    which `value` was decoded. `origin` becomes None when the command assigns a new value.
    """

    __slots__ = ("before", "codec", "origin", "value")

    def __init__(self, before: bytes | None, value: Any, codec: RowCodec, origin: bytes | None = None) -> None:
        self.before, self.value, self.codec, self.origin = before, value, codec, origin


class Rows:
    """Gives one command or query access to the rows, and buffers its writes. Keys include the table's prefix.

    `writable` is False for queries. `legacy` is True if the call comes from a log entry that was written before
    cluster version 3. `is_legacy_class` is True if, in addition, this member's class version is the active version.
    Other members may then be executing the same call on release 0.2.0, so the call must behave as it does in that
    release.
    """

    __slots__ = (
        "_added",
        "_length_changes",
        "_owner",
        "accessed",
        "cells",
        "closed_reason",
        "failure",
        "is_legacy_class",
        "legacy",
        "on_assign",
        "on_decode",
        "on_reuse",
        "source",
        "unusable",
        "writable",
    )

    def __init__(self, source: RowSource, *, writable: bool, legacy: bool = False) -> None:
        self.source, self.writable, self.legacy = source, writable, legacy
        self.is_legacy_class = False
        # This maps the name of each table or value that the call must not use to a function that creates the error.
        self.unusable: Mapping[str, Callable[[], Exception]] | None = None
        self.failure: Exception | None = None
        self.closed_reason = ""  # the error message for reads after the transaction has been closed
        # This callback receives the table, the key and the new value of each assignment.
        self.on_assign: Callable[[bytes, bytes, Any], None] | None = None
        self.on_decode: Callable[[Any], None] | None = None  # receives each value that `get` has decoded
        self.on_reuse: Callable[[bytes], None] | None = None  # receives the key if `get` returns a loaded value
        self.cells: dict[bytes, Cell] = {}
        # If this is a list, `get` appends the key of each row whose value the command could then modify in place.
        self.accessed: list[bytes] | None = None
        self._added: AddedKeys | None = None
        self._length_changes: dict[bytes, int] = {}  # the command's change to the row count of each table
        self._owner: Rows | None = None

    def sibling(self) -> Rows:
        """Returns a second buffer on the same source. Storage errors in the second buffer are recorded in this one."""
        other = Rows(self.source, writable=self.writable)
        other._owner = self
        return other

    def raise_failure(self) -> None:
        """Raises the storage error of an earlier read, which user code may have caught (rule 50, record checks)."""
        if self.failure is not None:
            raise self.failure

    # -- reading ----------------------------------------------------------------------------------------------------

    def get(self, key: bytes, codec: RowCodec, default: bytes | None = None) -> Any:
        """Returns the decoded value of a row.

        If the row does not exist, decodes and returns `default`. If `default` is None too, returns ABSENT.
        """
        if self.accessed is not None and codec.mutable:
            self.accessed.append(key)
        cell = self.cells.get(key)
        if cell is not None:
            if self.on_reuse is not None:
                self.on_reuse(key)
            return cell.value
        before = self.stored(key)
        origin = before if before is not None else default
        if origin is None:
            return ABSENT
        value = codec.decode(origin)
        if self.on_decode is not None:
            self.on_decode(value)
        if self.writable and codec.mutable:
            self.cells[key] = Cell(before, value, codec, origin)
        return value

    def has(self, key: bytes) -> bool:
        cell = self.cells.get(key)
        return cell.value is not ABSENT if cell is not None else self.stored(key) is not None

    def stored(self, key: bytes) -> bytes | None:
        """Returns the row's bytes from before the command."""
        try:
            return self.source.get(key)
        except STORAGE_ERRORS as error:
            raise self._record_failure(error) from None

    def first(self, low: bytes, high: bytes) -> bytes | None:
        """Returns the lowest key that is at least `low` and less than `high`, or None."""
        try:
            if self._added is None:
                return self.source.first(low, high)
            return self._added.first(self.source, low, high, self._is_deleted)
        except STORAGE_ERRORS as error:
            raise self._record_failure(error) from None

    def last(self, low: bytes, high: bytes) -> bytes | None:
        """Returns the highest key that is at least `low` and less than `high`, or None."""
        try:
            if self._added is None:
                return self.source.last(low, high)
            return self._added.last(self.source, low, high, self._is_deleted)
        except STORAGE_ERRORS as error:
            raise self._record_failure(error) from None

    def length(self, table: bytes) -> int:
        try:
            return self.source.length(table) + self._length_changes.get(table, 0)
        except STORAGE_ERRORS as error:
            raise self._record_failure(error) from None

    def _is_deleted(self, key: bytes) -> bool:
        cell = self.cells.get(key)
        return cell is not None and cell.value is ABSENT

    def _record_failure(self, error: Exception) -> Exception:
        owner = self._owner or self
        if owner.closed_reason:
            return RuntimeError(owner.closed_reason)
        owner.failure = error
        return error

    # -- writing ----------------------------------------------------------------------------------------------------

    def put(self, table: bytes, key: bytes, value: Any, codec: RowCodec) -> None:
        """Buffers a write. The value ABSENT deletes the row."""
        if not self.writable:
            raise TypeError("a query or a read cannot change the state; make the change in a @command")
        if self.on_assign is not None:
            self.on_assign(table, key, value)
        cell = self.cells.get(key)
        if cell is None:
            before = self.stored(key)
            cell = self.cells[key] = Cell(before, ABSENT if before is None else None, codec)
        if length_change := (value is not ABSENT) - (cell.value is not ABSENT):
            self._length_changes[table] = self._length_changes.get(table, 0) + length_change
            if self._added is None:
                self._added = AddedKeys()
            if length_change > 0:
                self._added.add(key)
        cell.value, cell.origin = value, None

    def changes(self) -> Changes:
        """Returns the rows that the command has changed, including the rows whose values it modified in place.

        Raises an exception if a value cannot be encoded.
        """
        changed: Changes = []
        for key, cell in self.cells.items():
            codec, origin = cell.codec, cell.origin
            after = codec.encode(cell.value) if cell.value is not ABSENT else None
            if after == cell.before:
                continue
            if origin is not None and (after == origin or after == codec.encode(codec.decode(origin))):
                # The command only read the value. A newer class may encode the same value differently, but that must
                # not count as a change.
                continue
            changed.append((key, cell.before, after))
        return changed
