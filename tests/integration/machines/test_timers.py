"""Tests timers and cluster time on real members."""

import asyncio
import time
from pathlib import Path

import pytest
from tests.integration.support.machine_cluster import NAMES, MachineCluster, machine_cluster, machine_option, until
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, ProcessCluster

MACHINE = "demanding_machine.py:V1"


async def fired_once(cluster: MachineCluster, names: list[str]) -> None:
    """Waits until no timer is pending, and checks that each named timer has fired once, and not early."""

    async def is_done() -> bool:
        return not any([await cluster.metric(name, "oarlock_machine_timers") for name in cluster.members])

    await cluster.query("a", "current")
    await until(is_done)
    for member in cluster.members:
        firings = await cluster.query(member, "fired")
        assert firings.keys() == set(names)
        assert all(len(delays) == 1 and delays[0] > -1e-6 for delays in firings.values()), firings


async def oarlock(*arguments: object) -> None:
    process = await asyncio.create_subprocess_exec(*OARLOCK, *map(str, arguments), stderr=asyncio.subprocess.PIPE)
    _, errors = await process.communicate()
    assert process.returncode == 0, errors


@pytest.mark.long
@pytest.mark.parametrize("crashed", ["leader", "all"])
async def test_timers_fire_once_and_never_early_across_a_crash(tmp_path: Path, crashed: str) -> None:
    async with machine_cluster(tmp_path, MACHINE) as cluster:
        names, started_at = [str(number) for number in range(30)], time.monotonic()
        await cluster.do("remind", names=["last"], seconds=6)
        for number, name in enumerate(names):
            await cluster.do("remind", names=[name], seconds=number / 20)
        await cluster.crash(*(NAMES if crashed == "all" else [await cluster.running.leader()]))
        await fired_once(cluster, [*names, "last"])
        assert time.monotonic() - started_at >= 6
        await cluster.converge()


@pytest.mark.long
async def test_pending_timer_fires_once_after_a_restore(tmp_path: Path) -> None:
    backup, new = tmp_path / "backup", tmp_path / "new"
    async with machine_cluster(tmp_path, MACHINE) as cluster:
        await cluster.do("remind", names=["before"], seconds=0)
        await fired_once(cluster, ["before"])
        await cluster.do("remind", names=["after add"], seconds=0)
        peer = cluster.members[await cluster.running.leader()].peer_url
        await oarlock("snapshot", "save", backup, "--peer", peer, "--token-file", cluster.running.token_file)
        assert await cluster.query("a", "fired_count") == 1
    new.mkdir()
    running = ProcessCluster(new, machine_option(MACHINE))
    try:
        peer = running.add("a").peer_url
        await running.answering("a")
        await oarlock(*OPEN_BOOTSTRAP, "--from", backup, "--peer", peer, "--token-file", running.token_file)
        await running.ready("a")
        restored = MachineCluster(running)
        await restored.do("add")
        await fired_once(restored, ["before", "after add"])
        lateness = (await restored.query("a", "fired"))["after add"][0]
        assert lateness < 3600, "the restore has moved the cluster time"
    finally:
        await running.close()


@pytest.mark.long
async def test_idle_cluster_writes_nothing_while_the_time_of_queries_advances(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE) as cluster:
        await cluster.do("remind", names=["tomorrow"], seconds=86400)
        await cluster.converge()
        follower, before = await cluster.follower(), await cluster.reported("last_index")
        started_at, start = time.monotonic(), await cluster.query(follower, "now")

        async def has_advanced() -> bool:  # Without messages from the leader, the time would advance by 3 s at most.
            return bool(await cluster.query(follower, "now") > start + 4)

        await until(has_advanced)
        assert time.monotonic() - started_at > 3
        assert await cluster.reported("last_index") == before
        assert await cluster.metric(follower, "oarlock_machine_timers") == 1
        assert await cluster.metric(follower, "oarlock_machine_timer_lag_seconds") == 0


async def test_failing_and_hanging_timers_are_kept_and_the_others_fire(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "1") as cluster:
        leader = await cluster.running.leader()
        await cluster.do("remind", names=["first", "fails", "second", "hangs", "third"], seconds=0.1)
        await fired_once(cluster, ["first", "second", "third"])
        assert {one["command"] for one in cluster.events("timer_failed")} == {"ring"}
        assert await cluster.metric(leader, 'oarlock_machine_timer_failures_total{command="ring"}') >= 2
        assert await cluster.metric(leader, 'oarlock_machine_command_timeouts_total{command="ring"}') == 1
        assert await cluster.metric(leader, "oarlock_machine_failed_timers") == 2


@pytest.mark.long
async def test_backlog_of_timers_causes_no_election_and_clients_are_served(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--request-timeout-ms", "30000") as cluster:
        names, terms = [f"after add {number}" for number in range(5000)], await cluster.reported("term")
        await cluster.do("remind", names=names, seconds=0)  # These timers are always due until `add` has run.
        await cluster.do("add")
        await fired_once(cluster, names)
        assert await cluster.reported("term") == terms
