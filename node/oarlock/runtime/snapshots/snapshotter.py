"""Takes and deletes snapshots as the schedule decides, and is the entry point to all snapshot work.

See safety rules 19 (snapshot retention), 20 (snapshot scheduling) and 47 (snapshot policy).

Invariants:
* A snapshot is published (moved into the snapshot store) only after it has been verified, and after all the entries
  that it covers are durable in this member's log.
* The log is kept after every published snapshot, and after a snapshot that is being taken.
* The event loop never blocks on file I/O.

Details of safety rule 19 (snapshot retention):

* The newest snapshot's digest is checked 30 s after a start.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import BinaryIO

from oarlock.base.event_logging import log
from oarlock.machine.environment import PageUsage
from oarlock.machine.errors import is_damage
from oarlock.raft.progress import PeerProgress
from oarlock.raft.types import NodeId, SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.errors import RequestError, overloaded, stopping
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.fetcher import Fetcher
from oarlock.runtime.snapshots.inventory import Inventory
from oarlock.runtime.snapshots.retention import Retention
from oarlock.runtime.snapshots.schedule import LogBytes, Situation, Step, Stored, is_expired, plan
from oarlock.runtime.snapshots.state_copy import StateCopier
from oarlock.runtime.snapshots.transfers import ClientDownloads, TransferPins
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.snapshots import SnapshotStore

DURABLE_SECONDS = 30.0  # how long a new snapshot waits for the log to become durable up to the snapshot's index
VERIFY_DELAY_SECONDS = 30.0  # A start from a checkpoint does not read the newest snapshot, which is verified later.
RETRY_SECONDS = 10.0  # the minimum delay after a failure
MAX_REPLAY_FACTOR = 4 / 3  # Checkpoints resume if no snapshot is complete after this multiple of `replay_operations`.
MIN_OPERATION_BYTES = 32  # about the size of a small key and its value in the log


class Snapshotter:
    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        log_tail: LogTail,
        store: SnapshotStore,
        newest: SnapshotMeta | None,
        *,
        is_format_raised: bool = False,
        unreplayed_bytes: int = 0,
    ) -> None:
        """`unreplayed_bytes` is the size of the log that the start skipped, so its operations are unknown."""
        self._context, self._replica, self._state, self._log_tail = context, replica, state, log_tail
        self._store = store
        self.inventory = Inventory(context, replica, state, store, newest, self._is_fallback, self.reverify)
        self.compressor = self.inventory.compressor
        self.retention = Retention(
            context, state, log_tail, len(self.inventory.metas), is_format_raised=is_format_raised
        )
        self.copier = StateCopier(context, replica, state)
        self.fetcher = Fetcher(context, state, self.inventory, self._record_result)
        self.pins = TransferPins(store)
        self.downloads = ClientDownloads(self.inventory)
        self.state_bytes = 0  # the size of a new snapshot, as of the last housekeeping round
        self.failure: str | None = None  # why the last attempt failed
        self.suspended = False  # No snapshot is taken or expires, because the state is about to be replaced.
        self._taking: asyncio.Task[SnapshotMeta] | None = None
        self._taking_from = 0  # The snapshot in progress has at least this index.
        self._checking: asyncio.Task[None] | None = None  # verifies or deletes snapshots
        self._not_before = self._check_not_before = self._failed_at = 0.0
        self._blocked_rounds = 0
        self._unverified, self._verify_at = newest, context.now() + VERIFY_DELAY_SECONDS
        # True if a second snapshot is due, because the older snapshots were oversized, were lost or had legacy calls.
        self._wants_second = False
        # The last snapshot that this process took, and the lineage of the state that it copied.
        self._last_taken: tuple[SnapshotMeta, object] | None = None
        # The counters of the checkpointer at that time.
        self._covered_commands = self._covered_operations = -(unreplayed_bytes // MIN_OPERATION_BYTES)
        # The start of that snapshot, and the time that it and any later compression have taken.
        self._work_started_at, self._work_seconds = context.now(), 0.0
        self._scheduled_at = context.now()
        self._is_overdue = False  # True from the delay of a due snapshot until the next snapshot is published.

    @property
    def newest(self) -> SnapshotMeta | None:
        return self.inventory.newest

    @property
    def is_taking(self) -> bool:
        return self._taking is not None

    @property
    def retains(self) -> bool:
        return self.retention.retains

    def keep_from(self) -> int | None:
        """Returns the index after which the snapshots need the log, or None if only the checkpoint needs it."""
        indices = [meta.index for meta in self.inventory.metas]
        if not indices and not self.retention.is_format_raised:
            return 0
        if self.is_taking:
            indices.append(self._taking_from)
        return min(indices, default=None)

    def has_only_snapshots_from(self, index: int) -> bool:
        """Returns True if this member never rebuilds its state from a point before the log entry `index`."""
        oldest = self.keep_from()
        return oldest is None or oldest >= index

    def rebuild_index(self) -> int | None:
        """Returns the index of a retained snapshot that can replace the checkpoint, 0 for the empty state, or None.

        The snapshot must be a small, verified copy of the current state. An older one may predate a repair. The log
        after it must be short, because a restart would replay all of it.
        """
        newest = self.newest
        if not self.retention.keeps_small_copies(self.state_bytes) or self._state.integrity.damaged or self.suspended:
            return None
        if self._is_overdue or not self.has_only_snapshots_from(self._state.environment.legacy_calls_end):
            return None
        operations = self._state.checkpoints.operations - self._covered_operations
        if operations > MAX_REPLAY_FACTOR * self._context.settings.tuning.replay_operations:
            return None
        if newest is None:
            return 0 if self.keep_from() == 0 else None
        return newest.index if self._last_taken == (newest, self._state.environment.lineage) else None

    def _is_replay_long(self) -> bool:
        """Returns whether a snapshot should shorten the replay, so that checkpoints can stay suspended.

        The keys of bulk transactions do not count here. Verifying a key in a snapshot costs about as much as writing it
        in bulk, so it is cheaper to resume the checkpoints.
        """
        checkpoints = self._state.checkpoints
        is_long = checkpoints.commands - self._covered_commands >= self._context.settings.tuning.replay_operations
        return is_long and (checkpoints.is_suspended or self._is_overdue)

    async def close(self) -> None:
        for task in (self.compressor.task, self._checking, self._taking, self.fetcher.task):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        await self.copier.thread.close()
        await self.inventory.thread.close()

    # -- the schedule -----------------------------------------------------------------------------------------------

    def run_schedule(self, log: LogBytes, free_bytes: int, *, accepts_puts: bool) -> None:
        """Applies the policy, and starts the next step of the schedule. Called once a second."""
        settings, now = self._context.settings, self._context.now()
        self.pins.expire(now, log.since, self._responding_peers(), self._replica.core.first_index)
        pages = self._state.environment.page_usage()
        self.state_bytes = pages.copy
        self.retention.update(pages.copy)
        if self.compressor.task is not None:
            self._work_seconds += now - self._scheduled_at
        self._scheduled_at = now
        if self._taking is not None or self._checking is not None or now < self._not_before:
            return
        if not self.retention.retains and now - self._failed_at > settings.tuning.temporary_snapshot_seconds:
            self.failure = None  # No scheduled snapshot will clear it.
        is_blocked = self._state.is_sweep_blocked(is_log_full=self._log_tail.disk_full)
        self._blocked_rounds = self._blocked_rounds + 1 if is_blocked else 0
        metas = self.inventory.metas
        situation = self._observe(metas, pages, log, free_bytes, accepts_puts=accepts_puts)
        if self.fetcher.is_abandoned:
            self._clean_up(self.fetcher.discard_abandoned)
        elif self.retention.should_raise_format and free_bytes > 2 * settings.tuning.segment_bytes:
            self._clean_up(self.retention.raise_format)
        elif self.retains and now >= self._verify_at and (meta := self._unverified) is not None:
            self._unverified = None
            self._checking = asyncio.get_running_loop().create_task(self._check(meta, check_records=False))
        else:
            self._start_step(plan(situation, settings), metas, situation)

    def _start_step(self, step: Step, metas: list[SnapshotMeta], situation: Situation) -> None:
        match step:
            case Step.TAKE:
                is_optional = not metas and not situation.is_needed_by_peer
                if is_optional and (why := self.retention.why_first_snapshot_waits(situation.copy, situation.free)):
                    self._report_failure(why)
                else:
                    self._start()
            case Step.DELAY:
                self._is_overdue = True
            case Step.OFFER if self.newest is not None:
                self.offer(self.newest)
            case Step.PRUNE | Step.PRUNE_AND_TAKE:
                self._clean_up(lambda: self._delete_older_snapshots(and_take=step is Step.PRUNE_AND_TAKE))
            case Step.PRUNE_OVERSIZED:
                self._wants_second = True
                self._clean_up(lambda: self._delete_older_snapshots(and_take=False, why="the state has shrunk"))
            case Step.RETIRE_LEGACY_CALLS:
                self._clean_up(lambda: self._retire_legacy_calls(situation.legacy_calls_end))
            case Step.COMPRESS:
                self.compressor.start(metas[0])
            case Step.EXPIRE:
                pairs = zip(metas, situation.stored, strict=True)
                expired = [meta for meta, stored in pairs if is_expired(stored, situation, self._context.settings)]
                self._clean_up(lambda: self._delete_temporary(expired))

    def _observe(
        self, metas: list[SnapshotMeta], pages: PageUsage, log: LogBytes, free_bytes: int, *, accepts_puts: bool
    ) -> Situation:
        environment, newest = self._state.environment, self.newest
        offered = [peer.offer for peer in self._responding_peers().values()]

        def describe(meta: SnapshotMeta) -> Stored:
            return Stored(
                meta.index,
                meta.size_bytes,
                log.since(meta.index),
                is_compressed=self.compressor.is_compressed(meta),
                is_pinned=meta in self.pins.metas,
                is_in_use=meta in offered or (meta == newest and self.downloads.readers > 0),
                idle_seconds=self._context.now() - self.inventory.used_at,
            )

        stored = tuple(map(describe, metas))
        has_legacy_calls = not self.has_only_snapshots_from(environment.legacy_calls_end)
        self._wants_second = has_legacy_calls or (self._wants_second and len(metas) < 2)
        return Situation(
            applied_index=environment.applied.index,
            copy=pages.copy,
            free=free_bytes,
            stored=stored,
            newest=stored[metas.index(newest)] if newest is not None and newest in metas else None,
            log_since=log.since(newest.index if newest is not None else 0),
            log_before=log.before,
            log_after=log.after,
            cluster_version=environment.cluster_version,
            legacy_calls_end=environment.legacy_calls_end,
            retains=self.retention.retains,
            has_checkpoint=self._state.checkpoints.durable is not None,
            supports_checkpoints=self._state.checkpoints.is_supported,
            is_replay_long=self._is_replay_long(),
            work_seconds=self._work_seconds,
            seconds_since_work=self._context.now() - self._work_started_at,
            lacks_fallback=self._wants_second
            or (not metas and (self.retention.is_format_raised or self.inventory.damaged > 0)),
            has_damaged_snapshot=self.inventory.damaged > 0,
            is_state_damaged=bool(self._state.integrity.damaged),
            is_needed_by_peer=self._replica.core.needs_snapshot,
            accepts_puts=accepts_puts,
            is_sweeping=pages.sweeping,
            blocked_rounds=self._blocked_rounds,
            is_disk_full=self._log_tail.disk_full or bool(self._state.applying_blocked),
        )

    def _responding_peers(self) -> dict[NodeId, PeerProgress]:
        core = self._replica.core
        return {peer: core.peers[peer] for peer, responds in core.contacts().items() if responds}

    def _is_fallback(self, meta: SnapshotMeta) -> bool:
        """Returns True if the snapshot is only a fallback for the newest snapshot, and may be compressed now.

        Returns False while any snapshot is being taken, fetched or sent to a peer.
        """
        is_older = meta in self.inventory.metas and self.newest is not None and meta.index < self.newest.index
        return is_older and not self.pins.metas and self._taking is None and self.fetcher.task is None

    def pause(self, seconds: float) -> None:
        """Suspends automatic snapshots for `seconds`. Snapshots can still be requested."""
        self._not_before = max(self._not_before, self._context.now() + seconds)

    # -- deleting and verifying -------------------------------------------------------------------------------------

    def _clean_up(self, work: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            try:
                await work()
            except Exception as e:
                self.pause(RETRY_SECONDS)
                log.error("old_snapshots_not_deleted", why=str(e))
            finally:
                self._checking = None

        self._checking = asyncio.get_running_loop().create_task(run())

    async def _delete_older_snapshots(self, *, and_take: bool, why: str = "the disk is low on space") -> None:
        """Verifies the newest snapshot, and then deletes all others. The member then has no fallback snapshot."""
        newest, inventory = self.newest, self.inventory
        if newest is None or not await inventory.has_intact(newest):
            return
        async with inventory.lock:
            if inventory.metas[-1:] == [newest]:  # No fetched snapshot awaits installation.
                deleted = await inventory.change(self._store.prune, 1)
                log.warning("old_snapshots_deleted", indices=[m.index for m in deleted], why=why)
        if (released := self._log_tail.release(needs_space=True)) is not None:
            await released
        if and_take:
            self._start()

    async def _retire_legacy_calls(self, end: int) -> None:
        """Deletes the snapshots from before cluster version 3. That version became active at the log index `end`.

        Before that version, every member executed the commands of a custom state machine itself. A member that started
        from one of these snapshots would have to execute those commands again. A peer that is downloading one of the
        deleted snapshots must download the newest snapshot instead. See safety rule 40 (execution on the leader).
        """
        newest, inventory = self.newest, self.inventory
        if newest is not None and await inventory.has_intact(newest):
            async with inventory.lock:
                self.pins.drop(lambda meta: meta.index < end)
                await inventory.change(self._store.prune, sum(meta.index >= end for meta in inventory.metas))
            self._log_tail.release()

    async def _delete_temporary(self, metas: list[SnapshotMeta]) -> None:
        """Deletes those of the snapshots that a durable checkpoint has made unnecessary."""
        async with self.inventory.lock:
            metas = [meta for meta in metas if self.retention.is_dispensable(meta)]
            if self.suspended or not (metas or self.inventory.damaged):
                return
            self.pins.drop(lambda meta: meta in metas)
            await self.inventory.delete(metas)
        self._log_tail.release()

    def replace_lost(self) -> None:
        """Drops the snapshots that somebody has deleted, in the background. The schedule then takes new ones."""

        async def drop() -> None:
            if lost := await self.inventory.drop_lost():
                self.pins.drop(lambda meta: meta in lost)
                self._wants_second = True

        if self._checking is None:
            self._clean_up(drop)

    def reverify(self, meta: SnapshotMeta) -> None:
        """Verifies, in the background, a snapshot that appears to be damaged.

        A damaged snapshot is marked. A member that retains snapshots then takes a new one, unless a later one exists.
        Verification reads the whole file, so it is rate-limited.
        """
        if self._checking is None and self._context.now() >= self._check_not_before:
            is_offered = meta == self.newest and not self.compressor.is_compressed(meta)
            self._checking = asyncio.get_running_loop().create_task(self._check(meta, check_records=is_offered))

    async def _check(self, meta: SnapshotMeta, *, check_records: bool) -> None:
        now = self._context.host.monotonic
        started_at = now()
        try:
            is_intact = await self.inventory.has_intact(meta, check_records=check_records)
            if not is_intact and self.retention.retains and (self.newest is None or self.newest.index < meta.index):
                self._start()
        except Exception as e:
            log.error("snapshot_not_checked", index=meta.index, why=str(e))
        finally:
            self._checking = None
            self._check_not_before = now() + max(RETRY_SECONDS, 4 * (now() - started_at))

    # -- taking -----------------------------------------------------------------------------------------------------

    async def take(self) -> SnapshotMeta:
        """Returns a snapshot that includes every entry applied so far. Raises RequestError if that fails."""
        applied = self._state.environment.applied.index
        self.copier.waiting_callers += 1
        try:
            meta = await self._await_snapshot()
            # If a snapshot was already in progress, it may lack the latest entries. The next snapshot includes them.
            return meta if meta.index >= applied else await self._await_snapshot()
        finally:
            self.copier.waiting_callers -= 1

    async def _await_snapshot(self) -> SnapshotMeta:
        """Waits for the snapshot in progress. If there is none and the newest is outdated, takes a new snapshot."""
        newest = self.newest
        if self._taking is None and newest is not None and newest.index >= self._state.environment.applied.index:
            self.inventory.use(newest)
            return newest
        task = self._start()
        try:
            return await asyncio.shield(task)
        except RequestError:
            raise
        except asyncio.CancelledError:
            if task.cancelled():
                raise stopping() from None
            raise
        except Exception as e:
            raise RequestError("snapshot_failed", f"the snapshot failed: {_describe(e)}") from e

    def take_in_background(self) -> None:
        """Takes a snapshot in the background, unless the newest snapshot is up to date."""
        newest = self.newest
        if newest is None or newest.index < self._state.environment.applied.index:
            self._start()

    def _start(self) -> asyncio.Task[SnapshotMeta]:
        if self._taking is None:
            self._taking_from = self._state.environment.applied.index
            self._taking = asyncio.get_running_loop().create_task(self._take())
            self._taking.add_done_callback(_retrieve_exception)
        return self._taking

    async def _take(self) -> SnapshotMeta:
        context, inventory = self._context, self.inventory
        started_at, lineage = context.host.work_clock(), self._state.environment.lineage
        work_started_at, covered = context.now(), (self._state.checkpoints.commands, self._state.checkpoints.operations)
        try:
            if self.suspended:
                raise overloaded("this member is replacing its state with the leader's; try again later")
            path = await inventory.thread.run(self._store.local_staging)
            await self._make_space(path.parent)
            (applied, placed, version), digest, size = await self.copier.copy(path)
            await self._wait_until_durable(applied.index)
            meta = SnapshotMeta(applied.index, applied.term, applied.time_ms, placed, version, size, digest)
            async with inventory.lock:
                if (newest := self.newest) is not None and meta.index <= newest.index:
                    await inventory.thread.run(self._store.discard_local)
                    return newest  # A snapshot was installed in the meantime.
                # If an intact snapshot with the same index and term exists, that snapshot is kept instead.
                meta = await inventory.change(self._store.publish, path, meta)
                inventory.use(meta)
                self._last_taken = meta, lineage
                self._covered_commands, self._covered_operations = covered
                self._work_started_at, self._work_seconds = work_started_at, context.now() - work_started_at
                self._is_overdue = False
        except Exception as e:
            self._report_failure(_describe(e))
            with suppress(OSError):
                await inventory.thread.run(self._store.discard_local)
            raise
        finally:
            self._taking = None
        self._record_result(None)
        context.metrics.snapshots_taken += 1
        context.metrics.snapshot_bytes += meta.size_bytes
        context.metrics.snapshot_seconds.observe(context.host.work_clock() - started_at)
        context.history.record("snapshot_taken", meta.term, meta.index)
        log.info("snapshot_taken", index=meta.index, term=meta.term, bytes=meta.size_bytes)
        self.offer(meta)
        return meta

    async def _make_space(self, directory: Path) -> None:
        """Deletes the temporary snapshots that no peer needs, unless the next one fits beside them with a margin."""
        if not self.retains and self.inventory.metas and not self._state.integrity.damaged:
            self.retention.update(copy_bytes := self._state.environment.page_usage().copy)
            wanted_bytes = copy_bytes * 3 // 2 + 2 * self._context.settings.tuning.low_space_bytes
            if await self.inventory.thread.run(self._context.host.files.free_bytes, directory) < wanted_bytes:
                await self._state.checkpoints.take()
                await self._delete_temporary([meta for meta in self.inventory.metas if meta not in self.pins.metas])

    async def _wait_until_durable(self, index: int) -> None:
        """Waits until the local log is durable up to `index`.

        A leader can apply an entry as soon as a quorum of followers has stored it. At that point, the entry may not be
        durable on the leader's own disk. See safety rule 6 (segment deletion).
        """
        deadline = self._context.now() + DURABLE_SECONDS
        while self._replica.core.durable_index < index:
            if self._context.now() > deadline:
                raise RequestError("disk_slow", "the log did not become durable in time for the snapshot")
            await asyncio.sleep(0.01)

    def _report_failure(self, why: str) -> None:
        self._record_result(why)
        self.pause(RETRY_SECONDS)
        log.warning("snapshot_failed", why=why)

    def _record_result(self, failure: str | None) -> None:
        self.failure = failure
        if failure is not None:
            self._failed_at = self._context.now()
            self._context.metrics.snapshot_failures += 1

    # -- transfers --------------------------------------------------------------------------------------------------

    def offer(self, meta: SnapshotMeta) -> None:
        """Makes a durable local snapshot available to peers, and discards the log entries that are no longer needed.

        See safety rules 6 (segment deletion) and 19 (snapshot retention).
        """
        if not self._context.halted:
            self._replica.core.snapshot_taken(meta)
            self._log_tail.release()

    def file_for(self, digest: str) -> Path | None:
        """Returns the path of the snapshot that a peer requests by `digest`, or None if it is missing or compressed."""
        for meta in self.inventory.metas:
            if meta.digest == digest and not self.compressor.is_compressed(meta):
                return self._store.path(meta)
        return None

    def record_transfer(self, peer: NodeId, digest: str) -> None:
        """Records that part of a snapshot was sent to `peer`, which pins the snapshot."""
        for meta in self.inventory.metas:
            if meta.digest == digest:
                self.pins.record_progress(peer, meta, self._context.now())
                if meta == self.newest:
                    self.inventory.use(meta)

    def is_serving(self, peer: NodeId) -> bool:
        """Returns whether `peer` has recently fetched part of a snapshot."""
        return self.pins.is_serving(peer)

    async def finished(self, *, fresh: bool) -> SnapshotMeta:
        """Returns the metadata of the newest snapshot that has been completely written. Raises RequestError.

        First takes a snapshot if `fresh` is set, if there is no snapshot, or if the newest snapshot is compressed.
        Otherwise the call does not extend the life of a temporary snapshot, so that regular backups do not go stale.
        """
        if fresh or self.newest is None or self.compressor.is_compressed(self.newest):
            await self.take()
        if self.newest is None or self.compressor.is_compressed(self.newest):
            raise RequestError("no_snapshot", "there is no snapshot yet")
        return self.newest

    def opened_newest(
        self, *, fresh: bool, inspect: Callable[[Path], None] | None = None
    ) -> AbstractAsyncContextManager[tuple[SnapshotMeta, BinaryIO]]:
        """Opens the snapshot that `finished` returns. See `ClientDownloads.opened`."""
        return self.downloads.opened(lambda: self.finished(fresh=fresh), inspect)


def _describe(error: Exception) -> str:
    return "this member's state is damaged; use another member" if is_damage(error) else str(error)


def _retrieve_exception(task: asyncio.Task[SnapshotMeta]) -> None:
    """Retrieves the task's exception so that asyncio does not report it. `_take` has already logged and counted it."""
    if not task.cancelled():
        task.exception()
