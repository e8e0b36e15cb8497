"""Runs a member whose idempotency records last an hour. This program replaces `loop_timer.py`, and then runs it."""

import runpy
from pathlib import Path

from oarlock.machine import idempotency

idempotency.LIFETIME_MS = 3_600_000
runpy.run_path(str(Path(__file__).parents[3] / "benchmarks/harness/loop_timer.py"), run_name="__main__")
