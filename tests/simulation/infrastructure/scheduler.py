"""Schedules all events of a run in virtual time, with one event loop for each simulated process.

An event is one callback on one loop. Nothing sleeps or runs in parallel, simultaneous events run in the order in which
they were scheduled, and all randomness derives from the seed. A seed therefore produces the same run on every host.

    world = World(seed)
    loop = Loop(world, "m0")        # an asyncio loop, which can be paused, and whose clock can drift and jump
    loop.call_soon(function)
    world.run(events=20_000)
"""

import asyncio
import heapq
import inspect
import math
import random
import zlib
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping
from contextvars import Context
from typing import Any

THREAD_SECONDS = (0.0002, 0.004)  # the range of durations of a job in a thread
RATES = (1.0, 1.0, 0.97, 1.03)  # the possible speeds of a member's clock
MAX_IN_AN_INSTANT = 20_000
MANY_TASKS = 1000


class Violated(AssertionError):
    """A check has failed. The message starts with the name of the check."""


class World:
    """The virtual time, event queue, random generator and trace of one run."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.now = 0.0
        self.events = 0
        self.jumped_seconds = 0.0  # the sum of all clock jumps
        self.reached: Counter[str] = Counter()  # coverage points
        self.lines: list[str] = []
        self.root_prefix = "\0"  # the run's temporary directory, which is removed from trace lines
        self.fingerprint = 0  # a checksum of the run, for testing determinism
        self.violation: Violated | None = None  # set by code that cannot raise; `run` raises it after the event
        self.diverged: dict[str, object] = {}  # node ID -> its environment, while that has injected divergence
        self.diverged_hashes: set[tuple[int, str]] = set()  # (index, hash) of such states
        self.ever_diverged: set[str] = set()  # the IDs of all members that have had such a state
        self.after_event: Callable[[Loop], None] = lambda _: None
        self.on_log: Callable[[str, Mapping[str, Any]], None] = lambda name, event: None
        self.killed_tasks: list[list[asyncio.Task[Any]]] = []  # These tasks must not be finalized during the run.
        self._heap: list[tuple[float, int, Loop, asyncio.Handle]] = []
        self._sequence = 0

    def note(self, who: str, what: str) -> None:
        """Appends a line to the trace."""
        line = f"{self.now:9.4f} {who:4} {what.replace(self.root_prefix, '')}"
        self.fingerprint = zlib.crc32(line.encode(), self.fingerprint)
        self.lines.append(line)

    def mark(self, what: str) -> None:
        """Adds a detail to the fingerprint without showing it in the trace."""
        self.fingerprint = zlib.crc32(f"{self.now:.6f} {what}".encode(), self.fingerprint)

    def reach(self, point: str) -> None:
        """Counts a coverage point."""
        self.reached[point] += 1

    def fastest_clock_ms(self) -> float:
        """Returns a time that advances at least as fast as every member's monotonic clock, including its jumps."""
        return (self.now * max(RATES) + self.jumped_seconds) * 1000

    def wall_ms(self) -> int:
        """Returns the correct wall-clock time, without any member's offset."""
        return 1_700_000_000_000 + int(self.now * 1000)

    def push(self, at: float, loop: Loop, handle: asyncio.Handle) -> None:
        self._sequence += 1
        heapq.heappush(self._heap, (at, self._sequence, loop, handle))

    def run(self, events: int, seconds: float = float("inf"), until: Callable[[], bool] = lambda: False) -> bool:
        """Runs until `until` holds, for at most `events` events and `seconds` seconds. Returns whether it holds."""
        most, end = self.events + events, self.now + seconds
        instant = 0
        while self.events < most and self._heap and self._heap[0][0] <= end:
            at, _, loop, handle = heapq.heappop(self._heap)
            if loop.dead or handle.cancelled():
                continue
            if loop.paused:
                loop.deferred.append(handle)
                continue
            instant = instant + 1 if at <= self.now else 0
            if instant > MAX_IN_AN_INSTANT:
                raise Violated(
                    f"time stands still: over {MAX_IN_AN_INSTANT} events at {at:.4f} s; next on {loop.name}: {handle}"
                )
            self.now = max(self.now, at)
            self.events += 1
            loop.execute(handle)
            self.after_event(loop)
            if self.violation is not None:
                raise self.violation
            if until():
                return True
        if self.events < most and end < float("inf"):
            self.now = max(self.now, end)
        return until()

    def reschedule(self, loop: Loop) -> None:
        """Recomputes when the timers of `loop` are due, after its clock has jumped."""
        heap = []
        for at, sequence, one, handle in self._heap:
            if one is loop and isinstance(handle, asyncio.TimerHandle):
                at = max(self.now, loop.world_time(handle.when()))
            heap.append((at, sequence, one, handle))
        heapq.heapify(heap)
        self._heap = heap


