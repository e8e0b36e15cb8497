"""Compares loads by running them alternately in short rounds, while all their clusters are running.

The speed of a shared host can change by half within a minute, but changes little within a round. Ratios are therefore
computed within each round (`report.table.paired`). The order of the loads is reversed in every other round, and each
load waits until the deferred work of the previous load is done.
"""

import asyncio
import os
import pathlib
from collections.abc import Hashable, Iterable, Mapping

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import Figure, Load
from benchmarks.harness.request_formats import Case, OarlockDialect
from benchmarks.harness.scale import Scale

MIN_ROUNDS = 3  # No ratio is published with fewer rounds.
LOOK_SECONDS = 0.2
IDLE_SHARE = 0.85  # the idle share of CPU time at which the host counts as idle; heartbeats use the rest
LONGEST_SECONDS = 15


def on_leader(system: System, case: Case) -> Load:
    """Returns a load that runs wrk against the current leader of an Oarlock cluster."""

    async def load(seconds: int) -> Figure:
        url = system.url(await system.leader())
        return await load_generators.http(url, OarlockDialect().script(case), case, seconds)

    return load


async def run_rounds[K: Hashable](title: str, compared: Mapping[K, Load], scale: Scale) -> dict[K, list[Figure]]:
    """Runs the rounds, and returns one figure per round for each load."""
    results: dict[K, list[Figure]] = {name: [] for name in compared}
    for number in range(scale.turns):
        for name in round_order(compared, number):
            await wait_for_idle_host()
            results[name].append(await compared[name](scale.seconds))
        summary = ", ".join(f"{name} {figures[-1].per_second:,.0f}/s" for name, figures in results.items())
        print(f"round {number + 1}  {title}: {summary}", flush=True)
    return results


def round_order[K: Hashable](names: Iterable[K], number: int) -> list[K]:
    """Returns the order of the loads in the round with this number."""
    return list(names)[:: -1 if number % 2 else 1]


async def wait_for_idle_host(longest_seconds: float = LONGEST_SECONDS) -> None:
    """Waits until the CPUs and the disk are idle."""
    await asyncio.to_thread(os.sync)  # Otherwise one system would wait for the dirty pages of another system.
    for _ in range(round(longest_seconds / LOOK_SECONDS)):
        before = _ticks()
        await asyncio.sleep(LOOK_SECONDS)
        user, nice, system, idle, *others = (now - then for now, then in zip(_ticks(), before, strict=True))
        if idle >= IDLE_SHARE * sum((user, nice, system, idle, *others)):
            return
    print(f"warning: the host is still busy after {longest_seconds} s, so the next result may be too low", flush=True)


def _ticks() -> list[int]:
    """Returns the ticks of all CPUs together: user, nice, system, idle, iowait, irq and softirq."""
    return [int(field) for field in pathlib.Path("/proc/stat").read_text().split()[1:8]]
