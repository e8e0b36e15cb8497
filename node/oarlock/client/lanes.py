"""Decides when a client's short calls are sent, and which of them share a request. This module does no I/O.

A client has separate lanes for reads and for writes, so that a read never waits for a disk. `AsyncClient` has a third
lane for the calls that cannot be merged. Leases, locks, elections, watches and waiting commands use no lane, because
they are urgent or last long.

* A call is sent immediately if its lane is idle. Otherwise, it waits for the next request, which starts when the
  running requests have ended or are late, or when enough calls are waiting to fill it.
* The number of running requests is limited. Opening thousands of connections takes longer than the connect timeout, so
  without a limit, every attempt of a large burst would fail, and so would every retry.
* A call's timeout and the lifetime of its idempotency key start when it leaves the lane, so a burst of any size
  succeeds. A call that is canceled in the lane has sent nothing.
* An overdue attempt stays open beside its retry, so it counts as a further request until its flight ends. Otherwise,
  the retries of a client that lacks CPU time would slow it down, and cause yet more retries.
* A call fails unsent if the running requests got no definitive response during the last timeout of its wait. They end
  within their own timeout, so an outage ends every call within two timeouts.
"""

import time
from collections import deque
from typing import Any

from oarlock.client.batches import MAX_BYTES, Batch, BatchSupport
from oarlock.client.calls import Calls
from oarlock.client.operations import Call
from oarlock.client.responses import is_temporary
from oarlock.client.retries import AttemptStep, Steps
from oarlock.errors import Error

MAX_RUNNING = 16
MAX_MERGED_CALLS = 256
LATE_SECONDS = 0.005  # For each running request, the next one waits this long after the latest has started.


class Flight:
    """The calls that have left a lane together. `batch` is None for a lone call, which uses its own route."""

    __slots__ = ("batch", "callers", "calls", "requests")

    def __init__(self, calls: list[Call[Any]], batch: Batch | None) -> None:
        self.calls, self.batch = calls, batch
        self.callers = len(calls)  # the threads that are still in these calls
        self.requests = 1  # This includes the overdue attempts.


class Lane:
    """A queue of calls. With `support`, it merges them. Only `observe` is safe to use without mutual exclusion."""

    def __init__(self, client: Calls, support: BatchSupport | None) -> None:
        self._client, self._support = client, support
        self._max_calls = MAX_MERGED_CALLS if support else 1
        self._waiting: deque[Call[Any]] = deque()  # A canceled call is removed when it reaches the front.
        self._waiting_bytes = 0
        self._flights: set[Flight] = set()
        self._started_at = self._responded_at = 0.0
        self._was_full = False  # True if the limit has held back a call since the queue was last empty
        self._failure = ""  # the latest temporary error since the latest definitive response

    def add(self, call: Call[Any], now: float) -> None:
        call.queued_at = now
        self._waiting.append(call)
        self._waiting_bytes += len(call.operation)

    def first(self) -> Call[Any] | None:
        """Returns the call that has waited longest."""
        while self._waiting and self._waiting[0].waiter.done():
            self._waiting_bytes -= len(self._waiting.popleft().operation)
        self._was_full &= bool(self._waiting)
        return self._waiting[0] if self._waiting else None

    def is_full(self) -> bool:
        """Returns True if the waiting calls fill a request."""
        return len(self._waiting) >= self._max_calls or self._waiting_bytes >= MAX_BYTES

    def due_in(self, now: float) -> float | None:
        """Returns the seconds until the next request, or None if that needs a new call or the end of a flight."""
        if self.first() is None:
            return None
        running = sum([flight.requests for flight in self._flights])
        if running >= MAX_RUNNING:
            self._was_full = True
            return None
        return 0.0 if self.is_full() else max(0.0, self._started_at + running * LATE_SECONDS - now)

    def take(self, now: float) -> Flight | None:
        """Returns the next flight if it is due. The caller must send it, and then pass it to `finish`."""
        if self.due_in(now) != 0:
            return None
        calls: list[Call[Any]] = []
        waiting, room = self._waiting, MAX_BYTES
        is_stalled = self._was_full and now - self._responded_at >= self._client.timeout
        while waiting and len(calls) < self._max_calls and (not calls or len(waiting[0].operation) <= room):
            call = waiting.popleft()
            self._waiting_bytes -= len(call.operation)
            if call.waiter.done():
                continue
            if is_stalled and now - call.queued_at >= self._client.timeout:
                call.waiter.set_exception(self._not_sent())
            else:
                calls.append(call)
                room -= len(call.operation)
        if not calls:
            return None
        flight = Flight(calls, Batch(self._client, self._support, calls) if self._support and len(calls) > 1 else None)
        self._flights.add(flight)
        self._started_at = now
        return flight

    def finish(self, flight: Flight) -> None:
        self._flights.discard(flight)

    def observe[T](self, flight: Flight, steps: Steps[T]) -> Steps[T]:
        """Performs `steps`, and records each definitive response, such as one page of a long list."""
        try:
            step = next(steps)
            while True:
                reply = yield step
                if reply is None and isinstance(step, AttemptStep):
                    flight.requests += 1
                try:
                    step = steps.send(reply)
                finally:
                    if reply is not None and reply.was_definitive:
                        self._responded_at, self._failure = time.monotonic(), ""
        except StopIteration as end:
            result: T = end.value
            return result
        except Error as error:
            if is_temporary(error):
                self._failure = error.message
            raise
        finally:
            if flight.batch is not None and flight.batch.failure:
                self._failure = flight.batch.failure

    def _not_sent(self) -> Error:
        message = (
            "the call was not sent, because the calls ahead of it in this client's queue made no progress for"
            f" {self._client.timeout:g} s; it is safe to retry"
        )
        cause = self._failure and f". An earlier call failed with: {self._failure}"
        return Error(message + cause, code="unreachable", outcome="not_applied", retryable=True, status=503)
