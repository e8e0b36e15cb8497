"""Compares the puts of a small store with those of release 0.3.0, which never syncs its state file."""

import pathlib
from collections.abc import AsyncIterator

from benchmarks.harness.clusters import running
from benchmarks.harness.load_generators import Figure
from benchmarks.harness.prefill import warm
from benchmarks.harness.request_formats import Case
from benchmarks.harness.rounds import on_leader, round_order, wait_for_idle_host
from benchmarks.large_store import systems

CASES = (Case("Puts, 1 connection", 1), Case("Puts, 64 connections", 64))


async def measure(
    parent: pathlib.Path, members: int, rounds: int, seconds: int
) -> AsyncIterator[dict[str, dict[str, Figure]]]:
    """Yields each round's figures by case and system.

    Each round starts new clusters, one at a time, so that the deferred work of one system cannot slow down the other.
    """
    factories = {name: systems.small(name) for name in (systems.CHECKOUT, systems.RELEASE)}
    for number in range(rounds):
        figures: dict[str, dict[str, Figure]] = {case.name: {} for case in CASES}
        for name in round_order(factories, number):
            async with running(factories[name], members, parent) as system:
                await warm(system)
                await wait_for_idle_host(2)
                for case in CASES:
                    figures[case.name][name] = await on_leader(system, case)(seconds)
        yield figures
