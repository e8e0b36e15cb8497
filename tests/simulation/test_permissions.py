"""Followers apply a committed change of permissions immediately, and still delay ordinary writes (rule 27)."""

from collections.abc import Iterator

import pytest
from tests.simulation.scenario import Scenario, opened

from oarlock.kv import commands
from oarlock.machine.auth.tokens import AuthChange, IssueToken, RevokeToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.command import MEMBER, Batch, Command, changes_access, encode_batch
from oarlock.machine.permissions import Permissions
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.node import Node
from oarlock.runtime.state.applier import APPLY_DELAY_SECONDS

SECRET = b"web.secret"
NARROW, WIDE = Permissions(read=(b"web/",)), Permissions(read=(b"",))


def change(what: AuthChange) -> Command:
    return Command(encode_change(what), by=MEMBER, of_access=True)


def put(value: bytes) -> Command:
    return Command(commands.encode(commands.Put(b"key", value)), by=MEMBER)


@pytest.fixture
def scenario() -> Iterator[Scenario]:
    """An idle, healthy cluster. Its oracles are off, because they know neither tokens nor this test's writes."""
    with opened(3) as scenario:
        scenario.faults.enabled, scenario.admin.change_probability, scenario.clients.stopped = [], 0.0, True
        assert scenario.world.run(60_000, until=scenario.is_healthy)
        scenario.world.run(60_000, 2.0)
        scenario.world.after_event = lambda _: None
        yield scenario


def followers(scenario: Scenario) -> list[Node]:
    leader = scenario.admin.leader()
    found = [one.node for one in scenario.processes if one.name in scenario.admin.wanted and one is not leader]
    assert found
    return found


def apply_delays(scenario: Scenario, *batch: Command) -> list[float]:
    """Commits the commands, and returns for each follower the simulated seconds from commit to apply."""
    leader, nodes = scenario.admin.leader(), followers(scenario)
    index = leader.node.driver.core.last_index + 1
    for command in batch:
        leader.loop.call_soon(lambda command=command: leader.node.driver.submit(command, None, grows=False))
    committed: dict[str, float] = {}
    applied: dict[str, float] = {}

    def done() -> bool:
        last = max(index, leader.node.driver.core.last_index)
        for node in nodes:
            if node.driver.core.commit_index >= last:
                committed.setdefault(node.node_id, scenario.world.now)
            if node.environment.applied.index >= last:
                applied.setdefault(node.node_id, scenario.world.now)
        return len(applied) == len(nodes)

    assert scenario.world.run(60_000, until=done)
    return [applied[one] - committed[one] for one in applied]


def test_followers_apply_every_change_of_permissions_immediately(scenario: Scenario) -> None:
    steps = [
        (SwitchAuth(True, IssueToken("web", digest_of(SECRET), NARROW)), True, NARROW),
        (IssueToken("web", digest_of(SECRET), WIDE, replace=True), True, WIDE),
        (RevokeToken("web"), True, None),
        (SwitchAuth(False), False, None),
    ]
    for what, on, rights in steps:
        assert max(apply_delays(scenario, change(what))) < APPLY_DELAY_SECONDS / 4, what
        for node in followers(scenario):
            token = node.auth.state.find(SECRET, 0)
            assert (node.auth.state.on, token and token.rights) == (on, rights)


def test_followers_still_delay_a_put_whose_value_looks_like_a_change_of_permissions(scenario: Scenario) -> None:
    lookalike = encode_batch(Batch(0, (change(RevokeToken("web")),)))
    assert min(apply_delays(scenario, put(lookalike))) > APPLY_DELAY_SECONDS / 2


@pytest.mark.parametrize("entry_at", range(3))
@pytest.mark.parametrize("command_at", range(3))
def test_a_change_is_found_at_any_position_of_a_commit(entry_at: int, command_at: int) -> None:
    batches = [[put(b"\xc3")] * 3 for _ in range(3)]

    def entries() -> list[Entry]:
        data = [b"\xc3 is not a batch", *(encode_batch(Batch(0, tuple(one))) for one in batches)]
        return [Entry(index, 1, EntryKind.COMMANDS, 0, one) for index, one in enumerate(data, 1)]

    assert not changes_access(entries())
    batches[entry_at][command_at] = change(RevokeToken("web"))
    assert changes_access(entries())
