"""Measures how throughput, memory, disk usage and restart time depend on the number of keys.

The benchmark first fills one cluster for each system and size. In each round, every cluster is then started, loaded
with puts and killed with SIGKILL. Finally, the put throughput is compared between the clusters of each size, and
between Oarlock's largest and smallest clusters.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.harness.clusters import System, cluster_factories, running
from benchmarks.harness.load_generators import Figure, rates
from benchmarks.harness.prefill import fill_singly
from benchmarks.harness.probes import all_accept, own_memory, stable_disk_usage
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import (
    Plot,
    Report,
    Target,
    at_least,
    at_most,
    compare,
    format_rate,
    megabytes,
    paired,
    seconds,
)

from oarlock.storage.snapshots import META_FILE, decode_meta


@dataclass
class Store:
    """The measurements of one system with one number of keys."""

    disk: list[float] = field(default_factory=list)
    plain: list[float] = field(default_factory=list)  # the disk usage if no snapshot were compressed
    puts: list[float] = field(default_factory=list)  # by round; the smallest store runs in the rounds of the largest
    memory: list[float] = field(default_factory=list)
    again: list[float] = field(default_factory=list)  # seconds until all members accept writes


LOADED_SECONDS = 5  # the duration of the load before each SIGKILL
REST_SECONDS = 2.0  # how long the disk usage must be constant before a load starts

Measurements = dict[str, dict[int, Store]]  # by system name and number of keys


async def measure(scale: Scale, programs: Programs) -> Report:
    """Measures Oarlock and the newest etcd."""
    systems = cluster_factories(programs.etcds[-1:])
    sizes = {**dict.fromkeys(systems, scale.keys[1:]), "Oarlock": scale.keys}
    measurements: Measurements = {name: {keys: Store() for keys in sizes[name]} for name in systems}
    async with contextlib.AsyncExitStack() as stack:
        clusters: dict[tuple[int, str], System] = {}
        for keys in scale.keys:
            for name, make in systems.items():
                if keys not in measurements[name]:
                    continue
                began = time.monotonic()
                system = clusters[keys, name] = await stack.enter_async_context(running(make))
                await fill_singly(system, keys)
                filled = time.monotonic() - began
                directory = system.directory(await system.leader())
                disk = await stable_disk_usage(directory)
                kill_all(system)
                measurements[name][keys].disk.append(disk)
                measurements[name][keys].plain.append(disk + saved_by_compression(directory))
                print(f"filled   {name:12} {keys:9,} keys in {filled:.0f} s", flush=True)
        for number in range(scale.rounds):
            for (keys, name), system in clusters.items():
                store = measurements[name][keys]
                await measure_round(system, store, Case("puts", 64, keys=keys), LOADED_SECONDS)
                summary = f"{store.again[-1]:.2f} s, {store.memory[-1] / 1e6:.0f} MB"
                print(f"round {number + 1}  {name:12} {keys:9,} keys {summary}", flush=True)
        for keys in scale.keys[1:]:
            some = [(keys, name) for name in systems]
            if keys == scale.most_keys:
                some = [(scale.keys[0], "Oarlock"), *some]
            for (size, name), puts in (await compare_puts({one: clusters[one] for one in some}, scale)).items():
                measurements[name][size].puts = rates(puts)
    return report(measurements)


async def compare_puts(stores: dict[tuple[int, str], System], scale: Scale) -> dict[tuple[int, str], list[Figure]]:
    """Compares the put throughput of `stores`, which are keyed by number of keys and system name."""
    for system in stores.values():
        await restart(system)
    compared = {one: on_leader(system, Case("puts", 64, keys=one[0])) for one, system in stores.items()}
    measurements = await run_rounds("Puts by number of keys", compared, scale)
    for system in stores.values():
        kill_all(system)
    return measurements


def saved_by_compression(directory: Path) -> int:
    files = directory.glob("snapshots/*/*.zst")
    return sum(decode_meta(file.with_name(META_FILE).read_bytes()).size_bytes - file.stat().st_size for file in files)


def kill_all(system: System) -> None:
    for name in system.names:
        system.kill(name)


async def restart(system: System) -> float:
    """Starts all members, waits until they are idle, and returns the seconds until all of them accepted writes."""
    await asyncio.to_thread(os.sync)  # Otherwise this system would wait for the dirty pages of the previous system.
    began = time.monotonic()
    for name in system.names:
        system.start(name)
    taken = await all_accept(system) - began
    await stable_disk_usage(system.directory(await system.leader()), REST_SECONDS)  # Snapshots are measured separately.
    await asyncio.to_thread(os.sync)  # The writes of the restart must not count against the puts.
    return taken


async def measure_round(system: System, store: Store, case: Case, duration_seconds: int) -> None:
    """Measures one round: restarts a killed cluster, loads it, records its memory and kills it again."""
    store.again.append(await restart(system))
    await on_leader(system, case)(duration_seconds)
    store.memory.append(own_memory(system.pid(await system.leader())))
    kill_all(system)


def report(measurements: Measurements) -> Report:
    ours = measurements["Oarlock"]
    newest = next((name for name in measurements if name != "Oarlock"), "")
    theirs = measurements.get(newest)
    few, most = min(ours), max(ours)
    growth_report = Report()

    def add_comparison(name: str, kind: str, format_value: Callable[[float], str], target: Target | None) -> None:
        other = statistics.median(getattr(theirs[most], kind)) if theirs else None
        result = statistics.median(getattr(ours[most], kind))
        growth_report.rows.append(compare(name, result, other, format_value, target, baseline=newest))

    name, baseline = f"Puts, 64 connections, Oarlock with {most:,} keys", f"Oarlock with {few:,} keys"
    growth_report.rows.append(
        paired(name, ours[most].puts, ours[few].puts, format_rate, at_least(1), baseline=baseline)
    )
    name = f"Disk usage of the leader, {most:,} keys with values of 256 bytes"
    add_comparison(name, "disk", megabytes, at_most(1.2))
    add_comparison(f"{name}, without snapshot compression", "plain", megabytes, None)
    add_comparison(f"Memory of the leader, {most:,} keys", "memory", megabytes, at_most(1))
    name = f"Time until all members accept writes after all are killed with SIGKILL, {most:,} keys"
    add_comparison(name, "again", seconds, at_most(0.45))
    for keys in sorted(ours)[1:]:
        name, others = f"Puts, 64 connections, {keys:,} keys", theirs[keys].puts if theirs else ()
        growth_report.rows.append(paired(name, ours[keys].puts, others, format_rate, None, baseline=newest))
    kinds = {
        "puts": ("keys-puts", "Puts per second by number of keys", 1, 0),
        "memory": ("keys-memory", "Memory of the leader by number of keys, in MB", 1e6, 0),
        "disk": ("keys-disk", "Disk usage of the leader by number of keys, in MB", 1e6, 0),
        "again": ("keys-again", "Restart time after all members are killed with SIGKILL, in seconds", 1, 2),
    }
    for kind, (file, title, unit, digits) in kinds.items():
        groups = {
            f"{keys:,} keys": {
                name: statistics.median(getattr(measurements[name][keys], kind)) / unit
                for name in ("Oarlock", newest)
                if name
            }
            for keys in sorted(ours)[1:]
        }
        growth_report.plots.append(Plot(file, title, groups, digits))
    return growth_report
