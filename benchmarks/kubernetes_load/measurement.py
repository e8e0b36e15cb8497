"""Drives the load generator (kube_steps.go in benchmarks/etcd_api/go) through the steps of one run."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

import msgspec
from benchmarks.etcd_api.clients import load_program, started
from benchmarks.harness.clusters import Oarlock, System
from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.page_cache import databases_in_memory
from benchmarks.harness.processes import cpu_seconds, main_thread_cpu_seconds
from benchmarks.kubernetes_load.model import Model, Outcome, Plan, model_of, next_multiple
from benchmarks.kubernetes_load.results import Run, Step, describe

PAGE_SIZE = 10_000  # as in recording.json
SILENCE_SECONDS = 1800


@dataclass(frozen=True)
class Generator:
    process: asyncio.subprocess.Process

    async def send(self, message: Model | Plan) -> None:
        """Returns when the store is filled, or when the step has started."""
        assert self.process.stdin is not None
        self.process.stdin.write(msgspec.json.encode(message) + b"\n")
        await self._line(b"filled" if isinstance(message, Model) else b"started")

    async def outcome(self) -> Outcome:
        return msgspec.json.decode(await self._line(b"{"), type=Outcome)

    async def _line(self, prefix: bytes) -> bytes:
        assert self.process.stdout is not None
        async with asyncio.timeout(SILENCE_SECONDS):
            line = await self.process.stdout.readline()
            if not line.startswith(prefix):
                rest, _ = await self.process.communicate(b"\n")  # The end of its input stops the program.
                raise LoadFailed(f"the load generator failed: {(line + rest).decode(errors='replace')}")
        return line


@contextlib.asynccontextmanager
async def filled(model: Model, *flags: str) -> AsyncIterator[Generator]:
    async with started(load_program(), "kubernetes", "--clients=4", f"--page-size={PAGE_SIZE}", *flags) as process:
        generator = Generator(process)
        await generator.send(model)
        yield generator


def _meter(clock: Callable[[int], float], pids: list[int]) -> Callable[[], list[float]]:
    """Returns a function that gives the cores that each process has used since this call, with the busiest first."""
    started_at, before = time.monotonic(), {pid: clock(pid) for pid in pids}
    return lambda: sorted(((clock(pid) - before[pid]) / (time.monotonic() - started_at) for pid in pids), reverse=True)


async def run_step(system: System, generator: Generator, plan: Plan, title: str) -> Step:
    pids = [system.pid(name) for name in system.names]
    await generator.send(plan)
    members, own = _meter(cpu_seconds, pids), _meter(cpu_seconds, [generator.process.pid])
    loops = _meter(main_thread_cpu_seconds, pids if isinstance(system, Oarlock) else [])
    step = Step(plan, await generator.outcome(), members(), loops(), own()[0])
    print(f"   {title}: {describe(step)}", flush=True)
    return step


async def measure(system: System, nodes: int, seconds: float, search_steps: int) -> Run:
    started_at, endpoints = time.monotonic(), ",".join(map(system.url, system.names))
    async with filled(model_of(nodes), f"--endpoints={endpoints}", *system.client_flags) as generator:
        print(f"   The store was filled in {time.monotonic() - started_at:.0f} s.", flush=True)
        with contextlib.ExitStack() as locks:

            async def run(plan: Plan, title: str) -> Step:
                locks.close()  # The files grow, so each step locks them again.
                locks.enter_context(databases_in_memory(system))
                return await run_step(system, generator, plan, title)

            await run(Plan(1, seconds * 2 / 3, may_abandon=True), "warm-up")
            steps = [await run(Plan(1, seconds), "base load")]
            restart = await run(Plan(1, seconds / 6, restart=True), "restart")
            for _ in range(search_steps):
                multiple = next_multiple({step.plan.multiple: step.outcome.sustained for step in steps})
                if multiple is None:
                    break
                steps.append(await run(Plan(multiple, seconds, may_abandon=True), "search"))
    return Run(steps, restart)
