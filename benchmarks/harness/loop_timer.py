"""Runs a program, and records the long iterations of its event loop. This works with every release.

    python loop_timer.py FILE -c PROGRAM ARGUMENTS...

A timer fires every 2 ms, or once per iteration if iterations take longer. The time between two calls therefore exceeds
the longest iteration between them by at most 2 ms. Each line of FILE has the monotonic time at which such an interval
began, its wall time, and the CPU time of the loop's thread, in seconds.
"""

import os
import sys
import time

import uvloop

TICK_SECONDS = 0.002
RECORDED_SECONDS = 0.005

file, _, program, *arguments = sys.argv[1:]
output = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)


def tick(loop: uvloop.Loop, started_at: float, cpu_started_at: float) -> None:
    if (wall := time.monotonic() - started_at) >= RECORDED_SECONDS:
        os.write(output, f"{started_at:.4f} {wall:.4f} {time.thread_time() - cpu_started_at:.4f}\n".encode())
    loop.call_later(TICK_SECONDS, tick, loop, time.monotonic(), time.thread_time())


def timed_loop() -> uvloop.Loop:
    loop = uvloop.Loop()
    loop.call_soon(tick, loop, time.monotonic(), time.thread_time())
    return loop


uvloop.new_event_loop = timed_loop
sys.argv = ["oarlock", *arguments]
exec(program)
