"""Kills, pauses and terminates members under load."""

import asyncio
import pathlib
import signal

import pytest
from tests.chaos.scenario import ELECTION_SECONDS, ChaosMember, read_while_paused, trial
from tests.support.process_cluster import pause, resume

THREE = ("a", "b", "c")
FIVE = ("a", "b", "c", "d", "e")


def killed(member: ChaosMember) -> bool:
    """Kills the member, and returns whether SIGKILL was the cause of its exit."""
    member.kill()
    assert member.process is not None
    return member.process.returncode == -signal.SIGKILL


async def stopped(member: ChaosMember) -> str:
    """Pauses the member, and returns its process state once the kernel has stopped it."""
    pause(member)
    async with asyncio.timeout(5):
        while member.kernel_state() != "T":  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return member.kernel_state()


@pytest.mark.long
async def test_killed_leader_is_replaced_within_five_election_timeouts(tmp_path: pathlib.Path) -> None:
    async with trial(tmp_path, *THREE) as t:
        for _ in range(2):
            async with t.fault("kill -9 of the leader") as seen:
                dead = await t.leader()
                seen.saw("ended by signal 9", killed(t.member(dead)))
                await t.leader(other_than=dead)
            t.member(dead).start()
            await t.wait_until_healthy()
        assert all(d.gap_seconds < 5 * ELECTION_SECONDS for d in t.load.disturbances), t.load.disturbances


@pytest.mark.long
async def test_killing_each_follower_in_turn_causes_no_election(tmp_path: pathlib.Path) -> None:
    async with trial(tmp_path, *THREE) as t:
        leader = await t.leader()
        for dead in t.others(leader):
            async with t.fault("kill -9 of a follower") as seen:
                seen.saw("ended by signal 9", killed(t.member(dead)))
                await t.acknowledged()
                t.member(dead).start()
                await t.wait_until_healthy()
        assert await t.leader() == leader, f"the leader {leader} was deposed, although only followers were killed"


async def test_cluster_recovers_after_all_members_are_killed_simultaneously(tmp_path: pathlib.Path) -> None:
    async with trial(tmp_path, *THREE) as t, t.fault("kill -9 of all at once") as seen:
        dead = [t.member(name) for name in THREE]
        for member in dead:
            member.signal(signal.SIGKILL)
        seen.saw("ended by signal 9", sum(killed(member) for member in dead) == len(dead))
        for member in dead:
            member.start()
        await t.wait_until_healthy()


@pytest.mark.long
async def test_cluster_of_five_stops_without_a_majority_and_recovers_after_restarts(tmp_path: pathlib.Path) -> None:
    async with trial(tmp_path, *FIVE) as t:
        async with t.fault("kill -9 of three of five, one after the other") as seen:
            dead = []
            for _ in range(3):
                dead.append(await t.leader())
                seen.saw(f"number {len(dead)} ended by signal 9", killed(t.member(dead[-1])))
                if len(dead) < 3:
                    await t.cluster.until("a new leader is elected", lambda found: leads(found, dead))
            left = t.others(*dead)
            await t.nothing_acknowledged()
            for name in dead:
                t.member(name).start()
            await t.wait_until_healthy()
        assert len(left) == 2


def leads(found: dict[str, dict[str, object]], dead: list[str]) -> bool:
    return any(status["role"] == "leader" for name, status in found.items() if name not in dead)


async def test_leader_paused_beyond_the_election_timeout_serves_no_stale_reads(tmp_path: pathlib.Path) -> None:
    """Reads that queue up during the pause must not be served from the former leader's outdated state."""
    async with trial(tmp_path, *THREE) as t:
        old = await t.leader()
        async with t.fault("SIGSTOP of the leader, then SIGCONT") as seen:
            seen.saw("state in /proc/PID/stat", await stopped(t.member(old)) == "T")
            await t.leader(other_than=old)
            await t.acknowledged(100)  # The paused member misses these writes.
            started, url = asyncio.Event(), t.member(old).client_url
            keys = [f"load/{n}" for n in range(32)]
            async with asyncio.TaskGroup() as group:
                late = group.create_task(read_while_paused(t.load, old, url, keys, started))
                await started.wait()
                assert t.member(old).kernel_state() == "T"
                resume(t.member(old))
            seen.saw("reads that waited and were answered", late.result())


@pytest.mark.long
async def test_paused_follower_causes_no_election_when_it_resumes(tmp_path: pathlib.Path) -> None:
    async with trial(tmp_path, *THREE) as t:
        leader = await t.leader()
        term = (await t.cluster.status(leader))["term"]
        slow = t.others(leader)[0]
        async with t.fault("SIGSTOP of a follower, then SIGCONT") as seen:
            seen.saw("state in /proc/PID/stat", await stopped(t.member(slow)) == "T")
            await t.acknowledged(300)
            resume(t.member(slow))
            await t.wait_until_healthy()
        assert (await t.cluster.status(leader))["term"] == term, (
            f"the term changed from {term}, although only the follower {slow} was paused"
        )


@pytest.mark.long
async def test_leader_transfers_leadership_on_sigterm_and_exits_with_0(tmp_path: pathlib.Path) -> None:
    """SIGTERM hands leadership over: no client waits for an election, and the exit code is 0."""
    async with trial(tmp_path, *THREE) as t:
        async with t.fault("SIGTERM of the leader") as seen:
            left = await t.leader()
            code = await asyncio.to_thread(t.member(left).stop)
            seen.saw("exit code 0", code == 0)
        t.member(left).start()
        await t.wait_until_healthy()
        assert t.load.disturbances[0].gap_seconds < ELECTION_SECONDS, t.load.disturbances
