"""Tracks a live query across connections. It does no I/O.

* Each connection starts with a linearizable result. A live query therefore never goes back to an older result, unless
  the cluster has been replaced.
* A result is reported only if it differs from the previous result, even after a reconnect.
"""

from collections.abc import Iterator
from typing import Any

import httpx
import msgspec

from oarlock.client.calls import Calls
from oarlock.client.retries import AttemptStep
from oarlock.client.typed_calls import Method, encode_call
from oarlock.client.watches import HEADERS, StreamState, log
from oarlock.errors import Error, Rejected

LONGEST_QUIET_SECONDS = 25.0  # The wait for a first result doubles after each timeout, up to this limit.


class LiveQueryState(StreamState[Any]):
    """Tracks one `watch_query` call across its connections.

    The constructor raises TypeError or Error if the query's arguments are not valid.
    """

    def __init__(self, calls: Calls, query: Method, arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
        super().__init__(calls)
        self._call = encode_call("query", query, arguments, named)
        self._reported: bytes | None = None

    def request(self) -> AttemptStep:
        seconds = self._choose_endpoint()
        headers = {**HEADERS, **self._call.headers}
        return AttemptStep("POST", self._url + self._call.path, headers, self._call.body, seconds)

    def _cluster_replaced(self, evidence: str) -> None:
        log.warning(
            "The cluster was replaced, so the live query %s continues in a different cluster (%s)",
            self._call.path,
            evidence,
        )

    def take(self, data: bytes) -> Iterator[Any]:
        """Yields only the latest result in a chunk of the stream, so that a slow caller skips outdated results."""
        results: list[Any] = []
        failure = None
        try:
            for result in super().take(data):
                results[:] = [result]
        except Error as error:
            failure = error
        for result in results:
            if (encoded := msgspec.json.encode(result)) != self._reported:
                self._reported = encoded
                yield self._call.result(*result)
        if failure is not None:
            raise failure

    def _items(self, message: dict[str, Any]) -> list[Any]:
        self._lines += 1
        self._reached_cluster = True
        self._record_recovery()
        return [(message["result"], message.get("details"))] if "result" in message else []

    def ended(self, cause: Exception | None) -> None:
        if isinstance(cause, Error) and cause.status == 409 and cause.outcome == "not_applied":
            raise Rejected(cause.message, code=cause.code) from None
        if isinstance(cause, httpx.ReadTimeout) and not self._lines:  # The first evaluation may take a long time.
            self._idle_seconds = min(2 * self._idle_seconds, LONGEST_QUIET_SECONDS)
        super().ended(cause)
