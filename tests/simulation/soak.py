"""Runs new seeds for hours (`make test-long PART=soak HOURS=N`).

The first seed derives from the start time, so that each soak runs different seeds. A failing run is shrunk and added to
kept.json, whose seeds the simulation tier always runs.
"""

import itertools
import json
import time
from pathlib import Path
from typing import Any

from tests.simulation.runs import Shrunk, run_all, shrink

KEPT = Path(__file__).parent / "kept.json"
EVENTS = 20_000
BATCH = 40  # the number of runs between two checks of the deadline


def soak(hours: float, started_at: float) -> dict[str, Any]:
    """Runs seeds until `hours` after `started_at`, which is in seconds of Unix time, and returns the totals."""
    first = int(started_at) * 1000
    totals = {"seeds": 0, "from": first, "events": 0, "acknowledged": 0, "failed": 0}
    for start in itertools.count(first, BATCH):
        if totals["seeds"] and time.time() - started_at > hours * 3600:
            return totals
        for one in run_all(range(start, start + BATCH), EVENTS):
            totals["seeds"] += 1
            totals["events"] += one.events
            totals["acknowledged"] += one.acknowledged
            if one.failure:
                totals["failed"] += 1
                shrunk = shrink(one, EVENTS)
                keep(shrunk)
                print(f"seed {one.seed} failed: {one.failure}\nTo reproduce: {shrunk.command}", flush=True)
        print(f"{totals['seeds']} seeds run, {totals['failed']} failed", flush=True)
    raise AssertionError("unreachable, because the loop is infinite")


def keep(shrunk: Shrunk) -> None:
    kept = json.loads(KEPT.read_text())
    result = shrunk.result
    kept.append(
        {"seed": result.seed, "events": shrunk.events, "without": list(shrunk.without), "what": result.failure[:200]}
    )
    KEPT.write_text(json.dumps(kept, indent=1) + "\n")
