"""Schedules the scrub and the page check, and keeps the integrity record. See safety rule 51 (damage never spreads).

A pass first checks the pages and the free list in a child process, because a damaged page could kill the member. It
then reads the records in short steps on the event loop. The position is stored, so a restart continues the pass.

Reads cannot detect all damage to a page (safety rule 50, record checks). The page check therefore also runs on its own,
at each start and then often, even during a pass. Only one page check runs at a time. A watch that finds a gap in the
history waits for an additional one.

However damage is found, a page check then locates the damaged pages, and the state is not used until it has finished.
Its result is not stored, because a start finds it again.

Details of safety rule 51 (damage never spreads):

* The position of a scrub survives a restart, but only an uninterrupted pass is a verification for rule 47 (snapshot
  policy).
* The page check covers a reused file of up to 16 MiB before the member serves (`machine/integrity/page_check.py`). A
  state of up to 512 MiB gets one CPU second within five seconds. Without a result, the check runs after the replay. It
  repeats after five minutes or 99 times its elapsed time. Damage does not prevent opening the file, because its other
  keys may be the only copy.
* The check holds a read transaction, so it is abandoned if the file grows while more than four checkpoint intervals and
  a sixteenth of the state are free. The pause then doubles, up to 20 minutes, and a scrub checks only the free list's
  own structure instead. The next check has normal priority, and a metric shows how long it is overdue.
"""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from msgspec.structs import replace

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import DAMAGE_ERRORS, StateDamaged
from oarlock.machine.fence import TOTAL_FENCE, Fence
from oarlock.machine.integrity.scrub import Scrub
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.context import Context
from oarlock.runtime.errors import DamagedState, thread_failure_as_os_error
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.sharing.scheduler import SCRUBBING
from oarlock.runtime.state.files import sync_file
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage import integrity_record
from oarlock.storage.directory import DataDirectory
from oarlock.storage.integrity_record import IntegrityRecord

STEP_BYTES = 32 << 10  # In a cold state, each page of a step is a read from disk.
MIN_BYTES_PER_SECOND = 1 << 20
MAX_LOOP_SHARE = 0.1
SOON_SHARE = 1 / 144  # A state that is not verified waits for this share of the period, which is ten minutes of a day.
STARTUP_CHECK_BYTES = 16 << 20  # A start checks all pages of a file up to this size, however slow the host is.
# The check of a larger file has these limits, to keep a restart short. It is then repeated in the background.
STARTUP_CPU_SECONDS = 1.0
STARTUP_SECONDS = 5.0
MAX_STARTUP_CHECK_BYTES = 512 << 20  # Within those limits, the check would cover too little of a larger state.
MAX_BACKOFF = 4  # Incomplete page checks lengthen the pause by at most this factor.
MAX_PAGE_CHECK_SHARE = 0.01  # of the elapsed time, which limits both the CPU time and the load on the disk
# A page check may enlarge the file until this many checkpoint intervals and this share of the state are free.
PIN_INTERVALS = 4
PIN_SHARE = 1 / 16
POLL_SECONDS = 0.1
LOCATE_RETRY_SECONDS = 5.0
GAP_RETRY_SECONDS = 5.0
SAVE_SECONDS = 5.0  # the interval at which the position is stored


def pause_seconds(step_seconds: float, state_bytes: int, period_seconds: float, *, is_urgent: bool) -> float:
    """Returns the pause after a step. A pass takes at most a quarter of the period, if the share of the loop allows."""
    rate = max(MIN_BYTES_PER_SECOND, 4 * state_bytes / period_seconds)
    return max(step_seconds * (1 / MAX_LOOP_SHARE - 1), 0.0 if is_urgent else STEP_BYTES / rate)


def due_ms(stored_ms: int | None, now_ms: int, period_seconds: float, *, is_verified: bool) -> int:
    """Returns when the next pass is due. The limit also covers a wall clock that has jumped back."""
    latest = now_ms + int(1000 * period_seconds * (1 if is_verified else SOON_SHARE))
    return latest if stored_ms is None else min(stored_ms, latest)


