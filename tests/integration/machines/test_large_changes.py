"""Tests changes that span many log entries, and large results, on real members."""

import asyncio
from pathlib import Path

import pytest
from tests.integration.support.machine_cluster import NAMES, MachineCluster, machine_cluster, until

MACHINE = "demanding_machine.py:V1"
ROWS = 640  # 40 MiB, which takes about 50 log entries
LONG_REQUESTS = ("--request-timeout-ms", "60000")


async def kill_leader_after(cluster: MachineCluster, index: int) -> str:
    """Kills the leader when a follower has received the first parts of a change that starts after `index`."""
    leader, follower = await cluster.running.leader(), await cluster.follower()
    while (await cluster.running.status(follower))["last_index"] < index + 5:
        pass
    cluster.members[leader].kill()
    return leader


@pytest.mark.long
async def test_large_command_is_atomic_when_the_leader_is_killed(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, *LONG_REQUESTS) as cluster:
        await cluster.do("fill", letter="a", rows=ROWS)
        await cluster.converge()
        (index,) = await cluster.reported("last_index")
        command = asyncio.create_task(cluster.post(await cluster.running.leader(), "fill", letter="b", rows=ROWS))
        killed = await kill_leader_after(cluster, index)
        await asyncio.gather(command, return_exceptions=True)
        assert await cluster.query(next(name for name in NAMES if name != killed), "letters") in (
            {"a": ROWS},
            {"b": ROWS},
        )
        await cluster.crash(killed)
        await cluster.converge()
        await cluster.do("fill", letter="c", rows=ROWS // 2)  # The parts of the interrupted change must not reappear.
        for name in NAMES:
            assert await cluster.query(name, "letters") in ({"c": ROWS // 2, old: ROWS // 2} for old in "ab")
        await cluster.converge()
        assert cluster.running.complaints() == []


@pytest.mark.long
async def test_large_migration_is_atomic_when_the_leader_is_killed(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, *LONG_REQUESTS) as cluster:
        await cluster.do("fill", letter="a", rows=ROWS)
        for name in ("a", "b"):
            await cluster.crash(name, machine="demanding_machine.py:V2")
        await cluster.lead("a")
        await cluster.converge()
        (index,) = await cluster.reported("last_index")
        restart = asyncio.create_task(cluster.crash("c", machine="demanding_machine.py:V2"))
        await asyncio.sleep(0)
        killed = await kill_leader_after(cluster, index)
        await restart

        async def is_migrated() -> bool:
            letters = await cluster.query("c", "letters")
            assert letters in ({"a": ROWS}, {"m": ROWS})
            return bool(letters == {"m": ROWS})

        await is_migrated()
        await cluster.crash(killed)
        await until(is_migrated)
        await cluster.converge()
        assert await cluster.reported("class_version") == {2}
        assert cluster.running.complaints() == []


async def test_follower_returns_a_result_of_one_mebibyte(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE) as cluster:
        follower = await cluster.follower()
        assert (await cluster.post(follower, "echo", size=1 << 20)).json()["result"] == "x" * (1 << 20)
        assert await cluster.query(follower, "current") == 1
