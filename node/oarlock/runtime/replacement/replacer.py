"""Applies the log to a state that is about to replace the member's current state.

A repair and a defragmentation both do this while the current state keeps serving. No result or event is delivered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from oarlock.machine.environment import Environment
from oarlock.runtime.errors import stopping, thread_failure_as_os_error
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replica.state_hash_comparison import job_length
from oarlock.runtime.sharing.scheduler import REBUILDING, STEP_SECONDS, Scheduler
from oarlock.runtime.state.applier import JOB_BYTES

JOBS_PER_SYNC = 16  # One large sync at the end would delay the syncs of the log.


class CatchUpOwner(Protocol):
    """The part of the driver that `catch_up` uses."""

    host: Host
    scheduler: Scheduler
    log_tail: LogTail
    halted: bool


async def catch_up(owner: CatchUpOwner, environment: Environment, target: Callable[[], int]) -> None:
    """Applies entries until `environment` has reached the committed index `target()`. The caller must hold the log.

    After any error, the caller must discard the file, because a sync may have failed. Raises LogUnavailable, OSError,
    the errors of an apply job, or RequestError if the member halts.
    """
    jobs = 0
    while (first := environment.applied.index + 1) <= (last := target()):
        entries = await owner.log_tail.read(first, JOB_BYTES)
        job = environment.begin(entries[: min(last + 1 - first, job_length(first))])
        while not job.run(STEP_SECONDS, owner.host.work_clock):
            await owner.scheduler.turn(REBUILDING)
        job.commit()
        jobs += 1
        await (owner.scheduler.turn(REBUILDING) if jobs % JOBS_PER_SYNC else write_back(owner.host, environment.path))
        if owner.halted:
            raise stopping()


async def write_back(host: Host, path: Path) -> None:
    """Syncs a state file that no checkpoint names yet. After an OSError, the caller must discard the file."""

    def sync() -> None:
        handle = host.files.open(path)
        try:
            host.files.sync(handle)
        finally:
            host.files.close(handle)

    with thread_failure_as_os_error():
        await asyncio.to_thread(sync)
