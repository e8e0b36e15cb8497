"""Reports the operator as ready while it can list RaftClusters from the API server.

The readiness check periodically sends its own small list request. The operator's other requests are not a usable
signal, because some of them fail in normal operation. For example, an object may not exist, or the operator may lack
permission to read Nodes. A single failed check does not make the operator unready.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable

CHECK_SECONDS, RETRY_SECONDS = 10.0, 1.0
UNREADY_SECONDS = 25.0  # long enough for one request to time out and the next one to succeed
NO_RESPONSE = "the API server has not responded recently"


class Readiness:
    def __init__(self, monotonic: Callable[[], float]):
        self._monotonic = monotonic
        self._why = NO_RESPONSE
        self._ready = -math.inf

    async def run(self, check_access: Callable[[], Awaitable[str]]) -> None:
        """Calls `check_access` periodically. It returns why RaftClusters cannot be listed, or an empty string."""
        while True:
            why = await check_access()
            self.record(why)
            await asyncio.sleep(RETRY_SECONDS if why else CHECK_SECONDS)

    def record(self, why: str) -> None:
        if not why:
            self._ready = self._monotonic()
        self._why = why or NO_RESPONSE

    def unready(self) -> str:
        """Returns why the operator is not ready, or an empty string. It is thread-safe and needs no event loop."""
        return self._why if self._monotonic() - self._ready > UNREADY_SECONDS else ""
