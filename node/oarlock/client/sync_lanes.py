"""Runs the lanes of a `Client` in one process. `lanes.py` and `batches.py` contain the rules.

No background thread is needed. The first caller in a lane sends the next request, also for the callers behind it. If
that thread is interrupted, or is the first to get its result, one of the other callers continues with the same batch.

A flight ends when its last caller has woken up. Threads that call again at once then share the next request too.

The main thread sends only its own calls. It runs the signal handlers, and a handler that waits for other threads would
never return if those threads depended on a request that the handler has interrupted.
"""

import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

from oarlock.client.batches import BatchSupport, Outcome
from oarlock.client.calls import Calls
from oarlock.client.lanes import Flight, Lane
from oarlock.client.operations import ALONE, Call
from oarlock.client.retries import Steps
from oarlock.client.turns import Turn, Turns
from oarlock.errors import Error


class _Alarm:
    """Lets a thread sleep until it is woken. A wakeup that comes early ends the next sleep."""

    def __init__(self) -> None:
        self._wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()

    def wake(self) -> None:
        self._wakeups.put(None)

    def wait(self, seconds: float | None) -> None:
        with suppress(queue.Empty):
            self._wakeups.get(timeout=seconds)


class _Caller(Outcome):
    __slots__ = ("alarm", "flight", "is_sender")

    def __init__(self) -> None:
        super().__init__()
        self.alarm = _Alarm()
        self.flight: Flight | None = None
        self.is_sender = False

    def set_result(self, result: Any, /) -> None:
        self.result, self.is_done = result, True
        self.alarm.wake()

    def set_exception(self, error: BaseException, /) -> None:
        self.error, self.is_done = error, True
        self.alarm.wake()


class ThreadLanes:
    def __init__(self, client: Calls, support: BatchSupport) -> None:
        self._support = support
        self._lanes = Lane(client, support), Lane(client, support)  # for reads and for writes
        self._mutex = threading.Lock()
        self._calling: set[int] = set()  # A finalizer may make a call while its thread is inside `run`.
        self.turns = Turns()

    def run[T](self, call: Call[T], perform: Callable[[Steps[Any]], Any]) -> T:
        thread, now, result = threading.get_ident(), time.monotonic(), ALONE
        if (
            thread != threading.main_thread().ident
            and thread not in self._calling
            and self._support.can_merge(call, now)
        ):
            try:
                self._calling.add(thread)
                result = self._merge(self._lanes[call.is_write], call, perform, now)
            finally:
                self._calling.discard(thread)
        return cast(T, perform(call.steps()) if result is ALONE else result)

    def _merge(self, lane: Lane, call: Call[Any], perform: Callable[[Steps[Any]], Any], now: float) -> Any:
        call.waiter = caller = _Caller()
        try:
            with self._mutex:
                was_full = lane.is_full()
                lane.add(call, now)
                if lane.first() is call:
                    caller.alarm.wake()
                elif lane.is_full() and not was_full:
                    _wake_first(lane)
            seconds = None
            while not caller.is_done and not caller.is_sender:
                caller.alarm.wait(seconds)
                seconds = None if caller.is_done else self._take(lane, call, caller)
            if caller.is_sender and (flight := caller.flight) is not None:
                if flight.batch is None:
                    return perform(lane.observe(flight, call.steps()))
                try:
                    while not caller.is_done:
                        perform(lane.observe(flight, flight.batch.send()))
                except Error as error:  # The client was closed, so no other caller can learn the outcome either.
                    flight.batch.fail(error)
        finally:
            self._leave(lane, caller)
        if caller.error is None:
            return caller.result
        try:
            raise caller.error
        finally:
            caller.error = None  # The traceback refers to this frame, which would form a cycle.

    def _take(self, lane: Lane, call: Call[Any], caller: _Caller) -> float | None:
        """If the call is the first in its lane, takes the next flight, or returns how long to wait for it."""
        with self._mutex:
            if lane.first() is not call:
                return None
            now = time.monotonic()
            if (flight := lane.take(now)) is None and not caller.is_done:
                return lane.due_in(now)
            if flight is not None:  # The call has failed unsent if it is not a part of the flight.
                for merged in flight.calls:
                    cast(_Caller, merged.waiter).flight = flight
                _choose_sender(flight)
            _wake_first(lane)
            return None

    def _leave(self, lane: Lane, caller: _Caller) -> None:
        with self._mutex:
            caller.is_done = True
            flight, caller.flight = caller.flight, None
            if flight is not None:
                flight.callers -= 1
                if caller.is_sender:
                    _choose_sender(flight)
                if flight.callers:
                    return
                lane.finish(flight)
            _wake_first(lane)


def _choose_sender(flight: Flight) -> None:
    for call in flight.calls:
        if not (caller := cast(_Caller, call.waiter)).is_done:
            caller.is_sender = True
            caller.alarm.wake()
            return


def _wake_first(lane: Lane) -> None:
    if (call := lane.first()) is not None:
        cast(_Caller, call.waiter).alarm.wake()


class ThreadTurn(_Alarm, Turn):
    def __init__(self, turns: Turns) -> None:
        _Alarm.__init__(self)
        Turn.__init__(self, turns)
