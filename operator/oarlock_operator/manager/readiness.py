"""Can the operator do its work? Only while the API server lets it read RaftClusters.

One small request says so, again and again. The operator's others could not: that it may not read Nodes, or that some
object is not there, is an answer too. A single failure among successes makes nobody unready.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable

ASK_SECONDS, ASK_AGAIN_SECONDS = 10.0, 1.0
UNREADY_SECONDS = 25.0  # a request may run into its time-out, and the next one mend it
SILENCE = "the API server has not answered yet, or not for some time"


class Readiness:
    def __init__(self, monotonic: Callable[[], float]):
        self._monotonic = monotonic
        self._why = SILENCE
        self._ready = -math.inf

    async def run(self, ask: Callable[[], Awaitable[str]]) -> None:
        """`ask` gives a sentence that says why RaftClusters cannot be read, nothing if they can."""
        while True:
            why = await ask()
            self.note(why)
            await asyncio.sleep(ASK_AGAIN_SECONDS if why else ASK_SECONDS)

    def note(self, why: str) -> None:
        if not why:
            self._ready = self._monotonic()
        self._why = why or SILENCE

    def unready(self) -> str:
        """A sentence, or nothing. For any thread: it must answer while the event loop hangs."""
        return self._why if self._monotonic() - self._ready > UNREADY_SECONDS else ""
