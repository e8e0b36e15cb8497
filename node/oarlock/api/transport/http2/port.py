"""Holds the state that all gRPC connections of a port share: the methods, the member's limits and the pending work.

* All pending work runs in one callback per event loop iteration, so a connection can send many responses in one write.
* Input and output count toward the memory budget, and long input is parsed in steps (safety rule 53, fair sharing).
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from oarlock.api.counters import HttpCounts
from oarlock.api.limits import Limits
from oarlock.api.rpc import Method
from oarlock.base.event_logging import log
from oarlock.runtime.sharing.memory import REQUEST_COPIES, Account
from oarlock.runtime.sharing.scheduler import Scheduler

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10  # As in etcd, a message may exceed the limit on requests by this amount.
SMALL_BYTES: Final = 4096  # Buffers up to this size are limited only by the number of streams.

CALL_REASONS: Final = (
    "malformed",
    "not_grpc",
    "unknown_method",
    "too_large",
    "head_too_large",
    "too_many_streams",
    "too_many_request_bytes",
    "too_many_response_bytes",
    "slow_body",
    "stalled_answer",
    "deadline",
)


class GrpcPort:
    """The shared state of one port. `rejected` counts its rejected connections by reason."""

    def __init__(
        self,
        methods: Mapping[str, Method],
        limits: Limits,
        counts: HttpCounts,
        rejected: dict[str, int],
        scheduler: Scheduler,
    ) -> None:
        self.methods = {path.encode(): method for path, method in methods.items()}
        self.limits, self.rejected, self.scheduler = limits, rejected, scheduler
        self.counts, self.http_counts = counts.grpc_transport, counts
        self.loop = asyncio.get_running_loop()
        self.max_message_bytes = limits.max_body_bytes + MESSAGE_OVERHEAD_BYTES
        self.parsed_bytes = 0  # the input that this iteration has parsed without the scheduler
        self._pending: dict[Callable[[], None], None] = {}
        rejected.setdefault("flood", 0)
        for reason in CALL_REASONS:
            self.counts.rejected.setdefault(reason, 0)

    def call_soon(self, work: Callable[[], None]) -> None:
        """Runs `work` in the next event loop iteration. If it is scheduled several times, it still runs only once."""
        if not self._pending:
            self.loop.call_soon(self._run_pending)
        self._pending[work] = None

    def _run_pending(self) -> None:
        pending, self._pending = self._pending, {}
        self.parsed_bytes = 0
        for work in pending:
            try:
                work()
            except Exception:  # A failure on one connection must not stop the output of the others.
                log.exception("grpc_callback_failed")

    def reserve(self, account: Account, size: int) -> bool:
        """Adds `size`, which may be negative, to the size of a connection's buffered requests.

        Returns False, and changes nothing, if the memory budget has no room for handling that much more.
        """
        if size <= 0:
            account.add(REQUEST_COPIES * size)
        elif not account.reserve(REQUEST_COPIES * size):
            return False
        self.http_counts.reading_bytes += size
        return True
