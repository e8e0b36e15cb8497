"""Takes the checkpoints of a running member, and deletes state files. See safety rule 46 (checkpoints).

Invariants:
* One checkpoint runs at a time. It either completes or the member halts, even if its caller is canceled.
* A record is stored only after the member's own log is durable up to the record's index.
* A state file is never deleted while a copy of the record may name it.
* The record is cleared only if a retained snapshot and the log can rebuild the state.

A pin is a read transaction that protects the pages of a checkpoint. A checkpoint has these steps:

1. Open a second pin on the last committed transaction, and copy its meta page.
2. Sync the state file in a thread, while applying continues. If the sync fails, exit without a record.
3. Wait until the member's own log is durable up to the checkpoint's index.
4. Write and sync both copies of the checkpoint record, one after the other.
5. Only then close the old pin, and release the log.

Details of safety rule 46 (checkpoints):

* A failed write of the record may have reached the disk, so both pins and both files are kept after it.
* The record alone selects the state file. A new file and its name are durable before a record names it. The member
  switches, and deletes the old file, only after both copies name the new one.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from oarlock.base.event_logging import log
from oarlock.machine.command import Result
from oarlock.machine.environment import Environment
from oarlock.machine.errors import ReaderUnavailable, StateOutOfSpace, is_damage, out_of_space
from oarlock.raft.types import Entry
from oarlock.runtime.context import Context
from oarlock.runtime.errors import stopping, thread_failure_as_os_error
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.state import checkpoint_schedule as schedule
from oarlock.runtime.state.durable_state import DurableState
from oarlock.runtime.state.files import delete_state
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.errors import is_full_disk

LOG_POLL_SECONDS = 0.005
RETRY_SECONDS = 0.5  # the interval between attempts while the host lacks disk space or threads
PACE_SECONDS = 1.0  # the longest time for which a sweep delays the other housekeeping tasks to wait for a checkpoint


class Checkpointer:
    """`on_end` is called after each checkpoint. `can_suspend` returns whether the state can do without its record."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: DurableState,
        free_bytes: int,
        *,
        on_damage: Callable[[BaseException], None],
        on_end: Callable[[], None],
        can_suspend: Callable[[], bool],
    ) -> None:
        self._context, self._replica, self._state = context, replica, state
        self._on_damage, self._on_end, self._can_suspend = on_damage, on_end, can_suspend
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="checkpoint")
        self._lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[bool]] = set()
        self._interval = schedule.interval_bytes(context.settings.tuning.checkpoint_bytes, free_bytes)
        self._work_bytes = 0
        self.commands = 0  # the commands that this process has applied, which a replay would repeat
        self.operations = 0  # the same, but a transaction counts once for each key that it has changed
        self.waits_for_log = self.is_suspended = False
        self._last_logged = (0, 0)  # the term and index of the last entry that the log has reported as durable
        # The next three fields describe the moment at which the last completed checkpoint began. While checkpoints are
        # suspended, they describe the start of the period in which the load is being measured.
        self._durable_progress = self._progress()
        self._durable_spare_bytes: int | None = None
        self._durable_at = context.now()

    @property
    def durable(self) -> Checkpoint | None:
        """The last durable record, or None if the state is empty, or checkpoints are suspended or unsupported."""
        return self._state.record

    @property
    def is_supported(self) -> bool:
        return self._state.environment is not None

    @property
    def is_running(self) -> bool:
        return bool(self._tasks)

    @property
    def backlog_bytes(self) -> int:
        return schedule.backlog_bytes(self._durable_progress, self._progress())

    def is_file_lost(self) -> bool:
        """Blocks. See `DurableState.is_file_lost`."""
        return self._state.is_file_lost()

    def is_record_lost(self) -> bool:
        """Blocks. See `DurableState.is_record_lost`."""
        return self._state.is_record_lost()

    def rewrite_record(self) -> None:
        """Stores the current record again, because an idle member takes no checkpoint that would do so."""

        async def rewrite() -> None:
            self._check_running()
            await self._in_thread(self._state.store, self._state.record)

        if not self._tasks:
            self._spawn(rewrite)

    def is_behind(self) -> bool:
        """Returns whether writes to the state must wait for the checkpoint in progress, to limit the file's growth."""
        return bool(self._tasks) and schedule.is_behind(self.backlog_bytes, self._interval)

    def reusable_bytes(self, spare_bytes: int) -> int:
        """Estimates how much of the state file's free space is not pinned."""
        if self.durable is None:
            return spare_bytes
        before = spare_bytes if self._durable_spare_bytes is None else self._durable_spare_bytes
        return max(0, min(spare_bytes, before - self.backlog_bytes))

    # -- scheduling -------------------------------------------------------------------------------------------------

    def applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]], changes: int = 0) -> None:
        """Counts one apply job. For `changes`, see `Session.changes`."""
        commands = 0
        for entry, of_entry in zip(entries, results, strict=True):
            self._work_bytes += len(entry.data)
            commands += len(of_entry) or 1
        self._work_bytes += max(commands * schedule.COMMAND_BYTES, changes * schedule.CHANGE_BYTES)
        self.commands += commands
        self.operations += max(commands, changes)
        self._start_if_due()

    def sweep(self, step: Callable[[], bool]) -> bool:
        """Runs and counts one step of the sweep, unless it must wait. Returns whether another step should follow."""
        if self.is_behind():
            return False
        has_more = step()
        self._work_bytes += has_more * schedule.SWEEP_STEP_BYTES
        self._start_if_due()
        return has_more

    async def pace(self) -> None:
        """Waits between two steps of the sweep if a checkpoint is behind."""
        if self.is_behind():
            await asyncio.wait(self._tasks, timeout=PACE_SECONDS)

    def tick(self, free_bytes: int, *, is_low: bool) -> None:
        """Adapts the interval to the free space, and starts a checkpoint if one is due. Called once a second."""
        self._interval = schedule.interval_bytes(self._context.settings.tuning.checkpoint_bytes, free_bytes)
        if self.is_suspended:
            self._resume_if_due()
        else:
            self._start_if_due(is_urgent=is_low)

    def logged(self, entries: Sequence[Entry]) -> None:
        """Notes entries that became durable after the halt, when the Raft core no longer tracks that."""
        if entries:
            self._last_logged = entries[-1].term, entries[-1].index

    def _start_if_due(self, *, is_urgent: bool = False) -> None:
        context, environment = self._context, self._state.environment
        if self.is_suspended or self._tasks or context.halted or environment is None or not environment.applied.index:
            return
        durable, progress, tuning = self._durable_progress, self._progress(), context.settings.tuning
        age_seconds, max_seconds = context.now() - self._durable_at, 0.0 if is_urgent else tuning.checkpoint_seconds
        backlog = schedule.backlog_bytes(durable, progress)
        worst = max(backlog, schedule.scattered_bytes(durable, progress))
        can_suspend = worst >= tuning.busy_bytes and self._can_suspend()
        if can_suspend and backlog >= tuning.busy_bytes:
            self._spawn(self._suspend)
        # Early checkpoints would keep the backlog below `busy_bytes`, and thus prevent the suspension.
        elif schedule.is_due(backlog if can_suspend else worst, self._interval, age_seconds, max_seconds):
            self._start(None)

    def _resume_if_due(self) -> None:
        context, now = self._context, self._context.now()
        if self._tasks or context.halted:
            return
        is_due = not self._can_suspend()
        if is_due or now - self._durable_at >= context.settings.tuning.checkpoint_seconds:
            if is_due or schedule.is_quiet(self.backlog_bytes, context.settings.tuning.busy_bytes):
                self._start(None)
            self._durable_progress, self._durable_at = self._progress(), now

    def _progress(self) -> schedule.Progress:
        environment = self._state.environment
        if environment is None:
            return schedule.Progress(0, 0, 0)
        return schedule.Progress(*environment.write_position, self._work_bytes, self.operations - self.commands)

    # -- checkpoints ------------------------------------------------------------------------------------------------

    async def take(self) -> None:
        """Takes a checkpoint of everything that is applied. Raises RequestError if the member halts."""
        if not await asyncio.shield(self._start(None)):
            raise stopping()

    async def adopt(self, environment: Environment) -> None:
        """Makes another open state file the recorded one. Raises RequestError if the member halts.

        All later checkpoints are of `environment`, so the caller must switch to it.
        """
        previous, open_name = self.durable, self._state.name
        if not await asyncio.shield(self._start(environment)):
            raise stopping()
        if previous is not None and previous.file != open_name:  # This file was too damaged to be opened.
            await self.delete_state(self._context.directory.state / previous.file)

    def _start(self, successor: Environment | None) -> asyncio.Task[bool]:
        return self._spawn(lambda: self._checkpoint(successor), is_current_state=successor is None)

    def _spawn(self, work: Callable[[], Awaitable[None]], *, is_current_state: bool = True) -> asyncio.Task[bool]:
        task = asyncio.get_running_loop().create_task(self._run(work, is_current_state))
        self._tasks.add(task)
        return task

    async def _run(self, work: Callable[[], Awaitable[None]], is_current_state: bool) -> bool:
        """Returns whether the work has completed."""
        task, is_complete = asyncio.current_task(), True
        try:
            async with self._lock:
                await work()
        except Exception as error:
            if is_damage(error) and is_current_state:
                self._on_damage(error)
            elif not self._context.halted:
                self._context.fail(error)
            is_complete = False
        finally:
            self._tasks.discard(task)
        if is_complete:
            self._start_if_due()
        self._on_end()
        return is_complete

    async def _checkpoint(self, successor: Environment | None) -> None:
        context, state = self._context, self._state
        self._check_running()
        environment = successor or state.environment
        if environment is None or state.environment is None or not environment.applied.index:
            return
        if successor is not None:
            await self._in_thread(state.follow, successor)
        while True:
            with contextlib.suppress(StateOutOfSpace):  # A checkpoint of the previous commit can free some space.
                environment.flush()
            progress, spare_bytes, started_at = self._progress(), environment.page_usage().spare, context.now()
            with contextlib.suppress(ReaderUnavailable):
                record = state.begin()
                break
            await asyncio.sleep(RETRY_SECONDS)
            self._check_running()
        if successor is not None:
            self._durable_progress = progress  # The counters of the previous file cannot be compared with these.
        await self._in_thread(state.sync, record)
        while self._replica.core.durable_index < record.index:
            self._check_running()
            self.waits_for_log = True
            await asyncio.sleep(LOG_POLL_SECONDS)
        self.waits_for_log = False
        await self._in_thread(state.store, record)
        state.finish(record)
        self.is_suspended = False
        self._durable_progress, self._durable_spare_bytes, self._durable_at = progress, spare_bytes, started_at
        context.metrics.checkpoint_seconds.observe(context.now() - started_at)

    async def _suspend(self) -> None:
        """Clears the record, and then lets LMDB reuse the pages of the last checkpoint."""
        state, environment = self._state, self._state.environment
        self._check_running()
        if environment is not None and self._can_suspend():
            state.record, self.is_suspended = None, True  # From here on, the member cannot give up its snapshots.
            await self._in_thread(state.store, None)
            environment.release_all_pins()

    def _check_running(self) -> None:
        if self._context.halted:
            raise stopping()

    async def _in_thread[T](self, step: Callable[[T], None], argument: T) -> None:
        """Runs a step, and repeats it while a resource is exhausted.

        Overwriting the record needs free space on a copy-on-write file system.
        """
        has_warned = False
        while True:
            try:
                with thread_failure_as_os_error():
                    result = asyncio.get_running_loop().run_in_executor(self._thread, step, argument)
                return await result
            except OSError as error:
                if not out_of_space(error) or self._context.halted:
                    raise
                if not has_warned:
                    has_warned = True
                    log.warning("checkpoint_delayed", why=str(error), effect="writes may have to wait")
                if is_full_disk(error):
                    await asyncio.get_running_loop().run_in_executor(
                        self._thread, self._context.directory.ballast.release
                    )
            await asyncio.sleep(RETRY_SECONDS)

    async def close(self, environment: Environment) -> None:
        """Takes the last checkpoint of the member's current state. The log's thread must have stopped."""
        state = self._state
        await asyncio.gather(*self._tasks)
        try:
            if state.environment is environment:
                await self._in_thread(_save_if_lost, state)
        except Exception as error:
            log.critical(
                "state_file_not_saved", why=str(error), effect="the next start must rebuild or repair the state"
            )
        try:
            if state.environment is environment and environment.applied.index:
                await self._take_final(environment)
        except Exception as error:
            log.error("state_not_synced", why=str(error), effect="the next start uses the previous checkpoint")
        await asyncio.to_thread(self._thread.shutdown)
        state.close()

    async def _take_final(self, environment: Environment) -> None:
        """Does nothing if the state is ahead of the log, which happens when a leader stops with a full disk."""
        environment.flush()
        final = self._state.begin(is_final=True)
        term, index = self._last_logged
        if self._replica.core.durable_index >= final.index or (term == final.term and index >= final.index):
            await self._in_thread(self._state.sync, final)
            await self._in_thread(self._state.store, final)
            self._state.finish(final)

    # -- deleting ---------------------------------------------------------------------------------------------------

    async def delete_state(self, path: Path) -> None:
        """Deletes a closed state file and its side files, unless the record may name it. Errors are only logged."""
        if self._tasks:  # A canceled caller's `adopt` may still be running.
            await asyncio.wait(self._tasks)
        record, followed = self.durable, self._state.name
        if path.name == followed or (record is not None and path.name == record.file):
            return
        try:
            with thread_failure_as_os_error():
                await asyncio.to_thread(delete_state, path, self._context.host.files)
        except OSError as error:
            log.warning(
                "old_states_not_deleted", why=str(error), effect="the old state files use disk space until a restart"
            )


def _save_if_lost(state: DurableState) -> None:
    if state.is_file_lost():
        log.error("state_file_lost", file=state.name, effect="the member saves the open file before it stops")
        state.save_lost_file()
