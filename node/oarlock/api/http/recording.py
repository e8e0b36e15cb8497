"""Finishes a client's request, whichever protocol and path served it."""

from collections.abc import Set
from dataclasses import dataclass
from time import perf_counter

from oarlock.runtime.metrics import Histogram
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.usage import RequestUsage


@dataclass(frozen=True, slots=True)
class RequestRecorder:
    """Records the requests of one API. A status is an HTTP status or a gRPC status code."""

    node: Node
    counts: dict[tuple[str, int], int]  # The metric for ended requests, by label and status.
    seconds: dict[str, Histogram]  # The metric for their durations, by label.
    errors: Set[int]  # The statuses that count as errors of a caller.
    canceled: int  # The status of a request whose client has left. It is no error if the request waits on purpose.

    def finish(self, usage: RequestUsage, label: str, status: int, started_at: float, releases: bool = True) -> None:
        """Counts a request in the metrics and in its caller's load. With `releases`, also frees its reserved memory.

        Every put calls this method, so it avoids further calls.
        """
        if releases and usage.reserved_bytes:
            usage.account.add(-usage.reserved_bytes)
            usage.reserved_bytes = 0
        now = perf_counter()
        try:
            self.counts[label, status] += 1
            histogram = self.seconds[label]
        except KeyError:
            self.counts[label, status] = 1
            histogram = self.seconds.setdefault(label, Histogram())
        histogram.observe(now - started_at)
        failed = status in self.errors and not (status == self.canceled and usage.waits_on_purpose)
        self.node.load.record(usage, label, failed, started_at, now)
