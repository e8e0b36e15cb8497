"""Runs one workload on new clusters of all servers."""

import asyncio
import contextlib
import pathlib
import time
from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace

from benchmarks.etcd_api.clients import CpuTime, Sample
from benchmarks.etcd_api.loads import Load
from benchmarks.etcd_api.results import OARLOCK, Result, figure
from benchmarks.etcd_api.workloads import Kind, Workload
from benchmarks.harness.clusters import ClusterFactory, Oarlock, System, running
from benchmarks.harness.commits import python_at
from benchmarks.harness.processes import cpu_seconds, main_thread_cpu_seconds
from benchmarks.harness.production import Profile
from benchmarks.harness.rounds import MIN_ROUNDS, round_order, wait_for_idle_host
from tests.etcd.kubernetes.control_plane import serving_etcd_api

WARM_UP_SIZE = 0.2
IDLE_WAIT_SECONDS = 2  # the longest wait for an idle host after a load


class OarlockWithHistory(Oarlock):
    """Like etcd, this cluster keeps every revision until a client compacts the history."""

    options = ("--keep-revisions", "all")

    async def begin(self) -> None:
        await super().begin()
        await serving_etcd_api(self.cluster)


def oarlock_at(commit: str) -> ClusterFactory:
    command = python_at(commit)

    def make(root: pathlib.Path, members: int) -> System:
        system = OarlockWithHistory(root, members)
        system.cluster.python = command
        return system

    return make


@dataclass(frozen=True)
class Plan:
    fewest_rounds: int = MIN_ROUNDS
    most_rounds: int = 9
    size: float = 1  # the factor for the number of requests in a load
    profile: Profile | None = None


async def measure(
    workload: Workload, servers: Mapping[str, ClusterFactory], plan: Plan, end: float, result: Result
) -> None:
    """Adds each sample to `result` as soon as it exists. Optional rounds run if they fit before the time `end`."""
    if workload.kind is Kind.SUSTAINED:
        turns = [name for number in range(plan.fewest_rounds) for name in round_order(servers, number)]
    elif workload.kind is Kind.CHECK:
        turns = [name for name in servers if name in (OARLOCK, list(servers)[-1])]
    else:
        await _in_rounds(workload, servers, plan, end, result)
        return
    for name in turns:
        await _in_rounds(workload, {name: servers[name]}, replace(plan, fewest_rounds=1, most_rounds=1), end, result)


async def _in_rounds(
    workload: Workload, servers: Mapping[str, ClusterFactory], plan: Plan, end: float, result: Result
) -> None:
    run_cluster = plan.profile.running if plan.profile else running
    async with contextlib.AsyncExitStack() as stack:
        systems = await _enter_all(stack, {name: run_cluster(make) for name, make in servers.items()})
        loads = await _enter_all(stack, {name: workload.prepare(system) for name, system in systems.items()})
        if workload.kind in (Kind.RATE, Kind.LATENCY, Kind.QUIET_CLIENT, Kind.IDLE):
            for load in loads.values():
                await load(WARM_UP_SIZE * plan.size)
        await wait_for_idle_host(IDLE_WAIT_SECONDS)
        for number in range(1, plan.most_rounds + 1):
            started_at = time.monotonic()
            for name in round_order(loads, number - 1):
                sample = await _sample(workload.kind, systems[name], loads[name], plan)
                samples = result.samples.setdefault(name, [])
                samples.append(sample)
                print(f"round {len(samples)}  {name:16} {figure(workload.kind, [sample])}", flush=True)
            now = time.monotonic()
            if number >= plan.fewest_rounds and now + (now - started_at) > end:
                return


async def _sample(kind: Kind, system: System, load: Load, plan: Plan) -> Sample:
    """Runs one load. Its CPU time includes the work that the members do afterward, until the host is idle."""
    if kind is Kind.DURATION:
        return await load(plan.size)
    leader = await system.leader()
    before = _cpu_time(system, leader, plan.profile)
    sample = await load(plan.size)
    if kind is not Kind.IDLE:
        await wait_for_idle_host(IDLE_WAIT_SECONDS)
    readings = zip(astuple(before), astuple(_cpu_time(system, leader, plan.profile)), strict=True)
    return replace(sample, cpu=CpuTime(*((last - first) / sample.operations for first, last in readings)))


def _cpu_time(system: System, leader: str, profile: Profile | None) -> CpuTime:
    return CpuTime(
        members=sum(cpu_seconds(system.pid(name)) for name in system.names),
        leader_thread=main_thread_cpu_seconds(system.pid(leader)),
        emulation=profile.emulation_cpu_seconds() if profile else 0,
    )


async def _enter_all[T](
    stack: contextlib.AsyncExitStack, contexts: Mapping[str, contextlib.AbstractAsyncContextManager[T]]
) -> dict[str, T]:
    async with asyncio.TaskGroup() as group:
        tasks = {name: group.create_task(stack.enter_async_context(context)) for name, context in contexts.items()}
    return {name: task.result() for name, task in tasks.items()}
