"""Majorities by the book, and not by the core's own arithmetic, which is under test."""

from collections.abc import Iterator, Sequence
from itertools import combinations, product
from typing import NamedTuple

from oarlock.raft.types import Configuration, NodeId


def has_majorities(of: Configuration, ids: Sequence[NodeId]) -> bool:
    """Do `ids` make a majority of each half that is in force?"""
    groups = [group for group in (of.voters, of.outgoing) if group]
    return all(2 * sum(one.id in ids for one in group) > len(group) for group in groups)


def subsets(names: str) -> Iterator[str]:
    """Yields every subset of the letters, the smallest first."""
    for size in range(len(names) + 1):
        yield from map("".join, combinations(names, size))


class Shape(NamedTuple):
    """A configuration in which each letter is a member."""

    voters: str
    learners: str = ""
    outgoing: str = ""

    @property
    def others(self) -> str:
        """All members except `a`."""
        return "".join(sorted({*self.voters, *self.learners, *self.outgoing} - {"a"}))

    def is_quorum(self, present: str) -> bool:
        halves = [set(half) for half in (self.voters, self.outgoing) if half]
        return all(len(half.intersection(present)) > len(half.difference(present)) for half in halves)

    def tolerated_failures(self, present: str) -> int:
        """Finds the smallest set of failures that ends the quorum by trying all sets. Returns -1 without a quorum."""
        return len(present) - max(len(left) for left in subsets(present) if not self.is_quorum(left)) - 1


def shapes(size: int) -> Iterator[Shape]:
    """Yields all joint configurations of up to `size` voters, and all simple ones of up to two more voters.

    The replacement of one follower, of the leader, and of both followers among three voters is always included.
    """
    for count in range(1, size + 3):
        yield from (shape for shape in _shapes_of(count) if count <= size or not shape.outgoing)
    yield from (Shape("abd", "z", "abc"), Shape("bcd", "z", "abc"), Shape("ade", "", "abc"))


def _shapes_of(size: int) -> Iterator[Shape]:
    """Yields every configuration of `a`, `size - 1` other voters and the learner `z`, up to the members' names.

    Each voter is an old voter, a new voter or both. Member `a` can also be a learner, or missing, like a leader that
    is being demoted or removed.
    """
    others = "bcdefg"[: size - 1]
    yield Shape("a" + others, "z")
    if others:
        yield from (Shape(others, "z"), Shape(others, "az"))
    for leaving, staying in product(range(size), repeat=2):
        new, old = others[leaving:], others[: leaving + staying]
        for voters, outgoing in (("a" + new, "a" + old), (new, "a" + old), ("a" + new, old)):
            if leaving + staying < size and voters and outgoing and voters != outgoing:
                yield Shape(voters, "z", outgoing)
                if demoted := "".join(name for name in outgoing if name not in voters):
                    yield Shape(voters, demoted + "z", outgoing)
