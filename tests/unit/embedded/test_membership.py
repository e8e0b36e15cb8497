"""Tests what an embedded member reports about its peers and its readiness while the membership changes."""

import asyncio
import itertools
from collections.abc import Iterator
from unittest.mock import AsyncMock, Mock

import pytest

from oarlock.embedded.cluster_admin import Peer, peers
from oarlock.embedded.events import MemberAdded, MemberPromoted, MemberRemoved, follow
from oarlock.embedded.readiness import explain_unready
from oarlock.raft.types import Configuration, Member, PlacedConfiguration

A, B, C, D = (Member(name, f"http://{name}:1", "") for name in "abcd")
JOINT = Configuration(voters=(A,), learners=(C, D), outgoing=(B, C))


def node_in(configuration: Configuration) -> Mock:
    """Returns the node `a`, which passes the readiness probe and follows `b`."""
    node = Mock(node_id="a", ready=True, stopping=False, barrier=AsyncMock(), changed=asyncio.Event())
    placed = PlacedConfiguration(1, 1, configuration)
    node.status.return_value = Mock(placed=placed, leader="b", reason="", storage=Mock(failure=None))
    node.driver.core.placed = node.active_driver().core.committed_placed = placed
    node.active_driver().replica.writes.awaits_version = False
    return node


def test_outgoing_voters_are_listed_once_as_voters() -> None:
    assert sorted(peers(node_in(JOINT))) == [Peer(m.id, m.peer_url, m is not D, m is B) for m in (A, B, C, D)]


async def test_membership_events_follow_the_committed_configurations() -> None:
    steps = [Configuration((B,)), Configuration((B,), (A,)), Configuration((A,), (), (B,)), Configuration((A,))]
    node = node_in(steps[0])

    def statuses() -> Iterator[Mock]:
        for step, is_committed in itertools.product(steps, (False, True)):
            node.changed.set()
            node.changed = asyncio.Event()  # A node replaces the event whenever it sets it.
            yield Mock(placed=PlacedConfiguration(1, 1, step), configuration_committed=is_committed)

    node.status.side_effect = statuses()
    seen = []
    async for event in follow(Mock(running_node=lambda: node, draining=False)):
        node.stopping = node.status.call_count == 2 * len(steps)
        if isinstance(event, (MemberAdded, MemberPromoted, MemberRemoved)):
            seen.append((node.status.call_count, event))
    expected = [MemberAdded("b", True), MemberAdded("a", False), MemberPromoted("a"), MemberRemoved("b")]
    assert seen == list(zip((2, 4, 6, 8), expected, strict=True))


@pytest.mark.parametrize(
    ("configuration", "storage_failure", "reason"),
    [
        (Configuration((A, B), (C,)), None, ""),
        (Configuration((A, B)), "the disk is full", "the disk is full"),
        (Configuration((B,), (A,)), None, "it is not a voter yet"),
        (Configuration((A, B), min_voters=3), None, "the new cluster accepts commands once 3 voters have joined"),
        (JOINT, None, "a membership change is in progress"),
    ],
)
async def test_a_confirmed_read_is_not_enough_for_readiness(
    configuration: Configuration, storage_failure: str | None, reason: str
) -> None:
    node = node_in(configuration)
    node.status().storage.failure = storage_failure
    assert await explain_unready(node, 1) == reason
