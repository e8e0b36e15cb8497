"""Measures how long a cluster accepts no writes after its leader is killed. Both systems use the same timeouts."""

from __future__ import annotations

import asyncio
import statistics
import time

from benchmarks.harness.clusters import ELECTION_MS, HEARTBEAT_MS, System, cluster_factories, running
from benchmarks.harness.probes import all_accept, one_accepts
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Plot, Report, at_most, compare, seconds

NAME = (
    "Time without writes after the leader is killed"
    f" (election timeout {ELECTION_MS} ms, heartbeat interval {HEARTBEAT_MS} ms)"
)


async def measure(scale: Scale, programs: Programs) -> Report:
    """Measures Oarlock and the newest etcd."""
    systems = cluster_factories(programs.etcds[-1:])
    durations: dict[str, list[float]] = {name: [] for name in systems}
    for number in range(scale.rounds):
        for name, make in systems.items():
            async with running(make) as system:
                for _ in range(scale.kills):
                    durations[name].append(await kill_leader(system))
            summary = ", ".join(f"{taken:.2f}" for taken in durations[name][-scale.kills :])
            print(f"round {number + 1}  {name:12} {summary} s", flush=True)
    return report({name: statistics.median(taken) for name, taken in durations.items()})


async def kill_leader(system: System) -> float:
    """Kills the leader, and returns the seconds until another member accepts a write. Restarts the killed member."""
    await all_accept(system)
    await asyncio.sleep(1)  # Let every follower receive a few heartbeats.
    leader = await system.leader()
    system.kill(leader)
    killed = time.monotonic()
    taken = await one_accepts(system, [name for name in system.names if name != leader]) - killed
    system.start(leader)
    return taken


def report(durations: dict[str, float]) -> Report:
    etcd = next((name for name in durations if name != "Oarlock"), "")
    plot = Plot(
        "failover", "Median time without writes after the leader is killed, in seconds", {"": durations}, digits=2
    )
    return Report(
        [compare(NAME, durations["Oarlock"], durations.get(etcd), seconds, at_most(1), baseline=etcd)], [plot]
    )
