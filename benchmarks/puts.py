"""Compares the throughput and latency of puts and linearizable reads with each available version of etcd.

etcd is measured through its JSON gateway, and for one workload through its Go client over gRPC.
"""

from __future__ import annotations

import contextlib
import functools
import pathlib
import statistics

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import System, makers, running
from benchmarks.harness.load_generators import Figure, p99s, rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import in_turn, on_leader
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Plot, Report, a_second, at_least, milliseconds, paired

GATEWAY = {
    Case("Puts, 1 connection", 1): at_least(1.2),
    Case("Puts, 64 connections", 64): at_least(2.5),
    Case("Puts, 256 connections", 256): at_least(2.5),
    Case("Linearizable reads, 64 connections", 64, writes=False): at_least(3),
}
GRPC = Case("Puts, 64 clients (etcd over gRPC)", 64)
GRPC_TARGET = at_least(1.5)

Found = dict[Case, dict[str, list[Figure]]]  # by case and system name, with one figure for each round


async def measure(scale: Scale, programs: Programs) -> Report:
    """Measures each case on new clusters."""
    found: Found = {}
    for case in (*GATEWAY, GRPC) if programs.client else GATEWAY:
        async with contextlib.AsyncExitStack() as stack:
            compared = {}
            for name, make in makers(programs.etcds).items():
                system = await stack.enter_async_context(running(make))
                await warm(system)
                is_grpc = case is GRPC and name != "Oarlock"
                compared[name] = (
                    functools.partial(_grpc, programs.client, system) if is_grpc else on_leader(system, case)
                )
            found[case] = await in_turn(case.name, compared, scale)
    return report(found)


async def _grpc(client: pathlib.Path, system: System, seconds: int) -> Figure:
    return await load_generators.grpc(client, system.url(await system.leader()), GRPC, seconds)


def report(found: Found) -> Report:
    """The baseline of each case is the version of etcd with the highest throughput in that case."""
    made, groups = Report(), {}
    for case, target in {**GATEWAY, GRPC: GRPC_TARGET}.items():
        if case not in found:
            made.remarks.append(f'The workload "{case.name}" was not measured, because the Go client is missing.')
            continue
        medians = groups[case.name] = {name: statistics.median(rates(some)) for name, some in found[case].items()}
        fastest = max(medians.keys() - {"Oarlock"}, key=medians.__getitem__, default="")
        ours, theirs = found[case]["Oarlock"], found[case].get(fastest, [])
        latency = f"{case.name}: p99 latency"
        made.rows.append(paired(case.name, rates(ours), rates(theirs), a_second, target, baseline=fastest))
        made.rows.append(paired(latency, p99s(ours), p99s(theirs), milliseconds, None, baseline=fastest))
    made.plots.append(Plot("puts", "Puts and reads per second, three members", groups))
    return made
