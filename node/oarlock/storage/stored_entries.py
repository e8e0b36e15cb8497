"""Presents a recovered log that is too long for memory as a sequence of entries (safety rule 48, log tail)."""

from collections.abc import Sequence
from typing import overload

from oarlock.raft.configurations import placed_in
from oarlock.raft.types import Entry, LogBase, PlacedConfiguration
from oarlock.storage.errors import Corrupt, LogUnavailable
from oarlock.storage.log_index import LogIndex

WINDOW_BYTES = 1 << 20


class StoredEntries(Sequence[Entry]):
    """The entries at the log indexes `indexes`. A slice is another view, and reads nothing.

    `recent` is the end of the log, and starts with a committed entry. Access to an earlier entry blocks, and can raise
    Corrupt or OSError. `configurations` are the configuration entries before `recent`.
    """

    def __init__(
        self, log_index: LogIndex, indexes: range, recent: Sequence[Entry], configurations: Sequence[Entry]
    ) -> None:
        self._log_index = log_index
        self.indexes, self.recent, self.configurations = indexes, recent, configurations
        self._window: list[Entry] = []

    def __len__(self) -> int:
        return len(self.indexes)

    @overload
    def __getitem__(self, at: int) -> Entry: ...
    @overload
    def __getitem__(self, at: slice) -> Sequence[Entry]: ...
    def __getitem__(self, at: int | slice) -> Entry | Sequence[Entry]:
        if isinstance(at, slice):
            return StoredEntries(self._log_index, self.indexes[at], self.recent, self.configurations)
        index = self.indexes[at]
        for entries in (self.recent, self._window):
            if entries and entries[0].index <= index <= entries[-1].index:
                return entries[index - entries[0].index]
        try:
            self._window = self._log_index.read(index, self.indexes[-1], WINDOW_BYTES)
        except LogUnavailable as error:
            raise Corrupt(f"the log is damaged: {error}") from error
        return self._window[0]


def configurations_in(entries: Sequence[Entry]) -> list[PlacedConfiguration]:
    """Returns the configurations in `entries`, without reading from disk."""
    if not isinstance(entries, StoredEntries):
        return placed_in(entries)
    return placed_in(entry for entry in (*entries.configurations, *entries.recent) if entry.index in entries.indexes)


def part_in_memory(base: LogBase, entries: Sequence[Entry]) -> tuple[LogBase, Sequence[Entry]]:
    """Takes the whole log after `base`, and returns the base and the entries of the part that is in memory."""
    if not isinstance(entries, StoredEntries) or not entries or entries.recent[0].index <= base.index:
        return base, entries
    first = entries.recent[0]
    placed = [base.placed, *configurations_in(entries[: first.index - base.index])][-1]
    return LogBase(first.index, first.term, first.time_ms, placed), entries.recent[1:]
