"""Defines `Index`, which looks up the rows of a table by a key that is computed from each row's value.

An index has one entry for each indexed row. The entry is a row with the key
`!index:<name> 0x00 <encoded index key> <encoded table key>` and a placeholder value.
"""

import copy
import functools
import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Self

from oarlock.errors import Rejected
from oarlock.typed.errors import IndexMismatch, VersionNotActive
from oarlock.typed.indexes.function_digest import analyze
from oarlock.typed.indexes.index_key_types import key_type
from oarlock.typed.indexes.partial_reads import MissedChange, PartialReads
from oarlock.typed.keys import key_codec
from oarlock.typed.keys.key_prefixes import key_checker, prefix_checker
from oarlock.typed.pages import Page, decode_cursor, encode_cursor
from oarlock.typed.rows.buffer import ABSENT, RAW, Rows
from oarlock.typed.rows.source import Changes, table_of
from oarlock.typed.tables import Prefix, TableField, format_type, keys_between, range_of

ENTRY_VALUE: Final = b"\xc0"
MAX_ENTRY_BYTES: Final = 1970  # LMDB's limit is 1,978.
# Finding changes that were made in place takes one check for each loaded row at each read of an index. After this many
# checks in one command, a read checks only the rows that were accessed since the previous read or shortly before it.
# See partial_reads.py.
MAX_ROW_CHECKS: Final = 1_000_000
RECENT_ACCESSES: Final = 16


def prefix_of(name: str) -> bytes:
    return b"!index:" + name.encode() + b"\0"


