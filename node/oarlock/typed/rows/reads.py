"""Records the reads of a command or query, so that it is run again only when the data that it read has changed."""

from collections.abc import Iterable
from enum import IntEnum
from itertools import accumulate
from typing import Final, NamedTuple

from oarlock.typed.keys.key_codec import after
from oarlock.typed.rows.source import RowSource, end_of_table, table_of

MAX_READS: Final = 256
"""How many reads of one command or query are recorded individually. See safety rule 33 (bounded resources).

For any further reads, only one key range per table is recorded. That range grows to cover all of these reads.
"""

SPAN_BYTES: Final = 700  # the memory for recording and indexing one read, without its keys
SMALL_READ_SET_BYTES: Final = 2048  # Each query or command may record this much, even if the total is at its limit.
SUMMARY_KEY_BYTES: Final = 32

type Span = tuple[bytes, bytes]
"""A range of keys, as a pair of an inclusive start and an exclusive end."""


class ReadKind(IntEnum):
    GET = 0
    FIRST = 1
    LAST = 2
    LENGTH = 3
    RANGE = 4  # a summary of many reads, whose results are not known


class Read(NamedTuple):
    """Records one call to a method of `RowSource`, and the result of that call.

    If two commands make the same call and get the same result, their `Read` objects are equal.
    """

    kind: ReadKind
    low: bytes
    high: bytes
    seen: object

    @property
    def span(self) -> Span:
        """The range of keys that this read depends on. A write outside this range cannot change the read's result."""
        if isinstance(self.seen, bytes):
            return (self.low, self.seen + b"\0") if self.kind is ReadKind.FIRST else (self.seen, self.high)
        return self.low, self.high

    def holds(self, source: RowSource) -> bool:
        """Repeats the read on `source`, and returns True if the result is unchanged.

        Always returns False for the kind RANGE, which stands for many reads whose results were not recorded.
        """
        match self.kind:
            case ReadKind.GET:
                return _summary(source.get(self.low)) == self.seen
            case ReadKind.FIRST:
                return source.first(self.low, self.high) == self.seen
            case ReadKind.LAST:
                return source.last(self.low, self.high) == self.seen
            case ReadKind.LENGTH:
                return source.length(self.low) == self.seen
        return False


def _summary(value: bytes | None) -> int | None:
    return None if value is None else hash(value)


class RecordingRows:
    """A `RowSource` that passes each read on to `source`, and records the read and its result."""

    def __init__(self, source: RowSource) -> None:
        self._source = source
        self._reads: dict[Read, None] = {}
        self._ranges: dict[bytes, Span] = {}  # by table

    def get(self, key: bytes) -> bytes | None:
        value = self._source.get(key)
        self._record(Read(ReadKind.GET, key, key + b"\0", _summary(value)))
        return value

    def first(self, low: bytes, high: bytes) -> bytes | None:
        key = self._source.first(low, high)
        self._record(Read(ReadKind.FIRST, low, high, key))
        return key

    def last(self, low: bytes, high: bytes) -> bytes | None:
        key = self._source.last(low, high)
        self._record(Read(ReadKind.LAST, low, high, key))
        return key

    def length(self, table: bytes) -> int:
        length = self._source.length(table)
        self._record(Read(ReadKind.LENGTH, table, end_of_table(table), length))
        return length

    def reads(self) -> list[Read]:
        return [*self._reads, *(Read(ReadKind.RANGE, low, high, object()) for low, high in self._ranges.values())]

    def _record(self, read: Read) -> None:
        if read.low >= read.high:
            return
        if len(self._reads) < MAX_READS:
            self._reads[read] = None
            return
        table, (low, high) = table_of(read.low), read.span
        span = self._ranges.get(table, (low, high))
        self._ranges[table] = (min(low, span[0]), max(high, span[1]))


def merged_spans(reads: Iterable[Read]) -> list[Span]:
    """Returns the key ranges of all reads in order. Ranges that overlap or touch are merged."""
    merged: list[Span] = []
    for low, high in sorted(read.span for read in reads):
        if merged and low <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(high, merged[-1][1]))
        else:
            merged.append((low, high))
    return merged


def size_of_spans(spans: Iterable[Span]) -> int:
    return sum(SPAN_BYTES + len(low) + len(high) for low, high in spans)


def table_spans(spans: Iterable[Span]) -> list[Span]:
    """Returns one range with short bounds for each table, which together contain all of `spans`."""
    by_table: dict[bytes, Span] = {}
    for low, high in spans:
        lowest, highest = by_table.get(table := table_of(low), (low, high))
        by_table[table] = min(low, lowest), max(high, highest)
    return [_shortened(low, high, len(table) + SUMMARY_KEY_BYTES) for table, (low, high) in by_table.items()]


def summarized(reads: list[Read]) -> list[Read]:
    """Returns the first reads up to `SMALL_READ_SET_BYTES`, and one range per table for the others."""
    sizes = accumulate(size_of_spans([read.span]) for read in reads)
    kept = sum(size_bytes <= SMALL_READ_SET_BYTES for size_bytes in sizes)
    ranges = table_spans(read.span for read in reads[kept:])
    return [*reads[:kept], *(Read(ReadKind.RANGE, low, high, object()) for low, high in ranges)]


def _shortened(low: bytes, high: bytes, length: int) -> Span:
    return low[:length], high if len(high) <= length else after(high[:length])
