"""Runs seeds in parallel, and shrinks failing runs.

A run depends only on its seed and its options. The worker process and the runs before it have no effect.
"""

import gc
import itertools
import os
import re
import signal
import sys
import tempfile
import warnings
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from multiprocessing import get_context
from typing import NamedTuple

from tests.simulation.scenario import MEMORY, Scenario, run_scenario

MIN_EVENTS = 500  # Shrinking stops once a run has at most this many events.
_ORACLE = re.compile(r"Violated: \[([a-z ]+)\]")


class RunResult(NamedTuple):
    seed: int
    failure: str  # empty if the run passed
    lines: tuple[str, ...]
    reached: Counter[str]
    faults: tuple[str, ...]  # the faults that were enabled
    events: int
    acknowledged: int
    fingerprint: int

    @property
    def oracle(self) -> str:
        """The name of the check that failed, or an empty string if the run passed or the failure has no name."""
        found = _ORACLE.match(self.failure)
        return found[1] if found else ""


def run(seed: int, events: int, without: Collection[str] = (), within: str | None = MEMORY) -> RunResult:
    """Runs one seed. An exception during the run is returned in `failure`."""
    # A process can be killed before its tasks start.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    sys.unraisablehook = lambda _: None  # Discarded coroutines are finalized between runs, without a loop.
    try:
        scenario, failure = run_scenario(seed, events, without, within), ""
    except Exception as error:
        scenario, failure = error.__dict__["scenario"], f"{type(error).__name__}: {error}"
    assert isinstance(scenario, Scenario)
    world = scenario.world
    return RunResult(
        seed,
        failure,
        tuple(world.lines),
        world.reached,
        tuple(scenario.faults.names),
        world.events,
        scenario.clients.acknowledged,
        world.fingerprint,
    )


def _init_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    gc.freeze()  # The collection before each run would otherwise traverse all modules.


def run_all(seeds: Iterable[int], events: int, without: Collection[str] = ()) -> Iterator[RunResult]:
    """Yields the results in the order of the seeds.

    Ctrl-C terminates the workers immediately, because a simulated member would catch KeyboardInterrupt. The workers
    therefore cannot clean up, and this function removes their directories.
    """
    with (
        tempfile.TemporaryDirectory(prefix="oarlock-simulation-", dir=MEMORY) as directory,
        ProcessPoolExecutor(os.cpu_count(), get_context("spawn"), _init_worker) as pool,
    ):
        further = (itertools.repeat(one) for one in (events, without, directory))
        yield from pool.map(run, seeds, *further)


@dataclass(frozen=True)
class Shrunk:
    result: RunResult
    events: int
    without: tuple[str, ...]

    @property
    def command(self) -> str:
        """The shell command that reproduces the shrunk run."""
        less = f" --without {','.join(self.without)}" if self.without else ""
        return f".venv/bin/python -m tests.simulation --seeds 1 --from {self.result.seed} --events {self.events}{less}"


def shrink(result: RunResult, events: int, without: Collection[str] = ()) -> Shrunk:
    """Disables the faults one by one, and then halves the events, as long as the same check fails."""
    best = Shrunk(result, events, tuple(without))
    for fault in result.faults:
        less = (*best.without, fault)
        again = run(result.seed, best.events, less)
        if again.failure and again.oracle == result.oracle:
            best = Shrunk(again, best.events, less)
    while best.events > MIN_EVENTS:
        again = run(result.seed, best.events // 2, best.without)
        if not again.failure or again.oracle != result.oracle:
            break
        best = Shrunk(again, best.events // 2, best.without)
    return best
