"""Sends pairs of almost equal commands, and requires that each response is true for its own command.

See rules 12 (conditional membership changes) and 14 (joint consensus).
"""

import asyncio
from collections.abc import Iterator
from itertools import product
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace
from tests.simulation.damage_support import driver
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.raft.types import Member, NodeId
from oarlock.runtime.errors import RequestError

TIMEOUT_SECONDS = 5.0


class Change(NamedTuple):
    voters: tuple[Member, ...]
    learners: tuple[Member, ...] = ()


Command = Change | NodeId  # A node ID stands for a transfer to that member.


@pytest.fixture
def cluster() -> Iterator[ScriptedCluster]:
    with running_cluster(0, election_timeout_seconds=0.4) as cluster:
        yield cluster


def membership(member: Process) -> Change:
    configuration = driver(member).core.committed_placed.configuration
    return Change(configuration.voters, configuration.learners)


def similar_changes(leader: Member, second: Member, third: Member) -> list[Change]:
    """Similar changes differ in a single URL, or in the member that they demote."""
    moved = replace(third, client_url="http://moved:2379")
    return [
        Change((leader, second), (third,)),
        Change((leader, second), (moved,)),
        Change((second, third), (leader,)),
        Change((second, moved), (leader,)),
        Change((leader, second, moved)),
    ]


def send(member: Process, command: Command, if_config: str) -> asyncio.Task[Any]:
    if isinstance(command, Change):
        return member.loop.create_task(member.node.change_configuration(*command, if_config, TIMEOUT_SECONDS))
    return member.loop.create_task(member.node.transfer(command, TIMEOUT_SECONDS))


def settle(cluster: ScriptedCluster) -> None:
    def is_settled() -> bool:
        cores = [driver(member).core for member in cluster.members]
        is_led = any(core.noop_committed and not core.transferring for core in cores)
        ends = {(core.leader, index) for core in cores for index in (core.last_index, core.applied_index)}
        return is_led and len(ends) == 1

    cluster.until(is_settled)


def reset(cluster: ScriptedCluster, original: Change, leader: Process) -> str:
    """Restores the membership and the leader, and returns the ID of the configuration."""
    cluster.sleep(0.25)  # The learners report that they have caught up.
    if membership(cluster.leader) != original:
        if_config = driver(cluster.leader).core.placed.id
        cluster.on(cluster.leader, lambda node: node.change_configuration(*original, if_config, TIMEOUT_SECONDS))
    cluster.transfer(leader)
    settle(cluster)
    return driver(leader).core.placed.id


def check_responses(cluster: ScriptedCluster, sent: list[tuple[Command, asyncio.Task[Any]]], original: Change) -> None:
    """All changes have the same precondition, so at most one of them can take effect."""
    cluster.until(lambda: all(task.done() for _, task in sent))
    settle(cluster)
    core, final, possible = driver(cluster.leader).core, membership(cluster.leader), [original]
    for command, task in sent:
        if error := task.exception():
            assert isinstance(error, RequestError)
            possible += [command] if error.outcome == "unknown" else []
        elif isinstance(command, Change):
            assert (command, task.result()) == (final, core.placed.id), "an acknowledged change is not in effect"
            possible.append(command)
        else:
            leader, term = task.result()
            assert term < core.term or (leader, term) == (core.leader, core.term), "the reported leader is wrong"
    assert final in possible, "a rejected change is in effect"
    assert any(task.exception() is None for _, task in sent), "no command has succeeded"


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("delay_ms", range(0, 30, 2))
def test_similar_commands_to_one_leader_get_their_own_outcomes(cluster: ScriptedCluster, delay_ms: int) -> None:
    leader, original = cluster.members[0], membership(cluster.leader)
    commands = [*similar_changes(*original.voters), *(voter.id for voter in original.voters[1:])]
    for first, second in product(commands, repeat=2):
        if_config = reset(cluster, original, leader)
        earlier = send(leader, first, if_config)
        cluster.sleep(delay_ms / 1000)
        check_responses(cluster, [(first, earlier), (second, send(leader, second, if_config))], original)


def test_similar_changes_to_a_deposed_and_a_new_leader_get_their_own_outcomes(cluster: ScriptedCluster) -> None:
    deposed, original = cluster.members[0], membership(cluster.leader)
    changes = similar_changes(*original.voters)
    for first, second in product(changes[1:], changes[2:]):  # The second change must not need the deposed leader.
        if_config = reset(cluster, original, deposed)
        cluster.isolate(deposed)
        earlier = send(deposed, first, if_config)
        cluster.until(lambda: any(driver(member).core.noop_committed for member in cluster.members[1:]))
        cluster.until((later := send(cluster.leader, second, if_config)).done)
        cluster.network.heal()
        check_responses(cluster, [(first, earlier), (second, later)], original)


def test_response_to_a_different_change_is_reported(cluster: ScriptedCluster) -> None:
    leader, original = cluster.members[0], membership(cluster.leader)
    first, second, *_ = similar_changes(*original.voters)
    task = send(leader, first, reset(cluster, original, leader))
    with pytest.raises(AssertionError, match="not in effect"):
        check_responses(cluster, [(second, task)], original)


def test_change_without_an_effect_succeeds_under_a_later_leader(cluster: ScriptedCluster) -> None:
    cluster.transfer(leader := cluster.followers[0])
    core = driver(leader).core
    cluster.call(leader, "PUT", "/v1/kv/key", bytes(10_000))
    cluster.call(leader, "PUT", "/v1/kv/key", bytes(10_000))
    cluster.until(lambda: core.term_at(core.placed.index) is None)  # The entry has left memory.
    cluster.until((task := send(leader, membership(leader), core.placed.id)).done)
    assert task.result() == core.placed.id
