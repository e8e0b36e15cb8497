"""Defines the events that `Member.events` yields, and derives them from changes in the member's status."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator
from dataclasses import dataclass, replace

from oarlock.embedded.node_runner import POLL_SECONDS, NodeRunner
from oarlock.raft.types import Configuration
from oarlock.runtime.node import Node
from oarlock.runtime.status import NodeStatus


@dataclass(frozen=True, slots=True)
class StateChanged:
    """The state of this member, or the reason for that state, has changed.

    * `state`: the state as the status API reports it, such as `Idle`, `Replaying`, `Lagging` or `Participating`.
    * `reason`: explains why the member is in this state. It is empty while the member is `Participating`.
    """

    state: str
    reason: str


@dataclass(frozen=True, slots=True)
class RoleChanged:
    """This member's Raft role has changed. `role` is `leader`, `follower`, `candidate` or `pre_candidate`."""

    role: str


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    """The leader or the Raft term has changed.

    * `leader`: the node ID of the leader, or None if this member knows of no leader.
    * `term`: this member's current Raft term.
    """

    leader: str | None
    term: int


@dataclass(frozen=True, slots=True)
class Committed:
    """All log entries up to the log index `index` are committed. One event may cover several entries.

    The index increases within one iteration. After a restart, it starts from what the member has read from its disk.
    """

    index: int


@dataclass(frozen=True, slots=True)
class MemberAdded:
    """A member has been added to the cluster, or was already in it when the iteration started.

    * `id`: the member's node ID.
    * `voter`: True for a voter, and False for a learner, which has to catch up before it can vote.
    """

    id: str
    voter: bool


@dataclass(frozen=True, slots=True)
class MemberPromoted:
    """The learner with the node ID `id` has become a voter."""

    id: str


@dataclass(frozen=True, slots=True)
class MemberRemoved:
    """The member with the node ID `id` has been removed from the cluster."""

    id: str


Event = StateChanged | RoleChanged | LeaderChanged | Committed | MemberAdded | MemberPromoted | MemberRemoved
"""Any of the events that `Member.events` yields. Their classes are in `oarlock.embedded.events`."""


async def follow(runner: NodeRunner) -> AsyncGenerator[Event]:
    """Yields a member's events until the member or its host server stops.

    The whole status is read only after `Node.changed`, and regularly for the conditions that depend on the time. A
    commit needs only the applied index, which is much cheaper.
    """
    node, wakeup, loop = runner.running_node(), asyncio.Event(), asyncio.get_running_loop()
    previous = last_committed = None
    relay = loop.create_task(_relay_changes(node, wakeup))
    node.subscribe(wakeup.set)
    try:
        while True:
            changed, status = node.changed, runner.running_node().status()
            for event in changes(previous, status, last_committed):
                yield event
            previous, last_committed = status, status if status.configuration_committed else last_committed
            if node.stopping or runner.draining:
                return
            poll_at = loop.time() + POLL_SECONDS
            while await _is_woken_before(wakeup, poll_at) and not changed.is_set() and node.driver is not None:
                if (index := node.driver.replica.applied_index) > previous.commit_index:
                    previous = replace(previous, commit_index=index)
                    yield Committed(index)
    finally:
        node.unsubscribe(wakeup.set)
        relay.cancel()


async def _relay_changes(node: Node, wakeup: asyncio.Event) -> None:
    while not node.stopping:
        wakeup.set()
        await node.changed.wait()
    wakeup.set()


async def _is_woken_before(wakeup: asyncio.Event, deadline: float) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            await wakeup.wait()
            wakeup.clear()
            return asyncio.get_running_loop().time() < deadline
    return False


def changes(before: NodeStatus | None, current: NodeStatus, last_committed: NodeStatus | None) -> Iterator[Event]:
    """Yields an event for each difference between two statuses.

    If `before` is None, the events describe the whole current status, which is passed as `current`.
    `last_committed` is the latest earlier status with a committed configuration, whose members have been reported.
    """
    if before is None or (before.state, before.reason) != (current.state, current.reason):
        yield StateChanged(current.state, current.reason)
    if before is None or before.role != current.role:
        yield RoleChanged(current.role)
    if before is None or (before.leader, before.term) != (current.leader, current.term):
        yield LeaderChanged(current.leader, current.term)
    if current.configuration_committed:
        yield from _membership_events(_voter_flags(last_committed), _voter_flags(current))
    if before is None or before.commit_index != current.commit_index:
        yield Committed(current.commit_index)


def _voter_flags(status: NodeStatus | None) -> dict[str, bool]:
    configuration = status.placed.configuration if status is not None and status.placed is not None else Configuration()
    return {m.id: False for m in configuration.learners} | {m.id: True for m in configuration.all_voters}


def _membership_events(before: dict[str, bool], current: dict[str, bool]) -> Iterator[Event]:
    for member, votes in current.items():
        if member not in before:
            yield MemberAdded(member, votes)
        elif votes and not before[member]:
            yield MemberPromoted(member)
    for member in before.keys() - current.keys():
        yield MemberRemoved(member)
