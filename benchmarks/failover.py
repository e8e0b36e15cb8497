"""How long nobody's write is accepted after the leader is killed, with the same timeouts in both systems."""

from __future__ import annotations

import asyncio
import statistics
import time

from benchmarks.harness.clusters import ELECTION_MS, HEARTBEAT_MS, System, makers, running
from benchmarks.harness.probes import all_accept, one_accepts
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Plot, Report, at_most, compare, seconds

NAME = f"without writes after the leader is killed, elections after {ELECTION_MS} ms, heartbeats {HEARTBEAT_MS} ms"


async def measure(scale: Scale, programs: Programs) -> Report:
    """Beside the newest etcd."""
    systems = makers(programs.etcds[-1:])
    found: dict[str, list[float]] = {name: [] for name in systems}
    for number in range(scale.rounds):
        for name, make in systems.items():
            async with running(make) as system:
                for _ in range(scale.kills):
                    found[name].append(await kill_leader(system))
            told = ", ".join(f"{taken:.2f}" for taken in found[name][-scale.kills :])
            print(f"round {number + 1}  {name:12} {told} s", flush=True)
    return report({name: statistics.median(taken) for name, taken in found.items()})


async def kill_leader(system: System) -> float:
    """Seconds until another member accepts a write. The one that was killed is back when this returns."""
    await all_accept(system)
    await asyncio.sleep(1)  # so that each has heard a few heartbeats
    leader = await system.leader()
    system.kill(leader)
    killed = time.monotonic()
    taken = await one_accepts(system, [name for name in system.names if name != leader]) - killed
    system.start(leader)
    return taken


def report(found: dict[str, float]) -> Report:
    theirs = next((taken for name, taken in found.items() if name != "Oarlock"), None)
    plot = Plot("failover", "Seconds without writes after the leader is killed (median)", {"": found}, digits=2)
    return Report([compare(NAME, found["Oarlock"], theirs, seconds, at_most(1))], [plot])
