"""Owns the open state file, its checkpoint and its integrity.

Invariants:
* Only `switch` changes the current file. Its caller has paused applying, and has recorded the file in a checkpoint.
* Damage is attributed only to the file in which it was found, so an old reader cannot discredit the next file.
"""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from weakref import WeakSet, ref

from oarlock.base.event_logging import log
from oarlock.machine.command import Result
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged
from oarlock.machine.fence import NO_FENCE, TOTAL_FENCE, Fence
from oarlock.machine.integrity.verify import Check
from oarlock.machine.interface import MaintenanceLimits
from oarlock.raft.types import Entry, SnapshotMeta
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.context import Context
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.state.applier import Applier
from oarlock.runtime.state.checkpointer import Checkpointer
from oarlock.runtime.state.durable_state import DurableState
from oarlock.runtime.state.integrity import Integrity

BUSY_DISK_SECONDS = 0.02  # A write to the log that has waited for this long may be the start of a stall.


class StateCallbacks(NamedTuple):
    """The calls from the state file to the parts that depend on it."""

    applied: Callable[[Sequence[Entry], Sequence[Sequence[Result]], float], None]  # entries, results and seconds
    install: Callable[[SnapshotMeta], Awaitable[None]]  # A queued snapshot must now replace the state.
    integrity_changed: Callable[[], None]
    checkpoint_ended: Callable[[], None]
    can_rebuild: Callable[[], bool]  # whether a restart could cheaply rebuild the state without its checkpoint


