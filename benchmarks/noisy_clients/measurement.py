"""Runs the clients of one scenario against a cluster, and observes its members."""

import asyncio
import contextlib
import pathlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

import httpx
import msgspec
from benchmarks.etcd_api.clients import load_program, output_of, started
from benchmarks.harness import probes
from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import LoadFailed
from benchmarks.large_store import usage
from benchmarks.noisy_clients.results import Noisy, Quiet, QuietOutput, Run, summarize
from benchmarks.noisy_clients.scenarios import Scenario
from benchmarks.noisy_clients.systems import iterations_file

QUIET_ADDRESS, NOISY_ADDRESS = "127.0.0.2", "127.0.0.3"
FIXED_WORK_SECONDS = 30  # A fixed amount of work is abandoned after this time.
CLEANUP_SECONDS = 0.5  # The quiet client continues while the members clean up after the noisy client.
SAMPLE_SECONDS = 0.1


@dataclass(frozen=True)
class Plan:
    scenario: Scenario
    seconds: int
    alone: bool
    same_caller: bool
    on_follower: bool


async def measure(system: System, plan: Plan, logs: pathlib.Path) -> Run:
    scenario, leader = plan.scenario, await system.leader()
    names = sorted(system.names, key=lambda name: name != leader)
    urls = [system.url(name) for name in names]
    sizes = (f"--total={scenario.stored_keys}", f"--val-size={scenario.value_bytes}")
    await output_of(load_program(), "fill", f"--endpoints={urls[0]}", *sizes)

    first_term, started_at, memory = await highest_term(urls), time.monotonic(), [0]
    sampler = asyncio.create_task(_sample_memory(system, memory))
    try:
        async with asyncio.timeout(plan.seconds + FIXED_WORK_SECONDS + 60):
            noisy, quiet = await run_clients(urls, plan, logs)
    finally:
        sampler.cancel()
    last_term = await highest_term(urls)
    iterations = [usage.longest_iteration(iterations_file(logs, name), started_at) for name in names]
    return Run(
        leader=leader,
        elections=last_term - first_term if first_term and last_term else None,
        killed_members=sum(usage.has_exited(system.pid(name)) for name in names),
        peak_memory_bytes=max(memory),
        loop_cpu_ms=max((1000 * longest["loop_cpu_seconds"] for longest in iterations if longest), default=None),
        noisy=noisy,
        quiet=quiet,
    )


async def run_clients(urls: list[str], plan: Plan, logs: pathlib.Path) -> tuple[Noisy | None, Quiet | None]:
    """Runs the clients of a plan once. The first URL must be that of the leader."""
    return (await _run_noisy(urls, plan), None) if plan.alone else await _run_both(urls, plan, logs)


async def _run_noisy(urls: list[str], plan: Plan) -> Noisy | None:
    scenario = plan.scenario
    if not scenario.workload:
        await asyncio.sleep(plan.seconds)
        return None
    total, seconds = (0, plan.seconds) if scenario.repeats and not plan.alone else (scenario.total, FIXED_WORK_SECONDS)
    flags = [f"--endpoints={urls[1 if plan.on_follower else 0]}", f"--total={total}", f"--duration={seconds}s"]
    flags += [f"--source={QUIET_ADDRESS if plan.same_caller else NOISY_ADDRESS}", *scenario.flags]
    output = await output_of(load_program(), scenario.workload, *flags)
    return msgspec.json.decode(output.splitlines()[-1], type=Noisy)


async def _run_both(urls: list[str], plan: Plan, logs: pathlib.Path) -> tuple[Noisy | None, Quiet]:
    async with quiet_client(urls, logs, f"--source={QUIET_ADDRESS}") as finish:
        noisy = await _run_noisy(urls, plan)
        await asyncio.sleep(CLEANUP_SECONDS)
        return noisy, summarize(await finish())


@contextlib.asynccontextmanager
async def quiet_client(
    urls: list[str], logs: pathlib.Path, *flags: str
) -> AsyncIterator[Callable[[], Awaitable[QuietOutput]]]:
    """Starts the quiet client, and yields a function that stops it and returns its output. Raises LoadFailed."""

    async def finish() -> QuietOutput:
        assert quiet.stdin is not None
        assert quiet.stdout is not None
        quiet.stdin.close()
        output = await quiet.stdout.read()
        if await quiet.wait():
            raise LoadFailed(f"the quiet client failed: {output.decode()}")
        (logs / "quiet.json").write_bytes(output)
        return msgspec.json.decode(output.splitlines()[-1], type=QuietOutput)

    async with started(load_program(), "quiet", f"--endpoints={','.join(urls)}", *flags) as quiet:
        assert quiet.stdout is not None
        if (line := await quiet.stdout.readline()) != b"ready\n":
            raise LoadFailed(f"the quiet client did not start: {line.decode()}")
        yield finish


async def _sample_memory(system: System, samples: list[int]) -> None:
    while True:
        samples += [usage.anonymous_bytes(system.pid(name)) for name in system.names]
        await asyncio.sleep(SAMPLE_SECONDS)


async def highest_term(urls: list[str]) -> int:
    """Returns 0 if no member reports its term."""

    async def term_of(url: str) -> int:
        with contextlib.suppress(httpx.HTTPError):
            return int((await http.post(f"{url}/v3/maintenance/status", json={})).raise_for_status().json()["raftTerm"])
        return 0

    async with probes.client(timeout=5) as http:
        return max(await asyncio.gather(*map(term_of, urls)))
