"""Runs the HTTP load generator wrk and parses its results.

A measurement raises LoadFailed if even one of its requests is rejected or fails.
"""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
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


@contextmanager
def _wrk_command(url: str, script: str, connections: int, seconds: int) -> Iterator[list[str]]:
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script)
        file.flush()
        yield ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "-s", file.name, url]


def _wrk(url: str, script: str, connections: int, seconds: int) -> str:
    with _wrk_command(url, script, connections, seconds) as command:
        return _run(command)


def wrk_until(url: str, script: str, connections: int, requests: int, seconds: int = 1200) -> None:
    """Sends requests until `requests` have succeeded. This is not a measurement, so one in a thousand may fail."""
    counting = f"""
local good, bad = 0, 0
response = function(status, headers, body)
  if status < 300 then good = good + 1 else bad = bad + 1 end
  if bad > {requests // 1000} then print(status, body); os.exit(1) end
  if good == {requests} then os.exit(0) end
end
done = function() print("wrk timed out before it had sent all requests"); os.exit(1) end
"""
    _wrk(url, script + counting, connections, seconds)


def wrk(url: str, script: str, connections: int, seconds: int) -> Figure:
    return parse_wrk(_wrk(url, script, connections, seconds))


async def http(url: str, script: str, case: Case, seconds: int) -> Figure:
    return await asyncio.to_thread(wrk, url, script, case.connections, seconds)


async def http_during(url: str, script: str, case: Case, work: Callable[[], Awaitable[None]]) -> Figure:
    """Measures a load that starts shortly before `work` and stops when `work` ends, or after two minutes."""
    with _wrk_command(url, script, case.connections, 120) as command:
        load = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        try:
            await asyncio.sleep(0.2)
            await work()
        finally:
            if load.returncode is None:
                load.send_signal(signal.SIGINT)  # On SIGINT, wrk prints its results and exits.
            output, _ = await load.communicate()
    return parse_wrk(output.decode())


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
