"""Tests commands that are slow, never finish, or hold the GIL, on real members."""

import asyncio
from pathlib import Path

import pytest
from tests.integration.support.machine_cluster import NAMES, machine_cluster, until

MACHINE = "demanding_machine.py:V1"
LONG_REQUESTS = ("--request-timeout-ms", "30000")


async def created(path: Path) -> None:
    await until(lambda: asyncio.to_thread(path.exists))


@pytest.mark.long
async def test_slow_commands_complete_without_an_election_while_queries_are_served(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, *LONG_REQUESTS) as cluster:
        leader, follower = await cluster.running.leader(), await cluster.follower()
        terms = await cluster.reported("term")
        for before, how in ((0, "sleep"), (1000, "compute")):
            marker = tmp_path / how
            command = asyncio.create_task(cluster.post(follower, "stall", how=how, seconds=3, marker=str(marker)))
            await created(marker)
            assert await asyncio.gather(*(cluster.query(name, "current") for name in NAMES)) == 3 * [before]
            assert (await command).json()["result"] == before + 1000
        assert await cluster.reported("term") == terms
        await cluster.converge()
        for name in NAMES:
            executions = await cluster.metric(name, 'oarlock_machine_executions_total{command="stall"}')
            assert executions == (2 if name == leader else 0)
            assert await cluster.metric(name, 'oarlock_machine_commands_total{command="stall"}') == 2


async def test_hanging_commands_time_out_and_their_retries_do_not_stop_the_cluster(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "1", *LONG_REQUESTS) as cluster:
        await cluster.converge()
        leader, before = await cluster.running.leader(), await cluster.reported("last_index")
        for how in ("compute", "sleep"):
            for name in 2 * NAMES:
                response = await cluster.post(name, "stall", how=how)
                assert (response.status_code, response.json()["code"]) == (500, "command_timeout")
        assert await cluster.reported("last_index") == before
        assert await cluster.metric(leader, 'oarlock_machine_command_timeouts_total{command="stall"}') == 2
        for seconds in range(1000, 1010):  # Different arguments must not evade the limit.
            response = await cluster.post(NAMES[seconds % 3], "stall", how="compute", seconds=seconds)
            assert response.json()["code"] == "command_timeout"
        events = cluster.events("command_timeout")
        assert [(one["command"], "in stall" in one["stack"]) for one in events] == 3 * [("stall", True)]
        assert await cluster.do("add") == 1
        assert cluster.members[leader].stop() == 0  # The thread that sleeps must not delay the exit.


@pytest.mark.long
@pytest.mark.parametrize("how", ["compute", "sleep"])
async def test_member_stops_while_a_command_hangs(tmp_path: Path, how: str) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "3600") as cluster:
        leader, marker = await cluster.running.leader(), tmp_path / "started"
        command = asyncio.create_task(cluster.post(leader, "stall", how=how, marker=str(marker)))
        await created(marker)
        assert await asyncio.to_thread(cluster.members[leader].stop) == 0
        totals = {200: {1001}, 503: {1}, 504: {1, 1001}}  # The next leader may have executed the command.
        assert await cluster.do("add") in totals[(await command).status_code]


@pytest.mark.long
async def test_member_that_a_regular_expression_freezes_is_replaced_and_exits(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "4") as cluster:
        leader = await cluster.running.leader()
        frozen, marker = cluster.members[leader], tmp_path / "started"
        command = asyncio.create_task(cluster.post(leader, "stall", how="regex", marker=str(marker)))
        await created(marker)
        other = next(name for name in NAMES if name != leader)
        assert await cluster.query(other, "current") == 0
        assert frozen.process is not None
        assert await asyncio.to_thread(frozen.process.wait, 60) == 1
        await asyncio.gather(command, return_exceptions=True)
        assert "in stall" in frozen.log.read_text()
        await cluster.crash(leader)
        assert await cluster.do("add") == 1
        await cluster.converge()


@pytest.mark.long
async def test_retried_regular_expression_cannot_freeze_the_members_indefinitely(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "1") as cluster:
        command, exits = asyncio.create_task(cluster.submit("stall", how="regex")), 0
        while not command.done():
            for member in cluster.members.values():
                if member.process is not None and member.process.poll() is not None:
                    exits += 1
                    assert exits <= len(NAMES)
                    member.start()
            await asyncio.sleep(0.1)
        assert (await command).json()["code"] == "command_timeout"
        assert await cluster.do("add") == 1
        assert {one["command"] for one in cluster.events("command_timeout")} == {"stall"}


@pytest.mark.long
async def test_retried_call_that_holds_the_gil_causes_a_bounded_number_of_elections(tmp_path: Path) -> None:
    async with machine_cluster(tmp_path, MACHINE, "--command-timeout", "120") as cluster:
        response = await cluster.submit("stall", how="c_call", seconds=3)
        assert response.status_code == 200 or response.json()["code"] == "command_timeout"
        assert len(cluster.events("command_timeout")) <= len(NAMES)
        assert await cluster.do("add") == (1001 if response.status_code == 200 else 1)