def page_check_pause(min_seconds: float, previous_seconds: float, check_seconds: float, *, is_complete: bool) -> float:
    """Returns the pause after a page check. It doubles after an incomplete check, which may have enlarged the file."""
    backoff = min_seconds if is_complete else min(2 * previous_seconds, MAX_BACKOFF * min_seconds)
    return max(backoff, check_seconds * (1 / MAX_PAGE_CHECK_SHARE - 1))


def max_file_bytes(file_bytes: int, state_bytes: int, checkpoint_bytes: int) -> int:
    """Returns the file size above which a page check is abandoned. Repeated checks do not add up their growth."""
    return max(file_bytes, int(state_bytes * (1 + PIN_SHARE)) + PIN_INTERVALS * checkpoint_bytes)


def check_at_startup(
    environment: Environment, record: IntegrityRecord, *, is_reused: bool
) -> tuple[IntegrityRecord, bool]:
    """Checks the pages of a state before it is used. Blocks.

    Returns the record with any damage added, and whether a page check must follow right after the replay. A file that
    is not reused is new, or is a copy of a snapshot whose digest was compared.
    """
    is_large = environment.write_position[1] > STARTUP_CHECK_BYTES
    if record.damage or not is_reused or (is_large and environment.page_usage().copy > MAX_STARTUP_CHECK_BYTES):
        return record, is_large
    started_at, cpu_deadline = time.monotonic(), time.thread_time() + STARTUP_CPU_SECONDS

    def is_late() -> bool:
        seconds = time.monotonic() - started_at  # This clock is much cheaper, and is never behind the other.
        return seconds >= STARTUP_CPU_SECONDS and (seconds >= STARTUP_SECONDS or time.thread_time() >= cpu_deadline)

    check = Check(os.fsencode(environment.path), meta_pages=b"", records=False)
    verdict = run_check(check, environment.machine, is_late if is_large else None)
    if verdict.kind == "unchecked" and not (is_large and is_late()):
        log.warning("scrub_failed", why=verdict.why)
    return replace(record, damage=verdict.why) if verdict.kind == "damaged" else record, verdict.kind == "unchecked"