class Loop(asyncio.AbstractEventLoop):
    """An asyncio event loop in virtual time. `rate` is the speed of its clock relative to the world's time."""

    def __init__(self, world: World, name: str, rate: float = 1.0) -> None:
        self.world, self.name, self.rate = world, name, rate
        self.dead = False
        self.paused = False
        self.deferred: list[asyncio.Handle] = []  # the callbacks that became due during a pause
        self.thread_seconds: Callable[[], float] = lambda: world.rng.uniform(*THREAD_SECONDS)  # a job's duration
        self.defer_if_hung: Callable[[Callable[[], None]], bool] = lambda _: False  # see `Disk.defer_if_hung`
        self.on_error: Callable[[dict[str, Any]], None] = self._unexpected
        # a hook for faults, called where work changes threads or hosts
        self.handover: Callable[[str], None] = lambda _: None
        self.finished: dict[int, Any] = {}  # the results of threads that no task has received yet
        self.open_files: list[Any] = []  # the LMDB environments that this loop's process has opened
        self._base = 1000.0 - world.now * rate
        self._offset = 0.0
        self._tasks: list[asyncio.Task[Any]] = []

    # -- clocks

    def time(self) -> float:
        return self._time_at(self.world.now)

    def world_time(self, when: float) -> float:
        """Returns the world's time at which this loop's clock reaches `when`."""
        at = (when - self._base - self._offset) / self.rate
        while self._time_at(at) < when:  # Rounding must not make a timer fire early.
            at += math.ulp(when)
        return at

    def _time_at(self, at: float) -> float:
        return self._base + self._offset + at * self.rate

    def jump(self, seconds: float) -> None:
        """Moves this loop's clock forward."""
        self._offset += seconds
        self.world.jumped_seconds += seconds
        self.world.reschedule(self)

    def pause(self) -> None:
        """Stops running callbacks while the clock continues, as SIGSTOP does."""
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        deferred, self.deferred = self.deferred, []
        for handle in deferred:
            self.world.push(self.world.now, self, handle)

    def kill(self) -> None:
        self.dead = True
        self.world.killed_tasks.append(self._tasks)
        for task in self._tasks:  # Python would warn about a coroutine that has never started.
            if inspect.iscoroutine(work := task.get_coro()) and inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
                work.close()
        for result in self.finished.values():
            if hasattr(result, "close"):
                result.close()  # The task that would have closed this result will never run.
        self.finished.clear()

    # -- what asyncio calls

    def execute(self, handle: asyncio.Handle) -> None:
        asyncio._set_running_loop(self)
        try:
            handle._run()
        finally:
            asyncio._set_running_loop(None)

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self.world.push(self.world.now, self, handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self.world.push(max(self.world.now, self.world_time(when)), self, handle)
        return handle

    def after(self, world_seconds: float, callback: Callable[..., object], *args: Any) -> None:
        """Schedules a callback in the world's time, which is independent of this loop's clock."""
        self.world.push(self.world.now + world_seconds, self, asyncio.Handle(callback, args, self, None))

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], *, name: object = None, context: Any = None) -> Any:  # type: ignore[override]
        task = asyncio.Task(coro, loop=self, name=None if name is None else str(name), context=context)
        self._tasks.append(task)
        if len(self._tasks) > MANY_TASKS:
            self._tasks = [one for one in self._tasks if not one.done()]
        return task

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        future = self.create_future()
        seconds = self.thread_seconds()

        def work() -> None:
            if future.cancelled() or self.defer_if_hung(lambda: self.after(0.0, work)):
                return
            self.handover("a thread begins")
            try:
                result = func(*args)
            except Exception as error:
                self.handover("a thread has failed")
                if not self.dead:
                    future.set_exception(error)
            except BaseException:  # The simulated disk has injected a crash.
                self.handover("a thread crashes")
            else:
                self.finished[id(future)] = result
                self.handover("a thread is done")
                if not self.dead:
                    future.add_done_callback(lambda _: self.call_soon(self.finished.pop, id(future), None))
                    future.set_result(result)

        self.after(seconds, work)
        return future

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return self.dead

    def is_running(self) -> bool:
        return not self.dead

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        pass

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self.on_error(context)

    def _unexpected(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        self.world.violation = (
            error
            if isinstance(error, Violated)
            else Violated(f"[uncaught] {self.name}: {context.get('message')}: {error!r}")
        )
        self.world.violation.__cause__ = error
