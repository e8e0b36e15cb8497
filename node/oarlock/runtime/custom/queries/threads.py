"""Runs batches of queries in threads, and limits the time for which these threads hold the GIL.

The event loop waits up to INLINE_SECONDS for a batch, so small queries never compete with it for the GIL. A batch that
takes longer is slow. The pacer, which is another thread, lets the slow batches compute in turns.

Invariants:
* While other threads have work, all slow batches together compute for about half of the time at most.
* The pacer never waits for the event loop. A query that is paused while it holds a lock, such as that of a log handler,
  therefore cannot cause a deadlock.
* A query is neither paused nor aborted while it holds the lock of its transaction.
"""

import asyncio
import queue
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any, Final

from oarlock.machine import interruption
from oarlock.runtime.custom.queries.abort_points import AbortPoints
from oarlock.runtime.custom.queries.jobs import Batch, QueryJob
from oarlock.runtime.custom.queries.preemption import Preemption
from oarlock.runtime.errors import thread_failure_as_os_error

INLINE_SECONDS: Final = 0.005
TURN_SECONDS: Final = 0.003
MIN_CPU_SECONDS: Final = 0.001  # A query that has used less in its turn was mostly waiting, so it is not paused.
POLL_SECONDS: Final = 0.01
# The rest after a turn is this multiple of the CPU time that the process has used during a recent rest.
REST_FACTOR: Final = 8
DEMAND_DECAY: Final = 0.9  # On a busy host, the event loop may get no CPU time during several rests.
MAX_IDLE_THREADS: Final = 4


class QueryInterrupted(BaseException):
    """Raised inside a query that has exceeded its time limit, or whose member has stopped."""


