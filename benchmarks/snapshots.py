"""Measures the p99 latency of puts while the leader takes a snapshot of a large store."""

from __future__ import annotations

import asyncio
import os

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import Oarlock, running
from benchmarks.harness.prefill import fill
from benchmarks.harness.probes import stable_disk_usage
from benchmarks.harness.request_formats import Case
from benchmarks.harness.scale import Scale
from benchmarks.programs import Programs
from benchmarks.report.table import Report, at_most, milliseconds, paired

USUAL_SECONDS = 5  # the duration of the baseline load, which is about the duration of a snapshot


async def measure(scale: Scale, programs: Programs) -> Report:
    case = Case("puts", 64, keys=scale.most_keys)
    usual: list[float] = []
    beside: list[float] = []
    async with running(Oarlock) as system:
        assert isinstance(system, Oarlock)
        await fill(system, scale.most_keys)
        leader = await system.leader()
        url, script = system.url(leader), system.dialect.script(case)
        for number in range(2 * scale.rounds - 1):
            # Take a snapshot on every member, so that none becomes due during the baseline load.
            await asyncio.gather(*[take_snapshot(system, name) for name in system.names])
            await stable_disk_usage(system.directory(leader), 5)  # Wait until the older snapshot has been compressed.
            await asyncio.to_thread(os.sync)  # Neither load should wait for the dirty pages of the previous load.
            usual.append((await load_generators.http(url, script, case, USUAL_SECONDS)).p99_ms)
            await asyncio.to_thread(os.sync)
            beside.append(
                (await load_generators.http_during(url, script, case, lambda: take_snapshot(system, leader))).p99_ms
            )
            print(f"round {number + 1}  p99 {usual[-1]:.1f} ms, and {beside[-1]:.1f} ms during a snapshot", flush=True)
    name = f"Puts during a snapshot of {scale.most_keys:,} keys: p99 latency"
    return Report([paired(name, beside, usual, milliseconds, at_most(2), baseline="Oarlock without a snapshot")])


async def take_snapshot(system: Oarlock, name: str) -> None:
    url = f"{system.cluster.members[name].peer_url}/admin/snapshot"
    (await system.cluster.http.post(url, timeout=120)).raise_for_status()
