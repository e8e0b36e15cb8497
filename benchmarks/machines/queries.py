"""Measures how CPU-bound queries slow down the commands and the small queries of the same member.

    python -m benchmarks.machines queries
    python -m benchmarks.machines.queries COMMIT

The second form instead compares the throughput of small queries with that of an earlier commit.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import pathlib
import subprocess
import sys
import tempfile
from functools import partial

import httpx
from benchmarks.harness import load_generators
from benchmarks.harness.clusters import DATA
from benchmarks.harness.load_generators import Figure, Load, LoadFailed, rates
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import run_rounds
from benchmarks.harness.scale import FULL, QUICK, Scale
from benchmarks.machines.sample_cluster import fill, roles, sample_cluster, wrk_load
from benchmarks.report.table import Report, at_least, format_rate, paired, table
from tests.support.process_cluster import MemberProcess
from tools.ci import tiers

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


async def compare(commit: str, checkout: pathlib.Path, scale: Scale) -> Report:
    report = Report()
    async with sample_cluster("Rows") as ours, sample_cluster("Rows", checkout) as theirs:
        leaders = {"this checkout": (await roles(ours))[0], commit: (await roles(theirs))[0]}
        for leader in leaders.values():
            await fill(leader, ROWS)
            await wrk_load(leader, GET_SCRIPT)(1)
        for case in (Case("Small queries, 64 connections", 64), Case("Small queries, 1 connection", 1)):
            loads = {n: partial(load_generators.http, one.client_url, GET_SCRIPT, case) for n, one in leaders.items()}
            now, before = map(rates, (await run_rounds(case.name, loads, scale)).values())
            report.rows.append(paired(case.name, now, before, format_rate, at_least(0.8), baseline=commit))
    return report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("--quick", action="store_true", help="run only one round, to test the benchmark code")
    arguments = parser.parse_args()
    scale = QUICK if arguments.quick else dataclasses.replace(FULL, seconds=1)
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DATA) as checkout:
        sources = subprocess.check_output(["git", "archive", arguments.commit, "node"], cwd=tiers.ROOT)
        subprocess.run(["tar", "-x", "-C", checkout], input=sources, check=True)
        report = asyncio.run(compare(arguments.commit, pathlib.Path(checkout), scale))
    print(table([report], targets=True))
    return 0 if all(row.holds for row in report.rows) else 1


if __name__ == "__main__":
    sys.exit(main())
