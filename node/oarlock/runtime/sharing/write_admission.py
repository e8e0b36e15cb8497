"""Decides when a client's write may be proposed or forwarded (safety rule 53, fair sharing).

The log is applied in order, so a write waits for everything that was proposed before it. Each member therefore limits
the estimated apply time of its clients' unfinished writes to a window. Further writes wait here, in fair order.

Invariants:
* The writes of one caller on one connection keep their order.
* A waiting write has not been proposed, so its rejection has the outcome `not_applied` (safety rule 8, write outcomes).
* A write that may wait until its client gives up is rejected only if no write has completed for the time limit.
* A member's own commands, such as lease expiries, and writes that a peer has already admitted never wait.

Details of safety rule 53 (fair sharing):

* The receiving member admits a write before proposing or forwarding it. The leader does not queue it again, because it
  sends one reply for a batch.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from itertools import count, takewhile
from math import inf
from typing import Final, NamedTuple

from oarlock.machine.command import Command
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.replica.types import ResultWaiter
from oarlock.runtime.sharing.fair_queue import FairQueue
from oarlock.runtime.sharing.usage import RequestUsage

SECONDS_PER_STEP: Final = 20e-6
SECONDS_PER_BYTE: Final = 3e-9
RANGE_STEPS: Final = 32  # the estimate for deleting or comparing a range, whose size is unknown
WINDOW_SECONDS: Final = 0.003
"""The longest estimated wait of a write behind the admitted writes. A larger window raises a quiet client's latency,
but hardly a bulk writer's throughput. A round trip is added, so that a slow disk or network stays busy."""
LONE_WINDOW_SECONDS: Final = 0.016  # Larger batches are cheaper, so this window applies while only one caller writes.
SHARED_SECONDS: Final = 10.0  # how long the small window applies after a write of a different caller
MAX_ROUND_TRIP_SECONDS: Final = 0.1
WINDOW_DIVISOR: Final = 8  # The windows of seven members fit into the leader's limit on bytes in flight.
LARGEST_SHARE: Final = 0.6  # A write counts as at most this share of the window, so small writes fit beside it.
STUCK_SECONDS: Final = 1.0  # While nothing is being applied, an older write does not count, because it may be lost.
SAMPLE_SECONDS: Final = 0.25
SAMPLES: Final = 8


class _Write(NamedTuple):
    command: Command
    waiter: ResultWaiter
    grows: bool
    usage: RequestUsage
    seconds: float
    at: float
    timed_from: float  # the start of its current time limit


