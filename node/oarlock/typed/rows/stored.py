"""Reads and writes the rows in an LMDB transaction, and maintains their digest and the row count of each table."""

import threading
from collections.abc import Callable
from typing import Final

from oarlock.machine.interface import Trees
from oarlock.machine.records import RecordTree
from oarlock.machine.tree_check import running_sum
from oarlock.typed.rows.changed_keys import ChangedKeys
from oarlock.typed.rows.digest import DIGEST_BYTES, add_digests, digest
from oarlock.typed.rows.source import table_of

ROWS: Final = "rows"
HEAD: Final = "head"  # the tree for everything that is not a row
ROW_RECORDS: Final = RecordTree(ROWS)
HEAD_RECORDS: Final = RecordTree(HEAD)
_LENGTH: Final = b"length "


def stored_length(trees: Trees, table: bytes) -> int:
    return int.from_bytes(HEAD_RECORDS.get(trees, _LENGTH + table) or b"", "big")


class StoredRows:
    """A `RowSource` that reads the rows from an LMDB transaction.

    If the transaction belongs to a `ThreadReader`, pass that reader's lock as `lock`. Each read holds the lock.
    """

    def __init__(self, trees: Trees, lock: threading.Lock | None = None) -> None:
        self._trees = trees
        self._lock = lock or threading.Lock()
        with self._lock:
            self._cursor = trees.txn.cursor(trees.named[ROWS])

    def get(self, key: bytes) -> bytes | None:
        with self._lock:
            return ROW_RECORDS.get(self._trees, key, self._cursor)

    def first(self, low: bytes, high: bytes) -> bytes | None:
        with self._lock:
            key = ROW_RECORDS.find(self._trees, self._cursor, low, 0)[0] or None
        return key if key is not None and key < high else None

    def last(self, low: bytes, high: bytes) -> bytes | None:
        cursor = self._cursor
        with self._lock:
            ROW_RECORDS.find(self._trees, cursor, high, 0)
            key = cursor.key() or None
        return key if key is not None and key >= low else None

    def length(self, table: bytes) -> int:
        with self._lock:
            return stored_length(self._trees, table)


class RoundRows(StoredRows):
    """Reads the stored rows from one LMDB read transaction, while the leader executes one batch of commands.

    The row counts cannot change within a read transaction, so they are cached.
    """

    def __init__(self, trees: Trees, lock: threading.Lock) -> None:
        super().__init__(trees, lock)
        self._lengths: dict[bytes, int] = {}

    def length(self, table: bytes) -> int:
        if table not in self._lengths:
            self._lengths[table] = super().length(table)
        return self._lengths[table]


class RowWriter(StoredRows):
    """The rows of a write transaction. If `changed` is not None, it collects the keys of all written rows."""

    def __init__(self, trees: Trees, digest: bytes, changed: ChangedKeys | None) -> None:
        super().__init__(trees)
        self._digest = int.from_bytes(digest, "big")
        self._length_changes: dict[bytes, int] = {}
        self._changed = changed
        self.on_write: Callable[[bytes, bytes | None], None] | None = None  # receives each key and its previous value
        self._running_sum = running_sum(trees, ROWS, self._digest)

    def length(self, table: bytes) -> int:
        return super().length(table) + self._length_changes.get(table, 0)

    def write(self, key: bytes, value: bytes | None) -> None:
        """Stores a row, or deletes it if `value` is None."""
        before, digest_before = ROW_RECORDS.get(self._trees, key, self._cursor), self._digest
        if value is not None:
            ROW_RECORDS.put(self._trees, key, value)
            self._digest += digest(key, value)
        elif before is not None:
            ROW_RECORDS.delete(self._trees, key)
        if before is not None:
            self._digest -= digest(key, before)
        if self._running_sum is not None:
            self._running_sum.add(key, self._digest - digest_before, before is None)
        if (before is None) != (value is None):
            table = table_of(key)
            self._length_changes[table] = self._length_changes.get(table, 0) + (1 if before is None else -1)
        if self._changed is not None:
            self._changed.add(key)
        if self.on_write is not None:
            self.on_write(key, before)

    def finish(self) -> bytes:
        """Stores the new row count of each table, and returns the digest of the state after all writes."""
        for table in self._length_changes:
            HEAD_RECORDS.put(self._trees, _LENGTH + table, self.length(table).to_bytes(8, "big"))
        self._length_changes.clear()
        return add_digests(self._digest, 0).to_bytes(DIGEST_BYTES, "big")
