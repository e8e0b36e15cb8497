"""Measures how CPU-bound queries slow down the commands and the small queries of the same member."""

import asyncio
import dataclasses
from functools import partial

import httpx
from benchmarks.harness.load_generators import Figure, Load, LoadFailed, rates
from benchmarks.harness.rounds import run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import fill, roles, sample_cluster, wrk_load
from benchmarks.report.table import Report, format_rate, paired
from tests.support.process_cluster import MemberProcess

ROWS = 10_000
MAX_ROUNDS = 5
GET_SCRIPT = """
local n = 0
request = function()
  n = (n + 1) % 1000
  return wrk.format("GET", "/v1/queries/get?key=row" .. n)
end
"""
ALONE = "no slow query"
SLOW_QUERIES = {
    "a query that scans a table": ("scan", 1),
    "a query that only computes": ("calculate", 1),
    "four queries that only compute": ("calculate", 4),
}


async def beside(load: Load, member: MemberProcess, query: str, callers: int, seconds: int) -> Figure:
    """Runs a load while each caller repeats a slow query."""

    async def repeat(caller: int) -> None:
        while not measurement.done():
            (await http.get(f"/v1/queries/{query}", params={"caller": caller})).raise_for_status()

    async with httpx.AsyncClient(base_url=member.client_url, timeout=60, trust_env=False) as http:
        measurement = asyncio.ensure_future(load(seconds))
        await asyncio.gather(measurement, *map(repeat, range(callers)))
    return measurement.result()


async def measure(scale: Scale) -> Report:
    report, scale = Report(), dataclasses.replace(scale, turns=min(scale.turns, MAX_ROUNDS))
    async with sample_cluster("Rows") as members:
        leader, _ = await roles(members)
        await fill(leader, ROWS)
        elections = members.elected()
        for kind, load in (("Commands", wrk_load(leader)), ("Small queries", wrk_load(leader, GET_SCRIPT))):
            await load(1)
            loads = {name: partial(beside, load, leader, *slow) for name, slow in SLOW_QUERIES.items()}
            figures = await run_rounds(kind, {ALONE: load, **loads}, scale)
            for name in loads:
                title, alone = f"{kind}, 64 connections, beside {name}", rates(figures[ALONE])
                report.rows.append(paired(title, rates(figures[name]), alone, format_rate, None, baseline=ALONE))
        if members.elected() != elections:
            raise LoadFailed("there was an election during the measurement")
    return report
