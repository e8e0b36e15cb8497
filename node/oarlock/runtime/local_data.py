"""Assembles the parts that manage a participating member's files, and connects them to each other.

Each part may use only the parts above it in this list. Where a part must notify a part below it, this module provides
the callback.

    state           the state file, with its applier, its checkpoints and its integrity
    log_tail        the log, with its writer thread
    snapshots       the snapshots, and their transfer
    Replacer        the procedure that replaces the state file
    repair, divergence, defragmenter, trial, scrubber
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.machine.command import Result
from oarlock.machine.errors import StateDamaged
from oarlock.peers.messages import Report, StateCondition, TakeState, WantState
from oarlock.peers.transport import Transport
from oarlock.raft.types import Entry, NodeId, SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.host.wal_thread import Durable
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replacement.defragmenter import Defragmenter
from oarlock.runtime.replacement.divergence import DivergenceRepair
from oarlock.runtime.replacement.installation import install
from oarlock.runtime.replacement.repair import StateRepair
from oarlock.runtime.replacement.replacer import Replacer
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.fetcher import download
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.startup.crash_recovery import StartupState
from oarlock.runtime.state.disk_usage import Losses
from oarlock.runtime.state.scrubber import Scrubber
from oarlock.runtime.state.state_file import StateCallbacks, StateFile
from oarlock.runtime.state.write_trial import TrialProposer
from oarlock.storage import integrity_record
from oarlock.storage.segment import RAISED_FORMAT_VERSION


class DataCallbacks(NamedTuple):
    """The events to which the driver reacts."""

    durable: Callable[[Durable], None]  # Log writes have become durable.
    log_failed: Callable[[BaseException], None]
    applied: Callable[[Sequence[Entry], Sequence[Sequence[Result]], float], None]  # entries, results and seconds
    replaced: Callable[[], None]  # An installed or repaired state is in use. It can be ahead of the previous state.
    must_jump: Callable[[], None]  # The repaired state must not serve a request. See `startup/repair_jump.py`.
    integrity_changed: Callable[[], None]


class LocalData:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        transport: Transport,
        recovered: StartupState,
        callbacks: DataCallbacks,
    ) -> None:
        self._context, self._replica, self._callbacks = context, replica, callbacks
        self._download = partial(download, transport, replica)
        self.state: StateFile = StateFile(
            context,
            replica,
            recovered.environment,
            recovered.durable_state,
            recovered.free_bytes,
            StateCallbacks(
                applied=callbacks.applied,
                install=self._install,
                integrity_changed=self._on_integrity_changed,
                checkpoint_ended=self._release_log,
                can_rebuild=self._can_rebuild,
            ),
        )
        state = self.state
        self.log_tail: LogTail = LogTail(
            context,
            replica,
            state,
            recovered.wal,
            on_durable=callbacks.durable,
            on_write_failure=callbacks.log_failed,
            snapshots_from=lambda: self.snapshots.keep_from(),
        )
        log_tail = self.log_tail
        self.snapshots: Snapshotter = Snapshotter(
            context,
            replica,
            state,
            log_tail,
            recovered.store,
            recovered.snapshot,
            is_format_raised=recovered.wal.format_version >= RAISED_FORMAT_VERSION,
            unreplayed_bytes=recovered.wal.bytes_since(0) if recovered.reused_state else 0,
        )
        snapshots = self.snapshots
        self._replacer = replacer = Replacer(context, replica, state, log_tail)
        self.repair = StateRepair(
            context, replica, state, log_tail, snapshots, replacer, self._download, self._on_rebuilt
        )
        self.divergence = DivergenceRepair(context, replica, state, log_tail, snapshots, self.fetch)
        self.defragmenter = Defragmenter(context, replica, state, log_tail, snapshots, replacer)
        self.trial = TrialProposer(context, replica, state)
        self.scrubber = Scrubber(
            context,
            replica,
            state,
            recovered.integrity,
            recovered.hard_state.commit,
            lambda: snapshots.retention.awaits_verification,
            is_page_check_due=recovered.is_page_check_due,
        )

    def start(self, recovered: StartupState) -> None:
        """Starts the log's thread, and the repair of any damage that is known. Raises OSError without a thread."""
        self.log_tail.start()
        self.scrubber.start()
        if recovered.damage:
            self.state.integrity.stall(StateDamaged(recovered.damage), is_unusable=True)
        self._context.metrics.state_repairs += recovered.is_repaired

    async def close(self) -> None:
        """Stops the threads, takes a last checkpoint, and closes the log and the state. The member must have halted."""
        await self.repair.close()
        await self.scrubber.close()
        await self.state.applier.close()  # This comes first, because a swap in progress needs the snapshot thread.
        await self.defragmenter.close()
        await self.snapshots.close()
        await self.log_tail.close()
        await self.state.close()

    @property
    def is_sweep_blocked(self) -> bool:
        return self.state.is_sweep_blocked(is_log_full=self.log_tail.disk_full)

    @property
    def reserved_bytes(self) -> int:
        """The free space that compression has saved, and that is kept for the next snapshot."""
        return self.snapshots.compressor.saved_bytes

    # -- the driver's inputs ----------------------------------------------------------------------------------------

    def applied(self, entries: Sequence[Entry], results: Sequence[Sequence[Result]]) -> None:
        self.state.checkpoints.applied(entries, results, self.state.applier.last_changes)
        self.divergence.applied()
        if self.scrubber.is_replaying:
            self.scrubber.applied()

    def receive(self, message: TakeState | WantState | StateCondition | Report) -> None:
        """Handles a peer's message about a damaged or diverged state."""
        if not isinstance(message, TakeState) or message.is_requested:
            self.repair.receive(message)
        elif not self.state.integrity.damaged:
            self.divergence.on_offer(message)

    def note_can_serve(self) -> None:
        """Tells the Raft core whether this member could serve clients, which a learner's promotion requires."""
        state = self.state
        self._replica.core.set_can_serve(
            not (state.integrity.damaged or state.applying_blocked or self.log_tail.disk_full)
        )

    # -- installing a snapshot --------------------------------------------------------------------------------------

    def fetch(self, source: NodeId, meta: SnapshotMeta) -> None:
        self.snapshots.fetcher.start(source, meta, partial(self._download, source, meta), self._on_fetch_ended)

    def _on_fetch_ended(self, meta: SnapshotMeta, failure: str | None) -> None:
        context, core = self._context, self._replica.core
        if failure is not None:
            log.warning("snapshot_not_fetched", index=meta.index, why=failure)
            self.divergence.finish()
        if context.halted:
            return
        if failure is not None:
            core.refuse_snapshot(meta, context.now())
        elif not core.install(meta, context.now()) and not self.divergence.fetched(meta):
            log.info("snapshot_not_needed", index=meta.index)
        context.wake()

    async def _install(self, meta: SnapshotMeta) -> None:
        await install(
            self._context,
            self._replacer,
            self.snapshots.inventory,
            self.snapshots.retention,
            meta,
            may_link=self.state.checkpoints.is_supported and meta.index > self.state.environment.applied.index,
            on_installed=self._on_installed,
        )

    def _on_installed(self, meta: SnapshotMeta) -> None:
        context = self._context
        if context.halted:
            return
        context.metrics.snapshots_installed += 1
        if meta.index <= self._replica.applied_index:
            self.snapshots.offer(meta)
        self.divergence.finish()
        context.history.record("snapshot_installed", meta.term, meta.index)
        log.info("snapshot_installed", index=meta.index, term=meta.term, bytes=meta.size_bytes)
        self._callbacks.replaced()

    # -- damage -----------------------------------------------------------------------------------------------------

    def _on_integrity_changed(self) -> None:
        integrity, loop = self.state.integrity, self._context.loop
        self._replica.writes.is_stalled = integrity.is_stalled
        self._replica.writes.needs_trial |= bool(integrity.damaged)  # The next step of `trial` clears it.
        self.note_can_serve()
        if integrity.damaged:
            self.repair.start()
            self.scrubber.locate()
        loop.call_soon(self.scrubber.save)
        loop.call_soon(self._callbacks.integrity_changed)  # The request that found the damage is still running.

    def _on_rebuilt(self) -> None:
        if self._context.directory.repair.jump_from is not None:
            self._callbacks.must_jump()
        else:
            self._callbacks.replaced()

    # -- deleted files ----------------------------------------------------------------------------------------------

    def find_losses(self) -> Losses:
        """Blocks. Raises OSError."""
        directory, checkpoints = self._context.directory, self.state.checkpoints
        return Losses(
            environment=self.state.environment,
            log=self.log_tail.find_loss(),
            checkpoint_record=checkpoints.is_record_lost(),
            integrity_record=not directory.files.exists(directory.state / integrity_record.NAME),
            snapshots=self.snapshots.inventory.may_have_lost_files(),
            state=checkpoints.is_file_lost(),
        )

    def handle_losses(self, losses: Losses) -> None:
        if self._context.halted:
            return
        self.state.note_lost(losses.environment, is_lost=losses.state)
        self.log_tail.note_loss(losses.log)
        if losses.checkpoint_record and not losses.state:  # A new state file gets a new record.
            self.state.checkpoints.rewrite_record()
        if losses.integrity_record:
            self.scrubber.note_lost_record()
        if losses.snapshots:
            self.snapshots.replace_lost()

    def fail(self, error: BaseException) -> None:
        self._context.fail(error)

    # -- checkpoints ------------------------------------------------------------------------------------------------

    def _release_log(self) -> None:
        self.log_tail.release()

    def _can_rebuild(self) -> bool:
        index = self.snapshots.rebuild_index()
        return index is not None and self.log_tail.is_checked_after(index)
