"""Defines what the programs of the counter benchmark have in common. counter.py starts three processes of a program.

The arguments are the data directory, the process's port and all ports. A process prints one line when it is ready.
For each input line `SECONDS OUTSTANDING`, the leader runs a load and prints its figure, and a follower prints `null`.
"""

import json
import pathlib
import statistics
import sys
import time


def arguments() -> tuple[pathlib.Path, int, list[int]]:
    return pathlib.Path(sys.argv[1]), int(sys.argv[2]), [int(port) for port in sys.argv[3].split(",")]


def next_load() -> tuple[float, int] | None:
    """Waits for the duration and the number of outstanding commands of a load. Returns None at the end of the input."""
    words = sys.stdin.readline().split()
    return (float(words[0]), int(words[1])) if words else None


def reply(value: object) -> None:
    print(json.dumps(value), flush=True)


class Increments:
    """Records the increments of one load."""

    def __init__(self, seconds: float) -> None:
        self._started_at = self._last = time.perf_counter()
        self._end = self._started_at + seconds
        self._totals: list[int] = []
        self._latencies: list[float] = []

    def add(self, total: int, sent_at: float) -> bool:
        """Records a result, and returns whether the load continues."""
        self._last = time.perf_counter()
        self._totals.append(total)
        self._latencies.append(self._last - sent_at)
        return self._last < self._end

    def figure(self) -> tuple[float, float, float]:
        """Returns the rate and the p50 and p99 latency in ms. Raises ValueError if the counter has miscounted."""
        totals, percentiles = sorted(self._totals), statistics.quantiles(self._latencies, n=100)
        if totals != list(range(totals[0], totals[0] + len(totals))):
            raise ValueError("the increments did not return consecutive totals")
        return len(totals) / (self._last - self._started_at), percentiles[49] * 1000, percentiles[98] * 1000
