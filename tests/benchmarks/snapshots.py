"""How long writes take while the leader takes snapshots of a large store, one after the other."""

from __future__ import annotations

import asyncio
import statistics

from tests.benchmarks import loads
from tests.benchmarks.dialects import Case
from tests.benchmarks.filling import fill
from tests.benchmarks.programs import Programs
from tests.benchmarks.report import Report, at_most, compare, milliseconds
from tests.benchmarks.scale import Scale
from tests.benchmarks.systems import Oarlock, running
from tests.benchmarks.watching import settled


async def measure(scale: Scale, programs: Programs) -> Report:
    case = Case("puts", 64, keys=scale.most_keys)
    usual: list[float] = []
    beside: list[float] = []
    async with running(Oarlock) as system:
        assert isinstance(system, Oarlock)
        await fill(system, scale.most_keys)
        leader = await system.leader()
        url, script = system.url(leader), system.dialect.script(case)
        for number in range(2 * scale.rounds - 1):  # a p99 varies more than a rate
            await take_snapshot(system, leader)  # so that none is due during the load that follows
            await settled(system.directory(leader), 2)  # the one before it is being compressed
            usual.append((await loads.http(url, script, case, scale.seconds)).p99_ms)
            over = asyncio.Event()
            taking = asyncio.create_task(take_snapshots(system, leader, over))
            beside.append((await loads.http(url, script, case, scale.seconds)).p99_ms)
            over.set()
            told = f"{beside[-1]:.1f} ms beside {await taking} snapshots"
            print(f"round {number + 1}  p99 {usual[-1]:.1f} ms, {told}", flush=True)
    name = f"p99 of puts while snapshots of {scale.most_keys:,} keys are taken (without)"
    return Report([compare(name, statistics.median(beside), statistics.median(usual), milliseconds, at_most(2))])


async def take_snapshots(system: Oarlock, leader: str, over: asyncio.Event) -> int:
    """Until it is over; how many."""
    taken = 0
    while not over.is_set():
        await take_snapshot(system, leader)
        taken += 1
    return taken


async def take_snapshot(system: Oarlock, leader: str) -> None:
    url = f"{system.cluster.members[leader].peer_url}/admin/snapshot"
    (await system.cluster.http.post(url, timeout=120)).raise_for_status()
