"""What a member tells its program: one value for each thing that has changed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypeAlias

from oarlock.raft.types import Configuration
from oarlock.runtime.status import NodeStatus


@dataclass(frozen=True, slots=True)
class StateChanged:
    """What this member is: Idle, Replaying, Participating, ... `reason`: a sentence, where it does not participate."""

    state: str
    reason: str


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """leader, follower, candidate or pre_candidate."""

    role: str


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    """`leader`: the id of the member that leads, None while nobody does."""

    leader: str | None
    term: int


@dataclass(frozen=True, slots=True)
class Committed:
    """All up to `index` is committed. Of several at once, the last is told."""

    index: int


@dataclass(frozen=True, slots=True)
class MemberAdded:
    """`voter`: False for one that copies the data first."""

    id: str
    voter: bool


@dataclass(frozen=True, slots=True)
class MemberPromoted:
    """It votes from now on."""

    id: str


@dataclass(frozen=True, slots=True)
class MemberRemoved:
    id: str


Event: TypeAlias = StateChanged | RoleChanged | LeaderChanged | Committed | MemberAdded | MemberPromoted | MemberRemoved


def changes(before: NodeStatus | None, now: NodeStatus) -> Iterator[Event]:
    """From one look to the next. `before` is None at the first: everything is new then."""
    if before is None or (before.state, before.reason) != (now.state, now.reason):
        yield StateChanged(now.state, now.reason)
    if before is None or before.role != now.role:
        yield RoleChanged(now.role)
    if before is None or (before.leader, before.term) != (now.leader, now.term):
        yield LeaderChanged(now.leader, now.term)
    if now.configuration_committed:
        yield from _membership(_voting(before), _voting(now))
    if before is None or before.commit_index != now.commit_index:
        yield Committed(now.commit_index)


def _voting(status: NodeStatus | None) -> dict[str, bool]:
    configuration = status.placed.configuration if status is not None and status.placed is not None else Configuration()
    return {m.id: False for m in configuration.learners} | {m.id: True for m in configuration.voters}


def _membership(before: dict[str, bool], now: dict[str, bool]) -> Iterator[Event]:
    for member, votes in now.items():
        if member not in before:
            yield MemberAdded(member, votes)
        elif votes and not before[member]:
            yield MemberPromoted(member)
    for member in before.keys() - now.keys():
        yield MemberRemoved(member)
