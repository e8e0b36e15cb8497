"""Runs the lanes of an `AsyncClient` on one event loop. `lanes.py` and `batches.py` contain the rules.

Calls leave their lane in the loop's next iteration, so the calls of tasks that run in the same iteration are merged.
A lone call runs in its caller's task. A batch runs in a task of its own, so that no caller's cancellation affects it.
"""

import asyncio
import os
import time
from functools import partial
from typing import Any

import httpx

from oarlock.client.aio_steps import perform
from oarlock.client.batches import Batch, BatchSupport, Outcome
from oarlock.client.calls import Calls
from oarlock.client.lanes import Flight, Lane
from oarlock.client.operations import ALONE, Call
from oarlock.client.pools import Pools
from oarlock.client.turns import Turn, Turns

_DONE = Outcome()
_DONE.set_result(None)


class AsyncLanes:
    def __init__(
        self,
        client: Calls,
        support: BatchSupport,
        pools: Pools[httpx.AsyncBaseTransport],
        background: set[asyncio.Task[Any]],
    ) -> None:
        self._support, self._pools, self._background = support, pools, background
        self._loop, self._pid = asyncio.get_running_loop(), os.getpid()
        self._reads, self._writes, self._others = Lane(client, support), Lane(client, support), Lane(client, None)
        self._scheduled: set[Lane] = set()
        self._timers: dict[Lane, asyncio.TimerHandle] = {}
        self._senders: dict[asyncio.Task[None], Batch] = {}
        self._has_canceled_calls = False
        self.turns = Turns()

    async def run[T](self, call: Call[T]) -> T:
        now = time.monotonic()
        lane = (self._writes if call.is_write else self._reads) if self._support.can_merge(call, now) else self._others
        outcome: Any
        while True:
            call.waiter = future = self._loop.create_future()
            lane.add(call, now)
            try:
                if lane not in self._scheduled:
                    self._schedule(lane)
                    await asyncio.sleep(0)  # A lone call then finds its future done, which saves an iteration.
                outcome = await future
            except asyncio.CancelledError:
                self._canceled(lane, future)
                raise
            finally:
                call.waiter = _DONE  # An error's traceback refers to this frame, so the future would form a cycle.
                del future
            if outcome is not ALONE:
                break
            # The batch still holds the call, and must keep seeing it as done.
            call, lane, now = Call(call.steps), self._others, time.monotonic()
        if type(outcome) is Flight:
            flight = outcome
            try:
                outcome = await perform(lane.observe(flight, call.steps()), self._pools, self._background, self._check)
            finally:
                self._finish(lane, flight)
        result: T = outcome
        return result

    def _check(self) -> None:
        self._pools.check_open()
        if os.getpid() != self._pid:
            raise RuntimeError("this call was started before a fork, so only the parent process sends it")

    def _canceled(self, lane: Lane, future: asyncio.Future[Any]) -> None:
        future.cancel()
        if not future.cancelled() and not future.exception() and type(future.result()) is Flight:
            self._finish(lane, future.result())
        self._has_canceled_calls = True
        self._schedule(lane)

    def _finish(self, lane: Lane, flight: Flight) -> None:
        lane.finish(flight)
        if lane.first() is not None:
            self._schedule(lane)

    def _schedule(self, lane: Lane) -> None:
        if lane not in self._scheduled and not self._loop.is_closed():
            self._scheduled.add(lane)
            self._loop.call_soon(self._dispatch, lane)

    def _dispatch(self, lane: Lane) -> None:
        self._scheduled.discard(lane)
        if self._has_canceled_calls:
            self._stop_needless_senders()
        now = time.monotonic()
        while (flight := lane.take(now)) is not None:
            if flight.batch is None:
                flight.calls[0].waiter.set_result(flight)
            else:
                self._start_sender(lane, flight, flight.batch)
        if timer := self._timers.pop(lane, None):
            timer.cancel()
        if (seconds := lane.due_in(now)) is not None:
            self._timers[lane] = self._loop.call_later(seconds, self._schedule, lane)

    def _stop_needless_senders(self) -> None:
        self._has_canceled_calls = False
        for sender, batch in self._senders.items():
            if not sender.cancelling() and not batch.has_callers() and sender.cancel():
                self._background.add(sender)
                sender.add_done_callback(self._background.discard)

    def _start_sender(self, lane: Lane, flight: Flight, batch: Batch) -> None:
        sender = self._loop.create_task(self._send(lane, flight, batch))
        self._senders[sender] = batch
        sender.add_done_callback(partial(self._sender_ended, lane, flight))

    async def _send(self, lane: Lane, flight: Flight, batch: Batch) -> None:
        try:
            while batch.has_callers():
                await perform(lane.observe(flight, batch.send()), self._pools, self._background, self._check)
        except Exception as error:
            batch.fail(error)

    def _sender_ended(self, lane: Lane, flight: Flight, sender: asyncio.Task[None]) -> None:
        batch = self._senders.pop(sender)
        if batch.has_callers():  # A program that shuts down may cancel all tasks but its own.
            self._start_sender(lane, flight, batch)
        else:
            self._finish(lane, flight)


class AsyncTurn(Turn):
    _woken: asyncio.Event | None = None

    def wake(self) -> None:
        if self._woken is not None:
            self._woken.set()

    async def wait(self, seconds: float) -> None:
        """Sleeps for `seconds`, or until the turn may have come."""
        self._woken = asyncio.Event()
        timer = asyncio.get_running_loop().call_later(seconds, self.wake)
        try:
            await self._woken.wait()
        finally:
            self._woken = None
            timer.cancel()
