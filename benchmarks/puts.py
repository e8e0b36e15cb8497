"""Puts and linearizable reads a second, beside each etcd there is, through its JSON gateway and its Go client."""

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
    Case("puts, 1 connection", 1): at_least(1.2),
    Case("puts, 64 connections", 64): at_least(2.5),
    Case("puts, 256 connections", 256): at_least(2.5),
    Case("linearizable reads, 64 connections", 64, writes=False): at_least(3),
}
GRPC = Case("puts, 64 clients, etcd's over gRPC", 64)
GRPC_TARGET = at_least(1.5)

Found = dict[Case, dict[str, list[Figure]]]  # by the system's name, one for each round


async def measure(scale: Scale, programs: Programs) -> Report:
    """Each case on new clusters."""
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
    """Each row beside the faster etcd."""
    made, groups = Report(), {}
    for case, target in {**GATEWAY, GRPC: GRPC_TARGET}.items():
        if case not in found:
            made.remarks.append(f"{case.name}: not measured, as etcd's client is missing")
            continue
        medians = groups[case.name] = {name: statistics.median(rates(some)) for name, some in found[case].items()}
        fastest = max(medians.keys() - {"Oarlock"}, key=medians.__getitem__, default="")
        ours, theirs = found[case]["Oarlock"], found[case].get(fastest, [])
        name = f"{case.name} ({fastest})" if fastest else case.name
        made.rows.append(paired(name, rates(ours), rates(theirs), a_second, target))
        made.rows.append(paired("p99 of these", p99s(ours), p99s(theirs), milliseconds, None))
    made.plots.append(Plot("puts", "Puts and reads a second, three members", groups))
    return made
