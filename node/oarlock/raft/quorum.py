"""Computes majorities for simple and joint configurations (thesis 4.3). All functions are pure.

A joint configuration has two halves, the new voters and the old voters, and a decision needs a majority of *both*. A
member that is in neither half is never counted, even if it is the leader (safety rule 14, joint consensus).
"""

from collections.abc import Callable, Mapping
from enum import StrEnum

from oarlock.raft.types import Configuration, NodeId

type Halves = tuple[tuple[NodeId, ...], ...]
"""The voter sets that must each reach a majority, as tuples of node IDs. A joint configuration has two sets, the new
voters and the old voters. No set is empty."""


class VoteOutcome(StrEnum):
    WON = "won"
    LOST = "lost"
    OPEN = "open"


def halves(configuration: Configuration) -> Halves:
    groups = (configuration.voters, configuration.outgoing)
    return tuple(tuple(member.id for member in group) for group in groups if group)


def voters(groups: Halves) -> list[NodeId]:
    """Returns the voters of all sets, in order and without duplicates."""
    return list(dict.fromkeys(voter for half in groups for voter in half))


def majority(size: int) -> int:
    return size // 2 + 1


def agreed(groups: Halves, agrees: Callable[[NodeId], bool]) -> bool:
    """Returns whether a majority of each voter set in `groups` agrees. Returns False if there are no voters."""
    return bool(groups) and all(sum(map(agrees, half)) >= majority(len(half)) for half in groups)


def tolerance(groups: Halves, agrees: Callable[[NodeId], bool]) -> int:
    """Returns how many more voters can fail without any voter set in `groups` losing its majority.

    Only the voters for which `agrees` is true count toward a majority. The result is negative if a voter set already
    lacks a majority.
    """
    return min((sum(map(agrees, half)) - majority(len(half)) for half in groups), default=0)


def agreed_value(groups: Halves, values: Mapping[NodeId, int]) -> int:
    """Returns the largest value that a majority of each voter set has reached, or 0 if there are no voters.

    A voter without a value counts as 0. For example, the values 7, 5 and 4 give 5, because two of three are at least 5.
    """
    least: int | None = None
    for half in groups:
        ascending = sorted([values.get(node, 0) for node in half])
        reached = ascending[(len(half) - 1) // 2]
        least = reached if least is None or reached < least else least
    return least or 0


def verdict(groups: Halves, votes: Mapping[NodeId, bool]) -> VoteOutcome:
    """Returns whether an election is won, lost or still open, given the `votes` so far.

    The election is lost as soon as a majority is out of reach in any voter set in `groups`.
    """
    if agreed(groups, lambda voter: votes.get(voter, False)):
        return VoteOutcome.WON
    if not groups or any(sum(votes.get(voter, True) for voter in half) < majority(len(half)) for half in groups):
        return VoteOutcome.LOST
    return VoteOutcome.OPEN
