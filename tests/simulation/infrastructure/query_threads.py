"""Replaces the query threads with a deterministic stand-in, in which some batches are slow."""

import itertools
from collections.abc import Callable

from tests.simulation.infrastructure.scheduler import Loop

from oarlock.runtime.custom.queries.jobs import Batch

DELAYS = (0, 0, 0, 0, 0, 0.01, 0, 0, 0, 0, 0, 0.15)


class SimulatedQueryThreads:
    """Has the methods of `QueryThreads`. A slow batch reads its transaction only at the end of its delay."""

    def __init__(self, loop: Loop, on_late: Callable[[Batch], None]) -> None:
        self._loop, self._on_late, self._delays = loop, on_late, itertools.cycle(DELAYS)

    def run(self, batch: Batch) -> bool:
        if seconds := next(self._delays):
            self._loop.after(seconds, self._finish, batch)
        else:
            _evaluate(batch)
        return not seconds

    def _finish(self, batch: Batch) -> None:
        _evaluate(batch)
        self._on_late(batch)

    def abort(self, batch: Batch) -> str:
        return ""

    def close(self) -> None:
        """Does nothing, because no thread waits for further batches."""


def _evaluate(batch: Batch) -> None:
    batch.run(lambda job, prepared: job.work(prepared))
