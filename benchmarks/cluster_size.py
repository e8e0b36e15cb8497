"""Compares the put and read throughput of five members with that of three members on the same host."""

from __future__ import annotations

import statistics

from benchmarks.harness.clusters import makers, running
from benchmarks.harness.load_generators import rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import in_turn, on_leader
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Plot, Report, a_second, paired

CASES = (Case("Puts, 64 connections", 64), Case("Linearizable reads, 64 connections", 64, writes=False))
FEW, MANY = 3, 5

Found = dict[tuple[Case, str], dict[int, list[float]]]  # by case and system name, then by number of members


async def measure(scale: Scale, programs: Programs) -> Report:
    """Measures Oarlock and the newest etcd."""
    found: Found = {}
    for name, make in makers(programs.etcds[-1:]).items():
        async with running(make, FEW) as few, running(make, MANY) as many:
            for system in (few, many):
                await warm(system)
            for case in CASES:
                compared = {FEW: on_leader(few, case), MANY: on_leader(many, case)}
                figures = await in_turn(f"{case.name}, {name}, by number of members", compared, scale)
                found[case, name] = {members: rates(some) for members, some in figures.items()}
    return report(found)


def report(found: Found) -> Report:
    made, groups = Report(), dict[str, dict[str, float]]()
    for (case, name), of in sorted(found.items(), key=lambda item: CASES.index(item[0][0])):
        workload, baseline = f"{case.name}, {name} with {MANY} members", f"{name} with {FEW} members"
        made.rows.append(paired(workload, of[MANY], of[FEW], a_second, None, baseline=baseline))
        for members, some in of.items():
            groups.setdefault(f"{case.name.partition(',')[0]}, {members} members", {})[name] = statistics.median(some)
    made.plots.append(Plot("members", "Puts and reads per second by cluster size, 64 connections", groups))
    return made
