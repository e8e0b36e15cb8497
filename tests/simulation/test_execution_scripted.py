"""Drives a cluster with a custom state machine through exact sequences of events, in virtual time.

The tests cover safety rules 28 (cluster time), 40 (execution on the leader) and 41 (timers and waiting commands).
"""

import asyncio
import dataclasses
from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.checks.execution import History
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import World
from tests.simulation.scenarios.chain import SMALL_ENTRY_BYTES, SMALL_PART_BYTES, chain_classes
from tests.simulation.scenarios.execution import access_command, issue, rows_in
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock import Machine, Value, command
from oarlock.machine import Command, Result, Status, execution
from oarlock.machine.auth.tokens import RevokeToken, SwitchAuth
from oarlock.machine.command import MEMBER
from oarlock.raft import election
from oarlock.runtime.custom.commands import coordinator, tickets
from oarlock.runtime.node import Node
from oarlock.typed import TypedMachine, parts
from oarlock.typed.call_encoding import submitted_call


class ChainCluster:
    """Three members that run the state machine of scenarios/chain.py."""

    def __init__(self, cluster: ScriptedCluster, history: History, cls: Any) -> None:
        self.cluster, self.history, self._cls = cluster, history, cls

    def send(self, member: Process, kind: str, mark: str, **arguments: Any) -> Call:
        return self.cluster.send(member, "POST", f"/v1/commands/{kind}", {"mark": mark, **arguments})

    def do(self, kind: str, mark: str, **arguments: Any) -> None:
        call = self.cluster.finish(self.send(self.cluster.leader, kind, mark, **arguments))
        assert call.status == 200, call.json

    def arm(self, seconds: int) -> float:
        """Starts a timer, and returns the virtual time at which it is due."""
        started_at = self.cluster.now
        self.do("arm", "alarm", timer="alarm", delay_ms=seconds * 1000)
        return started_at + seconds

    def fired_at(self) -> float:
        self.cluster.until(lambda: self.executions("ring"), 100)
        return self.cluster.now

    def executions(self, kind: str) -> int:
        return sum(link.kind == kind for link in self.history.links.values())

    def effects(self) -> list[str]:
        """Checks the rows of all running members, and returns the marks of the commands that have taken effect."""
        self.cluster.sleep(0.5)
        for member in self.cluster.members:
            if member.state is not None:
                self.history.check_rows(member.name, rows_in(member.state))
        return [mark for _, mark in self.history.effects]

    def put(self, mark: str, key: str = "", by: int = MEMBER) -> Command:
        call = self._cls._commands["put"]
        return Command(submitted_call(call, {"mark": mark}, keyed=bool(key)), key, b"same request" * bool(key), by)

    def in_one_round(self, *commands: Command) -> list[Result]:
        async def submit(node: Node) -> list[Result]:
            return await asyncio.gather(*[node.propose_command(one, grows=True) for one in commands])

        return self.cluster.on(self.cluster.leader, submit)

    def take(self, mark: str, by: int = MEMBER) -> Command:
        return Command(submitted_call(self._cls._commands["take"], {"mark": mark}, keyed=False), by=by)

    def issue_guest_token(self) -> int:
        self.in_one_round(access_command(SwitchAuth(True, issue("guest"))))
        return self.cluster.leader.node.auth.state.tokens["guest"].number

    @property
    def last_index(self) -> int:
        return self.cluster.leader.node.driver.core.last_index

    def stop_leader_after_its_next_entry(self) -> None:
        """Kills the leader after it has sent one more entry to its followers, and before it sends another."""
        leader, before = self.cluster.leader, self.last_index
        self.cluster.until(lambda: leader.node.driver.core.last_index > before)
        leader.loop.pause()
        self.cluster.sleep(0.05)
        leader.kill()
        self.cluster.sleep(3)
        assert self.last_index > before + 1, "the next leader has kept the entry"

    def restart(self, *members: Process) -> None:
        for member in members:
            member.kill()
        for member in members:
            member.start()


