"""Detects from another thread that the event loop is waiting for a disk. It works only on Linux.

The loop commits and reads the state file, so a hung or frozen file system can block it for as long as the fault lasts.
The loop then cannot notice or report anything. See safety rule 58 (impaired members).

* A paused or throttled thread is not in the kernel's state D, and a series of cold reads keeps using CPU time.
* The duration is counted in samples, so a pause of the whole process adds only one.
"""

from __future__ import annotations

import threading
import time
from typing import Final

from oarlock.base import system

SAMPLE_SECONDS: Final = 0.25


class BlockDetector:
    """Watches the thread that creates it. `clock` measures that thread's CPU time."""

    def __init__(self, clock: int) -> None:
        self._clock, self._thread_id = clock, threading.get_native_id()
        self._cpu_time = self._samples = 0

    def sample(self) -> float:
        """Returns for how long the thread has been blocked without running. Call this every `SAMPLE_SECONDS`."""
        is_blocked = not self.has_run() and system.waits_for_disk(self._thread_id)
        self._cpu_time, self._samples = time.clock_gettime_ns(self._clock), self._samples + 1 if is_blocked else 0
        return self._samples * SAMPLE_SECONDS

    def has_run(self) -> bool:
        """Returns whether the thread has run since the last sample."""
        return time.clock_gettime_ns(self._clock) != self._cpu_time
