"""Replaces the state file by a compact copy while the member keeps serving. See safety rule 52 (defragmentation).

Invariants:
* One run is in progress at a time. It does not depend on its callers, which all receive its outcome.
* The copy is recorded in a checkpoint only when it has the index and the hash of the current state, and applying is
  paused. Until then, any obstacle cancels the run and deletes the copy. From then on, the run is never canceled.
* The copy is not swept before the switch, so it has every revision that a request may have pinned.

Details of safety rule 52 (defragmentation):

* A run finishes the sweep, holds the log from the applied index, and writes and verifies the copy. It replays the log
  into the copy, and pauses applying only for the last entries. The old file is deleted when no thread reads it.
* A custom state machine needs cluster version 3, or the replay would run its commands again.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged, StateOutOfSpace, is_damage
from oarlock.machine.interface import MaintenanceLimits
from oarlock.raft.state import Role
from oarlock.runtime.clients.pins import Pins
from oarlock.runtime.context import Context
from oarlock.runtime.errors import RequestError, stopping
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replacement import defragmentation_schedule as schedule
from oarlock.runtime.replacement.replacer import Replacer, StateSource
from oarlock.runtime.replica.defragmentation_turns import Stage
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.sharing.scheduler import SWEEPING
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.snapshots.state_copy import StateCopier
from oarlock.runtime.state.disk_space import SLACK_BYTES
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.errors import StorageError, is_full_disk

POLL_SECONDS = 0.01
OBSTACLE_POLL_SECONDS = 0.1
RESCUE_RETRY_SECONDS = 10.0  # the interval between attempts to replace a file that somebody has deleted
SWEEP_SECONDS = 300.0  # New compactions could otherwise postpone the copy forever.
# The copy catches up in rounds. Applying then pauses for the entries that arrived during the last round.
SHORT_ROUND_SECONDS = 0.05
MAX_ROUND_SECONDS = 2.0
MAX_ROUNDS = 20


class Defragmented(NamedTuple):
    """The size of the state file before and after a run."""

    before_bytes: int
    after_bytes: int


class Defragmenter:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        log_tail: LogTail,
        snapshots: Snapshotter,
        replacer: Replacer,
    ) -> None:
        self._context, self._replica, self._state = context, replica, state
        self._log_tail, self._snapshots, self._replacer = log_tail, snapshots, replacer
        self._now = context.host.monotonic
        self._schedule = schedule.Schedule(context.settings.tuning.defragment_after_seconds, False, self._now())
        self._rescue_at = 0.0
        self._task: asyncio.Task[Defragmented | RequestError] | None = None

    async def run(self, pins: Pins) -> Defragmented:
        """Starts a run unless one is in progress, and waits for it. Raises RequestError."""
        if self._task is None and (obstacle := self._obstacle(self._state.environment)):
            raise obstacle
        copier = self._snapshots.copier
        copier.waiting_callers += 1  # This gives the copy and its verification a higher priority.
        try:
            outcome = await asyncio.shield(self._task or self._start(pins, is_automatic=False))
        finally:
            copier.waiting_callers -= 1
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome

    def tick(self, pins: Pins, free_bytes: int) -> None:
        """Asks for a turn if a run is due, and starts the run once it is this member's turn. Called once a second."""
        environment, now = self._state.environment, self._now()
        tuning, turns = self._context.settings.tuning, self._replica.reports.turns
        if self._task is not None:
            return
        turns.stage = Stage.IDLE
        if self._obstacle(environment):
            return
        if self._state.is_lost:  # The copy is the only way to keep the data, so it does not wait for a turn.
            if now >= self._rescue_at:
                self._rescue_at = now + RESCUE_RETRY_SECONDS
                self._start(pins, is_automatic=True)
            return
        if not self._context.settings.auto_defragment:
            return
        pages = environment.page_usage()
        fragmented = schedule.is_fragmented(pages.copy, pages.spare, tuning.defragment_min_bytes)
        self._schedule = schedule.observe(self._schedule, now, tuning.defragment_after_seconds, fragmented=fragmented)
        is_due = schedule.is_due(self._schedule, now, is_leader=self._replica.core.role is Role.LEADER)
        if is_due and schedule.has_room(pages.copy, free_bytes, tuning.low_space_bytes):
            turns.stage = Stage.WAITING
            if turns.may_start(now):
                self._schedule = schedule.after_attempt(self._schedule, now)
                self._start(pins, is_automatic=True)

    async def close(self) -> None:
        """Waits for the run in progress, which ends because the driver has halted."""
        if self._task is not None:
            await asyncio.wait([self._task])

    def _obstacle(self, source: Environment) -> RequestError | None:
        context, applier = self._context, self._state.applier
        is_replacing = applier.is_swapping or self._snapshots.suspended or self._replica.core.awaited_snapshot
        if context.halted:
            return stopping()
        if self._state.integrity.damaged:
            return _refusal("its state is damaged; `oarlock member status` shows whether it is being repaired")
        if is_replacing or self._state.environment is not source:
            return _refusal("a snapshot is replacing its state, which also makes the file compact")
        if self._log_tail.disk_full or applier.out_of_space:
            return _lack_of_space("its disk is full")
        if source.cluster_version < context.machine.executes_since:
            # The catch-up would run the class's commands a second time, possibly with different effects.
            version = context.machine.executes_since
            return _refusal(f"a custom state machine needs cluster version {version} for that; upgrade all members")
        return None

    # -- a run ------------------------------------------------------------------------------------------------------

    def _start(self, pins: Pins, *, is_automatic: bool) -> asyncio.Task[Defragmented | RequestError]:
        log.info("defragmentation_started", automatic=is_automatic)
        self._replica.reports.turns.stage = Stage.RUNNING
        self._task = asyncio.create_task(self._run_and_report(pins))
        return self._task

    async def _run_and_report(self, pins: Pins) -> Defragmented | RequestError:
        started_at = self._now()
        try:
            result = await self._supervise(pins)
        except Exception as error:
            is_expected = is_damage(error) or isinstance(error, (RequestError, OSError, StorageError, StateOutOfSpace))
            self._context.metrics.defragmentation_failures += 1
            log.warning("defragmentation_failed", why=str(error), exc_info=None if is_expected else error)
            return _to_request_error(error)
        finally:
            self._task = None
            self._replica.reports.turns.stage = Stage.IDLE
        self._context.metrics.defragmentations += 1
        log.info("defragmentation_finished", **result._asdict(), seconds=round(self._now() - started_at, 3))
        self._allow_smaller_snapshot(result.after_bytes)
        return result

    def _allow_smaller_snapshot(self, state_bytes: int) -> None:
        """Proposes an empty command, which has no effect, if the newest snapshot was taken before the sweep.

        The snapshot schedule replaces an oversized snapshot, but it can take only one snapshot for each log index.
        """
        environment, newest = self._state.environment, self._snapshots.newest
        if self._context.halted or newest is None or newest.index < environment.applied.index:
            return
        if newest.size_bytes > 2 * state_bytes + SLACK_BYTES:
            with suppress(RequestError):  # Any later entry serves the same purpose.
                command = environment.access.build_command(MEMBER, b"")
                self._replica.writes.submit(command, None, self._now(), grows=False)
                self._context.wake()

    async def _supervise(self, pins: Pins) -> Defragmented:
        """Does the work in a task that an obstacle can cancel."""
        source, obstacle = self._state.environment, None
        copy = LiveCopy(self._replica, source, self._snapshots.copier, self._replacer, self._now, self._obstacle)
        work = asyncio.create_task(self._defragment(source, copy, pins))
        while not work.done():
            if obstacle is None and copy.is_cancelable and (obstacle := self._obstacle(source)):
                work.cancel()
            await asyncio.wait([work], timeout=OBSTACLE_POLL_SECONDS)
        if work.cancelled():
            raise obstacle or stopping()
        if work.exception() and (obstacle := self._obstacle(source)):  # For example, an installation closed the source.
            raise obstacle
        return work.result()

    async def _defragment(self, source: Environment, copy: LiveCopy, pins: Pins) -> Defragmented:
        await self._finish_sweep(source, pins)
        needed = schedule.needed_bytes(source.page_usage().copy)
        if (free := await asyncio.to_thread(self._context.directory.free_bytes)) < needed:
            raise _lack_of_space(f"the copy needs {needed} bytes, but only {free} bytes are free")
        with self._log_tail.hold(source.applied.index):
            await self._replacer.replace(copy)
        return copy.result

    async def _finish_sweep(self, source: Environment, pins: Pins) -> None:
        """Deletes the history that committed compactions have released, which the copy would otherwise contain."""
        deadline = self._now() + SWEEP_SECONDS
        committed = self._replica.core.commit_index
        while (
            self._state.environment is source
            and not self._state.applier.no_space_to_maintain
            and self._now() < deadline
        ):
            with source.reader() as trees:
                is_due = self._context.machine.maintenance_due(trees, MaintenanceLimits(pins.lowest))
            if self._state.is_lost or (not is_due and source.applied.index >= committed):
                return
            await (
                self._context.scheduler.turn(SWEEPING)
                if self._state.sweep(pins.lowest)
                else asyncio.sleep(POLL_SECONDS)
            )


