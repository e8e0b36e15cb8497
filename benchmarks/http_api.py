"""Measures puts and linearizable reads through Oarlock's HTTP API, with three members and with five."""

import statistics

from benchmarks.harness.clusters import Oarlock, running
from benchmarks.harness.load_generators import Figure, p99s, rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.report.table import Report, Row, format_rate, milliseconds, paired

LONE = Case("Puts, 1 connection", 1)
CONCURRENT = (Case("Puts, 64 connections", 64), Case("Linearizable reads, 64 connections", 64, writes=False))
FEW, MANY = 3, 5


async def measure(scale: Scale) -> Report:
    async with running(Oarlock, FEW) as few:
        await warm(few)
        report = Report(rows(LONE, await run_rounds(LONE.name, {FEW: on_leader(few, LONE)}, scale)))
        async with running(Oarlock, MANY) as many:
            await warm(many)
            for case in CONCURRENT:
                loads = {FEW: on_leader(few, case), MANY: on_leader(many, case)}
                report.rows += rows(case, await run_rounds(case.name, loads, scale))
    return report


def rows(case: Case, figures: dict[int, list[Figure]]) -> list[Row]:
    """`figures` has the rounds of each cluster by its number of members."""
    rate, p99 = statistics.median(rates(figures[FEW])), statistics.median(p99s(figures[FEW]))
    result = [Row(case.name, f"{format_rate(rate)} (p99 {milliseconds(p99)})")]
    if MANY in figures:
        ratio = paired(case.name, rates(figures[MANY]), rates(figures[FEW]), format_rate, None, baseline="").found
        result.append(Row(f"{case.name}: {MANY} members, relative to {FEW}", "", found=ratio))
    return result
