"""Compares a stored index with this member's function, if the function's digest does not prove that they match.

The check reads every row and every entry once, in short steps on the event loop. A leader with a different function
may keep writing, so the check also covers each later write, for as long as the digests differ.

Invariants:
* An index counts as matching only for the state whose row digest the check has reached. For any other state, such as
  an installed snapshot, the check starts again.
* Applying an entry only records the written keys, so it runs no user code (safety rule 40, execution on the leader).

Details of safety rule 40 (execution on the leader):

* A leader writes index entries only with the function whose digest is recorded, and records a new digest only after it
  has checked the whole index. A member with a different digest keeps checking.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from oarlock.base.event_logging import log
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.indexes.index import IndexField
from oarlock.typed.rows.source import RowSource, end_of_table
from oarlock.typed.user_errors import is_a, is_ctrl_c

STEP_KEYS: Final = 512
STEP_SECONDS: Final = 0.004
MAX_BACKLOG_BYTES: Final = 16 << 20  # After more unchecked writes than this, the check starts again.
_WRITE_BYTES: Final = 150  # the memory for recording one write, without its key and its value

Write = tuple[bytes, bytes | None]
"""The key of a written row or entry, and its previous value."""


def _size_bytes(key: bytes, before: bytes | None) -> int:
    return _WRITE_BYTES + len(key) + len(before or b"")


class Writes:
    """Collects the writes of one transaction whose keys start with one of `prefixes`."""

    def __init__(self, prefixes: tuple[bytes, ...]) -> None:
        self._prefixes = prefixes
        self.items: list[Write] = []
        self.size_bytes = 0

    def add(self, key: bytes, before: bytes | None) -> None:
        if key.startswith(self._prefixes) and self.size_bytes <= MAX_BACKLOG_BYTES:
            self.items.append((key, before))
            self.size_bytes += _size_bytes(key, before)


class IndexCheck:
    """The check of all indexes that need one. Other threads may read only `indexes`, `matching` and `error_of`."""

    def __init__(self, indexes: Sequence[IndexField]) -> None:
        self.indexes = indexes
        self.matching: frozenset[str] = frozenset()  # the indexes that match the state of the latest step
        self.is_due = bool(indexes)
        self._mismatched: set[str] = set()
        self._digest: bytes | None = None
        self._unread: deque[tuple[bytes, bytes]] = deque()  # the ranges of keys that remain to be read
        self._backlog: deque[Write] = deque()
        self._backlog_bytes = 0
        self._has_finished = False

    def error_of(self, index: IndexField) -> Exception:
        """Returns the error for a call that needs an index which is not known to match."""
        if index.name in self._mismatched:
            return index.mismatch()
        return VersionNotActive(
            f"the function of the index {index.name} may have changed, so the member is checking the whole index;"
            " retry shortly",
            code="not_ready",
        )

    def collector(self) -> Writes | None:
        """Returns the object to which a transaction must report its writes, or None if no index is being checked."""
        prefixes = self._prefixes()
        return Writes(prefixes) if prefixes else None

    def applied(self, writes: Writes, digest_before: bytes, digest_after: bytes) -> None:
        """Records a transaction. The arguments include the digests of all rows before and after it."""
        self.is_due = self.is_due or bool(writes.items) or digest_before != self._digest
        if digest_before == self._digest and self._backlog_bytes + writes.size_bytes <= MAX_BACKLOG_BYTES:
            self._digest = digest_after
            self._backlog += writes.items
            self._backlog_bytes += writes.size_bytes

    def step(self, source: RowSource, digest: bytes, clock: Callable[[], float]) -> None:
        """Continues the check. `digest` is the digest of all rows in `source`. Raises only storage errors."""
        if digest != self._digest:
            self._digest, self._backlog, self._backlog_bytes = digest, deque(), 0
            self._unread = deque((prefix, end_of_table(prefix)) for prefix in self._prefixes())
        self.matching, self.is_due = frozenset(), True
        deadline = clock() + STEP_SECONDS
        for _ in range(STEP_KEYS):
            if not self._check_next(source):
                self._finish()
                return
            if clock() > deadline:
                return

    def _candidates(self) -> list[IndexField]:
        return [index for index in self.indexes if index.name not in self._mismatched]

    def _prefixes(self) -> tuple[bytes, ...]:
        return tuple(dict.fromkeys(part.prefix for index in self._candidates() for part in (index.table, index)))

    def _finish(self) -> None:
        self.matching, self.is_due = frozenset(index.name for index in self._candidates()), False
        if self.matching and not self._has_finished:
            log.info("indexes_checked", indexes=sorted(self.matching))
        self._has_finished = True

    def _check_next(self, source: RowSource) -> bool:
        """Checks one key. Returns False if none is left."""
        if not (candidates := self._candidates()):
            self._backlog.clear()
            return False
        if self._backlog:
            self._check_key(candidates, source, *self._backlog[0])
            self._backlog_bytes -= _size_bytes(*self._backlog.popleft())
            return True
        while self._unread:
            low, high = self._unread[0]
            if (key := source.first(low, high)) is not None:
                self._check_key(candidates, source, key, None)
                self._unread[0] = key + b"\0", high
                return True
            self._unread.popleft()
        return False

    def _check_key(self, indexes: Iterable[IndexField], source: RowSource, key: bytes, before: bytes | None) -> None:
        for index in indexes:
            if key.startswith(index.prefix):
                matches = source.get(key) is None or entry_matches(index, source, key)
            else:
                matches = not key.startswith(index.table.prefix) or _row_matches(index, source, key, before)
            if not matches:
                self._mismatched.add(index.name)
                log.error("index_mismatch", index=index.name, why=str(index.mismatch()))


def entry_matches(index: IndexField, source: RowSource, entry: bytes) -> bool:
    """Returns True if the function computes a stored entry from the entry's row."""
    row = index.table.prefix + index.table_key(entry)
    return _entry_of(index, row, source.get(row)) == entry


def _row_matches(index: IndexField, source: RowSource, row: bytes, before: bytes | None) -> bool:
    """Returns True if the row's entry exists, and the entry for the row's previous value has not stayed behind."""
    entry = _entry_of(index, row, source.get(row))
    if entry is not None:
        return bool(entry) and source.get(entry) is not None
    previous = _entry_of(index, row, before)
    return not previous or source.get(previous) is None


def _entry_of(index: IndexField, row: bytes, data: bytes | None) -> bytes | None:
    """Returns the entry for a stored value, None if it has no entry, or empty bytes if the function fails."""
    try:
        return None if data is None else index.entry(row, index.table.codec.decode(data))
    except BaseException as error:
        if is_ctrl_c(error) or is_a(error, MemoryError):
            raise
        return b""
