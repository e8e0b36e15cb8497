"""Measures the time from sending a new job to the leader until a waiting worker has received it."""

import asyncio
import statistics
import time

from benchmarks.harness.load_generators import LoadFailed
from benchmarks.harness.rounds import wait_for_idle_host
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import Send, connection, roles, sample_cluster
from benchmarks.report.table import Report, Row, milliseconds

JOBS_PER_ROUND = 10
PAUSE_SECONDS = 0.03  # the time for the worker's first attempt, which finds no job
TARGET_MS = 20


async def measure(scale: Scale) -> Report:
    async with sample_cluster("Rows") as members:
        leader, followers = await roles(members)
        await wait_for_idle_host()
        async with connection(leader) as producer, connection(leader) as near, connection(followers[0]) as far:
            workers = {"the leader": near, "a follower": far}
            latencies: dict[str, list[float]] = {name: [] for name in workers}
            for number in range(JOBS_PER_ROUND * scale.turns):
                for name, worker in workers.items():
                    latencies[name].append(await _milliseconds(producer, worker, f"job {number} on {name}"))
    report = Report()
    for name, taken in latencies.items():
        median, title = statistics.median(taken), f"Median time until a worker that waits on {name} receives a new job"
        report.rows.append(Row(title, milliseconds(median), target=f"≤ {TARGET_MS} ms", holds=median <= TARGET_MS))
    return report


async def _milliseconds(producer: Send, worker: Send, job: str) -> float:
    async def take() -> float:
        if (received := await worker("take?wait_seconds=30")) != job:
            raise LoadFailed(f"the worker received {received!r} instead of {job!r}")
        return time.perf_counter()

    async with asyncio.TaskGroup() as group:
        taking = group.create_task(take())
        await asyncio.sleep(PAUSE_SECONDS)
        started_at = time.perf_counter()
        await producer("submit", job=job)
    return (taking.result() - started_at) * 1000