class QueryThread(threading.Thread):
    """Runs one batch at a time. It calls `on_done` after each batch, and `on_pause` before it waits for a turn."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_done: Callable[[QueryThread, Batch], None],
        on_pause: Callable[[], None],
    ) -> None:
        super().__init__(name="queries", daemon=True)
        self.loop = loop  # the event loop of the thread's member
        self.batches: queue.SimpleQueue[Batch | None] = queue.SimpleQueue()
        self.is_paused = self.is_aborted = False
        self._on_done, self._on_pause = on_done, on_pause
        self._turns: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._is_in_query = False
        self._abort_points = AbortPoints()
        self._turn_ends_at = self._cpu_before_turn = self._paused_seconds = 0.0

    def run(self) -> None:
        self._preemption = Preemption(self._on_preempted)
        interruption.current.check = self._on_read
        while (batch := self.batches.get()) is not None:
            self._reader_lock = batch.reader.lock
            self._start_turn(INLINE_SECONDS)
            batch.run(self._call)
            self._on_done(self, batch)
            del batch  # An idle thread must not keep results or one of LMDB's reader slots.
        self._preemption.cancel()

    def preempt(self) -> None:
        """Asks the running query to pause."""
        if self._is_in_query:
            self._turn_ends_at = 0.0
            self._preemption.request()

    def resume(self) -> None:
        self.is_paused = False
        self._turns.put(None)

    def _call(self, job: QueryJob, prepared: Any) -> Any:
        try:
            self._is_in_query = True
            return job.context.run(job.work, prepared)
        except QueryInterrupted as error:
            traceback.clear_frames(error.__traceback__)  # This closes the query's generators, which may hold locks.
            raise
        finally:
            self._is_in_query = False

    def _start_turn(self, seconds: float) -> None:
        self._turn_ends_at, self._cpu_before_turn = time.perf_counter() + seconds, time.thread_time()

    def _on_preempted(self, frame: FrameType) -> bool:
        if not self._is_in_query:
            return self.is_aborted
        if frame.f_globals is globals() or self._reader_lock.locked():
            return True
        self._check_turn()
        if not self.is_aborted:
            return False
        self._preemption.step(frame)
        if self._abort_points.is_due(frame, time.perf_counter() - self._paused_seconds):
            raise QueryInterrupted
        return True

    def _on_read(self) -> None:
        """A query that reads often pauses itself before the pacer can preempt it, so it must also abort itself."""
        self._check_turn()
        if self.is_aborted and not self._reader_lock.locked():
            raise QueryInterrupted

    def _check_turn(self) -> None:
        """Waits for the next turn if the current turn is over."""
        if time.perf_counter() < self._turn_ends_at or self._reader_lock.locked():
            return
        if time.thread_time() - self._cpu_before_turn >= MIN_CPU_SECONDS:
            try:
                self._is_in_query, self.is_paused = False, True
                paused_at = time.perf_counter()
                self._on_pause()
                self._turns.get()
                self._paused_seconds += time.perf_counter() - paused_at
                self._start_turn(TURN_SECONDS)
            finally:
                self._is_in_query = True


class QueryThreads:
    """The query threads of a member, which start on demand. Call the public methods on the event loop.

    `on_late` is called on the event loop when a slow batch has finished.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_late: Callable[[Batch], None]) -> None:
        self._loop, self._on_late = loop, on_late
        self._pacer: threading.Thread | None = None
        self._changed = threading.Event()
        self._finished = threading.Lock()  # A thread releases this lock if it finishes a batch that is not slow.
        self._finished.acquire()
        self._lock = threading.Lock()  # guards the next three fields
        self._idle: list[QueryThread] = []
        self._slow: dict[Batch, QueryThread] = {}  # in the order of their next turns
        self._is_closed = False

    def run(self, batch: Batch) -> bool:
        """Starts a batch, and returns True if it has finished after a brief wait. Raises OSError."""
        thread = self._idle_thread()
        thread.batches.put(batch)
        if self._finished.acquire(timeout=INLINE_SECONDS):
            return True
        with self._lock:
            if self._finished.acquire(blocking=False):
                return True
            self._slow[batch] = thread
            thread.preempt()
        self._changed.set()
        return False

    def abort(self, batch: Batch) -> str:
        """Interrupts a slow batch in its next read or lasting repetition, and returns its innermost frames as text."""
        with self._lock:
            if (thread := self._slow.get(batch)) is None:
                return ""
            frame = sys._current_frames().get(thread.ident or 0)
            frames = [one for one in traceback.walk_stack(frame) if one[0].f_globals.get("__package__") != __package__]
            thread.is_aborted = True
        return "".join(traceback.StackSummary.extract(reversed(frames[:10])).format())

    def close(self) -> None:
        """Lets each thread end after its current batch."""
        with self._lock:
            self._is_closed = True
            while self._idle:
                self._idle.pop().batches.put(None)
        self._changed.set()

    def _idle_thread(self) -> QueryThread:
        with self._lock:
            if self._idle:
                return self._idle.pop()
        with thread_failure_as_os_error():
            if self._pacer is None:
                pacer = threading.Thread(target=self._pace, name="query-pacer", daemon=True)
                pacer.start()
                self._pacer = pacer
            thread = QueryThread(self._loop, self._on_done, self._changed.set)
            thread.start()
        return thread

    def _on_done(self, thread: QueryThread, batch: Batch) -> None:
        with self._lock:
            if self._is_closed or thread.is_aborted or len(self._idle) >= MAX_IDLE_THREADS:
                thread.batches.put(None)
            else:
                self._idle.append(thread)
            if self._slow.pop(batch, None) is None:
                self._finished.release()
                return
        self._changed.set()
        with suppress(RuntimeError):  # The event loop may have been closed.
            self._loop.call_soon_threadsafe(self._on_late, batch)

    # -- the pacer's thread -----------------------------------------------------------------------------------------

    def _pace(self) -> None:
        demand_seconds = TURN_SECONDS
        while True:
            self._changed.clear()
            if self._is_closed and not self._slow:
                return
            self._preempt_all()
            if (thread := self._next_paused()) is None:
                self._changed.wait(POLL_SECONDS if self._slow else None)
                continue
            started_at = time.perf_counter()
            thread.resume()
            self._changed.wait(TURN_SECONDS)
            self._preempt_all()
            cpu_before = time.process_time()
            time.sleep(min(time.perf_counter() - started_at, REST_FACTOR * demand_seconds))
            demand_seconds = max(time.process_time() - cpu_before, DEMAND_DECAY * demand_seconds)

    def _preempt_all(self) -> None:
        with self._lock:  # The lock keeps these threads from ending.
            for thread in self._slow.values():
                thread.preempt()

    def _next_paused(self) -> QueryThread | None:
        """Selects the thread for the next turn. The callers take turns, and so do the batches of each caller."""
        with self._lock:
            chosen = next((batch for batch, thread in self._slow.items() if thread.is_paused), None)
            if chosen is None:
                return None
            caller = chosen.jobs[-1].group.caller
            for batch in (*(batch for batch in self._slow if batch.jobs[-1].group.caller == caller), chosen):
                self._slow[batch] = self._slow.pop(batch)
            return self._slow[chosen]