class LiveCopy(StateSource):
    """A compact copy of the state `source`. `find_obstacle` returns the reason why the copy must not be used."""

    waits_for_readers = True

    def __init__(
        self,
        replica: Replica,
        source: Environment,
        copier: StateCopier,
        replacer: Replacer,
        now: Callable[[], float],
        find_obstacle: Callable[[Environment], RequestError | None],
    ) -> None:
        self._replica, self._source, self._copier, self._replacer = replica, source, copier, replacer
        self._now, self._find_obstacle = now, find_obstacle
        self.result = Defragmented(0, 0)

    async def fill(self, path: Path) -> None:
        await self._copier.copy(path)

    async def approach(self, new: Environment) -> None:
        for _ in range(MAX_ROUNDS):
            started_at = self._now()
            await self._catch_up_round(new, self._source.applied.index)
            seconds = self._now() - started_at
            if seconds <= SHORT_ROUND_SECONDS or new.applied == self._source.applied:
                return
        if seconds > MAX_ROUND_SECONDS:
            raise _refusal("the copy does not catch up with the writes; try again when the load is lower")

    async def _catch_up_round(self, new: Environment, index: int) -> None:
        await self._replacer.catch_up(new, lambda: index)
        await self._replacer.sync(new)

    async def check(self, new: Environment) -> None:
        source = self._source
        # The checkpoint would wait for the log too, but could not be canceled if the log needs the copy's space.
        while self._replica.core.durable_index < new.applied.index:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        if obstacle := self._find_obstacle(source):
            raise obstacle
        if (new.applied, new.state_hash) != (source.applied, source.state_hash):
            raise StateDamaged(f"the copy differs from the state at index {source.applied.index}")
        before, after = source.page_usage(), new.page_usage()
        self.result = Defragmented(before.copy + before.spare, after.copy + after.spare)

    async def recorded(self, new: Environment) -> None:
        new.lineage = self._source.lineage


def _refusal(why: str) -> RequestError:
    return RequestError("cannot_defragment", f"this member cannot defragment, because {why}")


def _lack_of_space(why: str) -> RequestError:
    remedy = "enlarge the volume, or delete data and compact the history first"
    return RequestError("out_of_space", f"this member cannot defragment, because {why}; {remedy}")


def _to_request_error(error: Exception) -> RequestError:
    if isinstance(error, RequestError):
        return error
    if isinstance(error, StateOutOfSpace) or (isinstance(error, OSError) and is_full_disk(error)):
        return _lack_of_space(f"it ran out of space ({error})")
    why = "the defragmentation failed, and the previous state file stays in use; see the member's log for the cause"
    return RequestError("defragmentation_failed", why)
