"""Runs the seeds of update_fuzzer.py and lasting_fuzzer.py, and reports their violations."""

import asyncio
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Protocol

from tests.operator.fake.cluster import InvariantViolation
from tests.operator.fuzzer import quiet_logs


class Scenario(Protocol):
    counts: Counter[str]
    events: list[str]

    async def run(self) -> None: ...


def run_seed(create: Callable[[int], Scenario], seed: int) -> tuple[Counter[str], str]:
    """Returns the scenario's counts, and its violation or an empty string."""
    quiet_logs()
    scenario = create(seed)
    try:
        asyncio.run(scenario.run())
    except InvariantViolation as violation:
        return scenario.counts, f"seed {seed} {scenario.events}: {violation}"
    return scenario.counts, ""


def run_seeds(create: Callable[[int], Scenario], first_seed: int, count: int) -> int:
    """Uses every core, and returns the exit status."""
    counts, failures = Counter[str](), 0
    with ProcessPoolExecutor() as pool:
        for some, violation in pool.map(partial(run_seed, create), range(first_seed, first_seed + count)):
            counts, failures = counts + some, failures + bool(violation)
            if violation:
                print(violation, flush=True)
    print(f"{failures} of {count} seeds failed: {dict(sorted(counts.items()))}")
    return int(failures > 0)
