"""Adds up the sizes of keys by prefix, for a running store, a backup or an etcd snapshot. It performs no I/O.

Invariants:
* Memory does not depend on the number of keys, because only the largest entries of each level are kept.
* The totals of every reported entry are exact, because the input is sorted, and each prefix is therefore seen once.
* Compacted versions are ignored, so the result does not depend on whether they have been deleted yet.
"""

from collections import defaultdict
from collections.abc import Iterable
from heapq import heappush, heapreplace
from operator import sub
from typing import Final, NamedTuple

LARGEST_KEYS: Final = 10

type VersionSize = tuple[bytes, int, int, bool]
"""The key of a version, its revision, the size of its key and value, and whether it is a deletion."""


class Totals(NamedTuple):
    """`live_bytes` is the size of the current versions. `history_bytes` is the size of the other retained changes."""

    keys: int = 0
    live_bytes: int = 0
    history_bytes: int = 0
    changes: int = 0

    def minus(self, other: Totals) -> Totals:
        return Totals._make(map(sub, self, other, strict=False))


class Usage(NamedTuple):
    """A key, or a prefix with its largest children. `other` is the sum of the children that are not listed."""

    name: bytes
    is_key: bool
    totals: Totals
    children: tuple[Usage, ...] = ()
    other: Totals | None = None


class UsageReport(NamedTuple):
    root: Usage
    largest_keys: list[Usage]
    revision: int
    compact_revision: int


class _Largest:
    """Keeps the `limit` largest entries. Among entries of equal size, it keeps those that came first."""

    def __init__(self, limit: int) -> None:
        self._limit, self._order = limit, 0
        self._heap: list[tuple[int, int, bytes, Usage]] = []

    def offer(self, parent: bytes, name: bytes, is_key: bool, totals: Totals) -> None:
        size, has_room = totals.live_bytes + totals.history_bytes, len(self._heap) < self._limit
        if has_room or size > self._heap[0][0]:
            self._order -= 1
            item = size, self._order, parent, Usage(name, is_key, totals)
            if has_room:
                heappush(self._heap, item)
            else:
                heapreplace(self._heap, item)

    def descending(self) -> list[tuple[bytes, Usage]]:
        """Returns each entry with the name of its parent."""
        return [(parent, entry) for _, _, parent, entry in sorted(self._heap, reverse=True)]


class UsageCounter:
    """Builds the report for `prefix`, with `depth` levels and at most `limit` entries in each level.

    A child prefix ends at the first slash that does not directly follow its parent. The first level of Kubernetes' keys
    is therefore `/registry/` and not `/`.
    """

    def __init__(self, prefix: bytes, depth: int, limit: int, compact_revision: int) -> None:
        self._depth, self._compact_revision = depth, compact_revision
        self._levels = [_Largest(limit) for _ in range(depth)]
        self._largest_keys = _Largest(LARGEST_KEYS)
        self._sum = Totals()  # the totals of all finished keys
        self._open = [(prefix, self._sum)]  # the prefixes of the last key, each with the value of `_sum` at its start
        self._key = b""
        self._live_bytes = self._history_bytes = self._changes = self._newer_revision = 0

    def add(self, versions: Iterable[VersionSize]) -> None:
        """Adds versions of keys that have the prefix. All calls together must be sorted by key, then newest first."""
        compacted = self._compact_revision
        for key, revision, size, is_deletion in versions:
            if is_newest := key != self._key:
                self._finish_key()
                self._key = key
            if is_newest and not is_deletion:
                self._live_bytes, self._changes = size, 1
            elif (revision if is_deletion else self._newer_revision) > compacted:
                self._history_bytes += size
                self._changes += 1
            self._newer_revision = revision

    def finish(self, revision: int) -> UsageReport:
        self._finish_key()
        while len(self._open) > 1:
            self._close_prefix()
        children: dict[bytes, list[Usage]] = {}
        for level in reversed(self._levels):
            below, children = children, defaultdict(list)
            for parent, entry in level.descending():
                children[parent].append(entry if entry.is_key else _with_children(entry, below.get(entry.name, [])))
        prefix = self._open[0][0]
        root = _with_children(Usage(prefix, False, self._sum), children.get(prefix, []))
        largest_keys = [entry for _, entry in self._largest_keys.descending()]
        return UsageReport(root, largest_keys, revision, self._compact_revision)

    def _finish_key(self) -> None:
        if not self._changes:
            return
        key, opened, before = self._key, self._open, self._sum
        own = Totals(1 if self._live_bytes else 0, self._live_bytes, self._history_bytes, self._changes)
        self._live_bytes = self._history_bytes = self._changes = 0
        while not key.startswith(opened[-1][0]):
            self._close_prefix()
        while len(opened) <= self._depth:
            parent = opened[-1][0]
            if (slash := key.find(b"/", len(parent) + 1)) < 0:
                self._levels[len(opened) - 1].offer(parent, key, True, own)
                break
            opened.append((key[: slash + 1], before))
        self._largest_keys.offer(b"", key, True, own)
        self._sum = Totals(before[0] + own[0], before[1] + own[1], before[2] + own[2], before[3] + own[3])

    def _close_prefix(self) -> None:
        name, before = self._open.pop()
        self._levels[len(self._open) - 1].offer(self._open[-1][0], name, False, self._sum.minus(before))


def _with_children(entry: Usage, children: list[Usage]) -> Usage:
    if not children:
        return entry
    other = entry.totals
    for child in children:
        other = other.minus(child.totals)
    return entry._replace(children=tuple(children), other=other if other.changes else None)
