"""Runs one workload on new clusters of all servers."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeVar

from benchmarks.etcd_api.results import OARLOCK, Result, figure
from benchmarks.etcd_api.workloads import Kind, Workload
from benchmarks.harness.clusters import ClusterFactory, Oarlock, running
from benchmarks.harness.rounds import round_order, wait_for_idle_host
from tests.etcd.kubernetes.control_plane import serving_etcd_api

T = TypeVar("T")

WARM_UP_SIZE = 0.2
IDLE_WAIT_SECONDS = 2  # the longest wait for an idle host before a load


class OarlockWithHistory(Oarlock):
    """Like etcd, this cluster keeps every revision until a client compacts the history."""

    options = ("--keep-revisions", "all")

    async def begin(self) -> None:
        await super().begin()
        await serving_etcd_api(self.cluster)


@dataclass(frozen=True)
class Plan:
    fewest_rounds: int = 3
    most_rounds: int = 9
    size: float = 1  # the factor for the number of requests in a load


async def measure(
    workload: Workload, servers: Mapping[str, ClusterFactory], plan: Plan, end: float, result: Result
) -> None:
    """Adds each sample to `result` as soon as it exists. Optional rounds run if they fit before the time `end`."""
    if workload.kind in (Kind.RATE, Kind.DURATION):
        await _in_rounds(workload, servers, plan, end, result)
        return
    for name, make in servers.items():
        if workload.kind is Kind.SUSTAINED or name in (OARLOCK, list(servers)[-1]):
            await _in_rounds(workload, {name: make}, Plan(1, 1, plan.size), end, result)


async def _in_rounds(
    workload: Workload, servers: Mapping[str, ClusterFactory], plan: Plan, end: float, result: Result
) -> None:
    async with contextlib.AsyncExitStack() as stack:
        systems = await _enter_all(stack, {name: running(make) for name, make in servers.items()})
        loads = await _enter_all(stack, {name: workload.prepare(system) for name, system in systems.items()})
        if workload.kind is Kind.RATE:
            for load in loads.values():
                await load(WARM_UP_SIZE * plan.size)
        for number in range(1, plan.most_rounds + 1):
            began = time.monotonic()
            for name in round_order(loads, number - 1):
                await wait_for_idle_host(IDLE_WAIT_SECONDS)
                sample = await loads[name](plan.size)
                result.samples.setdefault(name, []).append(sample)
                print(f"round {number}  {name:12} {figure(workload.kind, [sample])}", flush=True)
            now = time.monotonic()
            if number >= plan.fewest_rounds and now + (now - began) > end:
                return


async def _enter_all(
    stack: contextlib.AsyncExitStack, contexts: Mapping[str, contextlib.AbstractAsyncContextManager[T]]
) -> dict[str, T]:
    async with asyncio.TaskGroup() as group:
        tasks = {name: group.create_task(stack.enter_async_context(context)) for name, context in contexts.items()}
    return {name: task.result() for name, task in tasks.items()}
