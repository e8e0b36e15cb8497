"""Builds an intact state beside a damaged one, and switches to it. See safety rule 51 (damage never spreads).

Invariants:
* The damaged file is not read. It is deleted only after the checkpoint record names its replacement, so a crash at any
  step leaves one of the two.
* The replacement is verified, has only committed entries, and is not behind the state that it replaces.
* The replacement is compared with that state before the switch (`integrity/result_check.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Protocol

from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged, StateOutOfSpace
from oarlock.machine.interface import StateMachine
from oarlock.raft.types import NOBODY, NodeId, SnapshotMeta
from oarlock.runtime.clients.client_lifecycle import STREAM_END_SECONDS
from oarlock.runtime.replacement.replacer import CatchUpOwner, catch_up
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.snapshots.fetcher import Pace, download_pace
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.startup.crash_recovery import next_state
from oarlock.runtime.state import result_check
from oarlock.runtime.state.applier import Applier
from oarlock.runtime.state.checkpointer import Checkpointer
from oarlock.runtime.state.integrity import Integrity
from oarlock.runtime.state.result_check import describe_difference, is_sole_voter, mark_of
from oarlock.storage.directory import DataDirectory

POLL_SECONDS = 0.05


class Superseded(Exception):
    """A snapshot from the leader replaces the damaged state instead."""


class RebuildOwner(CatchUpOwner, Protocol):
    """The part of the driver that a rebuild uses."""

    settings: NodeSettings
    machine: StateMachine
    directory: DataDirectory
    replica: Replica
    integrity: Integrity
    checkpoints: Checkpointer
    snapshots: Snapshotter
    last_index_at_start: int

    @property
    def applier(self) -> Applier: ...
    @property
    def environment(self) -> Environment: ...
    async def download(self, source: NodeId, meta: SnapshotMeta, destination: Path, pace: Pace) -> None: ...
    async def retire_state(self, environment: Environment) -> None: ...
    def state_replaced(self) -> None: ...
    def restart_for_jump(self) -> None: ...


async def from_own_data(owner: RebuildOwner, meta: SnapshotMeta | None) -> None:
    """Rebuilds the state from a snapshot of this member, or from the whole log. The caller must hold the log."""

    async def fill(path: Path) -> None:
        if meta is not None:
            await _check_space(owner, meta)
            if not await owner.snapshots.inventory.has_intact(meta):
                raise StateDamaged("the snapshot does not match its digest")
            await owner.snapshots.copy_to(meta, path)
            await owner.integrity.verify_copy(path, urgent=True)  # An earlier release may have copied the damage.

    await _rebuild(owner, fill, NOBODY)


async def from_peer(owner: RebuildOwner, peer: NodeId, meta: SnapshotMeta) -> None:
    """Downloads a snapshot directly into the new state file, because the disk may have no room for a third copy."""

    async def fill(path: Path) -> None:
        await _check_space(owner, meta)
        await owner.download(
            peer, meta, path, download_pace(owner.settings, owner.host, owner.snapshots.inventory, meta, path)
        )
        await owner.integrity.verify_copy(path, urgent=True)

    await _rebuild(owner, fill, peer)


async def _check_space(owner: RebuildOwner, meta: SnapshotMeta) -> None:
    needed = meta.size_bytes + owner.settings.tuning.segment_bytes
    if (free := await asyncio.to_thread(owner.directory.free_bytes)) < needed:
        raise StateOutOfSpace(f"the repair needs {needed} bytes, but only {free} bytes are free; expand the volume")


async def _rebuild(owner: RebuildOwner, fill: Callable[[Path], Awaitable[None]], peer: NodeId) -> None:
    damaged, path, replica = owner.environment, next_state(owner.directory), owner.replica
    rebuilt = None
    try:
        await _mark_damaged_state(owner)
        await fill(path)
        rebuilt = Environment.open(path, owner.machine)
        start = rebuilt.applied.index
        while replica.core.commit_index < max(start, _acknowledged_before_start(owner)):  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)  # The member's own log may still have conflicting entries.
        await _wait_until_applied(owner, start)
        difference = await _compare_with_marks(owner, rebuilt)
        target = replica.applied_index
        await catch_up(owner, rebuilt, lambda: target)
        async with owner.applier.paused():
            await catch_up(owner, rebuilt, lambda: replica.applied_index)
            if owner.environment is not damaged or replica.core.installed_index > replica.applied_index:
                raise Superseded
            if not peer and _has_replayed_calls(rebuilt, start) and rebuilt.state_hash != damaged.state_hash:
                raise StateDamaged("replaying the calls from before cluster version 3 gave a different state")
            await _end_comparison(owner, difference or _last_difference(owner, rebuilt, peer))
            await owner.checkpoints.adopt(rebuilt)
            owner.integrity.mark_verified(rebuilt)
            owner.applier.switch(rebuilt)
            if owner.directory.repair.jump_from is not None:
                owner.restart_for_jump()
            owner.state_replaced()
    except (Exception, asyncio.CancelledError):
        if rebuilt is None:
            await owner.checkpoints.delete_state(path)
        else:
            await owner.retire_state(damaged if rebuilt is owner.environment else rebuilt)
        raise
    await owner.retire_state(damaged)


def _is_sole_voter(owner: RebuildOwner) -> bool:
    return is_sole_voter(owner.replica.core.node_id, owner.replica.core.placed.configuration)


def _acknowledged_before_start(owner: RebuildOwner) -> int:
    """Returns the last entry that a sole voter may have acknowledged before it restarted, or 0 for other members."""
    return min(owner.last_index_at_start, owner.replica.core.last_index) if _is_sole_voter(owner) else 0


async def _wait_until_applied(owner: RebuildOwner, index: int) -> None:
    """Waits until the damaged state has applied the entry at `index`, or cannot continue."""
    while owner.replica.applied_index < index:
        if owner.integrity.is_stalled or owner.applier.out_of_space or owner.halted:
            return
        await asyncio.sleep(POLL_SECONDS)


async def _mark_damaged_state(owner: RebuildOwner) -> None:
    """Stores the results so far, because a restart returns to the checkpoint and may not reproduce them."""
    await _wait_until_applied(owner, _acknowledged_before_start(owner))
    state = owner.environment if owner.environment.applied.index else owner.checkpoints.durable
    if state is not None:
        await asyncio.to_thread(result_check.add_mark, owner.directory, mark_of(state))


async def _compare_with_marks(owner: RebuildOwner, rebuilt: Environment) -> str:
    for mark in owner.directory.repair.marks:
        if mark.index <= owner.replica.core.commit_index:
            await catch_up(owner, rebuilt, lambda: mark.index)  # noqa: B023
            if difference := describe_difference(mark, mark_of(rebuilt)):
                return difference
    return ""


def _last_difference(owner: RebuildOwner, rebuilt: Environment, peer: NodeId) -> str:
    """Compares the current states. If a peer's copy is ahead of a stalled state, only the reported hashes can tell."""
    if rebuilt.applied.index == owner.environment.applied.index:
        return describe_difference(mark_of(owner.environment), mark_of(rebuilt))
    has_diverged = owner.integrity.has_diverged or peer in owner.replica.reports.finding.differing
    return result_check.DIVERGED if has_diverged else ""


async def _end_comparison(owner: RebuildOwner, difference: str) -> None:
    directory, damaged = owner.directory, owner.environment
    if not difference:
        await asyncio.to_thread(result_check.drop_marks, directory)
        return
    highest = max([damaged.revision, *(mark.revision for mark in directory.repair.marks)])
    jump_from = highest if _is_sole_voter(owner) else None
    await asyncio.to_thread(
        result_check.raise_alarm, directory, difference, jump_from=jump_from, damaged_file=damaged.path.name
    )
    await asyncio.sleep(STREAM_END_SECONDS)  # An open watch could be ahead of the repaired state, and skip events.


def _has_replayed_calls(state: Environment, start: int) -> bool:
    """Returns whether commands ran again, whose code may have changed (safety rule 40, execution on the leader)."""
    has_calls = state.cluster_version < state.machine.executes_since or state.legacy_calls_end > start
    return has_calls and state.applied.index > start
