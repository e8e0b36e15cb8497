"""Serves the linearizable reads that have been confirmed together, however many and however large they are."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from oarlock.machine.environment import Environment
from oarlock.machine.errors import ReaderUnavailable
from oarlock.peers.messages import Forward
from oarlock.runtime.replica.forwarding import PendingWrite
from oarlock.runtime.replica.reads import PendingLeaderRequest
from oarlock.runtime.replica.types import ReadWaiter, Waiter
from oarlock.runtime.request_failures import report_callback_failure
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import NO_CONNECTION

MAX_SECONDS: Final = 0.01
MAX_READS: Final = 512  # A future only wakes a task, whose work the clock cannot show yet.


def serve_reads(
    waiters: Sequence[Waiter], environment: Environment, scheduler: Scheduler
) -> list[PendingWrite | Forward]:
    """Completes or schedules each read, and returns the leader-only requests among the waiters.

    A scheduled read sees a later state, which is equally linearizable (safety rule 9, linearizable reads).
    """
    try:
        with environment.share_reader():
            return _serve(waiters, environment.applied.index, scheduler)
    except ReaderUnavailable:  # No waiter has been served. Each read now fails individually.
        return _serve(waiters, environment.applied.index, scheduler)


def _serve(waiters: Sequence[Waiter], index: int, scheduler: Scheduler) -> list[PendingWrite | Forward]:
    clock = scheduler.clock
    leader_requests, ends_at = [], clock() + MAX_SECONDS
    for position, waiter in enumerate(waiters):
        try:
            if waiter.__class__ is PendingLeaderRequest:
                leader_requests.append(waiter.request)
            elif position and (position >= MAX_READS or clock() >= ends_at):
                scheduler.submit(getattr(waiter, "usage", NO_CONNECTION).flow, partial(_complete, waiter, index))
            elif not waiter.done():
                waiter.set_result(index)
        except Exception as error:
            report_callback_failure(error)
    return leader_requests


def _complete(waiter: ReadWaiter, index: int) -> None:
    if not waiter.done():
        waiter.set_result(index)
