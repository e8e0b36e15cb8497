"""Prepares the loads for one cluster. No function here knows whether the cluster runs Oarlock or etcd."""

import asyncio
import contextlib
import dataclasses
import math
import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager

from benchmarks.etcd_api.clients import (
    Sample,
    benchmark_tool,
    load_program,
    output_of,
    parse_benchmark,
    parse_check,
    parse_load,
    started,
)
from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.page_cache import databases_in_memory
from benchmarks.harness.probes import stable_disk_usage
from benchmarks.harness.rounds import wait_for_idle_host
from benchmarks.noisy_clients.measurement import Plan, run_clients
from benchmarks.noisy_clients.results import Noisy, Quiet
from benchmarks.noisy_clients.scenarios import SCENARIOS
from tests.etcd.kubernetes.control_plane import api_server
from tests.etcd.suites.programs import etcdctl

Load = Callable[[float], Awaitable[Sample]]
"""Runs a load once. The argument scales its size, and is 1 for a measurement."""

Prepare = Callable[[System], AbstractAsyncContextManager[Load]]

VALUE_BYTES = 256
READ_KEY = "00000000"  # `load put` writes this key if its key space has the size 1.
SETTLE_SECONDS = 1  # After a failover, every member receives heartbeats for this long.
IDLE_SECONDS = 3
READ_KEYS = 1000


async def connection_flags(system: System, *, all_members: bool = False) -> tuple[str, ...]:
    urls = all_urls(system) if all_members else system.url(await system.leader())
    return f"--endpoints={urls}", *system.client_flags


def all_urls(system: System) -> str:
    return ",".join(map(system.url, system.names))


def scaled(count: int, size: float) -> int:
    return max(round(count * size), 100)  # etcd's tool reports no p99 latency for fewer requests.


def total(count: int, size: float) -> str:
    return f"--total={scaled(count, size)}"


def benchmark(arguments: str, count: int, *, all_members: bool = False) -> Prepare:
    """Sends `count` requests with etcd's benchmark tool."""

    @contextlib.asynccontextmanager
    async def prepare(system: System) -> AsyncIterator[Load]:
        async def load(size: float) -> Sample:
            flags = await connection_flags(system, all_members=all_members)
            output = await output_of(benchmark_tool(), *arguments.split(), *flags, total(count, size), "--precise")
            return dataclasses.replace(parse_benchmark(output), operations=scaled(count, size))

        await _own(system, f"put --val-size={VALUE_BYTES} --total=1")  # `benchmark range` needs a key to read.
        yield load

    return prepare


def own(arguments: str, count: int) -> Prepare:
    """Sends `count` requests with the program in go/, to the leader or, with `--rotate`, to all members."""
    return lambda system: contextlib.nullcontext(lambda size: _own(system, f"{arguments} {total(count, size)}"))


def sustained(arguments: str, seconds: int) -> Prepare:
    return lambda system: contextlib.nullcontext(lambda size: _own(system, f"{arguments} --duration={seconds * size}s"))


async def _own(system: System, arguments: str) -> Sample:
    flags = await connection_flags(system, all_members="--rotate" in arguments)
    return parse_load(await output_of(load_program(), *arguments.split(), *flags))


def listing(count: int, value_bytes: int, page: int) -> Prepare:
    @contextlib.asynccontextmanager
    async def prepare(system: System) -> AsyncIterator[Load]:
        values = f"--total={count} --val-size={value_bytes}"
        await output_of(load_program(), "fill", *values.split(), "--clients=4", *await connection_flags(system))
        # The writes cause snapshots, which the members first copy and then verify.
        await asyncio.gather(*(stable_disk_usage(system.directory(name), 2, 15) for name in system.names))
        await wait_for_idle_host()
        with databases_in_memory(system):
            yield lambda _: _own(system, f"list {values} --page-size={page}")

    return prepare


def reads(sizes: str, arguments: str, count: int) -> Prepare:
    """Sends `count` linearizable reads of values of these sizes, which rotate over all members."""

    @contextlib.asynccontextmanager
    async def prepare(system: System) -> AsyncIterator[Load]:
        get = await _store_values(system, sizes)
        yield lambda size: _own(system, f"{get} --rotate {arguments} {total(count, size)}")

    return prepare


def follower_reads(sizes: str, count: int) -> Prepare:
    """Measures the mean latency of `count` linearizable reads, which one client sends to a follower."""

    @contextlib.asynccontextmanager
    async def prepare(system: System) -> AsyncIterator[Load]:
        async def load(size: float) -> Sample:
            leader = await system.leader()
            follower = next(name for name in system.names if name != leader)
            flags = (f"--endpoints={system.url(follower)}", *system.client_flags, f"--total={math.ceil(count * size)}")
            sample = parse_load(await output_of(load_program(), *get.split(), *flags))
            if await system.leader() != leader:
                raise LoadFailed("the leader has changed during the reads")
            return dataclasses.replace(sample, value=1 / sample.value)

        get = await _store_values(system, sizes)
        yield load

    return prepare


async def _store_values(system: System, sizes: str) -> str:
    """Returns the arguments with which the load program reads the stored values."""
    await output_of(load_program(), "fill", f"--total={READ_KEYS}", *sizes.split(), *await connection_flags(system))
    return f"get --key-space-size={READ_KEYS} {sizes}"


