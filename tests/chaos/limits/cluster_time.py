"""Runs a member whose cluster time a test can advance, while its other clocks and its limits stay unchanged.

    python cluster_time.py FILE -c PROGRAM ARGUMENTS...

This program replaces `loop_timer.py`, and then runs it. On SIGUSR1, the leader skips the number of seconds in the file
`skipped-seconds` beside FILE, and deletes that file. The other members get the new time with the next log entry.
"""

import asyncio
import gc
import runpy
import signal
import sys
import time
from pathlib import Path

REQUEST = Path(sys.argv[1]).with_name("skipped-seconds")


def skip() -> None:
    from oarlock.raft.core import Core

    gc.unfreeze()
    (core,) = (one for one in gc.get_objects() if type(one) is Core)
    gc.freeze()
    now = time.monotonic()
    core.advance_time(core.time_ms_at(now) + int(1000 * float(REQUEST.read_text())), now)
    REQUEST.unlink()


signal.signal(signal.SIGUSR1, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(skip))
runpy.run_path(str(Path(__file__).parents[3] / "benchmarks/harness/loop_timer.py"), run_name="__main__")
