"""Compares the command throughput of a custom state machine, with a small and a large table, with key-value puts."""

from __future__ import annotations

import functools
import pathlib
import tempfile

import httpx
from benchmarks.harness import load_generators
from benchmarks.harness.clusters import DATA, NAMES, Oarlock, running
from benchmarks.harness.load_generators import rates
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import VALUE, Case
from benchmarks.harness.rounds import in_turn, on_leader
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, a_second, paired
from tests.support.process_cluster import cluster
from tools.ci import tiers

OPTIONS = ("--machine", f"{pathlib.Path(__file__).parent / 'harness/sample_machine.py'}:Rows")
AT_ONCE = 500  # the rows that one fill command adds
PUTS = Case("Oarlock key-value puts", 64)


def script(case: Case) -> str:
    return f"""
local n = 0
request = function()
  n = n + 1
  return wrk.format("POST", "/v1/commands/put", nil, '{{"key":"row' .. n % {case.keys} .. '","value":"{VALUE}"}}')
end
"""


async def measure(scale: Scale, programs: Programs) -> Report:
    made = Report()
    async with running(Oarlock) as store:
        await warm(store)
        with tempfile.TemporaryDirectory(dir=DATA) as root:
            async with cluster(pathlib.Path(root), *NAMES[:3], options=OPTIONS, python=tiers.python_313()) as members:
                url = members.members[await members.leader()].client_url
                for rows in (scale.keys[0], scale.keys[-2]):
                    case = Case(f"Commands of a custom state machine, 64 connections, {rows:,} rows", 64)
                    await fill_table(url, rows)
                    commands = functools.partial(load_generators.http, url, script(case), case)
                    found = await in_turn(case.name, {"commands": commands, "puts": on_leader(store, PUTS)}, scale)
                    ours, theirs = rates(found["commands"]), rates(found["puts"])
                    made.rows.append(paired(case.name, ours, theirs, a_second, None, baseline=PUTS.name))
    return made


async def fill_table(url: str, rows: int) -> None:
    async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
        for start in range(0, rows, AT_ONCE):
            body = {"start": start, "count": min(AT_ONCE, rows - start)}
            (await http.post(f"{url}/v1/commands/fill", json=body)).raise_for_status()
