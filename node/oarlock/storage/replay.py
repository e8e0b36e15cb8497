"""Computes the hard state and the log that result from a sequence of frames. This module does not access any files.

Invariants:
* A frame with entries replaces the log from the frame's first index onward, even if that index is covered by a
  snapshot. A truncated entry therefore never reappears.
* A snapshot marker is a record that restarts the log at a snapshot. The entries after the snapshot are kept only if the
  log has an entry with the snapshot's index and term (Raft paper, figure 13). This condition is checked when the marker
  is written, because the whole log is known then. The writer stores the result with the marker. Recovery could not
  repeat the check, because the segment with that entry may have been deleted:

    segment 1 [ 1 2 3 4 ]   segment 2 [ 5 6 | marker 4 | ... ]

  If segment 1 were deleted and the result were not stored, recovery could not tell whether entries 5 and 6 are valid.
"""

from collections.abc import Sequence

from oarlock.raft.log import memory_of
from oarlock.raft.types import Entry, EntryKind, HardState, SnapshotMeta
from oarlock.storage.frame import Frame


class Gap(ValueError):
    """A frame's entries are not contiguous with each other or with the preceding log."""


def check_contiguous(entries: Sequence[Entry]) -> None:
    """Raises Gap unless the entries have consecutive indexes."""
    for index, entry in enumerate(entries, entries[0].index):
        if entry.index != index:
            raise Gap(f"expected entry {index}, but found entry {entry.index}")


class Outline:
    """The term of each log index, without the entry data.

    When the log restarts at a snapshot, the later entries are kept only if the log has the snapshot's term at the
    snapshot's index. This class makes that check possible.
    """

    __slots__ = ("_base", "_runs", "last_index")

    def __init__(self) -> None:
        self._base: tuple[int, int] | None = None  # The (index, term) of the last marker.
        self._runs: list[tuple[int, int]] = []  # Ascending (first index, term) pairs. The last run ends at last_index.
        self.last_index: int | None = None  # None if the log is empty or its start is unknown.

    def copy(self) -> Outline:
        duplicate = Outline()
        duplicate._base, duplicate._runs, duplicate.last_index = self._base, self._runs.copy(), self.last_index
        return duplicate

    def add(self, frame: Frame) -> bool:
        """Updates the outline with the snapshot marker and the entries of `frame`.

        Returns True if the frame has a snapshot marker, and the existing entries after that snapshot are kept. Raises
        Gap if the entries are not contiguous. The outline must not be used after that error.
        """
        keeps_tail = frame.marker is not None and self.restart_after(frame.marker)
        if frame.entries:
            self.replace(frame.entries)
        return keeps_tail

    def restart_after(self, marker: SnapshotMeta) -> bool:
        keeps_tail = self._term_at(marker.index) == marker.term
        if not keeps_tail:
            self._runs, self.last_index = [], marker.index
        self._base = (marker.index, marker.term)
        self.forget(marker.index)
        return keeps_tail

    def replace(self, entries: Sequence[Entry]) -> None:
        check_contiguous(entries)
        first = entries[0].index
        if self.last_index is not None and first > self.last_index + 1:
            raise Gap(f"entry {first} cannot follow entry {self.last_index}")
        runs = self._runs
        while runs and runs[-1][0] >= first:
            runs.pop()
        if entries[0].term == entries[-1].term:  # Terms never decrease, so all entries have this term.
            if not runs or runs[-1][1] != entries[0].term:
                runs.append((first, entries[0].term))
        else:
            for entry in entries:
                if not runs or runs[-1][1] != entry.term:
                    runs.append((entry.index, entry.term))
        self.last_index = entries[-1].index

    def forget(self, index: int) -> None:
        """Drops the terms whose last entry is at or before `index`, because they will not be looked up again."""
        while len(self._runs) > 1 and self._runs[1][0] <= index + 1:
            del self._runs[0]

    def _term_at(self, index: int) -> int | None:
        if self._base is not None and index == self._base[0]:
            return self._base[1]
        if self.last_index is None or index > self.last_index:
            return None
        return next((term for first, term in reversed(self._runs) if first <= index), None)


class Replay:
    """A log that is being replayed. `entries` are contiguous, and start after the marker if there is one.

    After `trim`, `entries` are only the end of the log, which starts at `first_index`.
    """

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.marker: SnapshotMeta | None = None
        self.entries: list[Entry] = []
        self.trimmed_configurations: list[Entry] = []
        self._trimmed = range(0)  # The indexes of the entries that `trim` has dropped.
        self._trimmed_terms = Outline()

    @property
    def first_index(self) -> int:
        """The first index of a log that is not empty."""
        return self._trimmed[0] if self._trimmed else self.entries[0].index

    def trim(self, max_bytes: int) -> None:
        """Drops the oldest entries until the rest takes `max_bytes` of memory. Keeps the last committed entry."""
        excess, count = sum(map(memory_of, self.entries)) - max_bytes, 0
        while excess > 0 and count + 1 < len(self.entries) and self.entries[count].index < self.hard_state.commit:
            excess -= memory_of(self.entries[count])
            count += 1
        if dropped := self.entries[:count]:
            if not self._trimmed:
                self._trimmed_terms, self.trimmed_configurations = Outline(), []
            self._trimmed = range(self.first_index, dropped[-1].index + 1)
            self._trimmed_terms.replace(dropped)
            self.trimmed_configurations += [entry for entry in dropped if entry.kind == EntryKind.CONFIGURATION]
            del self.entries[:count]

    def add(self, frame: Frame, keeps_tail: bool) -> None:
        """Applies `frame` to the log. Raises Gap."""
        self.hard_state = frame.hard_state
        if frame.marker is not None:
            self._restart_after(frame.marker, keeps_tail)
        if frame.entries:
            self._replace(frame.entries)

    @property
    def last_index(self) -> int | None:
        """The last log index, or None if the log is empty or the frames that showed that index were deleted."""
        if self.entries:
            return self.entries[-1].index
        return self.marker.index if self.marker is not None else None

    def outline(self) -> Outline:
        """Returns the term of each index in the log that has been replayed so far, as an `Outline`."""
        outline = Outline()
        if self.marker is not None:
            outline.restart_after(self.marker)
        if self._trimmed:
            outline._runs, outline.last_index = self._trimmed_terms._runs.copy(), self._trimmed[-1]
        if self.entries:
            outline.replace(self.entries)
        return outline

    def _restart_after(self, marker: SnapshotMeta, keeps_tail: bool) -> None:
        last = self.last_index
        self._trimmed = range(max(self._trimmed.start, marker.index + 1), self._trimmed.stop if keeps_tail else 0)
        self.entries = [entry for entry in self.entries if entry.index > marker.index] if keeps_tail else []
        # The entries right after the marker may have been in a deleted segment. In that case the known log does not
        # start at the marker, so the marker is dropped. A later snapshot covers the deleted entries.
        hidden = keeps_tail and (last is None or bool(self.entries and self.first_index > marker.index + 1))
        self.marker = None if hidden else marker

    def _replace(self, entries: tuple[Entry, ...]) -> None:
        check_contiguous(entries)
        first, last = entries[0].index, self.last_index
        if last is not None and first > last + 1:
            raise Gap(f"entry {first} cannot follow entry {last}")
        if self._trimmed and first < self._trimmed.stop:
            raise Gap(f"entry {first} cannot replace a committed entry")
        if self.entries and (keep := first - self.entries[0].index) < len(self.entries):
            del self.entries[max(keep, 0) :]
        marker_index = self.marker.index if self.marker is not None else None
        self.entries.extend(entry for entry in entries if marker_index is None or entry.index > marker_index)
