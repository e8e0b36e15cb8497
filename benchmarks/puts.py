"""Compares the throughput and latency of puts and linearizable reads with each available version of etcd.

Both systems are measured over HTTP, and etcd through its JSON gateway. benchmarks/etcd_api compares them over gRPC.
"""

from __future__ import annotations

import contextlib
import statistics

from benchmarks.harness.clusters import cluster_factories, running
from benchmarks.harness.load_generators import Figure, p99s, rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, at_least, format_rate, milliseconds, paired

GATEWAY = {
    Case("Puts, 1 connection", 1): at_least(1.2),
    Case("Puts, 64 connections", 64): at_least(2.5),
    Case("Linearizable reads, 64 connections", 64, writes=False): at_least(3),
}

Measurements = dict[Case, dict[str, list[Figure]]]  # by case and system name, with one figure for each round


async def measure(scale: Scale, programs: Programs) -> Report:
    """Measures each case on new clusters."""
    measurements: Measurements = {}
    for case in GATEWAY:
        async with contextlib.AsyncExitStack() as stack:
            compared = {}
            for name, make in cluster_factories(programs.etcds).items():
                system = await stack.enter_async_context(running(make))
                await warm(system)
                compared[name] = on_leader(system, case)
            measurements[case] = await run_rounds(case.name, compared, scale)
    return report(measurements)


def report(measurements: Measurements) -> Report:
    """The baseline of each case is the version of etcd with the highest throughput in that case."""
    result = Report()
    for case, target in GATEWAY.items():
        medians = {name: statistics.median(rates(some)) for name, some in measurements[case].items()}
        fastest = max(medians.keys() - {"Oarlock"}, key=medians.__getitem__, default="")
        ours, theirs = measurements[case]["Oarlock"], measurements[case].get(fastest, [])
        latency = f"{case.name}: p99 latency"
        result.rows.append(paired(case.name, rates(ours), rates(theirs), format_rate, target, baseline=fastest))
        result.rows.append(paired(latency, p99s(ours), p99s(theirs), milliseconds, None, baseline=fastest))
    return result