def reaction(arguments: str, members: str, count: int, *, is_latency: bool = False) -> Prepare:
    """Runs a workload of go/reactions.go. `members` has a digit for each client: 0 for the leader, or else 1 or 2."""

    async def load(system: System, size: float) -> Sample:
        leader = await system.leader()
        names = sorted(system.names, key=lambda name: name != leader)
        urls = ",".join(system.url(names[int(digit)]) for digit in members)
        flags = (f"--endpoints={urls}", f"--conns={len(members)}", f"--total={math.ceil(count * size)}")
        sample = parse_load(await output_of(load_program(), *arguments.split(), *flags, *system.client_flags))
        if await system.leader() != leader:
            raise LoadFailed("the leader has changed during the load")
        return dataclasses.replace(sample, value=1 / sample.value) if is_latency else sample

    return lambda system: contextlib.nullcontext(lambda size: load(system, size))


def bulk(count: int, *, alone: bool) -> Prepare:
    """Sends `count` transactions with the clients of the scenario `bulk` in benchmarks/noisy_clients."""

    async def load(system: System, size: float) -> Sample:
        leader = await system.leader()
        urls = [system.url(name) for name in sorted(system.names, key=lambda name: name != leader)]
        scenario = dataclasses.replace(SCENARIOS["bulk"], total=math.ceil(count * size), repeats=False)
        plan = Plan(scenario, seconds=0, alone=alone, same_caller=False, on_follower=False)
        noisy, quiet = await run_clients(urls, plan, system.directory(leader).parent)
        assert noisy is not None
        return sample_of_clients(noisy, quiet)

    return lambda system: contextlib.nullcontext(lambda size: load(system, size))


def sample_of_clients(noisy: Noisy, quiet: Quiet | None) -> Sample:
    """Returns the noisy client's rate and the quiet client's p99 latency. Raises LoadFailed if either had a failure."""
    if noisy.errors or noisy.completed < noisy.expected or (quiet and (quiet.errors or quiet.lost_leases)):
        raise LoadFailed(f"a client has failed: {noisy}, {quiet}")
    return Sample(noisy.rate, quiet.p99_ms["request"] if quiet else 0, operations=noisy.completed)


def idle(_: System) -> AbstractAsyncContextManager[Load]:
    async def load(size: float) -> Sample:
        started_at = time.monotonic()
        await asyncio.sleep(IDLE_SECONDS * size)
        elapsed = time.monotonic() - started_at
        return Sample(elapsed, operations=elapsed)

    return contextlib.nullcontext(load)


def check_perf(system: System) -> AbstractAsyncContextManager[Load]:
    async def load(_: float) -> Sample:
        command = (f"--endpoints={all_urls(system)}", "check", "perf", "--load=m")
        return parse_check(await output_of(etcdctl(), *command, check=False))

    return contextlib.nullcontext(load)


@contextlib.asynccontextmanager
async def _kubernetes(system: System) -> AsyncIterator[list[str]]:
    """Runs kube-apiserver on the cluster, and yields the flags with which the load program reaches it."""
    root = system.directory(system.names[0]).parent
    async with api_server(root, [f"--etcd-servers={all_urls(system)}"]) as server:
        async with asyncio.timeout(30):  # kube-apiserver can be ready before it has created this namespace.
            while not server.http.get("/api/v1/namespaces/default").is_success:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        authorization = server.http.headers["Authorization"]
        yield [f"--endpoints={server.url}", f"--cacert={server.state}/pki/ca.crt", f"--authorization={authorization}"]


def config_maps(arguments: str, count: int) -> Prepare:
    @contextlib.asynccontextmanager
    async def prepare(system: System) -> AsyncIterator[Load]:
        async def load(size: float) -> Sample:
            command = ("configmaps", *arguments.split(), total(count, size), *flags)
            return parse_load(await output_of(load_program(), *command))

        async with _kubernetes(system) as flags:
            yield load

    return prepare


def leader_failure(failure: signal.Signals) -> Prepare:
    """Measures the time from SIGKILL or SIGSTOP to the leader until another member has acknowledged a later put."""

    async def load(system: System) -> Sample:
        leader = await system.leader()
        async with _write_probe(system, [name for name in system.names if name != leader]) as first_write:
            failed = time.monotonic()
            os.kill(system.pid(leader), failure)
            # The signal must take effect first, or the old leader could still commit the put.
            os.waitid(os.P_PID, system.pid(leader), os.WEXITED | os.WSTOPPED | os.WNOWAIT)  # noqa: ASYNC222
            await first_write()
            elapsed = time.monotonic() - failed
        if failure is signal.SIGSTOP:
            os.kill(system.pid(leader), signal.SIGCONT)
        else:
            system.kill(leader)
            system.start(leader)
        async with _write_probe(system, [leader]) as first_write:
            await first_write()
        await asyncio.sleep(SETTLE_SECONDS)
        return Sample(elapsed)

    return lambda system: contextlib.nullcontext(lambda _: load(system))


@contextlib.asynccontextmanager
async def _write_probe(system: System, names: list[str]) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Connects to these members, and yields a function that sends puts to them until one succeeds."""

    async def first_write() -> None:
        assert probe.stdin is not None
        probe.stdin.write(b"\n")
        await _expect(probe, b"written\n")
        await probe.wait()

    flags = (f"--endpoints={','.join(map(system.url, names))}", f"--conns={len(names)}", *system.client_flags)
    async with started(load_program(), "first-write", *flags) as probe:
        await _expect(probe, b"ready\n")
        yield first_write


async def _expect(process: asyncio.subprocess.Process, expected: bytes) -> None:
    assert process.stdout is not None
    if (line := await process.stdout.readline()) != expected:
        raise LoadFailed(f"the load program printed {line!r} instead of {expected!r}")