class Scrubber:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        record: IntegrityRecord,
        replay_target: int,
        is_awaited: Callable[[], bool],
        *,
        is_page_check_due: bool,
    ) -> None:
        """`is_awaited` returns whether safety rule 47 (snapshot policy) is waiting for a verification."""
        self._context, self._replica, self._state = context, replica, state
        self._replay_target, self._is_awaited = replay_target, is_awaited
        self._record = self._stored = record
        self._pass: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None
        self._saved_at = self._not_before = context.now()
        self._page_check: asyncio.Task[bool] | None = None
        self._locating: asyncio.Task[None] | None = None
        self._page_lock = asyncio.Lock()
        self._page_pause = context.settings.tuning.page_check_seconds
        self._pages_due_at = context.now() + (0 if is_page_check_due else self._page_pause)
        self._result_due_at = self._pages_due_at  # An incomplete check does not postpone this time.
        self._was_incomplete = False
        self._gap_check: asyncio.Task[None] | None = None
        self._gap_check_not_before = context.now()
        self._accepted_gaps: tuple[object, int] = None, 0  # a lineage, and the revision up to which it may have gaps
        self._cleanup = ExitStack()
        self.is_replaying = bool(record.replays_from)

    def start(self) -> None:
        """Restores what the previous process knew."""
        record = self._record
        if record.is_verified:
            self._state.mark_verified(self._state.environment)
        if record.damage:
            self._state.integrity.report(StateDamaged(record.damage))
        with suppress(OSError):
            self._cleanup.enter_context(
                self._context.host.trace_faults(self._context.directory.state / integrity_record.NAME)
            )
        self.applied()

    def applied(self) -> None:
        """Records the end of the replay, after which a kill no longer counts as a crash."""
        if self.is_replaying and self._state.environment.applied.index >= self._replay_target:
            self.is_replaying = False
            self.save()

    def tick(self) -> None:
        """Starts a pass or a page check if one is due. Called once a second."""
        context, integrity = self._context, self._state.integrity
        self.save()
        overdue_seconds = 0 if integrity.is_out_of_service else int(context.now() - self._result_due_at)
        context.metrics.page_check_overdue_seconds = max(0, overdue_seconds)
        if self.is_replaying or integrity.is_out_of_service:
            return
        if self._is_pass_due:
            self._pass = context.loop.create_task(self._run_pass(self._state.environment))
        elif context.now() >= self._pages_due_at and not self._page_lock.locked():
            self._page_check = context.loop.create_task(self._run_page_check(self._state.environment))

    def locate(self) -> None:
        """Starts to locate the damaged pages, if the state is waiting for that."""
        if self._state.integrity.is_locating and (self._locating is None or self._locating.done()):
            self._locating = self._context.loop.create_task(self._run_locating())

    def check_gap(self, revision: int) -> asyncio.Task[None] | None:
        """Returns None if a page check has shown that the changes that `revision` lacks are not hidden by damage.

        Otherwise, returns a task after which the caller must read again. Raises DamagedState if the last such check
        has found damage, or has had no result. See safety rule 42 (watch progress).
        """
        environment, (lineage, accepted) = self._state.environment, self._accepted_gaps
        if lineage is environment.lineage and min(revision, environment.revision) <= accepted:
            return None
        if self._context.now() < self._gap_check_not_before:
            raise DamagedState(f"this member lacks changes of revision {revision}, and its state may be damaged")
        if self._gap_check is None or self._gap_check.done():
            self._gap_check = self._context.loop.create_task(self._run_gap_check(environment))
        return self._gap_check

    async def close(self) -> None:
        checks = [task for task in (self._pass, self._page_check, self._gap_check, self._locating) if task is not None]
        for task in checks:
            task.cancel()
        await asyncio.gather(*filter(None, (*checks, self._saving)), return_exceptions=True)
        await self._store()
        self._cleanup.close()
        self._context.metrics.page_check_overdue_seconds = 0

    @property
    def _is_pass_due(self) -> bool:
        due = self._record.scrub_due_ms
        if self._pass is not None or due is None or self._context.now() < self._not_before:
            return False
        return due <= self._context.host.wall_ms() or self._is_urgent

    @property
    def _is_urgent(self) -> bool:
        return self._is_awaited() and not self._state.is_verified and not self._state.integrity.damaged

    # -- the record -------------------------------------------------------------------------------------------------

    def save(self) -> None:
        """Updates the record, and stores it in the background if it has changed."""
        context, integrity, environment = self._context, self._state.integrity, self._state.environment
        if context.halted or not environment.applied.index:  # An empty state may stand in for the recorded file.
            return
        name, is_verified = environment.path.name, self._state.is_verified
        record = self._record if self._record.file == name else IntegrityRecord(name)
        self._record = replace(
            record,
            damage=integrity.damaged,
            is_diverged=integrity.is_unusable,
            is_verified=is_verified,
            replays_from=record.replays_from if self.is_replaying and not integrity.is_stalled else 0,
            scrub_due_ms=due_ms(
                record.scrub_due_ms,
                context.host.wall_ms(),
                context.settings.tuning.scrub_seconds,
                is_verified=is_verified,
            ),
        )
        known = self._stored
        if context.now() - self._saved_at < SAVE_SECONDS:
            known = replace(known, scrub_position=self._record.scrub_position)
        if self._record != known and (self._saving is None or self._saving.done()):
            self._saving = context.loop.create_task(self._store())

    def note_lost_record(self) -> None:
        """Makes the next `save` store the record even if it has not changed."""
        if self._state.environment.applied.index:
            self._stored = IntegrityRecord("")

    async def _store(self) -> None:
        if (record := self._record) != self._stored:
            with suppress(OSError), thread_failure_as_os_error():  # The next tick tries again.
                await asyncio.to_thread(store_record, self._context.directory, record)
                self._stored, self._saved_at = record, self._context.now()

    # -- a pass -----------------------------------------------------------------------------------------------------

    def _may_continue(self, environment: Environment) -> bool:
        state = self._state
        return environment is state.environment and not self._context.halted and not state.integrity.is_out_of_service

    async def _is_current_file(self, environment: Environment) -> bool:
        """The page check opens the file by its name, so its finding means nothing if somebody has replaced the file."""
        is_lost = False
        with suppress(OSError), thread_failure_as_os_error():
            is_lost = await asyncio.to_thread(self._state.checkpoints.is_file_lost)
        return not is_lost and environment is self._state.environment

    async def _run_pass(self, environment: Environment) -> None:
        context, integrity = self._context, self._state.integrity
        # Only a pass from the beginning checks everything, so only that can verify the state or clear its damage.
        start = b"" if self._is_urgent or integrity.damaged else self._record.scrub_position
        started_ms, was_damaged = context.host.wall_ms(), integrity.damaged
        try:
            has_all_pages = not start and await self._check_all_pages(environment)
            if not start and not has_all_pages and self._may_continue(environment):
                async with self._page_lock:
                    await self._check_pages(environment, free_list_only=True)
            if await self._check_records(environment, start):
                if was_damaged and has_all_pages:  # The damage was only in the page cache, or in a copy.
                    integrity.clear(environment.applied.index)
                if not start:
                    self._state.mark_verified(environment)
                context.metrics.scrub_passes += 1
                log.info("scrub_finished", seconds=(context.host.wall_ms() - started_ms) // 1000)
                self._end_pass(started_ms)
        except (DamagedState, *DAMAGE_ERRORS) as error:
            if await self._is_current_file(environment):
                integrity.report(error)
                self._end_pass(started_ms)
        except Exception as error:
            log.warning("scrub_failed", why=repr(error))
            self._not_before = context.now() + context.settings.tuning.scrub_seconds * SOON_SHARE
        finally:
            self._pass = None

    def _end_pass(self, started_ms: int) -> None:
        next_ms = started_ms + int(1000 * self._context.settings.tuning.scrub_seconds)
        self._record = replace(self._record, scrub_due_ms=next_ms, scrub_position=b"")

    async def _run_gap_check(self, environment: Environment) -> None:
        revision = environment.revision
        if await self._run_page_check(environment, is_awaited=True):
            self._accepted_gaps = environment.lineage, revision
        elif environment is self._state.environment:
            self._gap_check_not_before = self._context.now() + GAP_RETRY_SECONDS

    async def _run_page_check(self, environment: Environment, *, is_awaited: bool = False) -> bool:
        """Returns True if all pages are intact."""
        try:
            return await self._check_all_pages(environment, is_awaited=is_awaited)
        except DAMAGE_ERRORS as error:
            if await self._is_current_file(environment):
                self._state.integrity.report(error)
        except Exception as error:
            log.warning("scrub_failed", why=repr(error))
        return False

    async def _check_all_pages(self, environment: Environment, *, is_awaited: bool = False) -> bool:
        """Works like `_check_pages`, and schedules the next page check."""
        context = self._context
        async with self._page_lock:
            started_at, is_complete = context.now(), False
            try:
                is_complete = await self._check_pages(environment, free_list_only=False, is_awaited=is_awaited)
            except DAMAGE_ERRORS:
                is_complete = True
                raise
            finally:
                shortest, now = context.settings.tuning.page_check_seconds, context.now()
                self._page_pause = page_check_pause(
                    shortest, self._page_pause, now - started_at, is_complete=is_complete
                )
                self._pages_due_at = now + self._page_pause
                self._was_incomplete = not is_complete
                if is_complete:
                    self._result_due_at = self._pages_due_at
        if not is_complete and self._may_continue(environment):
            log.info("page_check_abandoned", effect=f"the next check starts within {self._page_pause:.0f} seconds")
        return is_complete

    async def _check_pages(self, environment: Environment, *, free_list_only: bool, is_awaited: bool = False) -> bool:
        """Checks the pages of the last transaction. Returns False if there is no result, and raises StateDamaged.

        A check that `is_awaited` may enlarge the file for as long as the disk has space.
        """
        context = self._context
        if not self._may_continue(environment):
            return False
        with environment.thread_reader() as pin:  # LMDB must not reuse the pages that the child is reading.
            locates = bool(self._state.integrity.damaged) and not free_list_only
            check = Check(os.fsencode(environment.path), environment.first_pages(), False, free_list_only, locates)
            interval = context.settings.tuning.checkpoint_bytes
            file_bytes = environment.write_position[1]
            limit = max_file_bytes(file_bytes, environment.page_usage().copy, interval)
            is_urgent = is_awaited or self._was_incomplete  # At a low priority, a busy host could starve every check.
            task = asyncio.ensure_future(context.host.verify(check, context.machine, is_urgent))
            try:
                while not (await asyncio.wait([task], timeout=POLL_SECONDS))[0]:
                    if not self._may_continue(environment):
                        return False
                    size, is_low = environment.write_position[1], self._replica.reports.low_on_space
                    if (is_low and size > file_bytes) if is_awaited else (is_low or size > limit):
                        return False
            finally:
                task.cancel()
            verdict = task.result()
            if verdict.kind == "unchecked" and not pin.closed:
                raise OSError(verdict.why)
            is_news = locates and verdict.fence != environment.fence
            if is_news and self._may_continue(environment) and self._state.integrity.damaged:
                self._state.integrity.start_locating()
            if verdict.kind == "damaged" and not pin.closed:
                raise StateDamaged(verdict.why)
            return verdict.kind == "intact"

    async def _check_records(self, environment: Environment, start: bytes) -> bool:
        """Returns False if the pass was interrupted."""
        context, scrub = self._context, Scrub(environment, start)
        state_bytes = environment.page_usage().copy if self._may_continue(environment) else 0
        try:
            while self._may_continue(environment):
                started_at = context.host.work_clock()
                if scrub.step(STEP_BYTES, FaultBudget(context.host).check):
                    return True
                self._record = replace(self._record, scrub_position=scrub.position)
                seconds = context.host.work_clock() - started_at
                pause = pause_seconds(
                    seconds, state_bytes, context.settings.tuning.scrub_seconds, is_urgent=self._is_urgent
                )
                if not scrub.is_behind:
                    await asyncio.sleep(pause)
                await context.scheduler.turn(SCRUBBING)
        finally:
            environment.handles.report_writes_to(None)
        return False

    # -- locating damage --------------------------------------------------------------------------------------------

    async def _run_locating(self) -> None:
        state = self._state
        while state.integrity.is_locating and not self._context.halted:
            environment = state.environment
            if environment.is_applying:
                await asyncio.sleep(POLL_SECONDS)
                continue
            try:
                fence = await self._find_fence(environment)
            except Exception as error:
                if environment is state.environment:  # A quick repair deletes the file before the child opens it.
                    log.warning("scrub_failed", why=repr(error))
                    await asyncio.sleep(LOCATE_RETRY_SECONDS)
                continue
            if environment is state.environment and state.integrity.is_locating:
                state.end_locating(fence)

    async def _find_fence(self, environment: Environment) -> Fence:
        """Needs no read transaction, because nothing writes to a state while its damage is being located."""
        context = self._context
        try:
            environment.flush()
            check = Check(os.fsencode(environment.path), environment.first_pages(), records=False, locates=True)
        except (FileNotFoundError, *DAMAGE_ERRORS):
            return TOTAL_FENCE
        verdict = await context.host.verify(check, context.machine, True)
        if verdict.kind == "unchecked":
            raise OSError(verdict.why)
        return verdict.fence if await self._is_current_file(environment) else TOTAL_FENCE


def store_record(directory: DataDirectory, record: IntegrityRecord) -> None:
    """Writes the record, and makes it durable if it reports damage. Blocks, and raises OSError."""
    integrity_record.write_record(directory.state, record)
    if record.damage:
        sync_file(directory.state / integrity_record.NAME, directory.files)
        directory.files.sync_directory(directory.state)
