"""Implements the one procedure that replaces the state file of a running member.

Invariants:
* The previous file is deleted only after the checkpoint record names the new file, so a crash at any step leaves one
  complete state.
* The new file receives only committed entries, and delivers no result or event before the switch.
* Whichever file is not in use at the end is closed and deleted, also after an error or a cancellation.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

from oarlock.machine.environment import Environment
from oarlock.runtime.context import Context
from oarlock.runtime.errors import stopping, thread_failure_as_os_error
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.replica.state_hash_comparison import job_length
from oarlock.runtime.sharing.scheduler import REBUILDING, STEP_SECONDS
from oarlock.runtime.state.applier import JOB_BYTES
from oarlock.runtime.state.files import next_state, sync_file
from oarlock.runtime.state.state_file import StateFile

JOBS_PER_SYNC = 16  # One large sync at the end would delay the syncs of the log.
READER_POLL_SECONDS = 0.01


class StateSource:
    """The origin of a new state. `Replacer.replace` calls these methods in the order of their definitions.

    An error from any method before `recorded` ends the replacement, and the current state stays in use.
    """

    waits_for_readers = False  # whether other threads may finish reading the previous file
    is_cancelable = True  # False once the checkpoint may name the new file, and while a file is being deleted

    async def fill(self, path: Path) -> None:
        """Writes a verified state to the new file `path`. Without that file, the new state starts empty."""
        raise NotImplementedError

    async def approach(self, new: Environment) -> None:
        """Catches up with the log while the current state keeps applying entries, so that the pause is short."""

    async def check(self, new: Environment) -> None:
        """Makes the last checks. Applying is paused from here on, and `new` has every applied entry."""

    async def recorded(self, new: Environment) -> None:
        """Reacts to the durable checkpoint of `new`, which is not the current state yet."""

    def switched(self) -> None:
        """Reacts to the switch, before any request or entry can use the new state."""


class Replacer:
    def __init__(self, context: Context, replica: Replica, state: StateFile, log_tail: LogTail) -> None:
        self._context, self._replica, self._state, self._log_tail = context, replica, state, log_tail

    async def replace(self, source: StateSource) -> None:
        """Replaces the state. The caller must hold the log from the source's index on (see `LogTail.hold`).

        Raises the errors of `source` and of `catch_up`.
        """
        state, path, unused = self._state, next_state(self._context.directory, self._state.environment.path), None
        try:
            await source.fill(path)
            new = unused = Environment.open(path, self._context.machine)
            await source.approach(new)
            async with state.applier.paused():
                await self.catch_up(new, lambda: self._replica.applied_index)
                await source.check(new)
                source.is_cancelable = False
                await state.checkpoints.adopt(new)
                await source.recorded(new)
                unused = state.switch(new)
                source.switched()
        except Exception, asyncio.CancelledError:  # GeneratorExit is excluded: it occurs only after the loop stops.
            await self._discard(source, unused, path)
            raise
        await self._discard(source, unused, path)

    async def catch_up(self, new: Environment, target: Callable[[], int]) -> None:
        """Applies entries until `new` has reached the committed index `target()`.

        After any error, the file must be discarded, because a sync may have failed. Raises LogUnavailable, OSError, the
        errors of an apply job, or RequestError if the member halts.
        """
        context, jobs = self._context, 0
        while (first := new.applied.index + 1) <= (last := target()):
            entries = await self._log_tail.read(first, JOB_BYTES)
            job = new.begin(entries[: min(last + 1 - first, job_length(first))])
            while not job.run(STEP_SECONDS, context.host.work_clock):
                await context.scheduler.turn(REBUILDING)
            job.commit()
            jobs += 1
            await (context.scheduler.turn(REBUILDING) if jobs % JOBS_PER_SYNC else self.sync(new))
            if context.halted:
                raise stopping()

    async def sync(self, new: Environment) -> None:
        """Syncs a file that no checkpoint names yet. After an OSError, the file must be discarded."""
        with thread_failure_as_os_error():
            await asyncio.to_thread(sync_file, new.path, self._context.host.files)

    async def _discard(self, source: StateSource, unused: Environment | None, path: Path) -> None:
        source.is_cancelable = False
        if unused is None:
            await self._state.checkpoints.delete_state(path)
            return
        while source.waits_for_readers and unused.has_thread_readers and not self._context.halted:  # noqa: ASYNC110
            await asyncio.sleep(READER_POLL_SECONDS)
        await self._state.retire(unused)
