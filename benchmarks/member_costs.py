"""Compares the costs of one member with those of another commit: starts, crashes, backups and puts.

    python -m benchmarks.member_costs [--write]

It requires Go, valgrind and gcc. It runs three rounds, which take about ten minutes after the clients have been built.
The exit status does not depend on the targets, which apply to the default baseline.
"""

import argparse
import asyncio
import os
import signal
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from typing import NamedTuple

from benchmarks.etcd_api.clients import load_program, output_of
from benchmarks.etcd_api.schedule import OarlockWithHistory, oarlock_at
from benchmarks.etcd_api.workloads import OBJECTS, SHARED, VALUES, WRITES
from benchmarks.harness.clusters import DATA, NAMES, ClusterFactory, Oarlock, System, compile_sources, running
from benchmarks.harness.commits import commit_of, sources_at
from benchmarks.harness.probes import all_accept, own_memory
from benchmarks.harness.processes import cpu_seconds
from benchmarks.harness.rounds import MIN_ROUNDS, round_order, wait_for_idle_host
from benchmarks.instructions.callgrind import ROOT, instructions_per_operation, missing_programs
from benchmarks.large_store.usage import device_written_bytes
from benchmarks.report import page
from benchmarks.report.table import Report, Row, Target, at_most, compare, megabytes, paired, seconds, table
from tests.etcd.suites.programs import etcdctl

BASELINE = "c2b4f881"  # release 0.5.0
QUICK_SIZE = 0.01
MEMBER = NAMES[0]
KEYS, VERSIONS_PER_KEY = 10_000, 5


class Cost(NamedTuple):
    title: str
    format_value: Callable[[float], str]
    target: Target | None = None


class Puts(NamedTuple):
    title: str
    arguments: str  # of the load program
    total: int
    cpu_target: Target | None
    crash_target: Target | None


LOADS = (
    Puts("puts of 256 bytes", f"put {WRITES}", 180_000, at_most(1.1), at_most(0.5)),
    Puts("puts of 16 bytes in transactions of 100", "fill --val-size=16", 300_000, None, at_most(0.5)),
    Puts("puts of 2 to 8 KiB", f"put {OBJECTS} --key-space-size={KEYS}", 10_000, at_most(1), None),
)
Costs = AsyncIterator[tuple[Cost, float]]


async def _send(system: System, arguments: str, total: int) -> None:
    await output_of(load_program(), *f"{arguments} {SHARED} --total={total} --endpoints={system.url(MEMBER)}".split())


async def _cpu_seconds_of_start(system: System) -> float:
    system.start(MEMBER)
    await all_accept(system)
    return cpu_seconds(system.pid(MEMBER))


async def _small_store(system: System, size: float) -> Costs:
    assert isinstance(system, Oarlock)
    keys = round(KEYS * size)
    await _send(system, f"fill {VALUES}", keys)
    await asyncio.to_thread(system.cluster.members[MEMBER].stop)
    yield Cost(f"CPU time of a start, {keys:,} keys", seconds, at_most(0.9)), await _cpu_seconds_of_start(system)
    await asyncio.sleep(1.5)  # Housekeeping runs once.
    yield Cost("Idle memory after that start", megabytes, at_most(0.9)), own_memory(system.pid(MEMBER))
    for _ in range(VERSIONS_PER_KEY - 1):
        await _send(system, f"fill {VALUES}", keys)
    before, backup = cpu_seconds(system.pid(MEMBER)), system.directory(MEMBER).with_name("backup")
    await output_of(etcdctl(), f"--endpoints={system.url(MEMBER)}", "snapshot", "save", backup)
    title = f"CPU time of `etcdctl snapshot save`, {keys * VERSIONS_PER_KEY:,} versions"
    yield Cost(title, seconds, at_most(0.6)), cpu_seconds(system.pid(MEMBER)) - before


async def _puts_and_crash(system: System, puts: Puts, size: float) -> Costs:
    total = round(puts.total * size)
    load = f"{total:,} {puts.title}"
    await wait_for_idle_host(1)
    cpu_before, written_before = cpu_seconds(system.pid(MEMBER)), device_written_bytes(DATA)
    await _send(system, puts.arguments, total)
    microseconds = (cpu_seconds(system.pid(MEMBER)) - cpu_before) * 1e6
    system.kill(MEMBER)
    yield Cost(f"{load}: CPU time per put", "{:.0f} µs".format, puts.cpu_target), microseconds / total
    await asyncio.to_thread(os.sync)
    if written_before is not None and (written := device_written_bytes(DATA)):
        yield Cost(f"{load}: bytes written per put", "{:,.0f}".format), (written - written_before) / total
    if puts.crash_target:
        cost = Cost(f"{load}: CPU time from `kill -9` to ready", seconds, puts.crash_target)
        yield cost, await _cpu_seconds_of_start(system)


async def _instructions(commit: str) -> Row:
    counting = (asyncio.to_thread(instructions_per_operation, ["bulk"], None, at) for at in (ROOT, sources_at(commit)))
    ours, theirs = (counts["bulk"] for counts in await asyncio.gather(*counting))
    return compare("Instructions for a bulk put", ours, theirs, "{:,.0f}".format, at_most(0.94), baseline=commit)


async def measure(commit: str, rounds: int, size: float) -> Report:
    systems: dict[str, ClusterFactory] = {"checkout": OarlockWithHistory, commit: oarlock_at(commit)}
    samples: dict[Cost, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    instructions = await _instructions(commit)
    for number in range(rounds):
        for puts in (None, *LOADS):
            for name in round_order(systems, number):
                async with running(systems[name], 1) as system:
                    costs = _puts_and_crash(system, puts, size) if puts else _small_store(system, size)
                    async for cost, value in costs:
                        samples[cost][name].append(value)
                        print(f"round {number + 1}  {name}  {cost.title}: {cost.format_value(value)}", flush=True)
    rows = [
        paired(cost.title, values["checkout"], values[commit], cost.format_value, cost.target, baseline=commit)
        for cost, values in samples.items()
    ]
    return Report([*rows, instructions])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commit", type=commit_of, default=BASELINE, help="the baseline (default: release 0.5.0)")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    modes.add_argument("--quick", action="store_true", help="run one tiny round to test the benchmark code")
    arguments = parser.parse_args()
    if missing := missing_programs():
        sys.exit(f"cannot count instructions without {' and '.join(missing)}; install the missing programs")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    for prepare in (load_program, etcdctl, compile_sources):
        prepare()
    rounds, size = (1, QUICK_SIZE) if arguments.quick else (MIN_ROUNDS, 1)
    report = asyncio.run(measure(arguments.commit, rounds, size))
    print(f"\nRounds: {rounds}\n\n{table([report], targets=True)}")
    if arguments.write:
        page.replace_table("member-costs", f"{page.caption()}\n\n{table([report])}")


if __name__ == "__main__":
    main()
