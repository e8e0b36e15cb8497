"""Replaces the state file by a compact copy while the member keeps serving. See safety rule 52 (defragmentation).

Invariants:
* One run is in progress at a time. It does not depend on its callers, which all receive its outcome.
* The copy is recorded in a checkpoint only when it has the index and the hash of the current state, and applying is
  paused. Until then, any obstacle cancels the run and deletes the copy. From then on, the run is never canceled.
* The copy is not swept before the switch, so it has every revision that a request may have pinned.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged, StateOutOfSpace, is_damage
from oarlock.machine.interface import MaintenanceLimits, StateMachine
from oarlock.raft.state import Role
from oarlock.runtime.clients.pins import Pins
from oarlock.runtime.errors import RequestError, stopping
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replacement import defragmentation_schedule as schedule
from oarlock.runtime.replacement.replacer import CatchUpOwner, catch_up, write_back
from oarlock.runtime.replica.defragmentation_turns import Stage
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.scheduler import SWEEPING
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.startup.crash_recovery import next_state
from oarlock.runtime.state.applier import Applier
from oarlock.runtime.state.checkpointer import Checkpointer
from oarlock.runtime.state.disk_space import SLACK_BYTES
from oarlock.runtime.state.integrity import Integrity
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import StorageError, is_full_disk

POLL_SECONDS = 0.01
OBSTACLE_POLL_SECONDS = 0.1
SWEEP_SECONDS = 300.0  # New compactions could otherwise postpone the copy forever.
# The copy catches up in rounds. Applying then pauses for the entries that arrived during the last round.
SHORT_ROUND_SECONDS = 0.05
MAX_ROUND_SECONDS = 2.0
MAX_ROUNDS = 20


class Defragmented(NamedTuple):
    """The size of the state file before and after a run."""

    before_bytes: int
    after_bytes: int


class DefragmenterOwner(CatchUpOwner, Protocol):
    """The part of the driver that Defragmenter uses."""

    settings: NodeSettings
    machine: StateMachine
    directory: DataDirectory
    metrics: Counters
    replica: Replica
    snapshots: Snapshotter
    checkpoints: Checkpointer
    integrity: Integrity
    disk_full: bool

    def submit(self, command: Command, waiter: None, *, grows: bool) -> None: ...
    def maintain(self, pinned: int | None) -> bool: ...
    async def retire_state(self, environment: Environment) -> None: ...


class Defragmenter:
    def __init__(self, owner: DefragmenterOwner, applier: Applier) -> None:
        self._owner, self._applier, self._now = owner, applier, owner.host.monotonic
        self._schedule = schedule.Schedule(owner.settings.tuning.defragment_after_seconds, False, self._now())
        self._task: asyncio.Task[Defragmented | RequestError] | None = None
        self._unused: Environment | None = None  # the copy before the switch, and the previous state after it
        self._is_switching = False

    async def run(self, pins: Pins) -> Defragmented:
        """Starts a run unless one is in progress, and waits for it. Raises RequestError."""
        if self._task is None and (obstacle := self._obstacle(self._applier.environment)):
            raise obstacle
        copier = self._owner.snapshots.copier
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
        owner, environment, now = self._owner, self._applier.environment, self._now()
        tuning, turns = owner.settings.tuning, owner.replica.reports.turns
        if self._task is not None:
            return
        turns.stage = Stage.IDLE
        if self._obstacle(environment):
            return
        pages = environment.page_usage()
        fragmented = schedule.is_fragmented(pages.copy, pages.spare, tuning.defragment_min_bytes)
        self._schedule = schedule.observe(self._schedule, now, tuning.defragment_after_seconds, fragmented=fragmented)
        is_due = schedule.is_due(self._schedule, now, is_leader=owner.replica.core.role is Role.LEADER)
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
        owner, applier = self._owner, self._applier
        is_replacing = applier.is_swapping or owner.snapshots.suspended or owner.replica.core.awaited_snapshot
        if owner.halted:
            return stopping()
        if owner.integrity.damaged:
            return _refusal("its state is damaged; `oarlock member status` shows whether it is being repaired")
        if is_replacing or applier.environment is not source:
            return _refusal("a snapshot is replacing its state, which also makes the file compact")
        if owner.disk_full or applier.out_of_space:
            return _lack_of_space("its disk is full")
        if source.cluster_version < owner.machine.executes_since:
            # The catch-up would run the class's commands a second time, possibly with different effects.
            version = owner.machine.executes_since
            return _refusal(f"a custom state machine needs cluster version {version} for that; upgrade all members")
        return None

    # -- a run ------------------------------------------------------------------------------------------------------

    def _start(self, pins: Pins, *, is_automatic: bool) -> asyncio.Task[Defragmented | RequestError]:
        log.info("defragmentation_started", automatic=is_automatic)
        self._owner.replica.reports.turns.stage = Stage.RUNNING
        self._task = asyncio.create_task(self._run_and_report(pins))
        return self._task

    async def _run_and_report(self, pins: Pins) -> Defragmented | RequestError:
        owner, started_at = self._owner, self._now()
        try:
            result = await self._supervise(pins)
        except Exception as error:
            is_expected = is_damage(error) or isinstance(error, (RequestError, OSError, StorageError, StateOutOfSpace))
            owner.metrics.defragmentation_failures += 1
            log.warning("defragmentation_failed", why=str(error), exc_info=None if is_expected else error)
            return _to_request_error(error)
        finally:
            self._task, self._is_switching = None, False
            owner.replica.reports.turns.stage = Stage.IDLE
        owner.metrics.defragmentations += 1
        log.info("defragmentation_finished", **result._asdict(), seconds=round(self._now() - started_at, 3))
        self._allow_smaller_snapshot(result.after_bytes)
        return result

    def _allow_smaller_snapshot(self, state_bytes: int) -> None:
        """Proposes an empty command, which has no effect, if the newest snapshot was taken before the sweep.

        The snapshot schedule replaces an oversized snapshot, but it can take only one snapshot for each log index.
        """
        owner, environment, newest = self._owner, self._applier.environment, self._owner.snapshots.newest
        if owner.halted or newest is None or newest.index < environment.applied.index:
            return
        if newest.size_bytes > 2 * state_bytes + SLACK_BYTES:
            with suppress(RequestError):  # Any later entry serves the same purpose.
                owner.submit(environment.access.build_command(MEMBER, b""), None, grows=False)

    async def _supervise(self, pins: Pins) -> Defragmented:
        """Does the work in a task that an obstacle can cancel, and then deletes the file that is not in use."""
        owner, source = self._owner, self._applier.environment
        path, obstacle = next_state(owner.directory), None
        work = asyncio.create_task(self._defragment(source, path, pins))
        while not work.done():
            if obstacle is None and not self._is_switching and (obstacle := self._obstacle(source)):
                work.cancel()
            await asyncio.wait([work], timeout=OBSTACLE_POLL_SECONDS)
        unused, self._unused = self._unused, None
        if unused is None:
            await owner.checkpoints.delete_state(path)
        else:
            while unused.has_thread_readers and not owner.halted:  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS)
            await owner.retire_state(unused)
        if work.cancelled():
            raise obstacle or stopping()
        if work.exception() and (obstacle := self._obstacle(source)):  # For example, an installation closed the source.
            raise obstacle
        return work.result()

    async def _defragment(self, source: Environment, path: Path, pins: Pins) -> Defragmented:
        owner = self._owner
        await self._finish_sweep(source, pins)
        needed = schedule.needed_bytes(source.page_usage().copy)
        if (free := await asyncio.to_thread(owner.directory.free_bytes)) < needed:
            raise _lack_of_space(f"the copy needs {needed} bytes, but only {free} bytes are free")
        with owner.log_tail.hold(source.applied.index):
            await owner.snapshots.copy_state(path)
            self._unused = copy = Environment.open(path, owner.machine)
            await self._approach(source, copy)
            async with self._applier.paused():
                await catch_up(owner, copy, lambda: source.applied.index)
                return await self._switch(source, copy)

    async def _finish_sweep(self, source: Environment, pins: Pins) -> None:
        """Deletes the history that committed compactions have released, which the copy would otherwise contain."""
        owner, deadline = self._owner, self._now() + SWEEP_SECONDS
        committed = owner.replica.core.commit_index
        while self._applier.environment is source and not self._applier.no_space_to_maintain and self._now() < deadline:
            with source.reader() as trees:
                is_due = owner.machine.maintenance_due(trees, MaintenanceLimits(pins.lowest))
            if not is_due and source.applied.index >= committed:
                return
            await (owner.scheduler.turn(SWEEPING) if owner.maintain(pins.lowest) else asyncio.sleep(POLL_SECONDS))

    async def _approach(self, source: Environment, copy: Environment) -> None:
        """Catches up and syncs the copy while applying continues, until little is left to do during the pause."""
        for _ in range(MAX_ROUNDS):
            started_at = self._now()
            await self._catch_up_round(copy, source.applied.index)
            seconds = self._now() - started_at
            if seconds <= SHORT_ROUND_SECONDS or copy.applied == source.applied:
                return
        if seconds > MAX_ROUND_SECONDS:
            raise _refusal("the copy does not catch up with the writes; try again when the load is lower")

    async def _catch_up_round(self, copy: Environment, index: int) -> None:
        await catch_up(self._owner, copy, lambda: index)
        await write_back(self._owner.host, copy.path)

    async def _switch(self, source: Environment, copy: Environment) -> Defragmented:
        owner = self._owner
        # The checkpoint would wait for the log too, but could not be canceled if the log needs the copy's space.
        while owner.replica.core.durable_index < copy.applied.index:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        if obstacle := self._obstacle(source):
            raise obstacle
        if (copy.applied, copy.state_hash) != (source.applied, source.state_hash):
            raise StateDamaged(f"the copy differs from the state at index {source.applied.index}")
        before, after = source.page_usage(), copy.page_usage()
        self._is_switching = True
        await owner.checkpoints.adopt(copy)
        copy.lineage = source.lineage
        self._unused = self._applier.switch(copy)
        owner.integrity.mark_verified(copy)
        return Defragmented(before.copy + before.spare, after.copy + after.spare)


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
