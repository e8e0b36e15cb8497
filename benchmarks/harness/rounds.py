"""Loads that are compared take short turns, on clusters that are all up.

A shared machine changes its speed by half within a minute, and hardly within a round. So only figures of one round are
divided by each other (`report.paired`). The order alternates, and each load waits until the one before has finished
what it put off.
"""

from __future__ import annotations

import asyncio
import os
import pathlib
from collections.abc import Hashable, Mapping
from typing import TypeVar

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import System
from benchmarks.harness.load_generators import Figure, Load
from benchmarks.harness.request_formats import Case
from benchmarks.harness.scale import Scale

K = TypeVar("K", bound=Hashable)

LOOK_SECONDS = 0.2
IDLE_SHARE = 0.85  # of the machine at rest: heartbeats take the remainder
LONGEST_SECONDS = 15


def on_leader(system: System, case: Case) -> Load:
    """By wrk."""

    async def load(seconds: int) -> Figure:
        return await load_generators.http(system.url(await system.leader()), system.dialect.script(case), case, seconds)

    return load


async def in_turn(title: str, compared: Mapping[K, Load], scale: Scale) -> dict[K, list[Figure]]:
    """Of each load, one figure for each round."""
    found: dict[K, list[Figure]] = {name: [] for name in compared}
    for number in range(scale.turns):
        for name in list(compared)[:: -1 if number % 2 else 1]:
            await at_rest()
            found[name].append(await compared[name](scale.seconds))
        told = ", ".join(f"{name} {figures[-1].per_second:,.0f}/s" for name, figures in found.items())
        print(f"round {number + 1}  {title}: {told}", flush=True)
    return found


async def at_rest() -> None:
    """Until processors and disk have nothing to do."""
    await asyncio.to_thread(os.sync)  # or one system would wait while the kernel writes the pages of another
    for _ in range(round(LONGEST_SECONDS / LOOK_SECONDS)):
        before = _ticks()
        await asyncio.sleep(LOOK_SECONDS)
        user, nice, system, idle, *others = (now - then for now, then in zip(_ticks(), before, strict=True))
        if idle >= IDLE_SHARE * sum((user, nice, system, idle, *others)):
            return
    print(f"the machine is still busy after {LONGEST_SECONDS} s: the next figure is too low", flush=True)


def _ticks() -> list[int]:
    """Of all processors: user, nice, system, idle, waiting for a disk, and two kinds of interrupts."""
    return [int(field) for field in pathlib.Path("/proc/stat").read_text().split()[1:8]]
