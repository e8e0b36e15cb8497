"""Builds an intact state beside a damaged one. See safety rule 51 (damage never spreads).

Invariants:
* The damaged file is not read.
* The replacement is compared with the damaged state before the switch (`state/result_check.py`).

Details of safety rule 51 (damage never spreads):

* The replacement holds only committed entries, and reaches the previous applied index before it serves. A running
  member deletes the damaged file only after the checkpoint record names the replacement.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged
from oarlock.machine.fence import NO_FENCE
from oarlock.raft.types import NodeId
from oarlock.runtime.context import Context
from oarlock.runtime.replacement.replacer import Replacer, StateSource
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import STREAM_END_SECONDS
from oarlock.runtime.state import result_check
from oarlock.runtime.state.result_check import describe_difference, is_sole_voter, mark_of
from oarlock.runtime.state.state_file import StateFile

POLL_SECONDS = 0.05


class Superseded(Exception):
    """A snapshot from the leader replaces the damaged state instead."""


class Rebuild(StateSource):
    """`write` creates the new file from a verified copy. `peer` is the origin of that copy, or NOBODY."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        replacer: Replacer,
        write: Callable[[Path], Awaitable[None]],
        peer: NodeId,
        on_rebuilt: Callable[[], None],
    ) -> None:
        self._context, self._replica, self._state, self._replacer = context, replica, state, replacer
        self._write, self._peer, self._on_rebuilt = write, peer, on_rebuilt
        self._damaged = state.environment
        self._start = 0  # the applied index of the copy
        self._difference = ""

    async def fill(self, path: Path) -> None:
        await self._mark_damaged_state()
        await self._write(path)

    async def approach(self, new: Environment) -> None:
        replica, self._start = self._replica, new.applied.index
        while replica.core.commit_index < max(self._start, self._acknowledged_before_start):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)  # The member's own log may still have conflicting entries.
        await self._wait_until_applied(self._start)
        self._difference = await self._compare_with_marks(new)
        target = replica.applied_index
        await self._replacer.catch_up(new, lambda: target)

    async def check(self, new: Environment) -> None:
        # An open watch may have missed events of the damaged state, or may be ahead of the repaired one.
        await asyncio.sleep(STREAM_END_SECONDS)
        replica, damaged = self._replica, self._damaged
        if self._state.environment is not damaged or replica.core.installed_index > replica.applied_index:
            raise Superseded
        if not self._peer and _has_replayed_calls(new, self._start) and new.state_hash != damaged.state_hash:
            raise StateDamaged("replaying the calls from before cluster version 3 gave a different state")
        await self._end_comparison(self._difference or self._last_difference(new))

    def switched(self) -> None:
        self._on_rebuilt()

    @property
    def _is_sole_voter(self) -> bool:
        core = self._replica.core
        return is_sole_voter(core.node_id, core.placed.configuration)

    @property
    def _acknowledged_before_start(self) -> int:
        """The last entry that a sole voter may have acknowledged before it restarted, or 0 for other members."""
        replica = self._replica
        return min(replica.last_index_at_start, replica.core.last_index) if self._is_sole_voter else 0

    async def _wait_until_applied(self, index: int) -> None:
        """Waits until the damaged state has applied the entry at `index`, or cannot continue."""
        state = self._state
        await self._wait_for_applier(index)
        is_fenced = state.environment.fence != NO_FENCE and not state.integrity.is_locating
        is_stalled = state.applier.is_stalled and self._replica.applied_index < index
        may_cross = not state.integrity.is_unusable and not state.environment.fence.has_unreadable_block
        if is_fenced and is_stalled and may_cross:
            with state.applying_across_fence():
                await self._wait_for_applier(index)

    async def _wait_for_applier(self, index: int) -> None:
        state = self._state
        while self._replica.applied_index < index and not self._context.halted:
            if (state.applier.is_stalled and not state.integrity.is_locating) or state.applying_blocked:
                return
            await asyncio.sleep(POLL_SECONDS)

    async def _mark_damaged_state(self) -> None:
        """Stores the results so far, because a restart returns to the checkpoint and may not reproduce them."""
        await self._wait_until_applied(self._acknowledged_before_start)
        environment = self._state.environment
        marked = environment if environment.applied.index else self._state.checkpoints.durable
        if marked is not None:
            await asyncio.to_thread(result_check.add_mark, self._context.directory, mark_of(marked))

    async def _compare_with_marks(self, new: Environment) -> str:
        for mark in self._context.directory.repair.marks:
            if mark.index <= self._replica.core.commit_index:
                await self._replacer.catch_up(new, lambda: mark.index)  # noqa: B023
                if difference := describe_difference(mark, mark_of(new)):
                    return difference
        return ""

    def _last_difference(self, new: Environment) -> str:
        """Compares the current states. If a peer's copy is ahead of a stalled state, only reported hashes can tell."""
        if new.applied.index == self._damaged.applied.index:
            return describe_difference(mark_of(self._damaged), mark_of(new))
        has_diverged = self._state.integrity.has_diverged or self._peer in self._replica.reports.finding.differing
        return result_check.DIVERGED if has_diverged else ""

    async def _end_comparison(self, difference: str) -> None:
        directory, damaged = self._context.directory, self._damaged
        if not difference:
            await asyncio.to_thread(result_check.drop_marks, directory)
            return
        highest = max([damaged.revision, *(mark.revision for mark in directory.repair.marks)])
        jump_from = highest if self._is_sole_voter else None
        await asyncio.to_thread(
            result_check.raise_alarm, directory, difference, jump_from=jump_from, damaged_file=damaged.path.name
        )


def _has_replayed_calls(state: Environment, start: int) -> bool:
    """Returns whether commands ran again, whose code may have changed (safety rule 40, execution on the leader)."""
    has_calls = state.cluster_version < state.machine.executes_since or state.legacy_calls_end > start
    return has_calls and state.applied.index > start
