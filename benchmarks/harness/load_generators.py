"""Runs the HTTP load generator wrk and parses its results.

A measurement raises LoadFailed if even one of its requests is rejected or fails.
"""

import asyncio
import re
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from benchmarks.harness.request_formats import Case


class LoadFailed(Exception):
    """A load generator failed. The message contains its output."""


@dataclass(frozen=True)
class Figure:
    per_second: float
    p50_ms: float
    p99_ms: float


Load = Callable[[int], Awaitable[Figure]]
"""Runs a load for the given number of seconds."""


def rates(figures: Iterable[Figure]) -> list[float]:
    return [figure.per_second for figure in figures]


def p99s(figures: Iterable[Figure]) -> list[float]:
    return [figure.p99_ms for figure in figures]


def wrk(url: str, script: str, connections: int, seconds: int) -> Figure:
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script)
        file.flush()
        return parse_wrk(_run(["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "-s", file.name, url]))


async def http(url: str, script: str, case: Case, seconds: int) -> Figure:
    return await asyncio.to_thread(wrk, url, script, case.connections, seconds)


def parse_wrk(output: str) -> Figure:
    rate = re.search(r"Requests/sec:\s+([\d.]+)", output)
    if rate is None or not float(rate[1]) or "Non-2xx" in output or "Socket errors" in output:
        raise LoadFailed(output)
    return Figure(float(rate[1]), _milliseconds(output, "50%"), _milliseconds(output, "99%"))


def _milliseconds(output: str, percentile: str) -> float:
    match = re.search(rf"{percentile}\s+([\d.]+)(us|ms|s)", output)
    if match is None:
        raise LoadFailed(output)
    return float(match[1]) * {"us": 0.001, "ms": 1.0, "s": 1000.0}[match[2]]


def _run(command: list[str]) -> str:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise LoadFailed(f"{command[0]}: exit status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout
