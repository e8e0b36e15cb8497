"""Rules 52 (defragmentation) and 49 (shared transactions) on real members in virtual time."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock import Machine, Value, command
from oarlock.kv import KvMachine, encode_compact, get
from oarlock.machine import Command
from oarlock.runtime.replacement import defragmenter
from oarlock.runtime.replacement.replacer import Replacer
from oarlock.runtime.replica.defragmentation_turns import Stage
from oarlock.typed import TypedMachine


@pytest.fixture
def cluster() -> Iterator[ScriptedCluster]:
    with running_cluster(0, machine=lambda _: KvMachine(), keep_revisions=None) as cluster:
        yield cluster


def put(cluster: ScriptedCluster, key: str, value: bytes = b"value") -> None:
    assert cluster.call(cluster.leader, "PUT", f"/v1/kv/{key}", value).status in (200, 201)


def compact(cluster: ScriptedCluster) -> None:
    cluster.on(cluster.leader, lambda node: node.propose_command(Command(encode_compact(node.revision)), grows=False))


def start(member: Process) -> asyncio.Task[Any]:
    return member.loop.create_task(member.node.defragment())


def state_files(member: Process) -> list[str]:
    return sorted(path.name for path in (member.disk.root / "state").glob("*.mdb"))


class Gate:
    """Stops a run after its copy, for as long as the test needs."""

    def __init__(self, cluster: ScriptedCluster, member: Process) -> None:
        self.is_reached = self.is_open = False
        copier = member.node.driver.data.snapshots.copier
        copy = copier.copy

        async def copy_and_wait(path: Any) -> Any:
            result = await copy(path)
            if path.parent.name == "state":  # A snapshot uses the same copier.
                self.is_reached = True
                while not self.is_open:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            return result

        copier.copy = copy_and_wait
        self.run = start(member)
        cluster.until(lambda: self.is_reached)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_writes_watches_and_pinned_reads_continue_across_the_switch(cluster: ScriptedCluster, role: str) -> None:
    member = cluster.leader if role == "leader" else cluster.followers[0]
    put(cluster, "key", b"pinned")
    watch = cluster.send(member, "GET", "/v1/watch?key=key&from=1", accept="application/x-ndjson")
    cluster.sleep(0.5)
    pin = member.node.pins.hold(1)
    put(cluster, "key")
    compact(cluster)
    gate, before = Gate(cluster, member), state_files(member)
    for _ in range(4):  # Without a hold, these entries would leave the log.
        for _ in range(3):
            put(cluster, "key", b"x" * 20_000)
        cluster.sleep(6)
    gate.is_open = True
    while not gate.run.done():
        started_at = cluster.now
        put(cluster, "key")
        assert cluster.now < started_at + 0.5
    gate.run.result()
    put(cluster, "key", b"last")
    cluster.sleep(2)
    assert state_files(member) == before[1:]
    with pin.reader() as trees:
        assert get(trees, b"key", 1).value == b"pinned"
    revisions = [line["revision"] for line in watch.lines if line.get("events")]
    assert revisions == list(range(1, cluster.leader.node.revision + 1))
    member.kill(power=True)
    member.start()
    cluster.sleep(5)
    assert state_files(member) == before[1:]
    assert len({one.state.state_hash for one in cluster.members}) == 1


def test_run_outlives_its_caller_and_is_shared(cluster: ScriptedCluster) -> None:
    member = cluster.leader
    gate = Gate(cluster, member)
    member.loop.call_soon(gate.run.cancel)
    cluster.sleep(1)
    first, second = start(member), start(member)
    gate.is_open = True
    cluster.until(lambda: first.done() and second.done())
    assert first.result() == second.result()
    assert (state_files(member), member.node.metrics.defragmentations) == (["state-2.mdb"], 1)


def test_copy_with_a_different_hash_is_discarded(cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    member, catch_up = cluster.leader, Replacer.catch_up

    async def diverge(replacer: Any, copy: Any, target: Any) -> None:
        await catch_up(replacer, copy, target)
        copy._configuration_digest = b"different"

    monkeypatch.setattr(Replacer, "catch_up", diverge)
    cluster.until((run := start(member)).done)
    assert state_files(member) == ["state-1.mdb"]
    assert run.exception().code == "defragmentation_failed"
    put(cluster, "key")


@pytest.mark.parametrize("obstacle", ["stop", "installation", "damage", "full disk"])
def test_run_yields_and_deletes_its_copy(cluster: ScriptedCluster, obstacle: str) -> None:
    member = cluster.followers[0]
    gate, code = Gate(cluster, member), "cannot_defragment"
    if obstacle == "stop":
        cluster.on(member, lambda node: node.stop())
        code = "stopping"
    elif obstacle == "damage":
        member.loop.call_soon(member.node.driver.state.integrity.report, defragmenter.StateDamaged("a flipped bit"))
    elif obstacle == "full disk":
        member.disk.capacity_bytes, code = 0, "out_of_space"
        put(cluster, "key", bytes(60_000))
    else:
        cluster.isolate(member)
        for _ in range(4):
            put(cluster, "key", bytes(60_000))
            cluster.sleep(6)
        cluster.network.cut = set()
        cluster.until(lambda: member.node.metrics.snapshots_installed)
    cluster.until(gate.run.done)
    assert gate.run.exception().code == code
    assert "state-2.mdb" not in state_files(member)


@pytest.mark.parametrize("first_dies", [False, True])
def test_members_defragment_automatically_one_at_a_time_and_the_leader_last(first_dies: bool) -> None:
    with running_cluster(0, defragment_min_bytes=700_000, defragment_after_seconds=4.0) as cluster:
        for value in (bytes(800_000), b"small"):
            put(cluster, "key", value)
        compact(cluster)
        leader, order = cluster.leader, []
        for member in cluster.members:
            member.loop.thread_seconds = lambda: 0.2  # A run takes several seconds.

        def have_finished() -> bool:
            alive = [member for member in cluster.members if member.up]
            running = [member for member in alive if member.node.driver.replica.reports.turns.stage is Stage.RUNNING]
            assert len(running) <= 1
            order.extend(member for member in running if member not in order)
            return all(member.node.metrics.defragmentations for member in alive)

        cluster.until(lambda: have_finished() or order, 60)
        if first_dies:
            cluster.sleep(1.2)
            order[0].kill()
        cluster.until(have_finished, 60)
        assert order[2] is leader
        assert leader.state.path.stat().st_size < 400_000


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_without_automatic_defragmentation_delays_no_peer_and_defragments_on_request(role: str) -> None:
    with running_cluster(0, defragment_min_bytes=700_000, defragment_after_seconds=4.0) as cluster:
        member = cluster.followers[0]
        member.kill()
        member.settings["auto_defragment"] = False
        member.start()
        cluster.until(lambda: member.node is not None and member.node.ready)
        if role == "leader":
            cluster.transfer(member)
        for value in (bytes(800_000), b"small"):
            put(cluster, "key", value)
        compact(cluster)
        others = [other for other in cluster.members if other is not member]
        cluster.until(lambda: all(other.node.metrics.defragmentations for other in others), 60)
        cluster.sleep(10)
        assert (cluster.leader is member) == (role == "leader")
        assert member.node.metrics.defragmentations == 0
        before, after = cluster.on(member, lambda node: node.defragment())
        assert before > 800_000 > 400_000 > after


def test_retained_snapshots_of_an_idle_member_shrink_too() -> None:
    with running_cluster(0, 2, keep_revisions=None) as cluster:
        member = cluster.followers[0]
        with member.node.pins.hold(0):
            for value in (*[bytes(1 << 20)] * 3, b"small"):
                put(cluster, "key", value)
            compact(cluster)
            cluster.sleep(0.5)
            assert cluster.on(member, lambda node: node.take_snapshot()).size_bytes > 3 << 20
        cluster.on(member, lambda node: node.defragment())
        cluster.until(
            lambda: max(meta.size_bytes for meta in member.node.driver.data.snapshots.inventory.metas) < 1 << 20
        )
        assert member.node.revision == 4


def test_no_command_of_a_custom_state_machine_runs_twice() -> None:
    executions = []

    class Counter(Machine):
        count: Value[int] = Value(0)

        @command
        def add(self) -> None:
            executions.append(self.count.get())
            self.count.set(self.count.get() + 1)

    with running_cluster(0, 1, machine=lambda _: TypedMachine(Counter, work_clock=lambda: 0.0)) as cluster:
        member = cluster.leader
        member.command_delay = lambda: 0.03
        run, calls = start(member), []
        while not run.done() or len(calls) < 3:
            calls.append(cluster.send(member, "POST", "/v1/commands/add", {}))
            cluster.sleep(0.02)
        assert {cluster.finish(call).status for call in calls} == {200}
        assert executions == list(range(len(calls)))
        assert run.result()


def test_a_state_whose_log_may_have_old_calls_is_not_defragmented(monkeypatch: pytest.MonkeyPatch) -> None:
    """Old data is in that state until its version has risen. No member writes such data, so this moves the limit."""

    class Counter(Machine):
        count: Value[int] = Value(0)

    with running_cluster(0, 1, machine=lambda _: TypedMachine(Counter, work_clock=lambda: 0.0)) as cluster:
        version = cluster.leader.node.environment.cluster_version + 1
        monkeypatch.setattr(TypedMachine, "executes_since", version)
        run = start(cluster.leader)
        cluster.until(run.done)
        assert f"needs cluster version {version}" in str(run.exception())


def test_clients_never_go_back_in_time_after_a_failed_commit() -> None:
    with running_cluster(0) as cluster:
        leader = cluster.leader
        watch = cluster.send(leader, "GET", "/v1/watch?key=key", accept="application/x-ndjson")
        cluster.sleep(0.5)
        lease = cluster.lease_key("key", 60)
        cluster.lagging.add(leader)
        for _ in range(3):
            cluster.sleep(0.6)
            assert leader.node.driver.state.applying_blocked
            assert cluster.call(leader, "GET", "/v1/kv/key").status == 200
            assert cluster.call(leader, "POST", f"/v1/leases/{lease}/keepalive").status == 200
            assert leader.node.status().revision == 1
        cluster.lagging.clear()
        cluster.until(lambda: not leader.node.driver.state.applying_blocked)
        assert [line["revision"] for line in watch.lines if line.get("events")] == [1]


def test_member_that_is_low_on_space_commits_before_it_acknowledges() -> None:
    with running_cluster(0) as cluster:
        leader = cluster.leader
        put(cluster, "key")
        assert leader.state.pending.entries
        leader.node.directory.free_bytes = lambda: 0
        cluster.until(lambda: leader.node.driver.replica.reports.low_on_space)
        uncommitted = []
        leader.node.on_applied.append(lambda: uncommitted.append(len(leader.state.pending.entries)))
        put(cluster, "key")
        assert set(uncommitted) == {0}