class StateFile:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        environment: Environment,
        durable_state: DurableState,
        free_bytes: int,
        callbacks: StateCallbacks,
    ) -> None:
        self._context, self._replica, self._callbacks = context, replica, callbacks
        self.environment = environment
        self.is_being_copied = False  # whether a copy has a read transaction open
        self.is_lost = False  # whether the open file no longer has its name, so that a restart would not find it
        self._verified: WeakSet[Environment] = WeakSet()
        self.integrity = Integrity(context.metrics, self._on_integrity_changed)
        self.checkpoints = Checkpointer(
            context,
            replica,
            durable_state,
            free_bytes,
            on_damage=self.integrity.report,
            on_end=self._on_checkpoint_ended,
            can_suspend=self._can_suspend_checkpoints,
        )
        is_read_by_threads = bool(context.machine.class_version)
        self.applier = Applier(
            environment,
            context.loop,
            context.scheduler,
            on_applied=callbacks.applied,
            swap=callbacks.install,
            on_failure=context.fail,
            on_damage=self.integrity.stall,
            may_share=lambda: not is_read_by_threads and not replica.reports.low_on_space,
            is_held=self._is_held,
            is_disk_busy=lambda: replica.core.disk_wait_seconds(context.now()) > BUSY_DISK_SECONDS,
        )
        self._observe_reads()

    # -- disk space -------------------------------------------------------------------------------------------------

    @property
    def applying_blocked(self) -> str:
        """The reason why a committed entry cannot be applied yet, or "" if nothing is blocked."""
        return self.applier.out_of_space

    def is_sweep_blocked(self, *, is_log_full: bool) -> bool:
        """Returns whether the sweep lacks space, or depends on a checkpoint that is waiting for a full log."""
        return self.applier.no_space_to_maintain or (is_log_full and self.checkpoints.waits_for_log)

    def sweep(self, pinned: int | None) -> bool:
        """Deletes some compacted history below the revision `pinned`. Returns whether another step should follow."""
        if self.is_being_copied:  # No freed page could be reused, so the sweep would enlarge the file.
            return False
        limits = MaintenanceLimits(pinned, self._replica.reports.low_on_space, FaultBudget(self._context.host).check)
        return not self._context.halted and self.checkpoints.sweep(lambda: self.applier.maintain(limits))

    # -- checkpoints ------------------------------------------------------------------------------------------------

    def _can_suspend_checkpoints(self) -> bool:
        return self._callbacks.can_rebuild() and not self.applier.is_swapping

    def _on_checkpoint_ended(self) -> None:
        self._callbacks.checkpoint_ended()
        self.applier.resume()

    def note_lost(self, environment: Environment, *, is_lost: bool) -> None:
        """Records the result of `checkpoints.is_file_lost`, which was called while `environment` was current."""
        if environment is self.environment and is_lost != self.is_lost:
            self.is_lost = is_lost
            if is_lost:
                log.error(
                    "state_file_lost",
                    file=environment.path.name,
                    effect="the member writes a new file from the one that it still has open",
                    remedy="do not kill the member, and find out what deletes files in its data directory",
                )

    # -- integrity --------------------------------------------------------------------------------------------------

    @property
    def is_verified(self) -> bool:
        """Whether the current file has passed a scrub, or is the source or the result of a verified copy."""
        return not self.integrity.damaged and self.environment in self._verified

    def mark_verified(self, environment: Environment) -> None:
        self._verified.add(environment)

    async def verify_copy(self, path: Path, *, source: Environment | None = None, urgent: bool = False) -> None:
        """Verifies the pages and records of a closed state file. Raises StateDamaged, or OSError if it cannot tell.

        `source` is the local state from which the file was copied, to which the result then applies too. Set `urgent`
        if somebody is waiting. A received file of a newer version or of a different state machine passes, because
        `Environment.open` rejects it with the appropriate error.
        """
        # Before cluster version 5, only the state hash covers the configuration and the tokens.
        hashes = self._replica.reports.states.known if source is self.environment else {}
        verdict = await self._context.host.verify(Check(os.fsencode(path)), self._context.machine, urgent)
        if verdict.kind == "unchecked":
            raise OSError(errno.EAGAIN, f"{path} could not be verified: {verdict.why}")
        if verdict.kind == "foreign" and source is None:
            return
        if verdict.kind != "intact" or hashes.get(verdict.index, verdict.state_hash) != verdict.state_hash:
            error = StateDamaged(verdict.why or f"the state hash at index {verdict.index} has changed")
            if source is self.environment:
                self.integrity.report(error)
            raise error
        if source is not None:
            self.mark_verified(source)

    def end_locating(self, fence: Fence) -> None:
        """Allows the use of everything outside `fence`, which must describe the current file's last transaction."""
        self.environment.set_fence(fence)
        self.integrity.is_locating = False
        if fence.is_read_only:
            self.integrity.stall(StateDamaged(self.integrity.damaged))
        self.applier.resume()

    @contextmanager
    def applying_across_fence(self) -> Iterator[None]:
        """Lets a stalled state apply entries to damaged pages, so that a repair can compare the results.

        The results can be wrong, so nothing may read the state from now on.
        """
        environment = self.environment
        environment.set_fence(TOTAL_FENCE, only_reads=True)
        self.applier.retry()
        try:
            yield
        finally:
            if environment is self.environment:
                self.integrity.stall(StateDamaged(self.integrity.damaged), is_unusable=True)

    def _is_held(self) -> bool:
        return self.integrity.is_locating or self.checkpoints.is_behind()

    def _observe_reads(self) -> None:
        self.environment.on_damage = partial(self._on_damaged_read, ref(self.environment))

    def _on_damaged_read(self, environment: ref[Environment], error: BaseException) -> BaseException:
        if environment() is self.environment:
            self.integrity.report(error)
        return DamagedState()

    def _on_integrity_changed(self) -> None:
        if self.integrity.is_locating or not self.integrity.damaged:
            self.environment.set_fence(TOTAL_FENCE if self.integrity.is_locating else NO_FENCE)
        if not self._context.halted:
            if self.integrity.is_stalled:
                self.applier.stall()
            self._callbacks.integrity_changed()

    # -- replacing and closing --------------------------------------------------------------------------------------

    def switch(self, environment: Environment) -> Environment:
        """Makes a verified file the current one, and returns the previous file, which the caller must retire."""
        previous, self.environment = self.environment, environment
        self.is_lost = False
        self.mark_verified(environment)
        self.applier.switch(environment)
        self._observe_reads()
        self.integrity.clear(environment.applied.index)
        return previous

    async def retire(self, environment: Environment) -> None:
        """Closes and deletes a file that is not in use. Unmapping a large file is slow, so a thread does it."""
        path = environment.path
        environment.end_transactions()
        try:
            await asyncio.to_thread(environment.close)
        except RuntimeError:  # No thread could be started.
            environment.close()
        await self.checkpoints.delete_state(path)

    async def close(self) -> None:
        """Takes the last checkpoint, and closes the file. The applier and the log's thread must have stopped."""
        try:
            await self.checkpoints.close(self.environment)
        finally:
            self.environment.close()
