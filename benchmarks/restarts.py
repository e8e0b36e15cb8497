"""Compares the memory and the restart time of a small store with those of etcd. `large_store` covers large stores."""

import contextlib
import functools
import time

from benchmarks.etcd_api.clients import benchmark_tool, output_of, parse_benchmark
from benchmarks.harness.clusters import ClusterFactory, Etcd, Oarlock, System, running
from benchmarks.harness.probes import all_accept, own_memory
from benchmarks.harness.rounds import MIN_ROUNDS, round_order, wait_for_idle_host
from benchmarks.harness.scale import Scale
from benchmarks.programs import Program
from benchmarks.report.table import Report, megabytes, paired, seconds


async def measure(scale: Scale, etcd: Program) -> Report:
    report = Report()
    factories: dict[str, ClusterFactory] = {"Oarlock": Oarlock, etcd.name: functools.partial(Etcd, etcd)}
    for keys in scale.keys:
        memory: dict[str, list[float]] = {name: [] for name in factories}
        restart: dict[str, list[float]] = {name: [] for name in factories}
        async with contextlib.AsyncExitStack() as stack:
            systems = {name: await stack.enter_async_context(running(make)) for name, make in factories.items()}
            for number in range(min(scale.turns, MIN_ROUNDS)):
                for name in round_order(systems, number):
                    memory[name].append(await _memory_after_writes(systems[name], keys))
                    restart[name].append(await _restart_seconds(systems[name]))
        for title, (ours, theirs), format_value in (
            ("Memory of the leader", memory.values(), megabytes),
            ("From `kill -9` of all members until all accept writes", restart.values(), seconds),
        ):
            report.rows.append(paired(f"{title}, {keys:,} keys", ours, theirs, format_value, None, baseline=etcd.name))
    return report


async def _memory_after_writes(system: System, keys: int) -> float:
    """Writes every key once, and returns the leader's memory in bytes."""
    options = f"put --clients=64 --conns=8 --val-size=256 --sequential-keys --key-space-size={keys} --total={keys}"
    leader = await system.leader()
    parse_benchmark(await output_of(benchmark_tool(), f"--endpoints={system.url(leader)}", *options.split()))
    return own_memory(system.pid(leader))


async def _restart_seconds(system: System) -> float:
    for name in system.names:
        system.kill(name)
    await wait_for_idle_host()
    started_at = time.monotonic()
    for name in system.names:
        system.start(name)
    return await all_accept(system) - started_at