class WriteAdmission:
    """The driver submits a write directly while its estimate is at most `free_seconds`, and otherwise calls `add`."""

    def __init__(self, replica: Replica, is_applying: Callable[[], bool], wait_seconds: float) -> None:
        self._replica, self._is_applying, self._wait_seconds = replica, is_applying, wait_seconds
        self._round_trip_seconds = 0.0
        self._sync_seconds = 0.0  # the log's recent sync time, which shows a disk that becomes slow during a flood
        self._window_seconds = WINDOW_SECONDS
        self._window_bytes = replica.limits.in_flight_bytes // WINDOW_DIVISOR
        self.seconds_per_byte = SECONDS_PER_BYTE
        self._finished_batches, self._progress_at = 0, -inf
        self.free_seconds = 0.0  # This is a lower bound, because only `admit` notices that writes have finished.
        self.waiting: OrderedDict[int, _Write] = OrderedDict()  # ordered by `timed_from`
        self._order: FairQueue[int] = FairQueue()
        self._numbers = count()
        self.sample: tuple[ResultWaiter, float] | None = None
        self.next_sample_at = self.caller_changed_at = -inf
        self.last_caller: object = None
        self._round_trips: deque[float] = deque(maxlen=SAMPLES)

    def add(
        self, command: Command, waiter: ResultWaiter, grows: bool, usage: RequestUsage, seconds: float, now: float
    ) -> None:
        number = next(self._numbers)
        if not self.waiting:
            self._finished_batches = self._replica.writes.finished_batches
        self.waiting[number] = _Write(command, waiter, grows, usage, seconds, now, now)
        self._order.push(usage.flow[1:], number)
        usage.account.add(usage.request_bytes)  # The command stays here even if its request is canceled.

    def update(self, now: float) -> None:
        """Computes `free_seconds` exactly."""
        delay_seconds = max(self._round_trip_seconds, self._sync_seconds)
        base_seconds = WINDOW_SECONDS if now - self.caller_changed_at < SHARED_SECONDS else LONE_WINDOW_SECONDS
        self._window_seconds = base_seconds + min(delay_seconds, MAX_ROUND_TRIP_SECONDS)
        self.seconds_per_byte = max(SECONDS_PER_BYTE, self._window_seconds / self._window_bytes)
        since = -inf if self._is_applying() else now - STUCK_SECONDS
        self.free_seconds = self._window_seconds - self._replica.writes.admitted_seconds(since)

    def admit(self, now: float) -> None:
        """Submits the waiting writes that fit into the window, and rejects those that have waited for too long."""
        replica, writes, order = self._replica, self._replica.writes, self._order
        self.update(now)
        if self._finished_batches != writes.finished_batches:
            self._finished_batches, self._progress_at = writes.finished_batches, now
        oldest = now - (self._wait_seconds if writes.has_leader else replica.limits.leaderless_seconds)
        if max(next(iter(self.waiting.values())).timed_from, replica.pause.resumed_at) < oldest:
            self._expire(oldest, now)
        while order:
            write = self.waiting.get(order.peek())
            seconds = 0.0 if write is None or write.waiter.done() else write.seconds
            if write is not None and seconds:  # The window may have grown since the write arrived.
                seconds = max(seconds, write.usage.request_bytes * self.seconds_per_byte)
            share = min(seconds, LARGEST_SHARE * self._window_seconds)
            if write is not None and seconds and not (share <= self.free_seconds and writes.has_room(write.command)):
                return
            flow, number = order.pop()
            order.charge(flow, seconds)
            if write is not None:
                self._remove(number, now)
                if seconds:
                    self._submit(write, share, now)

    def _expire(self, before: float, now: float) -> None:
        """Rejects the writes whose time limit started before the given time, or starts that limit again."""
        error = self._replica.writes.timeout_error()
        for number, write in list(takewhile(lambda item: item[1].timed_from < before, self.waiting.items())):
            if write.usage.restart_timeout is not None and self._progress_at >= before:
                write.usage.restart_timeout(write.waiter)
                self.waiting[number] = write._replace(timed_from=now)
                self.waiting.move_to_end(number)
            else:
                self._replica.outputs.reject(self._remove(number, now).waiter, error)

    def reject(self, error: RequestError, now: float) -> None:
        """Rejects all waiting writes."""
        for number in list(self.waiting):
            self._replica.outputs.reject(self._remove(number, now).waiter, error)

    def _submit(self, write: _Write, share: float, now: float) -> None:
        writes = self._replica.writes
        if write.usage.restart_timeout is not None and self._progress_at > write.at:
            write.usage.restart_timeout(write.waiter)
        # Without a leader, the time that the write has already waited counts toward its time limit.
        at = now if writes.has_leader else max(write.at, self._progress_at)
        try:
            writes.submit(write.command, write.waiter, at, grows=write.grows, seconds=share, client=write.usage.client)
        except RequestError as error:
            self._replica.outputs.reject(write.waiter, error.with_traceback(None))
        else:
            self.free_seconds -= share

    def _remove(self, number: int, now: float) -> _Write:
        write = self.waiting.pop(number)
        write.usage.account.add(-write.usage.request_bytes)
        write.usage.queue_seconds += now - write.at
        return write

    def synced(self, seconds: float) -> None:
        """Follows a faster disk immediately, and a slower disk gradually."""
        change = seconds - self._sync_seconds
        self._sync_seconds += change if change < 0 else change / SAMPLES

    def start_sample(self, waiter: ResultWaiter, seconds: float, now: float) -> None:
        """Measures the round trip of a write that has no other write before it."""
        self.sample, self.next_sample_at = (waiter, now + 2 * seconds), now + SAMPLE_SECONDS

    def finish_sample(self, now: float) -> None:
        if self.sample is not None and self.sample[0].done():
            self._round_trips.append(max(0.0, now - self.sample[1]))
            self._round_trip_seconds = min(self._round_trips)
            self.sample = None
