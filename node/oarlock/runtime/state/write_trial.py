"""Keeps the writes that need damaged data out of the log. See safety rule 51 (damage never spreads).

A committed entry cannot be skipped, so one entry that touches the damage would block all later writes and linearizable
reads. A leader that knows of damage therefore tries each entry on its state, in a transaction that it aborts.

Invariants:
* An entry is tried on the state to which it will be applied, so only one entry is in flight.
* A write that fails its trial is not in the log, so its outcome is `not_applied`.
"""

import asyncio
from collections.abc import Sequence

from oarlock.machine.command import Batch, encode_batch
from oarlock.machine.errors import DAMAGE_ERRORS, StateOutOfSpace
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.context import Context
from oarlock.runtime.errors import DamagedState, overloaded
from oarlock.runtime.replica.forwarding import PendingWrite
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.sharing.scheduler import APPLYING, STEP_SECONDS
from oarlock.runtime.state.state_file import StateFile

POLL_SECONDS = 0.01


def rejection() -> DamagedState:
    return DamagedState("the write needs data that is damaged on the leader")


async def passes_trial(context: Context, replica: Replica, state: StateFile, contents: Sequence[bytes]) -> bool:
    """Returns whether this leader could apply entries with these contents at the end of its log.

    The call waits until the log is applied. It also returns False if the member stops leading.
    """
    core, term, integrity = replica.core, replica.core.term, state.integrity
    while core.role is Role.LEADER and core.term == term and (integrity.is_repairable or not integrity.is_stalled):
        is_usable = not state.environment.fence.is_total
        if is_usable and state.environment.applied.index == core.last_index:
            async with state.applier.paused():
                if (last := state.environment.applied.index) == core.last_index:
                    numbered = enumerate(contents, last + 1)
                    entries = [
                        Entry(index, term, EntryKind.COMMANDS, core.next_time_ms, data) for index, data in numbered
                    ]
                    return await _try_entries(context, state, entries)
        await asyncio.sleep(POLL_SECONDS)
    return False


async def _try_entries(context: Context, state: StateFile, entries: Sequence[Entry]) -> bool:
    job = None
    try:
        job = state.environment.begin(entries)
        while not job.run(STEP_SECONDS, context.host.work_clock):
            await context.scheduler.turn(APPLYING)
        job.finish()
    except (*DAMAGE_ERRORS, StateOutOfSpace):
        return False
    finally:
        if job is not None:
            job.abort()
    return True


class TrialProposer:
    """Proposes the queued writes while the state is damaged. `Pipeline` tries the entries of executed commands."""

    def __init__(self, context: Context, replica: Replica, state: StateFile) -> None:
        self._context, self._replica, self._state = context, replica, state
        self._task: asyncio.Task[None] | None = None
        self._batch: list[PendingWrite] = []  # the writes of the trial in progress
        self._suspects = 0  # This many queued writes have failed as a batch, and are now tried one by one.

    def step(self) -> None:
        """Starts the next trial if possible. The driver calls this in each iteration while `needs_trial` is set."""
        context, replica, writes = self._context, self._replica, self._replica.writes
        if self._task is not None:
            return
        writes.needs_trial = bool(self._state.integrity.damaged)
        is_leader = replica.core.role is Role.LEADER and writes.has_leader
        if writes.needs_trial and is_leader and not writes.executes:
            is_applied = replica.applied_index == replica.core.last_index
            if (is_applied or writes.is_stalled) and (batch := writes.take(context.now(), alone=self._suspects > 0)):
                self._batch, self._task = batch, context.loop.create_task(self._try_and_propose(batch))

    def stop(self) -> None:
        """Returns the writes of the trial in progress to the queue."""
        if self._task is not None:
            self._task.cancel()
        self._replica.writes.requeue(self._batch)
        self._batch, self._task = [], None

    async def _try_and_propose(self, batch: list[PendingWrite]) -> None:
        context, core, writes = self._context, self._replica.core, self._replica.writes
        term, data = core.term, encode_batch(Batch(context.host.wall_ms(), tuple([p.command for p in batch])))
        try:
            has_passed = await passes_trial(context, self._replica, self._state, [data])
        except Exception as error:
            context.fail(error)
            return
        self._batch, self._task, self._suspects = [], None, max(0, self._suspects - 1)
        if core.role is not Role.LEADER or core.term != term or not writes.has_leader or writes.executes:
            writes.requeue(batch)
        elif has_passed:
            try:
                writes.append(batch, data, context.now())
            except Busy as error:
                for pending in batch:
                    writes.reject(pending, overloaded(str(error)))
        elif len(batch) > 1:
            self._suspects = len(batch)
            writes.requeue(batch)
        else:
            writes.reject(batch[0], rejection())
        context.wake()
