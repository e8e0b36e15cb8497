"""Many scenarios, on all cores; and the smallest form of one that fails.

Rule of this module: a run is its seed's alone, so it does not matter which process tells it, nor after which other.
"""

from __future__ import annotations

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

SHORTEST = 500  # events
_ORACLE = re.compile(r"Violated: \[([a-z ]+)\]")


class RunResult(NamedTuple):
    seed: int
    failure: str  # "" for none
    lines: tuple[str, ...]
    reached: Counter[str]
    faults: tuple[str, ...]  # that the run knew
    events: int
    acknowledged: int
    fingerprint: int

    @property
    def oracle(self) -> str:
        """Which one stopped it; "" if none did."""
        found = _ORACLE.match(self.failure)
        return found[1] if found else ""


def run(seed: int, events: int, without: Collection[str] = (), within: str | None = MEMORY) -> RunResult:
    """One scenario. What an oracle found is told, what nobody expected is raised."""
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")  # of processes that were killed at birth
    sys.unraisablehook = lambda _: None  # of coroutines that are thrown away between two scenarios, where no loop runs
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


def _begin_process() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    gc.freeze()  # or the collection before each scenario would go through all modules


def run_all(seeds: Iterable[int], events: int, without: Collection[str] = ()) -> Iterator[RunResult]:
    """What each told, in the order of the seeds. Ctrl-C ends the processes at once, as a run would take the exception
    for one of its own; so the directories that they leave are removed here."""
    with (
        tempfile.TemporaryDirectory(prefix="oarlock-simulation-", dir=MEMORY) as directory,
        ProcessPoolExecutor(os.cpu_count(), get_context("spawn"), _begin_process) as pool,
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
        """That repeats it."""
        less = f" --without {','.join(self.without)}" if self.without else ""
        return f".venv/bin/python -m tests.simulation --seeds 1 --from {self.result.seed} --events {self.events}{less}"


def shrink(result: RunResult, events: int, without: Collection[str] = ()) -> Shrunk:
    """Fewer kinds of fault and fewer events, as long as the same oracle stops the run."""
    best = Shrunk(result, events, tuple(without))
    for fault in result.faults:
        less = (*best.without, fault)
        again = run(result.seed, best.events, less)
        if again.failure and again.oracle == result.oracle:
            best = Shrunk(again, best.events, less)
    while best.events > SHORTEST:
        again = run(result.seed, best.events // 2, best.without)
        if not again.failure or again.oracle != result.oracle:
            break
        best = Shrunk(again, best.events // 2, best.without)
    return best
