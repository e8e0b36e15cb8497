"""Measures how many bytes of history a compaction would free.

retention.py uses this measurement to limit the size of the history.

The cost of a change is the size of the version that it superseded, plus its own size if it is a tombstone. A compaction
to revision r frees as many bytes as the total cost of all changes up to r. Creating a key therefore costs nothing, and
deleting a key with a large value costs as much as that value.

The measurement is kept in the leader's memory. A new leader starts the measurement again, and assumes a cost of 0 for
the changes that it has not measured yet.
"""

from collections import deque

from oarlock.kv.encoding import LAST_SUB, META, REVISION_BYTES
from oarlock.kv.reads import history
from oarlock.kv.reads.history import KeyChange
from oarlock.machine import Trees, interruption

STEP_CHANGES = 1024
STEP_BYTES = 16 << 20
"""To avoid blocking the event loop, `measure` returns after it has read STEP_CHANGES changes or STEP_BYTES bytes."""
MARK_BYTES = 64 << 10

_RECORD_OVERHEAD_BYTES = META.size + 2 * REVISION_BYTES + 24  # The last term is for LMDB's node headers.


class HistoryMeter:
    """Tracks how many bytes a compaction would free, for a range of revisions that advances over time."""

    def __init__(self) -> None:
        self._position = (0, LAST_SUB)  # This is the revision and sub-revision of the last measured change.
        self._total = 0
        # Each mark has a revision and the value of `_total` at that revision. Marks are at least MARK_BYTES apart, and
        # the first mark is at or before the start of the window.
        self._marks = deque([(0, 0)])

    def measure(self, trees: Trees, start: int, end: int) -> None:
        """Measures the changes after revision `start` up to revision `end`.

        Each call does a limited amount of work, and continues where the previous call stopped or was interrupted.
        """
        if not start <= self._position[0] <= end:
            self._position, self._marks = (start, LAST_SUB), deque([(start, self._total)])
        while len(self._marks) > 1 and self._marks[1][0] <= start:
            self._marks.popleft()
        changes_left, bytes_left, more = STEP_CHANGES, STEP_BYTES, True
        while more and changes_left:
            changes, more = history.changes(trees, *self._position, end, changes_left)
            changes_left -= len(changes)
            for change in changes:
                bytes_left -= self._count_change(trees, change) + len(change.record)
                if bytes_left <= 0:
                    return
                interruption.current.check()

    def floor_within(self, limit_bytes: int) -> int:
        """Returns the revision to compact to, so that at most `limit_bytes` of the measured history remain.

        The result is approximate, because the meter records its running total only about once every MARK_BYTES.
        Compacting to the result can therefore free slightly more history than necessary.
        """
        fitting = (revision for revision, total in self._marks if self._total - total <= limit_bytes)
        return next(fitting, self._position[0])

    def _count_change(self, trees: Trees, change: KeyChange) -> int:
        """Computes the cost of a change, which is the number of bytes that compacting it frees.

        Adds the cost to the total, and returns the cost.
        """
        record_bytes = 2 * len(change.key) + _RECORD_OVERHEAD_BYTES  # Both trees store the key.
        superseded = history.previous_version(trees, change)
        cost = 0 if superseded is None else record_bytes + len(superseded.value)
        cost += record_bytes if change.deleted else 0
        self._total += cost
        self._position = change.revision, change.sub
        marked_revision, marked_total = self._marks[-1]
        if marked_revision == change.revision:
            self._marks[-1] = change.revision, self._total
        elif self._total - marked_total >= MARK_BYTES:
            self._marks.append((change.revision, self._total))
        return cost
