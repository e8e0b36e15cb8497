"""Compares the put and read throughput of five members with that of three members on the same host."""

from __future__ import annotations

from benchmarks.harness.clusters import Oarlock, running
from benchmarks.harness.load_generators import rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, format_rate, paired

CASES = (Case("Puts, 64 connections", 64), Case("Linearizable reads, 64 connections", 64, writes=False))
FEW, MANY = 3, 5


async def measure(scale: Scale, programs: Programs) -> Report:
    report = Report()
    async with running(Oarlock, FEW) as few, running(Oarlock, MANY) as many:
        for system in (few, many):
            await warm(system)
        for case in CASES:
            compared = {FEW: on_leader(few, case), MANY: on_leader(many, case)}
            figures = await run_rounds(f"{case.name}, by number of members", compared, scale)
            name, baseline = f"{case.name}, Oarlock with {MANY} members", f"Oarlock with {FEW} members"
            report.rows.append(
                paired(name, rates(figures[MANY]), rates(figures[FEW]), format_rate, None, baseline=baseline)
            )
    return report
