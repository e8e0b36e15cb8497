"""Finds the key ranges that contain a key, without visiting every range.

The index is a treap: a binary search tree that is ordered by range, and kept balanced by random priorities. Each node
also records the highest range end in its subtree. A search can therefore skip a subtree if all of its ranges end before
the key.
"""

from __future__ import annotations

from random import Random
from typing import Generic, TypeVar

T = TypeVar("T")


class _Node(Generic[T]):
    __slots__ = ("bounds", "highest_end", "items", "left", "priority", "right")

    def __init__(self, bounds: tuple[bytes, bytes], priority: float) -> None:
        self.bounds, self.priority, self.highest_end = bounds, priority, bounds[1]
        self.items: dict[T, None] = {}
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None

    def update(self) -> _Node[T]:
        """Recomputes `highest_end` after a child has changed, and returns this node."""
        children = [child.highest_end for child in (self.left, self.right) if child is not None]
        self.highest_end = max([self.bounds[1], *children])
        return self


class IntervalIndex(Generic[T]):
    """Maps ranges [start, end) to items. `root` is None while the index is empty."""

    def __init__(self) -> None:
        self.root: _Node[T] | None = None
        self._nodes: dict[tuple[bytes, bytes], _Node[T]] = {}
        self._priorities = Random(0)  # The priorities affect only the shape of the tree, and never a result.

    def add(self, start: bytes, end: bytes, item: T) -> None:
        node = self._nodes.get((start, end))
        if node is None:
            node = self._nodes[start, end] = _Node((start, end), self._priorities.random())
            lower, higher = _split(self.root, node.bounds)
            self.root = _join(_join(lower, node), higher)
        node.items[item] = None

    def remove(self, start: bytes, end: bytes, item: T) -> None:
        node = self._nodes[start, end]
        del node.items[item]
        if not node.items:
            del self._nodes[start, end]
            self.root = _join(*_split(self.root, node.bounds))

    def containing(self, key: bytes) -> list[dict[T, None]]:
        """Returns one group of items for each range that contains `key`. The groups are sorted by range."""
        matches: list[dict[T, None]] = []
        _collect_matches(self.root, key, matches)
        return matches


def _collect_matches(node: _Node[T] | None, key: bytes, matches: list[dict[T, None]]) -> None:
    while node is not None and key < node.highest_end:
        _collect_matches(node.left, key, matches)
        start, end = node.bounds
        if key < start:
            return
        if key < end:
            matches.append(node.items)
        node = node.right


def _split(node: _Node[T] | None, bounds: tuple[bytes, bytes]) -> tuple[_Node[T] | None, _Node[T] | None]:
    """Splits a tree in two: the ranges that sort before `bounds`, and the ranges that sort after `bounds`.

    A range that equals `bounds` is in neither tree.
    """
    if node is None:
        return None, None
    if node.bounds == bounds:
        return node.left, node.right
    if node.bounds < bounds:
        node.right, higher = _split(node.right, bounds)
        return node.update(), higher
    lower, node.left = _split(node.left, bounds)
    return lower, node.update()


def _join(lower: _Node[T] | None, higher: _Node[T] | None) -> _Node[T] | None:
    """Joins two trees. All ranges of `lower` must sort before all ranges of `higher`."""
    if lower is None or higher is None:
        return lower or higher
    if lower.priority > higher.priority:
        lower.right = _join(lower.right, higher)
        return lower.update()
    higher.left = _join(lower, higher.left)
    return higher.update()