class Index[K = Any, V = Any]:
    """Orders the rows of a table by a key that a function computes from each value. Declare it in a `Machine`:

        due = Index("jobs", lambda job: (job.queue, job.run_at))

    `table` is the name of the table. The function must depend only on the value, and must return one of the key types
    of a `Table`. If it returns None, the row is not in the index. With `unique=True`, a command is rejected with the
    code `unique_violation` if two rows have the same index key when the command ends.

    The methods of an index select rows by their index key, and return the keys and values of the table. Rows with the
    same index key are ordered by their table key. A command that reads an index sees its own changes, including the
    values that it has modified in place. A new index, or a change to the function, needs a higher `Machine.version`.
    For type checkers, you can annotate the attribute with the table's types, as `Index[int, Job]`.

    A key, a `prefix`, a `start` or a `stop` of the wrong type raises `TypeError`. If the function computes its key from
    more than fields and tuples, give it a return annotation, because Oarlock cannot check the type otherwise.

    To process a large batch, iterate once, because repeated calls of `first` take quadratic time. If a command loads
    more than 1,000 rows, assign each modified value immediately, as in `self.jobs[key] = job`. Each read checks the
    loaded rows for changes, but after a million checks it skips most of them, and logs `index_checks_limited`. The
    command then fails if a skipped row has moved into a range that was read, unless that change was later overwritten.

    Oarlock detects a changed function by its bytecode and the helpers and constants that it names. A function that uses
    more than about 100,000 objects always counts as changed. If `version` is unchanged, each member then checks the
    whole index before it uses it.
    """

    def __init__(self, table: str, key: Callable[[V], object], *, unique: bool = False) -> None:
        if not isinstance(table, str) or not callable(key):
            raise TypeError(
                'an Index takes the name of a table and a function, as in Index("jobs", lambda job: job.id)'
            )
        self._table, self._function, self._unique = table, key, unique
        self._field: IndexField
        self._buffer: IndexBuffer

    def items(
        self,
        *,
        prefix: Prefix | None = None,
        start: object = None,
        stop: object = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Yields the table's `(key, value)` pairs in the order of the index. The arguments work as in `Table.items`.

        `prefix`, `start` and `stop` refer to the index key. If the command assigns a row with a different index key
        during the iteration, the row can be yielded again at its new position. A row that is modified in place is not
        yielded again.
        """
        return self._rows_between(*self._range(prefix, start, stop), limit, reverse=reverse)

    def page(
        self,
        *,
        limit: int,
        after: str | None = None,
        matching: object = None,
        prefix: Prefix | None = None,
        start: object = None,
        stop: object = None,
        reverse: bool = False,
    ) -> Page[K, V]:
        """Returns up to `limit` rows, and a cursor. To get the next page, repeat the call with the cursor as `after`.

        `matching` selects the rows with exactly this index key, unless it is None. The other arguments work as in
        `items`. A cursor is a URL-safe string that names a position in the index. It works on every member, and stays
        valid if its row is deleted. Raises `Rejected` with the code `invalid_page` if `limit` is less than 1, or if the
        cursor is not from this index.

        A cursor contains the last row's index key and table key, and is not encrypted. It cannot select rows outside
        the range. A row whose index key changes between two pages can be repeated or missed.
        """
        if limit < 1:
            raise Rejected(f"the limit of a page must be at least 1, not {limit}", code="invalid_page")
        field, (low, high) = self._field, self._range(prefix, start, stop)
        if matching is not None:
            exact = self._encode(matching, field.accepts_key)
            if len(exact) >= MAX_ENTRY_BYTES:
                return Page([], None)
            low, high = max(low, exact), min(high, exact + b"\xff")
        if after is not None:
            last = decode_cursor(field.prefix, after, MAX_ENTRY_BYTES)
            low, high = (low, min(high, last)) if reverse else (max(low, last + b"\0"), high)
        entries = list(_limited(self._buffer.scan(field, low, high, reverse=reverse), limit + 1))
        cursor = encode_cursor(field.prefix, entries[limit - 1]) if len(entries) > limit else None
        return Page([self._row(entry) for entry in entries[:limit]], cursor)

    def first(self, *, prefix: Prefix | None = None, start: object = None, stop: object = None) -> tuple[K, V] | None:
        """Returns the table's `(key, value)` pair with the lowest index key in the range, or None."""
        return next(self.items(prefix=prefix, start=start, stop=stop, limit=1), None)

    def last(self, *, prefix: Prefix | None = None, start: object = None, stop: object = None) -> tuple[K, V] | None:
        """Returns the table's `(key, value)` pair with the highest index key in the range, or None."""
        return next(self.items(prefix=prefix, start=start, stop=stop, limit=1, reverse=True), None)

    def matching(self, key: object, *, limit: int | None = None, reverse: bool = False) -> Iterator[tuple[K, V]]:
        """Yields the table's `(key, value)` pairs whose index key equals `key`."""
        low = self._encode(key, self._field.accepts_key)
        if len(low) >= MAX_ENTRY_BYTES:
            return iter(())
        return self._rows_between(low, low + b"\xff", limit, reverse=reverse)

    def get(self, key: object, default: Any = None, /) -> V | Any:
        """Returns the value of the first row whose index key equals `key`, or `default` if there is none."""
        return next((value for _, value in self.matching(key, limit=1)), default)

    def keys(self) -> Iterator[K]:
        """Yields the table's keys in the order of the index. Iterating over the index does the same."""
        return (key for key, _ in self.items())

    def values(self) -> Iterator[V]:
        """Yields the table's values in the order of the index."""
        return (value for _, value in self.items())

    def __getitem__(self, key: object) -> V:
        for _, value in self.matching(key, limit=1):
            return value
        raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return next(self.matching(key, limit=1), None) is not None

    def __iter__(self) -> Iterator[K]:
        return self.keys()

    def __reversed__(self) -> Iterator[K]:
        return (key for key, _ in self.items(reverse=True))

    def __len__(self) -> int:
        self._buffer.refresh(self._field)
        return self._buffer.entries.length(self._field.prefix)

    def _range(self, prefix: Prefix | None, start: object, stop: object) -> tuple[bytes, bytes]:
        field = self._field
        low, high = range_of(field.prefix, prefix)
        # A prefix that selects rows is accepted in any case, because the function's annotation may be wrong.
        if prefix is not None and not field.accepts_prefix(prefix) and self._buffer.entries.first(low, high) is None:
            raise TypeError(
                f"the keys of the index {field.name} cannot start with a prefix of this type; if the keys are tuples,"
                ' pass a tuple with the types of their first elements, as in prefix=("ann",)'
            )
        if start is not None:
            low = max(low, self._encode(start, field.accepts_bound))
        if stop is not None:
            high = min(high, self._encode(stop, field.accepts_bound))
        return low, high

    def _encode(self, key: object, accepts: Callable[[Any], bool]) -> bytes:
        """Returns the position of an index key among the entries. Raises TypeError if the key has the wrong type."""
        field = self._field
        encoded = field.prefix + key_codec.encode(key)
        if not accepts(key):
            entry = self._buffer.entries.first(*range_of(field.prefix, None))
            if entry is None or field.accepts_key(field.index_key(entry)):  # Otherwise, the annotation is wrong.
                raise TypeError(
                    f"the index {field.name} has keys of type {format_type(field.key_type)}, which cannot be compared"
                    f" with this {type(key).__name__}; pass a value of that type, or use `prefix` for a part of a key"
                )
        return encoded

    def _rows_between(self, low: bytes, high: bytes, limit: int | None, *, reverse: bool) -> Iterator[tuple[K, V]]:
        for entry in _limited(self._buffer.scan(self._field, low, high, reverse=reverse), limit):
            yield self._row(entry)

    def _row(self, entry: bytes) -> tuple[K, V]:
        table, key = self._field.table, self._field.table_key(entry)
        value = self._buffer.rows.get(table.prefix + key, table.codec)
        if value is ABSENT:
            raise self._field.mismatch()
        return table.decode_key(key), value

    def _bound(self, field: IndexField, buffer: IndexBuffer) -> Self:
        bound = copy.copy(self)
        bound._field, bound._buffer = field, buffer
        return bound


def _limited(entries: Iterator[bytes], limit: int | None) -> Iterator[bytes]:
    count = 0
    while (limit is None or count < limit) and (entry := next(entries, None)) is not None:
        yield entry
        count += 1


class IndexField:
    """The descriptor for a declared index."""

    def __init__(self, name: str, declared: Index[Any, Any], table: TableField) -> None:
        self.name, self.declared, self.table, self.unique = name, declared, table, declared._unique
        self.prefix = prefix_of(name)
        self.schema = json.dumps({"index": table.name, "unique": self.unique})

    @functools.cached_property
    def digest(self) -> str:
        """The digest of the index function. It is computed late, because helpers may be defined after the class."""
        return analyze(self.declared._function, self.table.codec.declared_classes()).digest

    @functools.cached_property
    def key_type(self) -> Any:
        return key_type(self.declared._function, self.table.codec.root)

    @functools.cached_property
    def accepts_prefix(self) -> Callable[[Any], bool]:
        return prefix_checker(self.key_type)

    @functools.cached_property
    def accepts_key(self) -> Callable[[Any], bool]:
        return key_checker(self.key_type, is_bound=False)

    @functools.cached_property
    def accepts_bound(self) -> Callable[[Any], bool]:
        return key_checker(self.key_type, is_bound=True)

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return self
        buffer: IndexBuffer | None = machine._index_buffer
        if buffer is None:
            if machine._rows.legacy:
                raise VersionNotActive("indexes require cluster version 3; upgrade Oarlock on every member first")
            raise TypeError(f"a migration cannot read the index {self.name}, which is built after the migration")
        buffer.check(self)
        bound = machine.__dict__[self.name] = self.declared._bound(self, buffer)
        return bound

    def entry(self, row: bytes, value: Any) -> bytes | None:
        """Returns the LMDB key of the index entry for a row with this `value`, or None if the row is not indexed."""
        key = None if value is ABSENT else self.declared._function(value)
        if key is None:
            return None
        try:
            entry = self.prefix + key_codec.encode(key) + row[len(self.table.prefix) :]
        except (TypeError, ValueError) as error:
            raise TypeError(f"the function of the index {self.name} returned an invalid key: {error}") from None
        if len(entry) > MAX_ENTRY_BYTES:
            limit = MAX_ENTRY_BYTES - len(self.prefix)
            raise key_codec.KeyTooLong(f"a key of the index {self.name} plus its row's key exceeds {limit} bytes")
        return entry

    def table_key(self, entry: bytes) -> bytes:
        """Returns the encoded table key, which is the last part of an index entry and follows the index key."""
        return entry[key_codec.end_of(entry, len(self.prefix)) :]

    def index_key(self, entry: bytes) -> Any:
        return key_codec.decode(entry[len(self.prefix) : key_codec.end_of(entry, len(self.prefix))])

    def violation(self, entry: bytes) -> Rejected:
        key = self.index_key(entry)
        reason = f"two rows of {self.table.name} would have the key {key!r} in the unique index {self.name}"
        return Rejected(reason, code="unique_violation")

    def mismatch(self) -> IndexMismatch:
        return IndexMismatch(
            f"the index {self.name} does not match its function; the function must depend only on the value, and a"
            " changed function needs a higher `version` of the class, which rebuilds the index"
        )


class IndexBuffer:
    """Keeps the indexes up to date during one command, or gives a query access to them.

    `indexes` maps the key prefix of each table to its usable indexes. During a rolling update, some indexes must not be
    read, and some tables must not be changed. `unusable` lists those indexes by name, and those tables by prefix. Each
    value in `unusable` is a function that creates the error to raise.
    """

    def __init__(
        self,
        rows: Rows,
        indexes: Mapping[bytes, Sequence[IndexField]],
        unusable: Mapping[str | bytes, Callable[[], Exception]],
    ) -> None:
        self.rows, self._indexes, self._unusable = rows, indexes, unusable
        self.entries = rows.sibling()
        self._current: dict[bytes, list[bytes | None]] = {}  # the entries of each row that has been indexed again
        self._accessed: list[bytes] = []
        if rows.writable:
            rows.accessed = self._accessed
        self._positions: dict[IndexField, int] = {}  # the length of `_accessed` at the last read of each index
        self._checked_keys: defaultdict[IndexField, dict[bytes, object]] = defaultdict(dict)  # index keys by row
        self._moved: set[bytes] = set()  # the entries that resulted from a change in place
        self._checks_left = MAX_ROW_CHECKS
        self.partial_reads: dict[IndexField, PartialReads] = {}

    def check(self, index: IndexField) -> None:
        if index.name in self._unusable:
            raise self._unusable[index.name]()

    def scan(self, index: IndexField, low: bytes, high: bytes, *, reverse: bool) -> Iterator[bytes]:
        """Yields the entries from `low` up to, but not including, `high` that match the present value of their row."""
        entries = keys_between(self.entries, low, high, None, reverse=reverse)
        if not self.rows.writable or not index.table.codec.mutable:
            yield from entries
            return
        self.refresh(index, (low, high))
        visited: set[bytes] = set()
        for entry in entries:
            row = index.table.prefix + index.table_key(entry)
            if row in self.rows.cells:
                self._check_rows(index, [row])
                # A loop that moves each row forward in place must not meet those rows again.
                if not self.entries.has(entry) or (row in visited and entry in self._moved):
                    continue
            visited.add(row)
            yield entry

    def refresh(self, index: IndexField, span: tuple[bytes, bytes] | None = None) -> None:
        """Updates the entries of the rows that were modified in place, before a read of `span` or of the length."""
        if not self._accessed or not index.table.codec.mutable:
            return
        accessed = self._accessed[max(0, self._positions.get(index, 0) - RECENT_ACCESSES) :]
        self._positions[index] = len(self._accessed)
        rows = [row for row in dict.fromkeys(accessed) if row.startswith(index.table.prefix) and row in self.rows.cells]
        if self._checks_left > 0:
            self._checks_left -= len(self._checked_keys[index])
            rows += self._checked_keys[index]
        else:
            reads = self.partial_reads.setdefault(index, PartialReads())
            reads.ranges.add(span)
            reads.checked, self.rows.on_reuse = set(rows), self._check_skipped
        self._check_rows(index, rows)

    def _check_skipped(self, row: bytes) -> None:
        for index, reads in self.partial_reads.items():
            if row not in reads.checked and row in self._checked_keys[index]:
                self._check_rows(index, [row])
                reads.checked.add(row)

    def verify_reads(self) -> None:
        """Raises MissedChange if a partial read may have been wrong. Call it when the command has ended."""
        for row in self.rows.cells:
            self._check_skipped(row)
        for index, reads in self.partial_reads.items():
            if reads.may_be_wrong():
                raise MissedChange(
                    f"a read of the index {index.name} may have missed a row that was modified in place, because the"
                    f" command has loaded too many rows; write self.{index.table.name}[key] = value directly after each"
                    " change, or use smaller batches"
                )

    def _check_rows(self, index: IndexField, rows: Iterable[bytes]) -> None:
        cells, function, keys = self.rows.cells, index.declared._function, self._checked_keys[index]
        for row in rows:
            if (value := cells[row].value) is ABSENT:
                continue
            try:
                if (key := function(value)) == keys.get(row, ABSENT):
                    continue
                entry = index.entry(row, value)
            except Exception:  # The command may be halfway through a change. `finish` reports an error that remains.
                keys[row] = ABSENT
                continue
            if entry is None or not self.entries.has(entry):
                self._move(index, row, entry)
            keys[row] = key

    def _move(self, index: IndexField, row: bytes, entry: bytes | None) -> None:
        indexes = self._indexes[index.table.prefix]
        current, position = self._current.get(row) or self._stored(indexes, row), indexes.index(index)
        if current[position] != entry:
            reads = self.partial_reads.get(index)
            if reads is not None and row not in reads.checked and row in self._checked_keys[index]:
                reads.late_moves.append((current[position], entry))
            self._replace(index, current[position], entry)
            current[position], self._current[row] = entry, current
            if entry is not None:
                self._moved.add(entry)

    def _replace(self, index: IndexField, before: bytes | None, after: bytes | None) -> None:
        if before is not None:
            self.entries.put(index.prefix, before, ABSENT, RAW)
        if after is not None:
            self.entries.put(index.prefix, after, ENTRY_VALUE, RAW)

    def update(self, table: bytes, row: bytes, value: Any) -> None:
        """Updates every index of `table` after the row with the key `row` has been set to `value`."""
        if table in self._unusable:
            raise self._unusable[table]()
        indexes = self._indexes.get(table)
        if not indexes:
            return
        new = [index.entry(row, value) for index in indexes]
        for index, before, after in zip(
            indexes, self._current.get(row) or self._stored(indexes, row), new, strict=True
        ):
            if before != after:
                self._replace(index, before, after)
                self._checked_keys[index].pop(row, None)
        self._current[row] = new
        self._accessed.append(row)
        for reads in self.partial_reads.values():
            reads.checked.add(row)

    def _stored(self, indexes: Sequence[IndexField], row: bytes) -> list[bytes | None]:
        data = self.rows.stored(row)
        value = ABSENT if data is None else indexes[0].table.codec.decode(data)
        entries = [index.entry(row, value) for index in indexes]
        for index, entry in zip(indexes, entries, strict=True):
            if entry is not None and not self.entries.has(entry):
                raise index.mismatch()
        return entries

    def finish(self, changes: Changes) -> Changes:
        """Updates the indexes at the end of a command, checks unique indexes, and returns the changed index entries."""
        for row in dict.fromkeys([*self._current, *(key for key, _, _ in changes)]):
            cell = self.rows.cells[row]
            if cell.codec.mutable or row not in self._current:
                self.update(table_of(row), row, cell.value)
        for row, entries in self._current.items():
            for index, entry in zip(self._indexes[table_of(row)], entries, strict=True):
                if index.unique and entry is not None:
                    low = entry[: key_codec.end_of(entry, len(index.prefix))]
                    if len(list(keys_between(self.entries, low, low + b"\xff", 2, reverse=False))) > 1:
                        raise index.violation(entry)
        return self.entries.changes()
