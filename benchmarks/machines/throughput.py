"""Compares the command throughput of a custom state machine, with a small and a large table, with key-value puts."""

from benchmarks.harness.clusters import Oarlock, running
from benchmarks.harness.load_generators import rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import fill, roles, sample_cluster, wrk_load
from benchmarks.report.table import Report, at_least, format_rate, paired

PUTS = Case("key-value puts", 64)
TARGET = at_least(0.7)


async def measure(scale: Scale) -> Report:
    report = Report()
    async with running(Oarlock) as store, sample_cluster("Rows") as members:
        await warm(store)
        leader, _ = await roles(members)
        await wrk_load(leader)(1)
        for rows in scale.keys:
            name = f"Commands, 64 connections, {rows:,} rows"
            await fill(leader, rows)
            figures = await run_rounds(name, {"commands": wrk_load(leader), "puts": on_leader(store, PUTS)}, scale)
            ours, theirs = rates(figures["commands"]), rates(figures["puts"])
            report.rows.append(paired(name, ours, theirs, format_rate, TARGET, baseline=PUTS.name))
    return report
