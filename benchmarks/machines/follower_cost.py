"""Compares the followers' CPU time for a command that computes for 1 ms with their CPU time for a trivial command.

Both commands are sent one at a time and at the same rate, so the followers receive equal entries at equal intervals.
"""

import asyncio
import itertools
import time

from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.request_formats import VALUE
from benchmarks.harness.rounds import round_order, wait_for_idle_host
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import connection, roles, sample_cluster
from benchmarks.report.table import Report, at_most, paired
from tests.support.process_cluster import MemberProcess

RATE = 200  # commands per second
APPLY_SECONDS = 0.15  # A follower applies committed entries after at most 100 ms.
TARGET = at_most(1.1)  # The costs should be equal, and the margin allows for noise.

_serials = itertools.count()


async def measure(scale: Scale) -> Report:
    costs: dict[str, list[float]] = {"compute": [], "put": []}
    async with sample_cluster("Rows") as members:
        leader, followers = await roles(members)
        await _microseconds(leader, followers, "put", 1)
        for number in range(scale.turns):
            for name in round_order(costs, number):
                await wait_for_idle_host()
                costs[name].append(await _microseconds(leader, followers, name, scale.seconds))
        if (await roles(members))[0] is not leader:
            raise LoadFailed("the leader changed during the measurement; repeat it on an idle host")
    name = f"CPU time of a follower per command that computes for 1 ms, {RATE} commands per second"
    return Report(
        [paired(name, costs["compute"], costs["put"], "{:.0f} µs".format, TARGET, baseline="trivial command")]
    )


async def _microseconds(leader: MemberProcess, followers: list[MemberProcess], command: str, seconds: int) -> float:
    """Returns the mean CPU time of one follower per command."""
    count = RATE * seconds
    async with connection(leader) as send:
        used, started_at = sum(map(_cpu_seconds, followers)), time.monotonic()
        for number in range(count):
            await asyncio.sleep(started_at + number / RATE - time.monotonic())
            await send(command, key=f"row{number % RATE}", value=f"{next(_serials):012}{VALUE[12:]}")
        rate = count / (time.monotonic() - started_at)
    if rate < 0.9 * RATE:
        print(f"warning: {command} reached only {rate:.0f} of {RATE} commands per second, so its cost is too high")
    await asyncio.sleep(APPLY_SECONDS)
    return (sum(map(_cpu_seconds, followers)) - used) / len(followers) / count * 1e6


def _cpu_seconds(member: MemberProcess) -> float:
    """Reads the CPU clock of all threads of a process. The times in /proc have a resolution of only 10 ms."""
    assert member.process is not None
    return time.clock_gettime(~member.process.pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns on Linux
