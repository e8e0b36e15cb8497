"""Checks all records of one tree, for the scrub and for the verification of a copy (safety rule 50, record checks).

A walk reveals missing and extra records in two ways: each record must match its counterpart in another tree, and the
digests of the records must add up to the stored sum.

The tree can change between the steps of a walk. Writers therefore report each change to the walk's `RunningSum`, which
adjusts the sum of the part that has been read. An aborted transaction causes no false alarm, because a partial sum is
used only with a state that has the total for which it was computed.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from oarlock.machine import interruption
from oarlock.machine.checksums import damaged
from oarlock.machine.errors import RecordDamaged
from oarlock.machine.records import ALL, RecordTree, has_checksums

if TYPE_CHECKING:
    from oarlock.machine.trees import Trees

RECORD_COST_BYTES: Final = 256
"""Each record counts as this many additional bytes, so that a step over small records takes a bounded time."""
_MODULUS: Final = 1 << 128
_KEPT_SUMS: Final = 4


class TreeCheck(NamedTuple):
    """Describes how the records of one tree are checked, in addition to their checksums and their order.

    `visit` receives a record's key, its content, and the preceding key. It returns the
    record's share of the sum, or raises RecordDamaged.
    `stored_sum` returns the expected sum. `finish` runs once, after the last record.

    Only the scrub calls `find_counterpart` for each key. The check of a copy counts the records instead, which avoids
    random reads. `reads_in_file_order` is False if reading ahead in a compact copy would be wasteful.

    `is_metadata` marks a tree that has no keys or rows, and that the checks of unmarked trees read only through
    `stored_sum`. If a restore changes only such trees, it repeats only their checks.
    """

    records: RecordTree
    visit: Callable[[Trees, bytes, bytes, bytes], int] = lambda trees, key, content, previous: 0
    stored_sum: Callable[[Trees], int] = lambda trees: 0
    finish: Callable[[Trees], None] = lambda trees: None
    find_counterpart: Callable[[Trees, bytes], None] | None = None
    reads_in_file_order: bool = True
    is_metadata: bool = False


class RunningSum:
    """The sum of the digests of all records that a walk will not visit anymore.

    These are the records up to `position`, and those after `end`, which was the last key when the walk started.
    """

    __slots__ = ("_earlier", "backlog", "end", "partial", "position", "total", "tree")

    def __init__(self, tree: str, position: bytes, end: bytes, total: int) -> None:
        self.tree, self.position, self.end = tree, position, end
        self.total, self.partial = total, 0
        self.backlog = 0  # To get closer to its end, the walk reads two records for each new record ahead of it.
        self._earlier: deque[tuple[int, int]] = deque(maxlen=_KEPT_SUMS)

    def add(self, key: bytes, difference: int, is_new: bool) -> None:
        """Reports a write that changes the sum of the tree by `difference`."""
        self.total += difference
        if self.position < key <= self.end:
            self.backlog += 2 * is_new
        else:
            self.partial += difference

    def select(self, total: int) -> bool:
        """Continues with the state whose sum is `total`. Returns False if its partial sum is unknown."""
        current = self.total % _MODULUS, self.partial
        known = dict((*self._earlier, current))
        if total not in known:
            return False
        self.total, self.partial = total, known[total]
        self._earlier.append((self.total, self.partial))
        return True

    def advance(self, position: bytes, digests: int, records: int) -> None:
        self.position, self.backlog = position, max(0, self.backlog - records)
        self.partial += digests
        self._earlier.clear()


def running_sum(trees: Trees, tree: str, total: int = 0) -> RunningSum | None:
    """Returns the object to which a job must report its writes to `tree`, if any. `total` is the stored sum."""
    running: RunningSum | None = getattr(trees.named, "running_sum", None)
    return running if running is not None and running.tree == tree and running.select(total) else None


class TreeWalk:
    """One pass over a tree. If it starts after the key `start`, it cannot check the sum."""

    def __init__(self, check: TreeCheck, start: bytes = b"") -> None:
        self.sum: RunningSum | None = None
        self.position = self._start = start
        self.visited = 0
        self.is_done = False
        self._check = check

    def step(self, trees: Trees, max_bytes: int) -> int:
        """Checks at least one record, and returns the unused part of `max_bytes`. Raises RecordDamaged."""
        try:
            return self._step(trees, max_bytes)
        except (struct.error, IndexError) as error:
            raise RecordDamaged(f"the tree {self._check.records.name!r} has a malformed record: {error}") from error

    def _step(self, trees: Trees, budget: int) -> int:
        records, visit, stored_sum, finish, find_counterpart, *_ = self._check
        cursor, total = records.cursor(trees), stored_sum(trees)
        if self.sum is None or not self.sum.select(total):
            self.sum = RunningSum(records.name, self._start, cursor.key() if cursor.last() else b"", total)
        previous, end = self.sum.position, self.sum.end
        digests = count = 0
        check, txn, tree = interruption.current.check, trees.txn, trees.named[records.name]
        key, content = records.seek(trees, cursor, previous)
        if key and key == previous:
            key, content = records.next(trees, cursor, key)
        while key and (budget > 0 or not count):
            check()
            digest = visit(trees, key, content, previous)
            if key > end:  # It has been visited nevertheless, because a damaged key must not end the walk.
                key = b""
                break
            # A cursor that moves from record to record never compares the keys in the branch pages.
            if not txn.cursor(tree).set_key(key):
                raise damaged(records.name, key, "cannot be found by its key")
            if find_counterpart is not None:
                find_counterpart(trees, key)
            digests, count, previous = digests + digest, count + 1, key
            budget -= RECORD_COST_BYTES + len(content)
            key, content = records.next(trees, cursor, key)
        self.sum.advance(previous, digests, count)
        self.position, self.visited = previous, self.visited + count
        if key:
            return 0
        if not self._start and self.sum.partial % _MODULUS != total:
            raise RecordDamaged(f"the records in the tree {records.name!r} do not match their digest")
        finish(trees)
        self.is_done = True
        return budget


def check_trees(trees: Trees, checks: Iterable[TreeCheck]) -> None:
    """Checks complete trees in one transaction, in constant memory. Raises RecordDamaged."""
    for check in checks:
        if check.records.name in trees.named:  # A file from an earlier release may lack the tree.
            walk = TreeWalk(check._replace(find_counterpart=None))
            walk.step(trees, ALL)
            if walk.visited != check.records.count(trees):
                raise RecordDamaged(f"records are missing from the tree {check.records.name!r}")
        elif check.stored_sum(trees) or has_checksums(trees):
            raise RecordDamaged(f"the tree {check.records.name!r} is missing")


def check_equal_counts(trees: Trees, first: RecordTree, second: RecordTree) -> None:
    if first.count(trees) != second.count(trees):
        raise RecordDamaged(f"the trees {first.name!r} and {second.name!r} have different numbers of records")
