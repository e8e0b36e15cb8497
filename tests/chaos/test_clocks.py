"""Checks that the guarantees hold if the members' clocks differ or jump."""

import datetime
import pathlib
import time

import pytest
from tests.chaos.clocks import MovableClock, has_own_clocks, offset, offsets
from tests.chaos.scenario import ChaosMember, Trial, trial

THREE = ("a", "b", "c")
HOUR = 3600.0
DAY = 86400


async def transferred(t: Trial, target: str) -> None:
    """Transfers leadership to `target`, which makes every member write a log line."""
    leader = await t.leader()
    node = (await t.cluster.status(target))["node_id"]
    url = f"{t.member(leader).peer_url}/admin/transfer"
    response = await t.cluster.http.post(url, json={"target": node})
    assert response.status_code == 200, response.text
    await t.cluster.until(f"{target} leads", lambda found: found[target]["role"] == "leader")


def hours_ahead(member: ChaosMember) -> float:
    """Returns how many hours the timestamp of the member's last log line is ahead of the host's clock."""
    *_, last = member.log_lines()
    logged_at = datetime.datetime.fromisoformat(last["timestamp"])
    return (logged_at.timestamp() - time.time()) / HOUR


@pytest.mark.long
async def test_cluster_tolerates_different_monotonic_clocks_after_restarts(tmp_path: pathlib.Path) -> None:
    """Imitates hosts with different boot times. A member must use its monotonic clock only for its own deadlines."""
    behind = -int(min(1000.0, time.monotonic() / 2))
    async with trial(tmp_path, *THREE) as t:
        for name, seconds in (("a", DAY), ("b", behind), ("c", 365 * DAY)):
            member = t.member(name)
            async with t.fault(f"restart with a clock {seconds} s from the machine's") as seen:
                member.kill()
                member.start(*offset(seconds))
                await t.wait_until_healthy()
                seen.saw("another time namespace", has_own_clocks(member.pid))
                seen.saw("its offset", str(seconds) in offsets(member.pid))


@pytest.mark.long
async def test_cluster_tolerates_wall_clock_jumps(tmp_path: pathlib.Path) -> None:
    """The leader's clock jumps an hour ahead. A follower's clock jumps an hour back, and that follower then leads."""
    clocks = {name: MovableClock(tmp_path, name) for name in THREE}
    async with trial(tmp_path, *THREE, wrappers={name: clock.wrapper for name, clock in clocks.items()}) as t:
        leader = await t.leader()
        back, other = t.others(leader)
        async with t.fault("wall clocks jump apart by two hours") as seen:
            clocks[leader].jump(wall=HOUR)
            clocks[back].jump(wall=-HOUR)
            await t.acknowledged(100)
            await transferred(t, back)
            await t.acknowledged(100)
            seen.measured("hours ahead, the old leader", hours_ahead(t.member(leader)), 0.9)
            seen.measured("hours back, the new leader", -hours_ahead(t.member(back)), 0.9)
            await transferred(t, other)
            await t.acknowledged(100)
            clocks[leader].jump(wall=-HOUR)
            clocks[back].jump(wall=HOUR)
            await t.acknowledged(100)
            await t.wait_until_healthy()


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_cluster_tolerates_a_jump_of_all_clocks_of_one_member(tmp_path: pathlib.Path, role: str) -> None:
    """Imitates a virtual machine that resumes after a pause, when all its deadlines expire together."""
    clocks = {name: MovableClock(tmp_path, name) for name in THREE}
    async with trial(tmp_path, *THREE, wrappers={name: clock.wrapper for name, clock in clocks.items()}) as t:
        leader = await t.leader()
        jumps = leader if role == "leader" else t.others(leader)[0]
        for number in range(1, 4):
            async with t.fault(f"jump {number} of all clocks of the {role} by 100 s") as seen:
                clocks[jumps].jump(wall=100, monotonic=100)
                await t.acknowledged(100)
                seen.measured("seconds ahead, as the member read it", clocks[jumps].read()[1], 100 * number)
        await t.wait_until_healthy()
