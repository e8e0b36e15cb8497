"""Detects from another thread that the event loop is waiting for a disk. It works only on Linux.

The loop commits and reads the state file, so a hung or frozen file system can block it for as long as the fault lasts.
The loop then cannot notice or report anything. See safety rule 58 (impaired members).

* A sample counts only if the thread is in the kernel's state D. A busy, paused or CPU-throttled thread is not.
* A writer that has reached the limit on dirty pages wakes in the kernel at least five times a second. A little CPU time
  therefore does not show that the thread is working, and a thread that is about to run keeps its count.
* Cold reads from a slow disk also use little CPU time. They complete page faults, or let the loop run a callback.
* The duration is counted in samples, so a pause of the whole process adds only one.
"""

import asyncio
import contextlib
import threading
import time
from typing import Final

from oarlock.base import system

SAMPLE_SECONDS: Final = 0.25
WAKEUP_CPU_SECONDS: Final = 0.002  # The most that the kernel's own wakeups are assumed to use between two samples.


class BlockDetector:
    """Watches the thread that creates it, which runs `loop`. `clock` measures that thread's CPU time."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: int) -> None:
        self._loop, self._clock, self._thread_id = loop, clock, threading.get_native_id()
        self._cpu_seconds, self._major_faults, self._samples = 0.0, 0, 0
        self._loop_ran = threading.Event()  # It is clear while a callback is waiting in the loop's queue.
        self._loop_ran.set()

    def sample(self) -> float:
        """Returns for how long the thread has been blocked, or 0. Call this every `SAMPLE_SECONDS`."""
        state, major_faults = system.thread_state(self._thread_id)
        if self.has_run() or major_faults != self._major_faults or state not in ("D", "R"):
            self._samples = 0
        elif state == "D":
            self._samples += 1
        self._cpu_seconds, self._major_faults = time.clock_gettime(self._clock), major_faults
        if state == "D" and self._loop_ran.is_set():  # An idle loop is never woken.
            self._loop_ran.clear()
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._loop_ran.set)
        return self._samples * SAMPLE_SECONDS

    def has_run(self) -> bool:
        """Returns whether the thread may have done any work since the last sample."""
        return self._loop_ran.is_set() or time.clock_gettime(self._clock) - self._cpu_seconds > WAKEUP_CPU_SECONDS
