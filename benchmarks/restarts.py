"""Compares the memory and the restart time of a small store with those of etcd. `large_store` covers large stores."""

from __future__ import annotations

import statistics
import time

from benchmarks.etcd_api.clients import benchmark_tool, output_of, parse_benchmark
from benchmarks.harness.clusters import ClusterFactory, cluster_factories, running
from benchmarks.harness.probes import all_accept, own_memory
from benchmarks.harness.rounds import wait_for_idle_host
from benchmarks.harness.scale import Scale
from benchmarks.programs import Program
from benchmarks.report.table import Report, compare, megabytes, seconds

MAX_ROUNDS = 3


async def measure(scale: Scale, etcd: Program) -> Report:
    report, rounds = Report(), min(scale.turns, MAX_ROUNDS)
    for keys in scale.keys:
        (memory, restart), (etcd_memory, etcd_restart) = [
            await _measure_system(make, keys, rounds) for make in cluster_factories((etcd,)).values()
        ]
        restart_title = f"From `kill -9` of all members until all accept writes, {keys:,} keys"
        report.rows += [
            compare(f"Memory of the leader, {keys:,} keys", memory, etcd_memory, megabytes, None, baseline=etcd.name),
            compare(restart_title, restart, etcd_restart, seconds, None, baseline=etcd.name),
        ]
    return report


async def _measure_system(make: ClusterFactory, keys: int, rounds: int) -> tuple[float, float]:
    """Returns the median bytes of memory and seconds of a restart. Each round first writes every key once."""
    options = f"put --clients=64 --conns=8 --val-size=256 --sequential-keys --key-space-size={keys} --total={keys}"
    memory, durations = [], []
    async with running(make) as system:
        for _ in range(rounds):
            leader = await system.leader()
            parse_benchmark(await output_of(benchmark_tool(), f"--endpoints={system.url(leader)}", *options.split()))
            memory.append(own_memory(system.pid(leader)))
            for name in system.names:
                system.kill(name)
            await wait_for_idle_host()
            started_at = time.monotonic()
            for name in system.names:
                system.start(name)
            durations.append(await all_accept(system) - started_at)
    return statistics.median(memory), statistics.median(durations)
