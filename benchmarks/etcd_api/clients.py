"""Builds and runs the client programs, and parses their output. A failed request raises LoadFailed."""

import asyncio
import contextlib
import functools
import pathlib
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from subprocess import PIPE, STDOUT

from benchmarks.harness.load_generators import LoadFailed
from tools.programs import go_build

MODULE = pathlib.Path(__file__).parent / "go"
CHECK_SECONDS = 60  # the duration of `etcdctl check perf`


@dataclass(frozen=True)
class CpuTime:
    """CPU time in seconds."""

    members: float = 0
    leader_thread: float = 0  # the leader's main thread
    emulation: float = 0  # the processes of the production profile


@dataclass(frozen=True)
class Sample:
    """The result of one load on one server."""

    value: float  # a rate per second, or a duration in seconds
    latency_ms: float = 0  # 0 if it was not measured
    passed: bool = True  # the verdict of `etcdctl check perf`
    operations: float = 0  # requests, events, values or idle seconds; 0 if they were not counted
    cpu: CpuTime = CpuTime()  # per operation


@functools.cache
def benchmark_tool() -> pathlib.Path:
    return go_build.program("etcd-benchmark", MODULE, "go.etcd.io/etcd/v3/tools/benchmark")


@functools.cache
def load_program() -> pathlib.Path:
    return go_build.program("etcd-load", MODULE)


@contextlib.asynccontextmanager
async def started(*command: str | pathlib.Path) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs a program until the block exits. Its standard error is merged into its standard output."""
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=STDOUT)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def output_of(*command: str | pathlib.Path, check: bool = True) -> str:
    async with started(*command) as process:
        output = (await process.communicate())[0].decode(errors="replace")
    if check and process.returncode:
        raise LoadFailed(f"{command[0]}: exit status {process.returncode}\n{output}")
    return output


def parse_benchmark(output: str) -> Sample:
    """Parses the output of etcd's benchmark tool, whose exit status is 0 even if requests have failed."""
    rate, p99 = re.search(r"Requests/sec:\s+(\S+)", output), re.search(r" 99% in (\S+) secs", output)
    if rate is None or p99 is None or "Error distribution" in output:
        raise LoadFailed(output)
    return Sample(float(rate[1]), float(p99[1]) * 1000)


def parse_load(output: str) -> Sample:
    """Parses the output of go/main.go. Any other text, such as the client's warning about a retry, is a failure."""
    if (found := re.fullmatch(r"([\d.]+) ([\d.]+) (\d+)\n", output)) is None:
        raise LoadFailed(output)
    return Sample(float(found[1]), float(found[2]), operations=int(found[3]))


def parse_check(output: str) -> Sample:
    """Parses the output of `etcdctl check perf`. The latency is that of the slowest request."""
    rate, slowest = re.search(r"(\d+) writes/s", output), re.search(r"Slowest request took\D+([\d.]+)s", output)
    if rate is None or slowest is None or "ERROR(" in output:
        raise LoadFailed(output)
    return Sample(float(rate[1]), float(slowest[1]) * 1000, "PASS" in output.splitlines(), int(rate[1]) * CHECK_SECONDS)
