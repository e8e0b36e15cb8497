"""Compares a replicated counter in Oarlock, over HTTP and embedded, with the same counter in PySyncObj.

PySyncObj's default timers send a batch only every 100 ms, which suits thousands of outstanding commands but not 64.
Each of `CONFIGURATIONS` is therefore tried first, and the fastest is the baseline. Short timers use CPU time even in an
idle cluster, so PySyncObj runs only during its own loads.
"""

import asyncio
import contextlib
import functools
import json
import pathlib
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping

from benchmarks.harness import baseline_packages
from benchmarks.harness.clusters import DATA
from benchmarks.harness.load_generators import Figure, Load, LoadFailed, rates
from benchmarks.harness.rounds import run_rounds
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import COMMANDS, roles, sample_cluster, wrk_load
from benchmarks.report.table import Report, format_rate, paired
from tests.support.process_cluster import free_ports
from tools.ci import tiers
from tools.programs import python_packages

SCRIPT = """wrk.method, wrk.path, wrk.body = "POST", "/v1/commands/add", '{"amount":1}'"""
# An embedded member and the Python client add a UUIDv7 idempotency key to each command, which every member stores.
KEYED_SCRIPT = f"""{SCRIPT}
local n, now_ms = 0, os.time() * 1000
local start = string.format("%08x-%04x-7000-8000-", math.floor(now_ms / 65536), now_ms % 65536)
request = function()
  n = n + 1
  return wrk.format(nil, nil, {{["Idempotency-Key"] = start .. string.format("%012x", n)}})
end
"""
WARM_SECONDS = 0.3

Options = Mapping[str, float | bool]
CONFIGURATIONS: tuple[Options, ...] = (
    {"appendEntriesUseBatch": True, "appendEntriesPeriod": 0.1, "autoTickPeriod": 0.05},  # the defaults
    {"appendEntriesUseBatch": True, "appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
    {"appendEntriesUseBatch": True, "appendEntriesPeriod": 0.0005, "autoTickPeriod": 0.0005},
    {"appendEntriesUseBatch": False, "appendEntriesPeriod": 0.1, "autoTickPeriod": 0.05},
)


async def measure(scale: Scale) -> Report:
    baseline = f"PySyncObj {baseline_packages.version(baseline_packages.PYSYNCOBJ, 'pysyncobj')}"
    tried = [(await _pysyncobj(options, scale.seconds)).per_second for options in CONFIGURATIONS]
    fastest = CONFIGURATIONS[tried.index(max(tried))]
    for options, rate in zip(CONFIGURATIONS, tried, strict=True):
        print(f"{baseline} with {_describe_options(options)}: {format_rate(rate)}", flush=True)
    async with sample_cluster("Counter") as members, processes("embedded_counter") as embedded:
        leader, _ = await roles(members)
        await wrk_load(leader, SCRIPT)(1)
        ours: dict[str, Load] = {
            "over HTTP": wrk_load(leader, SCRIPT),
            "over HTTP with idempotency keys": wrk_load(leader, KEYED_SCRIPT),
            "embedded": embedded,
        }
        results = await run_rounds("Counter", {**ours, baseline: functools.partial(_pysyncobj, fastest)}, scale)
    report, theirs = Report(), rates(results[baseline])
    for variant in ours:
        name = f"Increments of a counter, {COMMANDS.connections} outstanding, {variant}"
        report.rows.append(
            paired(name, rates(results[variant]), theirs, format_rate, None, baseline=f"{baseline}, no sync")
        )
    report.remarks.append(f"The fastest configuration of {baseline} was {_describe_options(fastest)}.")
    return report


def _describe_options(options: Options) -> str:
    return ", ".join(f"`{name}={value}`" for name, value in options.items())


async def _pysyncobj(options: Options, seconds: int) -> Figure:
    package = await asyncio.to_thread(python_packages.install, baseline_packages.PYSYNCOBJ)
    async with processes("pysyncobj_counter", str(package), json.dumps(options)) as load:
        return await load(seconds)


@contextlib.asynccontextmanager
async def processes(module: str, *arguments: str) -> AsyncIterator[Load]:
    """Runs three processes of a module that uses counter_process.py, and yields the load that their leader runs."""
    DATA.mkdir(parents=True, exist_ok=True)
    ports, started = free_ports(3), []

    async def read_line(output: asyncio.StreamReader) -> bytes:
        if not (line := await output.readline()):
            raise LoadFailed(f"a process of {module} has exited; its error is printed above")
        return line

    async def read_lines() -> list[bytes]:
        async with asyncio.timeout(60):
            return await asyncio.gather(*[read_line(process.stdout) for process in started])

    async def load(seconds: float) -> Figure:
        for process in started:
            process.stdin.write(f"{seconds} {COMMANDS.connections}\n".encode())
        figures = [Figure(*figure) for figure in map(json.loads, await read_lines()) if figure]
        if len(figures) != 1:
            raise LoadFailed(f"{module} has {len(figures)} leaders instead of one; repeat it on an idle host")
        return figures[0]

    with tempfile.TemporaryDirectory(dir=DATA) as root:
        try:
            for port in ports:
                command = [sys.executable, "-m", f"benchmarks.machines.{module}", str(pathlib.Path(root, str(port)))]
                command += [str(port), ",".join(map(str, ports)), *arguments]
                pipe = subprocess.PIPE
                started.append(await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, cwd=tiers.ROOT))
            await read_lines()
            await load(WARM_SECONDS)
            yield load
        finally:
            for process in started:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
            for process in started:
                await process.wait()