@pytest.fixture
def chain() -> Iterator[ChainCluster]:
    history = History(World(0))
    cls, _ = chain_classes(history)
    with running_cluster(0, machine=lambda _: TypedMachine(cls, work_clock=lambda: 0.0)) as cluster:
        yield ChainCluster(cluster, history, cls)


# -- cluster time and timers ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("change", ["crash", "transfer"])
def test_a_leader_change_on_an_idle_cluster_does_not_restart_a_timer(chain: ChainCluster, change: str) -> None:
    cluster, due = chain.cluster, chain.arm(20)
    for _ in range(2):
        cluster.sleep(6)
        if change == "crash":
            chain.restart(cluster.leader)
        else:
            cluster.transfer(cluster.followers[0])
    assert due <= chain.fired_at() <= due + 0.1
    assert chain.effects() == ["alarm", "alarm"]


def test_a_restarted_leader_that_is_elected_again_does_not_restart_a_timer(
    chain: ChainCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, due = chain.cluster, chain.arm(20)
    leader = cluster.leader
    leader_id = leader.node.driver.core.leader
    monkeypatch.setattr(election, "may_campaign", lambda state: state.id == leader_id)
    cluster.sleep(6)
    chain.restart(leader)
    assert due <= chain.fired_at() <= due + 0.1
    assert cluster.leader is leader


def test_an_estimate_from_an_earlier_term_does_not_fire_a_timer_early(chain: ChainCluster) -> None:
    """Two members restart and continue from the last entry's time, while the third still knows a later time."""
    cluster = chain.cluster
    cluster.sleep(15)
    survivor, other = cluster.followers
    assert cluster.call(survivor, "GET", "/v1/queries/time").json["result"] > 15
    survivor.loop.pause()
    chain.restart(cluster.leader, other)
    cluster.sleep(4)
    due = chain.arm(8)
    survivor.loop.resume()
    cluster.sleep(2)
    assert cluster.call(survivor, "GET", "/v1/queries/time").json["result"] < 15
    cluster.transfer(survivor)
    assert due <= chain.fired_at() <= due + 0.1


def test_an_idle_cluster_without_timers_writes_nothing(chain: ChainCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "CHECKPOINT_MS", 3_000)
    chain.arm(1)
    chain.cluster.sleep(2)
    before = chain.last_index
    waiting = chain.cluster.send(chain.cluster.followers[0], "POST", "/v1/commands/take?wait_seconds=10", {"mark": "t"})
    chain.cluster.sleep(12)
    assert waiting.json["code"] == "not_yet"
    assert chain.last_index == before


@pytest.fixture
def waiters(chain: ChainCluster, monkeypatch: pytest.MonkeyPatch) -> list[Call]:
    """Returns 20 commands that wait on the first follower, which resubmits only two at a time."""
    monkeypatch.setattr(tickets, "MAX_RESUBMITTED", 2)
    follower, target = chain.cluster.followers[0], "/v1/commands/take?wait_seconds=100"
    calls = [chain.cluster.send(follower, "POST", target, {"mark": f"take {number}"}) for number in range(20)]
    chain.cluster.sleep(1)
    return calls


def test_all_waiting_commands_get_their_turn_under_a_new_leader(chain: ChainCluster, waiters: list[Call]) -> None:
    chain.cluster.transfer(chain.cluster.followers[1])
    chain.cluster.sleep(1)
    assert len(chain.cluster.leader.node.driver.execution._pipeline.executor.waits) == len(waiters)
    for number in range(1, len(waiters) + 1):
        chain.do("put", f"put {number}")
        chain.cluster.until(lambda done=number: sum(call.status == 200 for call in waiters) == done, 1)


def test_a_member_without_a_leader_ends_all_waits_soon(chain: ChainCluster, waiters: list[Call]) -> None:
    chain.cluster.isolate(chain.cluster.followers[0])
    chain.cluster.until(lambda: all(waiter.status for waiter in waiters), 15)
    assert {(waiter.json["code"], waiter.json["outcome"]) for waiter in waiters} == {("no_leader", "not_applied")}


def test_checkpoints_limit_how_late_a_timer_fires_after_all_members_restart(
    chain: ChainCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert coordinator.CHECKPOINT_MS == 600_000
    monkeypatch.setattr(coordinator, "CHECKPOINT_MS", 6_000)  # Ten minutes of heartbeats take too long to simulate.
    due, before = chain.arm(20), chain.last_index
    chain.cluster.sleep(16)
    assert chain.last_index == before + 2
    chain.restart(*chain.cluster.members)
    assert due <= chain.fired_at() <= due + 6 + 3  # The election takes up to three seconds.


def test_a_timer_takes_effect_once_if_the_leader_stops_while_it_fires(
    chain: ChainCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(execution, "ENTRY_COMMANDS", 1)
    chain.arm(1)
    chain.stop_leader_after_its_next_entry()
    assert chain.effects() == ["alarm", "alarm"]


class Churn(Machine):
    text: Value[str] = Value("")

    @command(every=0.01)
    def rewrite(self) -> None:
        self.text.set(str(self.context.index).ljust(1000))

    @command
    def ping(self) -> None:
        pass


def test_large_periodic_changes_do_not_starve_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "PART_BYTES", SMALL_PART_BYTES)
    with running_cluster(0, machine=lambda _: TypedMachine(Churn, work_clock=lambda: 0.0)) as cluster:
        cluster.network.latency = (0.02, 0.03)  # The command is due again before its change has been applied.
        cluster.sleep(0.5)
        assert cluster.call(cluster.leader, "POST", "/v1/commands/ping").status == 200


# -- leader changes
# -----------------------------------------------------------------------------------------------------


def test_a_deposed_leader_does_not_return_not_yet(chain: ChainCluster) -> None:
    cluster = chain.cluster
    deposed, successor = cluster.leader, cluster.followers[0]
    deposed.loop.rate = 0.1  # With such a slow clock, it still considers itself the leader after the next election.
    deposed.loop._base += cluster.now * 0.9
    cluster.world.reschedule(deposed.loop)
    cluster.isolate(deposed)
    cluster.sleep(4)
    assert cluster.finish(chain.send(successor, "put", "job")).status == 200
    assert deposed.node.leader == deposed.node.node_id
    take = chain.send(deposed, "take", "worker")
    cluster.sleep(1)
    assert take.status is None
    cluster.network.heal_cuts()
    assert cluster.finish(take).json.get("code") != "not_yet"


def test_a_logged_command_is_not_executed_again_after_its_leader_steps_down(chain: ChainCluster) -> None:
    cluster, leader = chain.cluster, chain.cluster.leader
    cluster.network.cut = {(follower.name, leader.name) for follower in cluster.followers}
    put = chain.send(leader, "put", "job")
    cluster.until(lambda: leader.node.leader != leader.node.node_id)
    cluster.network.heal_cuts()
    cluster.sleep(5)
    assert chain.effects() == ["job"]
    assert put.status == 200 or put.json["outcome"] == "unknown"


def test_a_large_change_that_a_leader_change_interrupts_is_discarded(
    chain: ChainCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parts, "PART_BYTES", SMALL_PART_BYTES)
    monkeypatch.setattr(execution, "ENTRY_BYTES", SMALL_ENTRY_BYTES)
    chain.send(chain.cluster.leader, "fill", "interrupted")
    chain.stop_leader_after_its_next_entry()
    assert chain.effects() == []
    chain.do("fill", "complete")
    assert chain.effects() == ["complete"]


# -- backpressure -----------------------------------------------------------------------------------------------------


def send_to_busy_log(chain: ChainCluster, kind: str) -> list[Call]:
    """Sends three commands to a leader that receives no acknowledgments, and has space for one uncommitted entry.

    The first command is in the log, the second is executed but refused by the log, and the third is still queued.
    """
    cluster, leader, before = chain.cluster, chain.cluster.leader, chain.last_index
    state = leader.node.driver.core._state
    state.options = dataclasses.replace(state.options, max_uncommitted_bytes=1)
    cluster.network.cut = {(follower.name, leader.name) for follower in cluster.followers}
    calls = []
    for name, mark in (("put", "logged"), (kind, "refused"), ("take", "queued")):
        calls.append(chain.send(leader, name, mark))
        cluster.sleep(0.1)
    assert chain.last_index == before + 1
    assert [link.mark for link in chain.history.links.values()] == ["logged", "refused"]
    assert [call.status for call in calls] == [None] * 3
    return calls


@pytest.mark.parametrize("kind", ["put", "fill"])
def test_a_command_that_meets_a_busy_log_is_appended_later(
    chain: ChainCluster, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """The changes of `fill` need several entries, and each entry has to wait for the one before it."""
    monkeypatch.setattr(parts, "PART_BYTES", SMALL_PART_BYTES)
    monkeypatch.setattr(execution, "ENTRY_BYTES", SMALL_ENTRY_BYTES)
    calls = send_to_busy_log(chain, kind)
    chain.cluster.network.heal_cuts()
    assert [chain.cluster.finish(call, 1).status for call in calls] == [200] * 3
    assert chain.effects() == ["logged", "refused", "queued"]
    assert [call.json["result"] for call in calls] == list(chain.history.links), "each command was executed once"
    assert chain.cluster.leader.node.driver.replica.writes.in_flight_bytes == 0


def test_a_command_that_meets_a_busy_log_goes_to_the_next_leader(chain: ChainCluster) -> None:
    cluster, leader = chain.cluster, chain.cluster.leader
    calls = send_to_busy_log(chain, "put")
    successor = cluster.followers[0].node.node_id
    leader.loop.create_task(leader.node.transfer(successor, 5.0))
    cluster.sleep(0.05)
    cluster.network.heal_cuts()
    assert [cluster.finish(call, 2).status for call in calls] == [200] * 3
    assert cluster.leader is not leader
    assert chain.effects() == ["logged", "refused", "queued"]
    assert chain.executions("put") == 3, "the next leader has executed the refused command again"
    assert leader.node.driver.replica.writes.in_flight_bytes == 0


# -- tokens and idempotency keys
# ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("key", ["", "key"])
def test_a_command_that_read_a_rejected_execution_is_executed_again(chain: ChainCluster, key: str) -> None:
    guest = chain.issue_guest_token()
    revoke = access_command(RevokeToken("guest"))
    results = chain.in_one_round(revoke, chain.put("revoked", by=guest), chain.put("next", key))
    assert [result.status for result in results] == [Status.OK, Status.UNAUTHORIZED, Status.OK]
    assert chain.effects() == ["next"]
    assert chain.executions("put") == 3


def test_not_yet_is_not_based_on_an_execution_that_had_no_effect(chain: ChainCluster) -> None:
    guest = chain.issue_guest_token()
    chain.in_one_round(chain.put("job"))
    revoke = access_command(RevokeToken("guest"))
    results = chain.in_one_round(revoke, chain.take("revoked", by=guest), chain.take("worker"))
    assert [result.status for result in results] == [Status.OK, Status.UNAUTHORIZED, Status.OK]
    assert chain.effects() == ["job", "worker"]


def test_a_command_with_an_invalid_token_is_not_executed(chain: ChainCluster) -> None:
    guest = chain.issue_guest_token()
    chain.in_one_round(access_command(RevokeToken("guest")))
    results = chain.in_one_round(chain.put("revoked", by=guest), chain.put("next"))
    assert [result.status for result in results] == [Status.UNAUTHORIZED, Status.OK]
    assert chain.executions("put") == 1


def test_a_repeated_idempotency_key_is_not_executed(chain: ChainCluster) -> None:
    put = chain.put("job", "key")
    results = [*chain.in_one_round(put, put), *chain.in_one_round(put)]
    assert results[0].status == Status.OK
    assert results == [results[0]] * 3
    assert chain.executions("put") == 1
