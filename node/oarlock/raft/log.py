"""Holds the end of the Raft log in memory. Everything up to the start index is committed.

Invariants:
* Log indexes are contiguous from `start_index` + 1.
* Entries at or below `start_index` have left memory. Only the term and cluster time at `start_index` are kept. The
  entries from `stored_from` on can still be read from disk for a peer.
* The driver is asked to write each entry only once. An index is written again only after a truncation.

    start_index          next_to_persist        last_index
        |  e  e  e  e  e  e  |  e  e  e  e  e  e  |
"""

from array import array
from bisect import bisect_left
from collections.abc import Sequence

from oarlock.raft.configurations import NOTHING_PLACED
from oarlock.raft.errors import LocalError
from oarlock.raft.types import Entry, LogBase, SnapshotMeta

ENTRY_OVERHEAD_BYTES = 24
"""The size of an entry on the network and on disk, excluding its data. Adding this overhead makes empty entries count
toward size limits."""

ENTRY_MEMORY_BYTES = 160
"""The approximate memory that an entry uses in addition to its data."""


def size_of(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


def memory_of(entry: Entry) -> int:
    return len(entry.data) + ENTRY_MEMORY_BYTES


def base_of(snapshot: SnapshotMeta | None) -> LogBase:
    """Returns the base of a log that continues from `snapshot`, or of a log that starts at index 1."""
    if snapshot is None:
        return LogBase(0, 0, 0, NOTHING_PLACED)
    return LogBase(snapshot.index, snapshot.term, snapshot.time_ms, snapshot.placed)


def batch_of(entries: Sequence[Entry], offset: int, max_bytes: int) -> tuple[Entry, ...]:
    """Returns up to `max_bytes` of `entries`, starting at `offset`. The first entry may exceed that limit."""
    for end in range(offset, len(entries)):
        max_bytes -= size_of(entries[end])
        if max_bytes < 0 and end > offset:
            return tuple(entries[offset:end])
    return tuple(entries[offset:])


class Log:
    __slots__ = (
        "_entries",
        "_totals",
        "installed_index",
        "last_index",
        "next_to_persist",
        "start_index",
        "start_term",
        "start_time_ms",
        "stored_from",
    )

    def __init__(self, start_index: int, start_term: int, start_time_ms: int, entries: Sequence[Entry]) -> None:
        """`entries` must already be durable. Raises LocalError if they do not directly follow `start_index`."""
        self.start_index = start_index
        self.start_term = start_term
        self.start_time_ms = start_time_ms
        self._entries: list[Entry] = []
        self._totals = array("q", [0])  # The running total of `memory_of`, at each index from `start_index` on.
        self.stored_from = start_index + 1
        self.installed_index = 0  # The index of the last snapshot that replaced the log.
        self.last_index = start_index
        self.append(entries)
        self.next_to_persist = self.last_index + 1

    @property
    def first_index(self) -> int:
        return self.start_index + 1

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self.start_term

    @property
    def last_time_ms(self) -> int:
        return self._entries[-1].time_ms if self._entries else self.start_time_ms

    @property
    def memory_bytes(self) -> int:
        return self._totals[-1] - self._totals[0]

    def start_within(self, max_bytes: int) -> int:
        """Returns the lowest start index at which the log would take at most `max_bytes` of memory."""
        return self.start_index + bisect_left(self._totals, self._totals[-1] - max_bytes)

    def limited(self, low: int, high: int, max_bytes: int) -> tuple[list[Entry], int]:
        """Returns the entries from `low` until they reach `high` or take `max_bytes` of memory, and their memory."""
        totals, start = self._totals, low - self.start_index - 1
        end = bisect_left(totals, totals[start] + max_bytes, start + 1, high - self.start_index)
        return self._entries[start:end], totals[end] - totals[start]

    def term_at(self, index: int) -> int | None:
        """Returns the term of the entry at `index`, or None if the index is compacted or beyond the end of the log."""
        offset = index - self.start_index
        if offset == 0:
            return self.start_term
        if offset > 0 and index <= self.last_index:
            return self._entries[offset - 1].term
        return None

    def matches(self, index: int, term: int) -> bool:
        return self.term_at(index) == term

    def last_not_above(self, index: int, term: int) -> tuple[int, int]:
        """Returns the (index, term) of the last entry that has an index <= `index` and a term <= `term`.

        If that entry has been compacted, its term is unknown and is returned as 0.

        Like etcd's findConflictByTerm, this method lets a leader repair a follower's log with one probe per term
        instead of one per entry. For example, if the log has the terms 1 1 2 2 2, then the result for (5, 1) is (2, 1).
        """
        candidate = min(index, self.last_index)
        while candidate > self.start_index and self._entries[candidate - self.start_index - 1].term > term:
            candidate -= 1
        return candidate, self.term_at(candidate) or 0

    def entries(self, low: int, high: int) -> list[Entry]:
        """Returns the entries from `low` to `high` inclusive. Raises LocalError if any of them is not in the log."""
        if low > high:
            return []
        if low <= self.start_index or high > self.last_index:
            raise LocalError(
                f"entries {low}..{high} were requested, but the log has only {self.first_index}..{self.last_index}"
            )
        return self._entries[low - self.start_index - 1 : high - self.start_index]

    def batch(self, low: int, max_bytes: int) -> tuple[Entry, ...]:
        """Returns up to `max_bytes` of consecutive entries from `low`. The first entry may exceed that limit."""
        offset = low - self.start_index - 1
        if low == self.last_index:  # The common case is a single new entry.
            return (self._entries[offset],)
        return batch_of(self._entries, offset, max_bytes)

    def append(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.index != self.last_index + 1 or entry.term < self.last_term:
                raise LocalError(
                    f"entry {entry.index} (term {entry.term}) cannot follow entry {self.last_index}"
                    f" (term {self.last_term})"
                )
            self._entries.append(entry)
            self._totals.append(self._totals[-1] + memory_of(entry))
            self.last_index = entry.index

    def truncate(self, index: int) -> None:
        """Drops the entry at `index` and all later entries."""
        del self._entries[index - self.start_index - 1 :]
        del self._totals[index - self.start_index :]
        self.last_index = index - 1
        self.next_to_persist = min(self.next_to_persist, index)

    def compact(self, index: int) -> None:
        """Drops the entries up to and including `index` from memory. They must be committed and durable."""
        if index <= self.start_index:
            return
        last = self._entries[index - self.start_index - 1]
        del self._totals[: index - self.start_index]
        del self._entries[: index - self.start_index]
        self.start_index, self.start_term, self.start_time_ms = index, last.term, last.time_ms

    def restart(self, index: int, term: int, time_ms: int) -> None:
        """Drops all entries and restarts the log after a snapshot at `index`."""
        self._entries.clear()
        del self._totals[1:]
        self.installed_index, self.stored_from = index, index + 1
        self.start_index, self.start_term, self.start_time_ms = index, term, time_ms
        self.last_index = index
        self.next_to_persist = index + 1

    def take_unpersisted(self) -> tuple[Entry, ...]:
        taken = self._entries[self.next_to_persist - self.start_index - 1 :]
        self.next_to_persist = self.last_index + 1
        return tuple(taken)
