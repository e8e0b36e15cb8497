"""Orders work so that every group of flows gets an equal share. This module performs no I/O.

A flow is a path such as (kind of work, caller, connection). At each level of that path, the queue selects the group
that will have used the least after its next item. Within a flow, items keep their order.

Invariants:
* A group cannot save up a share while it is idle, and cannot drop its debt by becoming idle while others wait.
* A group with cheap items goes before groups with expensive items, but no group starves.
"""

from collections import deque
from collections.abc import Hashable
from heapq import heappop, heappush, heapreplace
from typing import Final

type Flow = tuple[Hashable, ...]
"""No flow may be the beginning of another flow."""

MIN_COST: Final = 1e-6  # Even free items take turns.


class _Group[T]:
    __slots__ = ("active", "children", "clock", "count", "items", "last_cost", "order", "used")

    def __init__(self, used: float) -> None:
        self.used, self.last_cost = used, 0.0
        self.count = 0  # the items in this group and below it
        self.items: deque[tuple[Flow, T]] = deque()
        self.children: dict[Hashable, _Group[T]] = {}
        self.order: list[tuple[float, int, Hashable]] = []  # a heap with one possibly outdated entry for each child
        self.active = 0  # the children that have items
        self.clock = 0.0  # the value of `used` with which a new child starts

    def next_child(self) -> _Group[T]:
        while True:
            due, number, name = self.order[0]
            child = self.children[name]
            if due != child.used + child.last_cost:
                heapreplace(self.order, (child.used + child.last_cost, number, name))
            elif child.count:
                return child
            else:
                heappop(self.order)
                del self.children[name]


class FairQueue[T]:
    """After each `pop`, call `charge` with the cost of the item."""

    def __init__(self) -> None:
        self._root: _Group[T] = _Group(0.0)
        self._created = 0

    def __len__(self) -> int:
        return self._root.count

    def push(self, flow: Flow, item: T) -> None:
        group = self._root
        group.count += 1
        for name in flow:
            if name not in group.children:
                self._created += 1
                group.children[name] = _Group(group.clock)
                heappush(group.order, (group.clock, self._created, name))
            child = group.children[name]
            group.active += not child.count
            child.count += 1
            group = child
        group.items.append((flow, item))

    def peek(self) -> T:
        """Returns the item that `pop` would return. The queue must not be empty."""
        group = self._root
        while not group.items:
            group = group.next_child()
        return group.items[0][1]

    def pop(self) -> tuple[Flow, T]:
        group = self._root
        group.count -= 1
        while not group.items:
            child = group.next_child()
            child.count -= 1
            group.active -= not child.count
            if child.used > group.clock:
                group.clock = child.used
            group = child
        return group.items.popleft()

    def charge(self, flow: Flow, cost: float) -> None:
        group = self._root
        if not group.count:
            self._root = _Group(0.0)
            return
        cost = max(cost, MIN_COST)
        for name in flow:
            child = group.children[name]
            if not child.last_cost:  # Otherwise, an endless series of new groups would always go first.
                group.clock += cost / (group.active + (not child.count))
            child.used += cost
            child.last_cost = cost
            group = child
